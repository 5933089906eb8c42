//! A line of the record: words separated by spaces, so that people can read and search it.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, bail};

use super::{Injection, Invocation};
use crate::order::{Job, Run};

/// A line of the record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Line {
    /// A function that is subscribed to all events.
    Subscriber(String),
    /// A writer has emitted an event.
    Emit {
        /// The event's id, from its writer.
        id: String,
        /// The result for the writer.
        told: EmitResult,
        /// The time of the result. Records of earlier versions lack it.
        at_ms: Option<u64>,
    },
    /// A function was called.
    Call {
        /// The function.
        subscriber: String,
        /// The event.
        id: String,
        /// The function's reaction.
        did: CallResult,
        /// The time.
        at_ms: u64,
    },
    /// A dead letter was listed.
    Dead {
        /// The function.
        subscriber: String,
        /// The event.
        id: String,
        /// The id of the delivery.
        delivery: String,
    },
    /// A fault that may have prevented the queue from recording successful deliveries.
    Trouble {
        /// When it began.
        from_ms: u64,
        /// When it ended.
        until_ms: u64,
        /// Its cause.
        cause: Cause,
    },
    /// The ID of an accepted job (an event or an execution) for the single-attempt function.
    Job(String),
    /// The single-attempt function was called for a job.
    Ran(String),
    /// A single-attempt job was listed as a dead letter, or as a failed or expired execution.
    Failed {
        /// The job.
        id: String,
        /// The code of its error.
        code: String,
    },
    /// A fault affected nodes on which the single-attempt function has this many slots.
    Slots(usize),
    /// A job of a group was accepted.
    Grouped(Job),
    /// An event of a group was accepted.
    GroupedEvent(Job),
    /// A job or an event of a group ran.
    Run(Run),
    /// A client has made a synchronous call.
    Invoke(Invocation),
    /// A fault was injected.
    Fault(Injection),
}

/// Why a successful delivery may go unrecorded and therefore be repeated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    /// A node was killed.
    Killed,
    /// A node was stopped, and resumed.
    Stopped,
    /// The store or the servers of the queue were killed or stopped.
    Store,
    /// A link was cut.
    Cut,
    /// The disks were full.
    Disk,
    /// A node lost its session or its leases without an injected fault, according to its log: the machine was too busy for the
    /// timeouts of the run.
    Session,
}

/// The result of emitting an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EmitResult {
    /// The node responded with 202.
    Accepted,
    /// No response, or one after which the event may be delivered or not.
    Unknown,
    /// The event was rejected.
    Refused,
}

/// A function's reaction to an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallResult {
    /// The function returned 200.
    Took,
    /// The function returns 200 after its deadline.
    Late,
    /// The caller was still connected when a late response was sent. A node that stalled past the deadline may count it
    /// as a success.
    Awaited,
    /// The function returned 404, a permanent error.
    Refused,
    /// The function returned 500.
    Failed,
    /// The function never responds.
    Hung,
}

const TOLD: [(EmitResult, &str); 3] = [
    (EmitResult::Accepted, "accepted"),
    (EmitResult::Unknown, "unknown"),
    (EmitResult::Refused, "refused"),
];

const DID: [(CallResult, &str); 6] = [
    (CallResult::Took, "took"),
    (CallResult::Late, "late"),
    (CallResult::Awaited, "awaited"),
    (CallResult::Refused, "refused"),
    (CallResult::Failed, "failed"),
    (CallResult::Hung, "hung"),
];

const CAUSE: [(Cause, &str); 6] = [
    (Cause::Killed, "killed"),
    (Cause::Stopped, "stopped"),
    (Cause::Store, "store"),
    (Cause::Cut, "cut"),
    (Cause::Disk, "disk"),
    (Cause::Session, "session"),
];

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(word(&CAUSE, *self))
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subscriber(name) => write!(f, "subscriber {name}"),
            Self::Emit { id, told, at_ms } => {
                write!(f, "emit {id} {}", word(&TOLD, *told))?;
                at_ms.iter().try_for_each(|at_ms| write!(f, " {at_ms}"))
            }
            Self::Call {
                subscriber,
                id,
                did,
                at_ms,
            } => write!(f, "call {subscriber} {id} {} {at_ms}", word(&DID, *did)),
            Self::Dead {
                subscriber,
                id,
                delivery,
            } => write!(f, "dead {subscriber} {id} {delivery}"),
            Self::Trouble {
                from_ms,
                until_ms,
                cause,
            } => write!(f, "trouble {from_ms} {until_ms} {cause}"),
            Self::Job(id) => write!(f, "job {id}"),
            Self::Ran(id) => write!(f, "ran {id}"),
            Self::Failed { id, code } => write!(f, "failed {id} {code}"),
            Self::Slots(slots) => write!(f, "slots {slots}"),
            Self::Grouped(job) => write!(f, "grouped {job}"),
            Self::GroupedEvent(event) => write!(f, "grouped-event {event}"),
            Self::Run(run) => write!(f, "run {run}"),
            Self::Invoke(call) => write!(f, "invoke {call}"),
            Self::Fault(Injection {
                from_ms,
                until_ms,
                excused_until_ms,
                slow_node,
            }) => {
                write!(f, "fault {from_ms} {until_ms} {excused_until_ms}")?;
                slow_node
                    .iter()
                    .try_for_each(|node| write!(f, " slow {node}"))
            }
        }
    }
}

impl FromStr for Line {
    type Err = anyhow::Error;

    fn from_str(line: &str) -> anyhow::Result<Self> {
        let words: Vec<_> = line.split(' ').collect();
        Ok(match words[..] {
            ["subscriber", name] => Self::Subscriber(name.into()),
            ["emit", id, told] | ["emit", id, told, _] => Self::Emit {
                id: id.into(),
                told: parse_word(&TOLD, told)?,
                at_ms: words.get(3).map(|at_ms| at_ms.parse::<u64>()).transpose()?,
            },
            ["call", subscriber, id, did, at_ms] => Self::Call {
                subscriber: subscriber.into(),
                id: id.into(),
                did: parse_word(&DID, did)?,
                at_ms: at_ms.parse()?,
            },
            ["dead", subscriber, id, delivery] => Self::Dead {
                subscriber: subscriber.into(),
                id: id.into(),
                delivery: delivery.into(),
            },
            ["trouble", from_ms, until_ms, cause] => Self::Trouble {
                from_ms: from_ms.parse()?,
                until_ms: until_ms.parse()?,
                cause: parse_word(&CAUSE, cause)?,
            },
            ["job", id] => Self::Job(id.into()),
            ["ran", id] => Self::Ran(id.into()),
            ["failed", id, code] => Self::Failed {
                id: id.into(),
                code: code.into(),
            },
            ["slots", slots] => Self::Slots(slots.parse()?),
            ["grouped", group, number] => Self::Grouped(Job {
                group: group.parse()?,
                number: number.parse()?,
            }),
            ["grouped-event", group, number] => Self::GroupedEvent(Job {
                group: group.parse()?,
                number: number.parse()?,
            }),
            ["run", ..] => Self::Run(words[1..].join(" ").parse()?),
            ["invoke", begun_ms, ended_ms, entry, end, detail] => Self::Invoke(Invocation {
                begun_ms: begun_ms.parse()?,
                ended_ms: ended_ms.parse()?,
                entry: entry.into(),
                result: match end {
                    "ok" => Ok(detail.into()),
                    "failed" => Err(detail.into()),
                    _ => bail!("unknown word: {end:?}"),
                },
            }),
            ["fault", from_ms, until_ms, excused_until_ms]
            | ["fault", from_ms, until_ms, excused_until_ms, "slow", _] => Self::Fault(Injection {
                from_ms: from_ms.parse()?,
                until_ms: until_ms.parse()?,
                excused_until_ms: excused_until_ms.parse()?,
                slow_node: words.get(5).map(|node| (*node).to_owned()),
            }),
            _ => bail!("invalid line of a record: {line:?}"),
        })
    }
}

fn word<T: PartialEq>(words: &[(T, &'static str)], value: T) -> &'static str {
    let entry = words.iter().find(|(meaning, _)| *meaning == value);
    entry.expect("each value has a word").1
}

fn parse_word<T: Copy>(words: &[(T, &str)], word: &str) -> anyhow::Result<T> {
    let entry = words.iter().find(|(_, known)| *known == word);
    Ok(entry.with_context(|| format!("unknown word: {word:?}"))?.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_lines_round_trip() {
        for line in [
            "subscriber steady",
            "emit e-1 accepted",
            "emit e-1 unknown",
            "emit e-1 refused",
            "call steady e-1 took 17",
            "call steady e-1 late 17",
            "call steady e-1 refused 17",
            "call steady e-1 failed 17",
            "call steady e-1 hung 17",
            "dead steady e-1 0190",
            "trouble 17 18 killed",
            "job j-1",
            "ran j-1",
            "failed j-1 interrupted",
            "slots 2",
            "grouped 3 4",
            "grouped-event 3 5",
            "run 3 4 17 18 succeeded",
            "run 3 4 17 18 failed",
            "emit e-1 accepted 17",
            "invoke 17 18 n1 ok n2",
            "invoke 17 18 n1 failed interrupted",
            "fault 17 18 19",
            "fault 17 18 19 slow n2",
        ] {
            assert_eq!(line.parse::<Line>().unwrap().to_string(), line);
        }
        for line in [
            "",
            "emit e-1",
            "emit e-1 lost",
            "call a e-1 took x",
            "trouble 1 2",
            "run 3 4 17 18 maybe",
            "trouble 1 2 bored",
            "invoke 1 2 n1 maybe n2",
        ] {
            assert!(line.parse::<Line>().is_err(), "{line:?}");
        }
    }
}
