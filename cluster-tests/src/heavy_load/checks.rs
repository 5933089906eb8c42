//! Checks the calls of the heavy load. Planned changes are not recorded, because they explain no failure and no wait.
//! Times are milliseconds since the Unix epoch.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::Path;

/// A cold call that waited longer was delayed by the slow start.
const PROMPT_MS: u64 = 1_000;

/// A call that waited longer was delayed even if it finally found a warm instance.
const WARM_WAIT_MS_MAX: u64 = 10_000;

/// How much longer than its own delay a start may take on a busy machine.
const START_MARGIN_MS: u64 = 5_000;

/// The calls of a run, and its unplanned faults.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// How long the slow function takes to start.
    pub(super) start_ms: u64,
    pub(super) calls: Vec<Call>,
    pub(super) faults: Vec<Fault>,
}

/// An unplanned fault. It can explain only calls that entered through its nodes, or that needed an instance on them.
#[derive(Debug, Clone)]
pub(crate) struct Fault {
    /// Includes the time that the cluster needs to notice the repair.
    pub(crate) span: Range<u64>,
    pub(crate) nodes: Vec<String>,
    /// Otherwise it explains only waits.
    pub(crate) may_fail_calls: bool,
}

#[derive(Debug)]
pub(super) struct Call {
    pub(super) kind: Kind,
    pub(super) span: Range<u64>,
    /// How long the function was asked to work.
    pub(super) work_ms: u64,
    /// The node that the client called.
    pub(super) entry: String,
    /// The node where the function ran or the error occurred, or `None` without a response.
    pub(super) node: Option<String>,
    pub(super) result: CallResult,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Long,
    /// A call that the slow function answers at once.
    Quick,
    Burst,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum CallResult {
    Served {
        is_cold: bool,
    },
    /// A call of a burst was rejected as overload.
    Rejected,
    Failed {
        code: String,
        detail: String,
    },
}

/// A violated guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Violation {
    /// A long or quick call of the slow function failed.
    CallFailed,
    /// A call waited for the slow start.
    CallWaited,
    /// A call of a burst was neither served nor rejected as overload.
    BurstFailed,
}

/// The results of checking a history. Similar calls share one line.
#[derive(Debug, Default)]
pub struct Findings {
    /// The numbers of calls, whether or not a fault explains them.
    pub counts: Counts,
    /// The failures and waits that no fault explains.
    pub broken: Vec<(Violation, String)>,
}

/// The numbers of calls by kind and result.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// The long calls of the slow function.
    pub long: usize,
    /// The quick calls of the slow function.
    pub quick: usize,
    /// The long and quick calls that failed.
    pub failed: usize,
    /// The long and quick calls that waited for a start.
    pub waited: usize,
    /// The calls of all bursts.
    pub burst: usize,
    /// The calls in bursts that were rejected as overload.
    pub burst_rejected: usize,
    /// The calls in bursts that failed for a reason other than overload.
    pub burst_failed: usize,
}

impl History {
    pub(crate) fn evaluate(&self) -> Findings {
        let mut findings = Findings::default();
        let mut similar = BTreeMap::<_, Vec<&Call>>::new();
        for call in &self.calls {
            findings.counts.add(call);
            if let Some(violation) = call.violation()
                && !self.explains(call)
            {
                let key = (violation, call.kind, call.code());
                similar.entry(key).or_default().push(call);
            }
        }
        for ((violation, ..), calls) in similar {
            let line = format!("{} like this: {}", calls.len(), calls[0]);
            findings.broken.push((violation, line));
        }
        for (kind, violation) in [
            (Kind::Long, Violation::CallFailed),
            (Kind::Burst, Violation::BurstFailed),
        ] {
            let mut calls = self.calls.iter();
            if !calls.any(|call| call.kind == kind && call.is_served()) {
                let line = format!("no {kind} call was served");
                findings.broken.push((violation, line));
            }
        }
        findings
    }

    /// Writes the faults and calls to the file `heavy-load` in a directory, one per line.
    pub(crate) fn save(&self, dir: &Path) {
        let faults = self.faults.iter().map(|fault| format!("{fault:?}"));
        let lines: Vec<_> = faults
            .chain(self.calls.iter().map(Call::to_string))
            .collect();
        std::fs::write(dir.join("heavy-load"), lines.join("\n")).expect("write the calls");
    }

    fn explains(&self, call: &Call) -> bool {
        let Range { start, end } = call.span;
        if !call.is_served() {
            return self.faults.iter().any(|fault| {
                let is_involved = fault.nodes.contains(&call.entry) || fault.hits_node_of(call);
                fault.may_fail_calls && is_involved && fault.overlaps(start, end)
            });
        }
        let start_ms = self.start_ms + START_MARGIN_MS;
        let has_cause = self.faults.iter().any(|fault| {
            fault.overlaps(start.saturating_sub(start_ms), start + PROMPT_MS)
                && (fault.nodes.contains(&call.entry) || self.hits_slow_function(fault))
        });
        // The wait must also end within one start of that fault, or of a later one that prolonged it.
        let served_ms = end.saturating_sub(call.work_ms);
        let from_ms = start.min(served_ms.saturating_sub(start_ms));
        let mut faults = self.faults.iter();
        has_cause && faults.any(|fault| fault.overlaps(from_ms, served_ms))
    }

    /// Whether the slow function had calls on one of a fault's nodes during the fault, or just before it.
    fn hits_slow_function(&self, fault: &Fault) -> bool {
        self.calls.iter().any(|call| {
            call.kind != Kind::Burst
                && fault.hits_node_of(call)
                && fault.overlaps(call.span.start, call.span.end + PROMPT_MS)
        })
    }
}

impl Fault {
    fn hits_node_of(&self, call: &Call) -> bool {
        let node = call.node.as_ref();
        node.is_some_and(|node| self.nodes.contains(node))
    }

    fn overlaps(&self, from_ms: u64, until_ms: u64) -> bool {
        self.span.start <= until_ms && from_ms <= self.span.end
    }
}

impl Call {
    pub(super) fn is_served(&self) -> bool {
        matches!(self.result, CallResult::Served { .. })
    }

    pub(super) fn is_prompt(&self) -> bool {
        self.is_served() && self.wait_ms() <= PROMPT_MS
    }

    fn wait_ms(&self) -> u64 {
        self.span.end.saturating_sub(self.span.start + self.work_ms)
    }

    fn code(&self) -> Option<&str> {
        match &self.result {
            CallResult::Failed { code, .. } => Some(code),
            CallResult::Served { .. } | CallResult::Rejected => None,
        }
    }

    /// The guarantee that this call violates unless a fault explains it.
    fn violation(&self) -> Option<Violation> {
        match (&self.result, self.kind) {
            (CallResult::Failed { .. }, Kind::Burst) => Some(Violation::BurstFailed),
            (CallResult::Failed { .. }, _) => Some(Violation::CallFailed),
            (CallResult::Rejected, _) | (CallResult::Served { .. }, Kind::Burst) => None,
            (CallResult::Served { is_cold }, _) => {
                let wait_ms_max = if *is_cold {
                    PROMPT_MS
                } else {
                    WARM_WAIT_MS_MAX
                };
                (self.wait_ms() > wait_ms_max).then_some(Violation::CallWaited)
            }
        }
    }
}

impl Counts {
    fn add(&mut self, call: &Call) {
        match call.kind {
            Kind::Long => self.long += 1,
            Kind::Quick => self.quick += 1,
            Kind::Burst => self.burst += 1,
        }
        self.burst_rejected += usize::from(call.result == CallResult::Rejected);
        match call.violation() {
            Some(Violation::CallFailed) => self.failed += 1,
            Some(Violation::CallWaited) => self.waited += 1,
            Some(Violation::BurstFailed) => self.burst_failed += 1,
            None => {}
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} long and {} quick calls of a slow function, of which {} failed and {} waited for a start; \
            {} calls in bursts, of which {} were rejected as overload and {} failed",
            self.long,
            self.quick,
            self.failed,
            self.waited,
            self.burst,
            self.burst_rejected,
            self.burst_failed,
        )
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} call at {:?} through {} to {}: ",
            self.kind,
            self.span,
            self.entry,
            self.node.as_deref().unwrap_or("-")
        )?;
        match &self.result {
            CallResult::Served { is_cold } => {
                let start = if *is_cold { "cold" } else { "warm" };
                write!(f, "{start}, waited {} ms", self.wait_ms())
            }
            CallResult::Rejected => f.write_str("rejected as overload"),
            CallResult::Failed { code, detail } => write!(f, "{code} {:.300}", detail.trim()),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Long => "long",
            Self::Quick => "quick",
            Self::Burst => "burst",
        })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CallFailed => "call of the slow function failed",
            Self::CallWaited => "call waited for the slow start",
            Self::BurstFailed => "call of a burst failed",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A call through n1 to n2, with times in seconds.
    fn call(kind: Kind, seconds: Range<u64>, result: CallResult) -> Call {
        Call {
            kind,
            span: seconds.start * 1000..seconds.end * 1000,
            work_ms: if kind == Kind::Long { 20_000 } else { 0 },
            entry: "n1".to_owned(),
            node: Some("n2".to_owned()),
            result,
        }
    }

    fn served(is_cold: bool) -> CallResult {
        CallResult::Served { is_cold }
    }

    fn failed() -> CallResult {
        CallResult::Failed {
            code: "502 interrupted;peer".to_owned(),
            detail: String::new(),
        }
    }

    /// Evaluates one call with faults that each begin at a second, last 5 s, and hit one node.
    fn violations(tested: Call, faults: &[(u64, &str)]) -> Vec<Violation> {
        let faults = faults.iter().map(|&(second, node)| Fault {
            span: second * 1000..(second + 5) * 1000,
            nodes: vec![node.to_owned()],
            may_fail_calls: true,
        });
        let history = History {
            start_ms: 20_000,
            calls: vec![
                call(Kind::Long, 0..20, served(false)),
                call(Kind::Burst, 0..1, served(false)),
                tested,
            ],
            faults: faults.collect(),
        };
        let broken = history.evaluate().broken;
        broken.into_iter().map(|(violation, _)| violation).collect()
    }

    #[test]
    fn fault_explains_only_failures_of_calls_that_it_could_have_hit() {
        let long = |faults: &[_]| violations(call(Kind::Long, 100..110, failed()), faults);
        assert_eq!(long(&[(105, "n1")]), []);
        assert_eq!(long(&[(96, "n2")]), []);
        assert_eq!(long(&[]), [Violation::CallFailed]);
        assert_eq!(long(&[(105, "n3")]), [Violation::CallFailed]);
        assert_eq!(long(&[(90, "n2"), (111, "n2")]), [Violation::CallFailed]);
    }

    #[test]
    fn fault_explains_only_a_start_that_it_could_have_caused() {
        let waited = [Violation::CallWaited];
        let cold =
            |seconds, faults: &[_]| violations(call(Kind::Quick, seconds, served(true)), faults);
        assert_eq!(cold(100..120, &[(99, "n2")]), []);
        assert_eq!(cold(115..120, &[(99, "n1")]), []);
        assert_eq!(cold(115..138, &[(99, "n1"), (118, "n3")]), []);
        assert_eq!(cold(115..138, &[(99, "n1")]), waited);
        assert_eq!(cold(100..120, &[(99, "n3")]), waited);
        assert_eq!(cold(100..120, &[]), waited);
        assert_eq!(cold(100..120, &[(110, "n2")]), waited);
        assert_eq!(cold(100..120, &[(80, "n2")]), waited);
    }

    #[test]
    fn wait_excludes_the_work_and_short_delays_of_warm_calls() {
        let long = |seconds, is_cold| violations(call(Kind::Long, seconds, served(is_cold)), &[]);
        assert_eq!(long(100..121, true), []);
        assert_eq!(long(100..124, false), []);
        assert_eq!(long(100..124, true), [Violation::CallWaited]);
        assert_eq!(long(100..135, false), [Violation::CallWaited]);
    }

    #[test]
    fn burst_may_wait_or_be_rejected_but_not_fail() {
        let burst = |result| violations(call(Kind::Burst, 100..115, result), &[]);
        assert_eq!(burst(served(true)), []);
        assert_eq!(burst(CallResult::Rejected), []);
        assert_eq!(burst(failed()), [Violation::BurstFailed]);
    }

    #[test]
    fn run_without_served_calls_fails() {
        assert_eq!(History::default().evaluate().broken.len(), 2);
    }
}
