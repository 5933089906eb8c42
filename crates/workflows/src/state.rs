//! The state machine of one execution. It reads no clock and does no I/O: callers pass in the time and all that is random.
//!
//! The operations follow from the events alone, so a node that reads the history gets the state of the node that wrote it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use config::settings::WorkflowsSettings;
use protocol::invocation::TraceContext;
use protocol::workflow::{OperationStatus, OperationType};

use crate::event::{Event, EventKind, Identity, Options};
use crate::{Head, Outcome};

mod callback;
mod checkpoint;
mod invocation;
mod lifecycle;
mod resume;
mod rewind;
#[cfg(test)]
mod tests;

pub use callback::CallbackAction;
pub(crate) use callback::execution_of_callback;
pub(crate) use checkpoint::CheckpointAck;
pub(crate) use invocation::Answer;
pub(crate) use lifecycle::NewExecution;

/// An execution with its history.
#[derive(Debug, Clone, PartialEq)]
pub struct State {
    /// The execution's metadata.
    pub head: Head,
    pub(crate) events: Vec<Event>,
    /// Operations in start order. The first is the execution itself.
    pub(crate) operations: Vec<Operation>,
    /// Operation positions by ID, excluding the execution itself and discarded operations.
    positions: HashMap<String, usize>,
    /// The due times and positions of waits, retries and callbacks.
    timers: BTreeSet<(u64, usize)>,
    /// The positions of its calls. One that is reopened is added again.
    calls: Vec<usize>,
    /// The size of the events.
    pub(crate) bytes: usize,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Operation {
    pub(crate) identity: Arc<Identity>,
    pub(crate) options: Options,
    pub(crate) status: OperationStatus,
    pub(crate) started_at_ms: u64,
    pub(crate) ended_at_ms: Option<u64>,
    pub(crate) due_ms: Option<u64>,
    /// The attempts of a step that have ended.
    pub(crate) attempts: u32,
    pub(crate) outcome: Outcome,
    pub(crate) replays_children: bool,
    /// Whether a resumption discarded the operation.
    pub(crate) is_discarded: bool,
}

/// The settings that the state machine follows.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules {
    pub(crate) history_bytes_max: usize,
    pub(crate) operations_max: usize,
    pub(crate) attempts_max: u32,
    /// Whether stale invocations are blocked from writing. Disabled only to test the chaos checker.
    pub(crate) is_fenced: bool,
}

impl State {
    /// Builds the state from what the store has; `None` if the events contradict each other.
    pub(crate) fn replay(head: Head, events: Vec<Event>) -> Option<Self> {
        let mut state = Self::empty(head.clone());
        state.catch_up(head, events)?;
        (!state.operations.is_empty()).then_some(state)
    }

    /// Adds what other nodes have stored since; `None` as for [`State::replay`].
    pub(crate) fn catch_up(&mut self, head: Head, events: Vec<Event>) -> Option<()> {
        for event in events {
            self.apply(event)?;
        }
        let before = std::mem::replace(&mut self.head, head).heartbeats;
        let beating = before.keys().chain(self.head.heartbeats.keys());
        for position in beating.copied().collect::<Vec<_>>() {
            self.time_callback(position)?;
        }
        Some(())
    }

    /// Returns to the state with this head and this number of events.
    pub(crate) fn roll_back(&mut self, head: Head, events_len: usize) {
        let mut events = Vec::new();
        if self.events.len() > events_len {
            events = std::mem::replace(self, Self::empty(head.clone())).events;
            events.truncate(events_len);
        }
        self.catch_up(head, events)
            .expect("these events were applied before");
    }

    /// The execution's input payload.
    pub fn input(&self) -> &Arc<str> {
        self.start().0
    }

    /// The result or error of a finished execution.
    pub fn outcome(&self) -> &Outcome {
        &self.operations[0].outcome
    }

    pub(crate) fn start(&self) -> (&Arc<str>, &TraceContext) {
        match &self.events[0].kind {
            EventKind::ExecutionStarted { input, trace } => (input, trace),
            _ => unreachable!("no other event applies to an empty state"),
        }
    }

    /// The operations that events from this one on have changed, without the execution and discarded ones.
    pub(crate) fn changed_since(&self, event: usize) -> impl Iterator<Item = &Operation> {
        let events = self.events.iter().skip(event);
        let positions: BTreeSet<_> = events.map(|event| event.operation).collect();
        let positions = positions.into_iter().filter(|position| *position > 0);
        let changed = positions.map(|position| &self.operations[position]);
        changed.filter(|operation| !operation.is_discarded)
    }

    /// The id of an operation's context.
    pub(crate) fn parent_id(&self, operation: &Operation) -> Option<&str> {
        Some(&self.operations[operation.identity.parent?].identity.id)
    }

    fn empty(head: Head) -> Self {
        Self {
            head,
            events: Vec::new(),
            operations: Vec::new(),
            positions: HashMap::new(),
            timers: BTreeSet::new(),
            calls: Vec::new(),
            bytes: 0,
        }
    }

    fn record(&mut self, at_ms: u64, operation: usize, kind: EventKind) {
        let event = Event {
            at_ms,
            operation,
            kind,
        };
        self.apply(event).expect("the operation exists");
    }

    fn apply(&mut self, event: Event) -> Option<()> {
        let at_ms = event.at_ms;
        let position = event.operation;
        match &event.kind {
            EventKind::ExecutionStarted { .. } if self.operations.is_empty() => {
                let identity = Identity {
                    id: self.head.id.to_string(),
                    kind: OperationType::Execution,
                    parent: None,
                    name: Some(self.head.name()),
                    sub_type: None,
                };
                self.operations.push(Operation::new(identity.into(), at_ms));
            }
            EventKind::Created(identity) => {
                let is_next = position == self.operations.len();
                (is_next && identity.parent.unwrap_or(0) < position).then_some(())?;
                self.positions.insert(identity.id.clone(), position);
                self.operations
                    .push(Operation::new(Arc::clone(identity), at_ms));
            }
            kind => {
                let operation = self.operations.get_mut(position)?;
                let due_ms = operation.apply(kind, at_ms);
                self.set_timer(position, due_ms);
                let operation = &self.operations[position];
                let opens = matches!(kind, EventKind::Started(_) | EventKind::Reopened);
                match operation.options {
                    Options::Callback { .. } if opens => self.time_callback(position)?,
                    Options::Call(_) if opens => self.calls.push(position),
                    _ if operation.is_discarded => {
                        self.positions.remove(&operation.identity.id);
                    }
                    _ => {}
                }
            }
        }
        self.bytes += event.bytes();
        self.events.push(event);
        Some(())
    }

    fn set_timer(&mut self, position: usize, due_ms: Option<u64>) {
        let before = std::mem::replace(&mut self.operations[position].due_ms, due_ms);
        if let Some(before) = before {
            self.timers.remove(&(before, position));
        }
        self.timers.extend(due_ms.map(|due_ms| (due_ms, position)));
    }
}

impl Operation {
    fn new(identity: Arc<Identity>, started_at_ms: u64) -> Self {
        Self {
            identity,
            options: Options::None,
            status: OperationStatus::Started,
            started_at_ms,
            ended_at_ms: None,
            due_ms: None,
            attempts: 0,
            outcome: Outcome::default(),
            replays_children: false,
            is_discarded: false,
        }
    }

    /// Returns when a wait or the pause before a retry ends.
    fn apply(&mut self, kind: &EventKind, at_ms: u64) -> Option<u64> {
        match kind {
            EventKind::Started(options) => {
                (self.status, self.options) = (OperationStatus::Started, options.clone());
                if let Options::Wait { seconds } = options {
                    return Some(after(at_ms, *seconds));
                }
            }
            EventKind::Retrying {
                attempt,
                delay_seconds,
                outcome,
            } => {
                (self.status, self.attempts) = (OperationStatus::Pending, *attempt);
                // A polling step keeps its state across a failed attempt.
                self.outcome.result = outcome
                    .result
                    .clone()
                    .or_else(|| self.outcome.result.take());
                self.outcome.error.clone_from(&outcome.error);
                return Some(after(at_ms, *delay_seconds));
            }
            EventKind::Ready => self.status = OperationStatus::Ready,
            EventKind::Ended {
                status,
                outcome,
                replays_children,
            } => {
                (self.status, self.ended_at_ms) = (*status, Some(at_ms));
                (self.outcome, self.replays_children) = (outcome.clone(), *replays_children);
                self.attempts += 1;
            }
            EventKind::ExecutionEnded(_, outcome) => self.outcome = outcome.clone(),
            EventKind::Resumed { .. } => self.outcome = Outcome::default(),
            EventKind::Reopened => {
                (self.status, self.ended_at_ms) = (OperationStatus::Started, None);
                (self.outcome, self.replays_children) = (Outcome::default(), false);
                if self.identity.kind == OperationType::Callback {
                    self.started_at_ms = at_ms;
                }
            }
            EventKind::Discarded => {
                self.is_discarded = true;
                if !self.status.is_end() {
                    (self.status, self.ended_at_ms) = (OperationStatus::Cancelled, Some(at_ms));
                }
            }
            _ => {}
        }
        None
    }
}

impl Rules {
    pub(crate) fn new(settings: &WorkflowsSettings, is_fenced: bool) -> Self {
        Self {
            history_bytes_max: usize::try_from(settings.history_max.as_u64()).unwrap_or(usize::MAX),
            operations_max: settings.operations_max,
            attempts_max: settings.attempts_max,
            is_fenced,
        }
    }
}

pub(crate) fn after(at_ms: u64, seconds: u32) -> u64 {
    at_ms + u64::from(seconds) * 1000
}
