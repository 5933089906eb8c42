//! The record of workflows that ran during faults, and whether each ended with the right result and repeated no acknowledged step.
//!
//! The function `src/bin/workflow` and the [`Clients`] append to one file, so the order of its lines is the order of time. A line
//! is `WHAT WORKFLOW RUN SUBJECT`, where a run is one invocation of the function:
//!
//! | what | subject | written |
//! |---|---|---|
//! | `submitted` | `-` | before a client starts the workflow |
//! | `invoked` | `-` | when an invocation has its state |
//! | `started` | step | before the body of a step |
//! | `sent` | operation | before the first attempt of a checkpoint |
//! | `status` | HTTP status | after an attempt that failed |
//! | `acknowledged`, `refused` | operation | after the last attempt |
//! | `awaits` | callback id | before an invocation ends to wait for the callback |
//! | `ended` | result or error as JSON | when a client has read the end; the status takes the place of the run |
//! | `isolated`, `returned` | `-` | before a node is paused or cut off, and afterwards; without workflow and run |

mod clients;
pub mod scenario;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use serde_json::{Value, json};

pub use clients::Clients;

/// Violations that are reported in detail; the rest are only counted.
const DETAILS_MAX: usize = 20;

/// One line of the record.
#[derive(Debug, Clone, Copy)]
pub struct Line<'a> {
    /// What happened.
    pub what: &'a str,
    /// The workflow's name.
    pub workflow: &'a str,
    /// The invocation, as `ID.PID`.
    pub run: &'a str,
    /// The rest of the line.
    pub subject: &'a str,
}

/// A parsed record. Times are line numbers.
#[derive(Debug, Default)]
pub struct History<'a> {
    workflows: BTreeMap<&'a str, Workflow<'a>>,
    /// When a node was paused or cut off.
    isolations: Vec<Range<usize>>,
    statuses: BTreeMap<String, usize>,
}

#[derive(Debug, Default)]
struct Workflow<'a> {
    submitted: usize,
    runs: BTreeMap<&'a str, Run>,
    operations: BTreeMap<&'a str, Operation<'a>>,
    /// Its status, and its result or error.
    end: Option<(&'a str, &'a str)>,
}

#[derive(Debug, Default)]
struct Run {
    invoked: usize,
    /// When it sent its last checkpoint.
    sent: usize,
    /// When it sent the last checkpoint that was acknowledged.
    acknowledged_sent: Option<usize>,
}

#[derive(Debug, Default)]
struct Operation<'a> {
    starts: Vec<(&'a str, usize)>,
    senders: Vec<&'a str>,
    acknowledgements: Vec<(&'a str, usize)>,
}

/// A violated guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Broken {
    /// The workflow did not finish in time.
    NotEnded,
    /// The workflow failed, or its result does not match its acknowledged step runs and its callback.
    WrongResult,
    /// Two runs of one step were acknowledged.
    AcknowledgedTwice,
    /// An invocation began after the acknowledgement of a step, and ran that step.
    RanAgain,
    /// Two invocations each wrote a checkpoint after the other had begun, so one of them was superseded then.
    SupersededWrite,
}

/// The results of checking a record.
#[derive(Debug, Default)]
pub struct Findings {
    /// Submitted workflows.
    pub workflows: usize,
    /// Invocations of the function.
    pub invocations: usize,
    /// Steps with an acknowledged run.
    pub acknowledged: usize,
    /// Steps of a result whose checkpoint was stored, but whose acknowledgement was lost.
    pub acknowledgements_lost: usize,
    /// Reruns of steps that had not been acknowledged yet.
    pub repeated: usize,
    /// Steps that a superseded invocation started after another invocation's run was acknowledged. The superseded
    /// invocation cannot detect this until its next checkpoint.
    pub superseded_starts: usize,
    /// Failed requests of the function, by HTTP status.
    pub statuses: BTreeMap<String, usize>,
    /// Violated guarantees, with workflow and details.
    pub broken: Vec<(Broken, String)>,
}

/// The complete lines of a record.
///
/// # Panics
/// When one has too few words.
pub fn lines(record: &str) -> impl Iterator<Item = Line<'_>> {
    let lines = record.split_inclusive('\n');
    lines
        .filter_map(|line| line.strip_suffix('\n'))
        .map(|line| {
            let words: Vec<_> = line.trim_start().splitn(4, ' ').collect();
            let [what, workflow, run, subject] = words[..] else {
                panic!("invalid line {line:?}");
            };
            Line {
                what,
                workflow,
                run,
                subject,
            }
        })
}

/// The result that a client gives the callback of a workflow.
fn callback_result(workflow: &str) -> String {
    format!("approved-{workflow}")
}

impl<'a> History<'a> {
    /// Parses a record.
    ///
    /// # Panics
    /// When a line is invalid.
    pub fn parse(record: &'a str) -> Self {
        let mut history = Self::default();
        for (time, line) in lines(record).enumerate() {
            match (line.what, history.isolations.last_mut()) {
                ("status", _) => *history.statuses.entry(line.subject.to_owned()).or_default() += 1,
                ("isolated", _) => history.isolations.push(time..usize::MAX),
                ("returned", Some(isolation)) => isolation.end = time,
                _ => {
                    let workflow = history.workflows.entry(line.workflow).or_default();
                    workflow.add(line, time);
                }
            }
        }
        history
    }

    /// Checks all workflows, each of which has this many steps.
    pub fn evaluate(&self, steps: usize) -> Findings {
        let mut findings = Findings {
            workflows: self.workflows.len(),
            statuses: self.statuses.clone(),
            ..Findings::default()
        };
        for (name, workflow) in &self.workflows {
            findings.invocations += workflow.runs.len();
            workflow.check_steps(name, &self.isolations, &mut findings);
            workflow.check_fencing(name, &mut findings);
            workflow.check_result(name, steps, &mut findings);
        }
        findings
    }
}

impl<'a> Workflow<'a> {
    fn add(&mut self, line: Line<'a>, time: usize) {
        match line.what {
            "submitted" => self.submitted = time,
            "refused" | "awaits" => {}
            "invoked" => self.runs.entry(line.run).or_default().invoked = time,
            "started" => self.operation(line).starts.push((line.run, time)),
            "sent" => {
                self.runs.entry(line.run).or_default().sent = time;
                self.operation(line).senders.push(line.run);
            }
            "acknowledged" => {
                let run = self.runs.entry(line.run).or_default();
                run.acknowledged_sent = Some(run.sent);
                self.operation(line).acknowledgements.push((line.run, time));
            }
            "ended" => self.end = Some((line.run, line.subject)),
            _ => panic!("invalid line {line:?}"),
        }
    }

    fn operation(&mut self, line: Line<'a>) -> &mut Operation<'a> {
        self.operations.entry(line.subject).or_default()
    }

    fn check_steps(&self, name: &str, isolations: &[Range<usize>], findings: &mut Findings) {
        // A node that returns still delivers the invocations that it began before. None of their checkpoints is accepted.
        let may_be_late = |run: &Run, acknowledged: usize| {
            let held = |span: &Range<usize>| self.submitted < span.end && span.start < acknowledged;
            run.acknowledged_sent.is_none() && isolations.iter().any(held)
        };
        let operations = self.operations.iter();
        for (id, step) in operations.filter(|(_, step)| !step.starts.is_empty()) {
            let acknowledged = step.acknowledgements.first().map(|(_, time)| *time);
            findings.acknowledged += usize::from(acknowledged.is_some());
            if let [(one, _), (other, _), ..] = step.acknowledgements[..] {
                let what = format!("{name} {id} by {one} and {other}");
                findings.broken.push((Broken::AcknowledgedTwice, what));
            }
            for (run, started) in step.starts.iter().skip(1) {
                match acknowledged.filter(|time| time < started) {
                    None => findings.repeated += 1,
                    Some(time)
                        if self.runs[run].invoked < time || may_be_late(&self.runs[run], time) =>
                    {
                        findings.superseded_starts += 1;
                    }
                    Some(_) => {
                        let what = format!("{name} {id} by {run}");
                        findings.broken.push((Broken::RanAgain, what));
                    }
                }
            }
        }
    }

    /// The order of two `invoked` lines does not say which invocation is the newer one: a paused node may deliver one late.
    fn check_fencing(&self, name: &str, findings: &mut Findings) {
        let wrote_after = |one: &Run, other: &Run| one.acknowledged_sent > Some(other.invoked);
        for (place, (first, one)) in self.runs.iter().enumerate() {
            for (second, other) in self.runs.iter().skip(place + 1) {
                if wrote_after(one, other) && wrote_after(other, one) {
                    let what = format!("{name} by {first} or {second}");
                    findings.broken.push((Broken::SupersededWrite, what));
                }
            }
        }
    }

    fn check_result(&self, name: &str, steps: usize, findings: &mut Findings) {
        let Some((status, text)) = self.end else {
            findings.broken.push((Broken::NotEnded, name.to_owned()));
            return;
        };
        let result: Value = serde_json::from_str(text).unwrap_or_default();
        let mut runs = Vec::new();
        for number in 0..steps {
            let step = self.operations.get(format!("step-{number}").as_str());
            let acknowledged = step.and_then(|step| step.acknowledgements.first());
            // Without an acknowledgement, the checkpoint of any run may have been stored.
            let mut senders = step.into_iter().flat_map(|step| &step.senders);
            let sender = senders.find(|run| result["steps"][number] == **run);
            findings.acknowledgements_lost +=
                usize::from(acknowledged.is_none() && sender.is_some());
            runs.push(acknowledged.map(|(run, _)| run).or(sender));
        }
        let expected = json!({ "id": name, "steps": runs, "callback": callback_result(name) });
        if status != "succeeded" || result != expected || runs.contains(&None) {
            let what = format!("{name} {status} with {text}, expected {expected}");
            findings.broken.push((Broken::WrongResult, what));
        }
    }
}

impl Findings {
    /// The number of violations of this kind.
    pub fn count(&self, broken: Broken) -> usize {
        self.broken
            .iter()
            .filter(|violation| violation.0 == broken)
            .count()
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, count) in [
            ("workflows", self.workflows),
            ("invocations", self.invocations),
            ("acknowledged steps", self.acknowledged),
            ("stored, acknowledgement lost", self.acknowledgements_lost),
            ("repeated before an acknowledgement", self.repeated),
            ("started by a superseded invocation", self.superseded_starts),
            ("violations", self.broken.len()),
        ] {
            writeln!(f, "{what:<35} {count}")?;
        }
        for (status, count) in &self.statuses {
            writeln!(f, "requests with status {status:<14} {count}")?;
        }
        for (broken, what) in self.broken.iter().take(DETAILS_MAX) {
            writeln!(f, "{broken}: {what}")?;
        }
        Ok(())
    }
}

impl fmt::Display for Broken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotEnded => "did not end",
            Self::WrongResult => "wrong result",
            Self::AcknowledgedTwice => "acknowledged twice",
            Self::RanAgain => "ran after its acknowledgement",
            Self::SupersededWrite => "a superseded invocation wrote",
        })
    }
}
