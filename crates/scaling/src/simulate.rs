//! Replays recorded calls with a policy, and counts cold starts and memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use serde::Serialize;

use crate::Seconds;
use crate::demand::Demand;
use crate::policy::{Decision, decide, decide_fixed};
use crate::price::Price;
use crate::trace::Trace;

/// How often a node looks at its functions.
const SWEEP_INTERVAL: Seconds = 1.0;
const MINUTE: Seconds = 60.0;

/// How long idle instances are kept.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Policy {
    /// Keeps instances for a fixed time after their last call.
    Fixed {
        /// The idle timeout.
        idle: Seconds,
    },
    /// Keeps instances according to demand, within a memory budget.
    Adaptive {
        /// The budget relative to a fixed ten-minute idle timeout, such as 1.0.
        memory_share: f64,
    },
}

/// What a policy costs callers and the machine.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Outcome {
    /// Name of the policy.
    pub policy: String,
    /// Calls that waited for the start of an instance.
    pub cold_starts: u64,
    /// Total memory usage of all instances over their lifetimes, including startup.
    pub memory_gb_hours: f64,
    /// Instances that were started, also ahead of a call.
    pub starts: u64,
    /// Calls in the trace.
    pub calls: u64,
}

/// Replays a trace. Each instance serves one call at a time and needs `start_time` to start.
pub fn simulate(trace: &Trace, policy: Policy, start_time: Seconds) -> Outcome {
    let mut simulation = Simulation::new(trace, policy, start_time);
    while simulation.step() {}
    let memory_mb_seconds = simulation.memory.used;
    Outcome {
        policy: policy.name(),
        cold_starts: simulation.cold_starts,
        memory_gb_hours: memory_mb_seconds / 1024.0 / 3600.0,
        starts: simulation.starts,
        calls: trace.calls.len() as u64,
    }
}

impl Policy {
    /// The policy's name in reports.
    pub fn name(self) -> String {
        match self {
            Self::Fixed { idle } => format!("fixed-{}m", idle / MINUTE),
            Self::Adaptive { memory_share: 1.0 } => "adaptive".to_owned(),
            Self::Adaptive { memory_share } => format!("adaptive-{memory_share}x"),
        }
    }
}

/// A function and its instances.
#[derive(Debug, Default)]
struct Function {
    demand: Demand,
    /// When each instance is ready. Calls use the first that is free, so only their number matters.
    instances: Vec<Seconds>,
    busy: usize,
    /// The greatest number of busy instances since the last decision.
    peak: usize,
    /// When the next decision is due, if one is.
    sweep_at: Option<Seconds>,
}

/// Memory usage in MiB-seconds.
#[derive(Debug, Default)]
struct Memory {
    /// What the instances use each second.
    now: f64,
    used: f64,
    used_before: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    CallEnds(usize),
    /// The call with this index.
    CallBegins(usize),
    Sweep(usize),
    Minute,
}

/// An event's timestamp, with a total order.
#[derive(Debug, Clone, Copy, PartialEq)]
struct EventTime(Seconds);

impl Eq for EventTime {}

impl PartialOrd for EventTime {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for EventTime {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.0.total_cmp(&other.0)
    }
}

struct Simulation<'a> {
    trace: &'a Trace,
    policy: Policy,
    start_time: Seconds,
    functions: Vec<Function>,
    events: BinaryHeap<Reverse<(EventTime, Event)>>,
    now: Seconds,
    end: Seconds,
    price: Price,
    memory: Memory,
    cold_starts: u64,
    starts: u64,
}

impl<'a> Simulation<'a> {
    fn new(trace: &'a Trace, policy: Policy, start_time: Seconds) -> Self {
        let ends = trace.calls.iter().map(|call| call.start + call.duration);
        let mut simulation = Self {
            trace,
            policy,
            start_time,
            functions: trace
                .memory_mb
                .iter()
                .map(|_| Function::default())
                .collect(),
            events: BinaryHeap::new(),
            now: 0.0,
            end: ends.fold(0.0, Seconds::max),
            price: Price::default(),
            memory: Memory::default(),
            cold_starts: 0,
            starts: 0,
        };
        simulation.push(MINUTE, Event::Minute);
        if !trace.calls.is_empty() {
            simulation.push(0.0, Event::CallBegins(0));
        }
        simulation
    }

    /// Handles the next event; false at the end of the trace.
    fn step(&mut self) -> bool {
        let next = self
            .events
            .pop()
            .filter(|Reverse((at, _))| at.0 <= self.end);
        let at = next.map_or(self.end, |Reverse((at, _))| at.0);
        self.memory.used += self.memory.now * (at - self.now);
        self.now = at;
        let Some(Reverse((_, event))) = next else {
            return false;
        };
        match event {
            Event::CallBegins(call) => self.begin_call(call),
            Event::CallEnds(function) => {
                self.functions[function].busy -= 1;
                self.sweep_by(function, self.now);
            }
            Event::Sweep(function) => self.sweep(function),
            Event::Minute => self.adjust_price(),
        }
        true
    }

    fn push(&mut self, at: Seconds, event: Event) {
        self.events.push(Reverse((EventTime(at), event)));
    }

    fn begin_call(&mut self, index: usize) {
        let call = self.trace.calls[index];
        if let Some(next) = self.trace.calls.get(index + 1) {
            self.push(next.start, Event::CallBegins(index + 1));
        }
        let function = &mut self.functions[call.function];
        if function.busy == function.instances.len() {
            function.instances.push(self.now + self.start_time);
            self.starts += 1;
            self.memory.now += f64::from(self.trace.memory_mb[call.function]);
        }
        let ready = function.instances[function.busy].max(self.now);
        self.cold_starts += u64::from(ready > self.now);
        function.busy += 1;
        function.peak = function.peak.max(function.busy);
        self.push(ready + call.duration, Event::CallEnds(call.function));
        self.sweep_by(call.function, self.now);
    }

    /// Plans a decision for the next sweep after a moment, unless there is an earlier one.
    fn sweep_by(&mut self, function: usize, at: Seconds) {
        let at = ((at / SWEEP_INTERVAL).floor() + 1.0) * SWEEP_INTERVAL;
        let planned = &mut self.functions[function].sweep_at;
        if planned.is_none_or(|planned| at < planned) {
            *planned = Some(at);
            self.push(at, Event::Sweep(function));
        }
    }

    fn sweep(&mut self, index: usize) {
        let function = &mut self.functions[index];
        // An earlier sweep may have superseded this one.
        if function.sweep_at.take_if(|at| *at <= self.now).is_none() {
            return;
        }
        let memory_mb = self.trace.memory_mb[index];
        let peak = count(function.peak);
        let busy = count(function.busy);
        function.demand.observe(self.now, 0.0, peak, busy);
        function.peak = function.busy;
        let up = count(function.instances.len());
        let Decision {
            instances, until, ..
        } = match self.policy {
            Policy::Fixed { idle } => decide_fixed(&function.demand, idle, self.now),
            Policy::Adaptive { .. } => {
                let cost = self.price.of_instance(memory_mb);
                decide(&function.demand, up, cost, self.now)
            }
        };
        let instances = instances.max(busy);
        function
            .instances
            .resize(instances as usize, self.now + self.start_time);
        self.starts += u64::from(instances.saturating_sub(up));
        self.memory.now += (f64::from(instances) - f64::from(up)) * f64::from(memory_mb);
        if until.is_finite() {
            self.sweep_by(index, until);
        }
    }

    fn adjust_price(&mut self) {
        let now = self.now;
        let functions = self.functions.iter_mut().zip(&self.trace.memory_mb);
        // What a fixed idle time of ten minutes would use each second.
        let usual = functions.map(|(function, memory_mb)| {
            f64::from(function.demand.recent_peak(now)) * f64::from(*memory_mb)
        });
        let usual: f64 = usual.sum();
        if let Policy::Adaptive { memory_share } = self.policy {
            let used = self.memory.used - self.memory.used_before;
            self.price.adjust(used, usual * MINUTE * memory_share);
        }
        self.memory.used_before = self.memory.used;
        self.push(now + MINUTE, Event::Minute);
    }
}

fn count(instances: usize) -> u32 {
    u32::try_from(instances).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::Call;

    const FIXED: Policy = Policy::Fixed { idle: 600.0 };

    fn trace(calls: impl IntoIterator<Item = (usize, Seconds, Seconds)>) -> Trace {
        let calls = calls.into_iter().map(|(function, start, duration)| Call {
            function,
            start,
            duration,
        });
        let mut calls: Vec<Call> = calls.collect();
        calls.sort_by(|one, other| one.start.total_cmp(&other.start));
        let functions = calls.iter().map(|call| call.function + 1).max();
        Trace {
            calls,
            memory_mb: vec![1024; functions.unwrap_or(0)],
        }
    }

    #[test]
    fn fixed_time_counts_cold_starts_and_memory() {
        // The second call needs an instance of its own, the third one finds one, and the last one does not.
        let calls = [
            (0, 0.0, 10.0),
            (0, 5.0, 10.0),
            (0, 300.0, 10.0),
            (0, 3600.0, 0.0),
        ];
        let outcome = simulate(&trace(calls), FIXED, 0.0);
        assert_eq!(
            (outcome.cold_starts, outcome.starts, outcome.calls),
            (0, 3, 4)
        );
        let outcome = simulate(&trace(calls), FIXED, 0.5);
        assert_eq!((outcome.cold_starts, outcome.starts), (3, 3));
        let hours = outcome.memory_gb_hours;
        assert!((hours - (910.0 + 610.0) / 3600.0).abs() < 0.002, "{hours}");
        assert_eq!(outcome.policy, "fixed-10m");
    }

    /// Functions that are called at regular times, by chance, and in bursts.
    fn mixed_trace() -> Trace {
        const HOURS: u32 = 24;
        let mut state = 7_u64;
        let mut random = move || {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            f64::from(u32::try_from(state >> 32).unwrap()) / f64::from(u32::MAX)
        };
        let mut calls = Vec::new();
        for function in 0..60 {
            let mean_gap = 20_f64.powf(1.0 + 2.0 * random());
            let duration = 0.1 * 200_f64.powf(random());
            let mut now = random() * mean_gap;
            while now < f64::from(HOURS) * 3600.0 {
                let burst = if function % 3 == 2 { 6 } else { 1 };
                for call in 0..burst {
                    calls.push((function, now + f64::from(call) * 5.0, duration));
                }
                now += match function % 3 {
                    0 => mean_gap,
                    _ => -mean_gap * f64::from(burst) * (1.0 - random() * 0.999).ln(),
                };
            }
        }
        trace(calls)
    }

    #[test]
    fn adaptive_policy_halves_cold_starts_with_the_same_memory() {
        let trace = mixed_trace();
        let fixed = simulate(&trace, FIXED, 0.25);
        let adaptive = simulate(&trace, Policy::Adaptive { memory_share: 1.0 }, 0.25);
        assert!(
            adaptive.cold_starts * 2 <= fixed.cold_starts,
            "{adaptive:?} {fixed:?}"
        );
        assert!(
            adaptive.memory_gb_hours <= fixed.memory_gb_hours,
            "{adaptive:?} {fixed:?}"
        );
        assert!(
            adaptive.starts <= fixed.starts * 2,
            "{adaptive:?} {fixed:?}"
        );
    }
}
