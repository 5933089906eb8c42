//! Records events as clients and functions observe them, and checks the delivery guarantee that a 202 response gives.
//!
//! [`Ledger`] stores the history on disk, and [`History::evaluate`] checks it without I/O. [`scenario::ALL`] lists the
//! fault scenarios, and [`run()`] runs one of them.

mod availability;
mod callers;
mod client_thread;
mod faults;
mod jobs;
mod ledger;
mod line;
mod lost;
mod markdown;
mod plot;
mod report;
mod run;
pub mod scenario;
mod senders;
mod size;
mod subscriber;
pub mod upgrade;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use availability::{Availability, Injection, Invocation};
use jobs::Jobs;
pub use ledger::Ledger;
pub use line::{CallResult, Cause, EmitResult, Line};
pub use report::Report;
pub use run::{Outcome, run};
pub use scenario::Scenario;
pub use size::Size;

use crate::heavy_load;
use crate::order::{self, Groups, Violation};

/// How long before a kill a success may not yet have reached the queue's disk or etcd.
const UNSETTLED_MS: u64 = 2_000;

/// The complete record of a run.
#[derive(Debug, Clone, Default)]
pub struct History {
    subscribers: BTreeSet<String>,
    /// The result of each event, and its time.
    emits: BTreeMap<String, (EmitResult, Option<u64>)>,
    fates: BTreeMap<(String, String), EventOutcome>,
    troubles: Vec<(u64, u64, Cause)>,
    calls: usize,
    jobs: Jobs,
    groups: Groups,
    availability: Availability,
}

/// The outcome of an event at one of its subscribers.
#[derive(Debug, Clone, Default)]
struct EventOutcome {
    /// The time of the first call.
    first_call_ms: Option<u64>,
    /// The times of successful calls, in the order of the record.
    taken_ms: Vec<u64>,
    /// Whether a late success may have reached its caller.
    may_be_taken: bool,
    /// The ids of its dead letters, one for each time that one was listed.
    dead: Vec<String>,
}

/// A violated guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Broken {
    /// The event was accepted, but was neither delivered nor dead-lettered.
    Lost,
    /// The event has two final states: two dead letters, or a dead letter and a success that no fault could have
    /// undone.
    EndedTwice,
    /// The event was delivered or dead-lettered without having been accepted.
    NeverAccepted,
    /// The event was redelivered after a success, with no fault to explain it.
    Repeated,
    /// A node's queue counters do not add up at the end of the run.
    Drift,
    /// A job with one attempt ran more than once.
    RanTwice,
    /// An accepted job with one attempt failed without having run, and not as `interrupted`.
    FailedWithoutRun,
    /// More jobs were marked `interrupted` without running than there were slots affected by faults.
    TooManyInterrupted,
    /// The next job of a group overtook or overlapped this one.
    OutOfOrder,
    /// A ready node did not respond to a synchronous call.
    CallHung,
    /// A synchronous call failed, and no fault explains that.
    CallFailed,
    /// Peers still forwarded more than half as many of their calls to a slow node as before.
    SlowNodeKeptWork,
    /// A call of the heavy load failed or waited, and no fault explains that.
    HeavyLoad(heavy_load::Violation),
}

/// The results of checking a record.
#[derive(Debug, Default)]
pub struct Findings {
    /// Accepted events, with status 202.
    pub accepted: usize,
    /// Events with an unknown result: they may be delivered or not.
    pub indeterminate: usize,
    /// Events that were definitely rejected.
    pub refused: usize,
    /// All calls of functions.
    pub calls: usize,
    /// Delivered events, counted for each subscriber.
    pub delivered: usize,
    /// Dead letters.
    pub dead_letters: usize,
    /// Repeated successes.
    pub duplicates: usize,
    /// The repeated successes that a fault explains, by its cause.
    pub causes: BTreeMap<Cause, usize>,
    /// Accepted jobs with one attempt.
    pub jobs: usize,
    /// Jobs that ended as `interrupted` without having run.
    pub interrupted_without_run: usize,
    /// The number of job slots affected by faults.
    pub slots_at_faults: usize,
    /// The jobs and events in groups.
    pub order: order::Counts,
    /// The longest time from the acceptance of an event to its first call.
    pub wait_ms_max: Option<u64>,
    /// The synchronous calls.
    pub availability: Availability,
    /// The long calls and bursts, if the run had them. They are not part of the record.
    pub heavy_load: Option<heavy_load::Counts>,
    /// Violated guarantees, with event and subscriber.
    pub broken: Vec<(Broken, String)>,
}

impl History {
    /// Adds a line of the record.
    pub fn add(&mut self, line: Line) {
        match line {
            Line::Subscriber(name) => {
                self.subscribers.insert(name);
            }
            Line::Emit { id, told, at_ms } => {
                self.emits.insert(id, (told, at_ms));
            }
            Line::Call {
                subscriber,
                id,
                did,
                at_ms,
            } => {
                self.calls += usize::from(did != CallResult::Awaited);
                let fate = self.fates.entry((id, subscriber)).or_default();
                fate.first_call_ms.get_or_insert(at_ms);
                fate.may_be_taken |= did == CallResult::Awaited;
                if did == CallResult::Took {
                    fate.taken_ms.push(at_ms);
                }
            }
            Line::Dead {
                subscriber,
                id,
                delivery,
            } => {
                let fate = self.fates.entry((id, subscriber)).or_default();
                fate.dead.push(delivery);
            }
            Line::Trouble {
                from_ms,
                until_ms,
                cause,
            } => self.troubles.push((from_ms, until_ms, cause)),
            Line::Job(id) => {
                self.jobs.accepted.insert(id);
            }
            Line::Ran(id) => *self.jobs.runs.entry(id).or_default() += 1,
            Line::Failed { id, code } => {
                self.jobs.failures.insert(id, code);
            }
            Line::Slots(slots) => self.jobs.slots_at_faults += slots,
            Line::Grouped(job) => self.groups.add_accepted(job),
            Line::GroupedEvent(event) => self.groups.add_accepted_event(event),
            Line::Run(run) => self.groups.add_run(run),
            Line::Invoke(call) => self.availability.invocations.push(call),
            Line::Fault(fault) => self.availability.faults.push(fault),
        }
    }

    /// Checks the outcomes of all events, once no delivery is queued.
    pub fn evaluate(&self) -> Findings {
        let count = |result| self.emits.values().filter(|emit| emit.0 == result).count();
        let mut findings = Findings {
            accepted: count(EmitResult::Accepted),
            indeterminate: count(EmitResult::Unknown),
            refused: count(EmitResult::Refused),
            calls: self.calls,
            availability: self.availability.clone(),
            ..Findings::default()
        };
        for (id, (result, at_ms)) in &self.emits {
            if *result != EmitResult::Accepted {
                continue;
            }
            let mut first_calls_ms = Vec::<u64>::new();
            for subscriber in &self.subscribers {
                let fate = self.fates.get(&(id.clone(), subscriber.clone()));
                first_calls_ms.extend(fate.and_then(|fate| fate.first_call_ms));
                if fate.is_none_or(|fate| {
                    fate.taken_ms.is_empty() && fate.dead.is_empty() && !fate.may_be_taken
                }) {
                    findings.breaks(Broken::Lost, id, subscriber);
                }
            }
            let times = first_calls_ms.into_iter().min().zip(*at_ms);
            let wait_ms = times.map(|(called, accepted)| called.saturating_sub(accepted));
            findings.wait_ms_max = findings.wait_ms_max.max(wait_ms);
        }
        for ((id, subscriber), fate) in &self.fates {
            if matches!(self.emits.get(id), None | Some((EmitResult::Refused, _))) {
                findings.breaks(Broken::NeverAccepted, id, subscriber);
            }
            findings.delivered += usize::from(!fate.taken_ms.is_empty());
            findings.dead_letters += fate.dead.len();
            let is_firm = fate
                .taken_ms
                .iter()
                .any(|taken| self.doubt(*taken).is_none());
            if fate.dead.len() > 1 || (is_firm && !fate.dead.is_empty()) {
                findings.breaks(Broken::EndedTwice, id, subscriber);
            }
            let Some((_, repeated)) = fate.taken_ms.split_last() else {
                continue;
            };
            findings.duplicates += repeated.len();
            for cause in repeated.iter().map(|taken| self.doubt(*taken)) {
                match cause {
                    Some(cause) => *findings.causes.entry(cause).or_default() += 1,
                    None => findings.breaks(Broken::Repeated, id, subscriber),
                }
            }
        }
        self.jobs.evaluate(&self.troubles, &mut findings);
        self.evaluate_groups(&mut findings);
        findings.broken.extend(self.availability.evaluate());
        findings
    }

    fn evaluate_groups(&self, findings: &mut Findings) {
        let has_fault = |span: &Range<u64>| {
            self.troubles.iter().any(|(from, until, _)| {
                from.saturating_sub(UNSETTLED_MS) <= span.end && span.start <= *until
            })
        };
        let (counts, violations) = self.groups.evaluate(has_fault, |_| false);
        findings.order = counts;
        for (violation, what) in violations {
            let broken = match violation {
                Violation::OutOfOrder => Broken::OutOfOrder,
                Violation::Lost => Broken::Lost,
                Violation::Repeated => Broken::Repeated,
            };
            findings.broken.push((broken, what));
        }
    }

    /// The fault at that time that may have kept a success from the queue.
    fn doubt(&self, taken_ms: u64) -> Option<Cause> {
        let troubles = self.troubles.iter().filter(|(from, until, _)| {
            from.saturating_sub(UNSETTLED_MS) <= taken_ms && taken_ms <= *until
        });
        // The minimum prefers injected faults to `Cause::Session`, which they can cause.
        troubles.map(|(_, _, cause)| *cause).min()
    }
}

impl Findings {
    /// The number of events with this violation.
    pub fn count(&self, broken: Broken) -> usize {
        self.broken
            .iter()
            .filter(|(what, _)| *what == broken)
            .count()
    }

    fn add_heavy_load(&mut self, findings: heavy_load::Findings) {
        self.heavy_load = Some(findings.counts);
        for (violation, what) in findings.broken {
            self.broken.push((Broken::HeavyLoad(violation), what));
        }
    }

    fn breaks(&mut self, broken: Broken, id: &str, subscriber: &str) {
        self.broken.push((broken, format!("{id} for {subscriber}")));
    }
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lost => "lost",
            Self::EndedTwice => "ended twice",
            Self::NeverAccepted => "delivered though never accepted",
            Self::Repeated => "repeated for no reason",
            Self::Drift => "differ between the books and the queue",
            Self::RanTwice => "ran twice with one attempt",
            Self::FailedWithoutRun => "failed without having run",
            Self::TooManyInterrupted => "interrupted without having held a slot",
            Self::OutOfOrder => "out of order",
            Self::CallHung => "call hung",
            Self::CallFailed => "call failed for no reason",
            Self::SlowNodeKeptWork => "slow node kept its work",
            Self::HeavyLoad(violation) => return fmt::Display::fmt(violation, f),
        })
    }
}

/// A period of a scenario, in the unit of the record.
fn millis(period: Duration) -> u64 {
    u64::try_from(period.as_millis()).expect("timeouts are seconds")
}

/// The time of the record, in milliseconds.
pub(crate) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.expect("the clock is later than 1970").as_millis();
    u64::try_from(now).expect("milliseconds since 1970 have 64 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Evaluates a record of the subscribers a and b.
    fn evaluate(record: &str) -> Findings {
        let mut history = History::default();
        for line in ["subscriber a", "subscriber b"]
            .into_iter()
            .chain(record.lines())
        {
            history.add(line.trim().parse().unwrap());
        }
        history.evaluate()
    }

    #[test]
    fn each_broken_promise_is_detected() {
        let check = |record: &str, expected: &[(Broken, &str)]| {
            let broken = evaluate(record).broken;
            let broken: Vec<_> = broken
                .iter()
                .map(|(what, whom)| (*what, whom.as_str()))
                .collect();
            assert_eq!(broken, expected, "{record}");
        };
        let all = "emit 1 accepted
            call a 1 took 9000
            call b 1 took 9000";
        check("", &[]);
        check(all, &[]);
        check(
            "emit 1 accepted",
            &[(Broken::Lost, "1 for a"), (Broken::Lost, "1 for b")],
        );
        check(
            "emit 1 accepted\ncall a 1 took 9000",
            &[(Broken::Lost, "1 for b")],
        );
        for did in ["late", "refused", "failed", "hung"] {
            let record = format!("emit 1 accepted\ncall a 1 took 9000\ncall b 1 {did} 9000");
            check(&record, &[(Broken::Lost, "1 for b")]);
            check(&format!("{record}\ndead b 1 x"), &[]);
            check(&format!("{record}\ncall b 1 took 9999"), &[]);
        }
        let awaited =
            "emit 1 accepted\ncall a 1 took 9000\ncall b 1 late 9000\ncall b 1 awaited 11500";
        check(awaited, &[]);
        check(&format!("{awaited}\ncall b 1 took 12000"), &[]);
        // An unknown result guarantees nothing, and excludes nothing.
        check("emit 1 unknown", &[]);
        check(
            "emit 1 unknown\ncall a 1 took 9000\ncall b 1 failed 9000\ndead b 1 x",
            &[],
        );
        check("emit 1 refused", &[]);
        for record in [
            "emit 1 refused\ncall a 1 failed 9000",
            "call a 1 took 9000",
            "dead a 1 x",
        ] {
            check(record, &[(Broken::NeverAccepted, "1 for a")]);
        }
        check(
            &format!("{all}\ndead a 1 x"),
            &[(Broken::EndedTwice, "1 for a")],
        );
        let dead = "emit 1 accepted
            call a 1 took 9000
            dead b 1 x";
        check(dead, &[]);
        check(
            &format!("{dead}\ndead b 1 y"),
            &[(Broken::EndedTwice, "1 for b")],
        );
        check(
            &format!("{dead}\ndead b 1 x"),
            &[(Broken::EndedTwice, "1 for b")],
        );
        check(
            &format!("{all}\ncall a 1 took 9900"),
            &[(Broken::Repeated, "1 for a")],
        );
    }

    /// A success shortly before a kill may not be recorded, so the delivery may be repeated or become a dead letter. An older one
    /// may not.
    #[test]
    fn fault_explains_duplicates_shortly_before_it() {
        let check = |trouble: &str, expected: &[Broken]| {
            let repeated = format!(
                "{trouble}
                emit 1 accepted
                call a 1 took 9000
                call a 1 took 15000
                call b 1 took 9000
                dead b 1 x"
            );
            let findings = evaluate(&repeated);
            let broken: Vec<_> = findings.broken.iter().map(|(what, _)| *what).collect();
            assert_eq!(broken, expected, "{repeated}");
            assert_eq!(findings.duplicates, 1);
        };
        let both = [Broken::Repeated, Broken::EndedTwice];
        check("trouble 10000 10500 killed", &[]);
        check("trouble 11000 11000 killed", &[]);
        check("trouble 5000 9000 store", &[]);
        check("trouble 11001 12000 killed", &both);
        check("trouble 5000 8999 session", &both);
        check("trouble 14000 16000 killed", &both);
    }

    #[test]
    fn fault_explains_only_a_late_run_of_a_grouped_job() {
        let broken = |lines: &str| -> Vec<Broken> {
            let record = format!("grouped 0 0\ngrouped 0 1\nrun 0 1 9100 9200 succeeded\n{lines}");
            evaluate(&record)
                .broken
                .iter()
                .map(|violation| violation.0)
                .collect()
        };
        let late = "run 0 0 8000 9300 succeeded";
        let fault = "trouble 8500 9000 stopped";
        let both = format!("{late}\nrun 0 0 9000 9100 succeeded");
        assert_eq!(broken(fault), [Broken::Lost]);
        assert_eq!(broken(&format!("{late}\n{fault}")), [Broken::OutOfOrder]);
        assert_eq!(broken(&both), [Broken::OutOfOrder]);
        assert_eq!(broken(&format!("{both}\n{fault}")), []);
    }

    #[test]
    fn outcomes_are_counted() {
        let findings = evaluate(
            "trouble 1000 2000 session
            trouble 1400 1500 killed
            emit 1 accepted
            emit 2 unknown
            emit 3 refused
            call a 1 failed 900
            call a 1 took 1500
            call a 1 took 1600
            call b 1 refused 1500
            dead b 1 x
            call b 2 took 1700",
        );
        assert!(findings.broken.is_empty(), "{findings:?}");
        let counts = (findings.accepted, findings.indeterminate, findings.refused);
        assert_eq!(counts, (1, 1, 1));
        let counts = (findings.calls, findings.delivered, findings.dead_letters);
        assert_eq!(counts, (5, 2, 1));
        assert_eq!(findings.duplicates, 1);
        assert_eq!(findings.causes, BTreeMap::from([(Cause::Killed, 1)]));
    }
}
