//! Checks synchronous calls during a scenario: calls never hang, fail only during a fault, and shift away from a slow
//! node.

use std::fmt;

use super::Broken;

/// The error of a call that a ready node did not answer within the callers' time limit.
pub(super) const HUNG: &str = "hung";

/// A call that takes longer was delayed by a fault.
const PROMPT_MS: u64 = 1_000;

/// The periods before a node is slow, and before that ends, whose calls are compared.
const COMPARED_MS: u64 = 3_000;

/// The calls of such a period with which peers may try a slow node again.
const TRIALS_MAX: usize = 5;

/// What the record says about synchronous calls and the faults around them.
#[derive(Debug, Clone, Default)]
pub struct Availability {
    pub(super) invocations: Vec<Invocation>,
    /// In the order of their injection.
    pub(super) faults: Vec<Injection>,
}

/// A synchronous call, as its client saw it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invocation {
    /// When the call started.
    pub begun_ms: u64,
    /// When the call finished.
    pub ended_ms: u64,
    /// The node that was called.
    pub entry: String,
    /// The node that ran the call, or the error code.
    pub result: Result<String, String>,
}

/// One injection of a fault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Injection {
    /// When the fault was injected.
    pub from_ms: u64,
    /// When the fault was repaired, or `u64::MAX` if it is permanent.
    pub until_ms: u64,
    /// Calls may fail if they were in flight between `from_ms` and this time. With 0, none may.
    pub excused_until_ms: u64,
    /// The node that the fault slowed down.
    pub slow_node: Option<String>,
}

impl Availability {
    /// The number of calls.
    pub fn calls(&self) -> usize {
        self.invocations.len()
    }

    /// The number of calls that failed.
    pub fn failed_calls(&self) -> usize {
        let calls = self.invocations.iter();
        calls.filter(|call| call.result.is_err()).count()
    }

    /// The longest time from the beginning of a fault to the end of the last call that failed or that it delayed. `None` without
    /// faults or calls.
    pub fn recovery_ms(&self) -> Option<u64> {
        if self.faults.is_empty() || self.invocations.is_empty() {
            return None;
        }
        let disturbed = self.invocations.iter().filter(|call| !call.is_prompt());
        let times = disturbed.filter_map(|call| {
            let mut faults = self.faults.iter();
            let fault = faults.rfind(|fault| fault.from_ms <= call.ended_ms)?;
            let is_during = call.begun_ms <= fault.until_ms.max(fault.excused_until_ms);
            (is_during || call.result.is_err()).then_some(call.ended_ms - fault.from_ms)
        });
        Some(times.max().unwrap_or(0))
    }

    /// The violations.
    pub(super) fn evaluate(&self) -> Vec<(Broken, String)> {
        let mut broken = Vec::new();
        for call in &self.invocations {
            let Err(code) = &call.result else {
                continue;
            };
            if code == HUNG {
                broken.push((Broken::CallHung, call.to_string()));
            } else if !self.faults.iter().any(|fault| fault.excuses(call)) {
                broken.push((Broken::CallFailed, call.to_string()));
            }
        }
        for fault in &self.faults {
            let Some(node) = &fault.slow_node else {
                continue;
            };
            let (before, before_all) = self.share(node, fault.from_ms);
            let (after, after_all) = self.share(node, fault.until_ms);
            if after > TRIALS_MAX && 2 * after * before_all > before * after_all {
                let counts = format!(
                    "{node} ran {before} of {before_all} calls of its peers before, and {after} of {after_all} at the end"
                );
                broken.push((Broken::SlowNodeKeptWork, counts));
            }
        }
        broken
    }

    /// How many calls other nodes forwarded to a node shortly before a time, and how many they received.
    fn share(&self, node: &str, until_ms: u64) -> (usize, usize) {
        let period = until_ms.saturating_sub(COMPARED_MS)..until_ms;
        let mut forwarded = 0;
        let mut all = 0;
        for call in &self.invocations {
            if period.contains(&call.begun_ms) && call.entry != node {
                forwarded += usize::from(call.is_forwarded_to(node));
                all += 1;
            }
        }
        (forwarded, all)
    }
}

impl Invocation {
    /// Whether it succeeded without a delay.
    pub(super) fn is_prompt(&self) -> bool {
        self.result.is_ok() && self.ended_ms.saturating_sub(self.begun_ms) <= PROMPT_MS
    }

    pub(super) fn is_forwarded_to(&self, node: &str) -> bool {
        self.entry != node && self.result.as_ref().is_ok_and(|ran_on| ran_on == node)
    }
}

impl Injection {
    fn excuses(&self, call: &Invocation) -> bool {
        self.from_ms <= call.ended_ms && call.begun_ms < self.excused_until_ms
    }
}

impl fmt::Display for Invocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} ", self.begun_ms, self.ended_ms, self.entry)?;
        match &self.result {
            Ok(node) => write!(f, "ok {node}"),
            Err(code) => write!(f, "failed {code}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::history::{Broken, Findings, History};

    /// Evaluates a record whose lines are separated by commas.
    fn evaluate(record: &str) -> Findings {
        let mut history = History::default();
        for line in record.split(", ") {
            history.add(line.parse().unwrap());
        }
        history.evaluate()
    }

    #[track_caller]
    fn check(record: &str, expected: &[Broken]) {
        let broken = evaluate(record).broken;
        let broken: Vec<_> = broken.iter().map(|(what, _)| *what).collect();
        assert_eq!(broken, expected, "{record}");
    }

    #[test]
    fn call_may_fail_only_at_a_fault_and_never_hang() {
        let at_fault = |call: &str| format!("fault 1000 9000 5000, invoke {call}");
        let failed = [Broken::CallFailed];
        check(&at_fault("900 1100 n1 failed interrupted"), &[]);
        check(&at_fault("4900 8000 n1 failed interrupted"), &[]);
        check(&at_fault("6000 6010 n1 ok n2"), &[]);
        check(&at_fault("800 900 n1 failed interrupted"), &failed);
        check(&at_fault("6000 6010 n1 failed interrupted"), &failed);
        check(&at_fault("900 10900 n1 failed hung"), &[Broken::CallHung]);
        check("fault 1 9 0, invoke 2 3 n1 failed start_failed", &failed);
    }

    #[test]
    fn slow_node_must_lose_half_of_its_share() {
        let record = |forwarded_at_end: u64| {
            let mut lines = vec!["fault 10000 20000 20000 slow n2".to_owned()];
            for (begun, forwarded) in [(9_000, 16), (19_000, forwarded_at_end)] {
                for number in 0..30 {
                    let at = begun + number;
                    let node = if number < forwarded { 2 } else { 3 };
                    lines.push(format!("invoke {at} {at} n1 ok n{node}"));
                    lines.push(format!("invoke {at} {at} n2 ok n2"));
                }
            }
            lines.join(", ")
        };
        check(&record(0), &[]);
        check(&record(8), &[]);
        check(&record(9), &[Broken::SlowNodeKeptWork]);
    }

    #[test]
    fn recovery_ends_with_the_last_failed_or_delayed_call() {
        let recovery = |calls: &str| {
            let record = format!("fault 1000 3000 4000, fault 20000 21000 22000, {calls}");
            evaluate(&record).availability.recovery_ms()
        };
        assert_eq!(recovery("slots 2"), None);
        assert_eq!(recovery("invoke 1000 1500 n1 ok n1"), Some(0));
        assert_eq!(recovery("invoke 900 3500 n1 ok n1"), Some(2_500));
        assert_eq!(recovery("invoke 9000 11000 n1 ok n1"), Some(0));
        let both = "invoke 900 1200 n1 failed x, invoke 20100 20700 n1 failed x";
        assert_eq!(recovery(both), Some(700));
    }
}
