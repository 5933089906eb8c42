//! Finds the operations that a resumption discards. See docs/adr/0073.
//!
//! The SDKs number operations sequentially and replay stored errors, so the failed operation and everything after it
//! must be discarded.

use std::collections::BTreeSet;

use protocol::workflow::{OperationStatus, OperationType};

use super::{Operation, State};
use crate::event::{EventKind, Options};
use crate::{Outcome, Status};

/// The most operations that a message names.
const NAMED_MAX: usize = 10;

/// What the SDKs call the error of an at-most-once step that was interrupted.
const STEP_INTERRUPTED: &str = "StepInterrupted";

/// The positions of the operations that a resumption changes.
#[derive(Debug, Default)]
pub(super) struct Rewind {
    /// Contexts, callbacks and calls that go on under their ids.
    pub(super) reopened: BTreeSet<usize>,
    /// Steps and calls that are discarded, so that they run again.
    pub(super) repeated: BTreeSet<usize>,
    /// The repeated operations that may already have had side effects.
    uncertain: BTreeSet<usize>,
    /// Operations that began after the failure, and are discarded.
    pub(super) later: BTreeSet<usize>,
}

/// The operations that are not discarded, and the order of their events.
struct Tree<'a> {
    state: &'a State,
    children: Vec<Vec<usize>>,
    /// For each ended operation, the position of the first one that began afterwards.
    successors: Vec<usize>,
    /// The operations that the last invocation started.
    started_last: BTreeSet<usize>,
    /// Whether an invocation returned the error, rather than crashed or ran out of time.
    has_thrown: bool,
    lost_calls: &'a [usize],
}

impl State {
    /// Computes what resuming a failed execution changes. `lost_calls` are calls whose executions were removed or
    /// stopped.
    ///
    /// An error's cause is the operation with the same message. If none matches and `guesses` is set, the last failed
    /// operation is used.
    pub(super) fn rewind(&self, lost_calls: &[usize], guesses: bool) -> Rewind {
        let mut rewind = Rewind::default();
        if self.head.status.is_failure() {
            let tree = Tree::new(self, lost_calls);
            tree.add_failed(&mut rewind, guesses);
            tree.add_open(&mut rewind);
        }
        rewind
    }

    /// Why a rewind needs `force`; `None` if it does not.
    pub(super) fn risks(&self, rewind: &Rewind) -> Option<String> {
        let has_effect =
            |index: &usize| self.operations[*index].identity.kind != OperationType::Context;
        let later = self.labels(rewind.later.iter().copied().filter(has_effect));
        let uncertain = self.labels(rewind.uncertain.iter().copied());
        let risks: Vec<_> = [
            later.map(|operation| {
                format!("{operation} ran after the failure, and would be discarded")
            }),
            uncertain.map(|operation| {
                format!("{operation} may have had an effect, and would run again")
            }),
        ]
        .into_iter()
        .flatten()
        .collect();
        (!risks.is_empty()).then(|| risks.join("; "))
    }

    /// Names an operation in a message: by its name, or else by its row in the timeline.
    pub(super) fn label(&self, position: usize) -> String {
        let identity = &self.operations[position].identity;
        let kind = match identity.kind {
            OperationType::ChainedInvoke => "call".to_owned(),
            kind => kind.to_string().to_lowercase(),
        };
        match &identity.name {
            Some(name) => format!("{kind} {name:?}"),
            None => format!("the unnamed {kind} in row {position}"),
        }
    }

    /// Whether an operation is inside a map or a set of parallel branches.
    pub(super) fn is_in_batch(&self, position: usize) -> bool {
        let parent = |position: &usize| self.operations[*position].identity.parent;
        std::iter::successors(parent(&position), parent)
            .any(|ancestor| self.operations[ancestor].is_batch())
    }

    fn labels(&self, mut positions: impl Iterator<Item = usize>) -> Option<String> {
        let named = positions.by_ref().take(NAMED_MAX);
        let mut labels: Vec<_> = named.map(|position| self.label(position)).collect();
        let more = positions.count();
        labels.extend((more > 0).then(|| format!("and {more} more")));
        (!labels.is_empty()).then(|| labels.join(", "))
    }
}

impl<'a> Tree<'a> {
    fn new(state: &'a State, lost_calls: &'a [usize]) -> Self {
        let len = state.operations.len();
        let mut children = vec![Vec::new(); len];
        for (position, operation) in state.operations.iter().enumerate().skip(1) {
            if !operation.is_discarded {
                children[operation.identity.parent.unwrap_or(0)].push(position);
            }
        }
        let mut successors = vec![len; len];
        let mut next = 1;
        let mut has_crashed = false;
        let mut started = BTreeSet::new();
        let mut started_last = BTreeSet::new();
        for event in &state.events {
            match &event.kind {
                EventKind::Created(_) => next += 1,
                EventKind::Started(_) => started.extend([event.operation]),
                EventKind::Ended { .. } => successors[event.operation] = next,
                EventKind::InvocationCompleted { error, .. } => {
                    (started_last, has_crashed) = (std::mem::take(&mut started), error.is_some());
                }
                _ => {}
            }
        }
        Self {
            state,
            children,
            successors,
            started_last,
            has_thrown: state.head.status == Status::Failed && !has_crashed,
            lost_calls,
        }
    }

    /// Follows the error from the execution down through its contexts.
    fn add_failed(&self, rewind: &mut Rewind, guesses: bool) {
        let mut contexts = Vec::from_iter(self.has_thrown.then_some(0));
        while let Some(context) = contexts.pop() {
            let causes = self.causes(context, guesses);
            let first_later = causes.iter().map(|cause| self.successors[*cause]).min();
            for &position in &self.children[context] {
                let operation = &self.state.operations[position];
                if first_later.is_some_and(|first| first <= position) && !operation.is_branch() {
                    rewind.later.insert(position);
                } else if causes.contains(&position) {
                    self.add_cause(rewind, position);
                    contexts.push(position);
                }
            }
        }
    }

    /// The children whose failures a context has passed on.
    fn causes(&self, context: usize, guesses: bool) -> BTreeSet<usize> {
        let operations = &self.state.operations;
        let children = &self.children[context];
        let failed = || {
            children
                .iter()
                .filter(|child| self.has_failed(**child))
                .copied()
        };
        if operations[context].is_batch() {
            return failed().collect();
        }
        let thrown = message_of(&operations[context].outcome);
        let is_passed_on = |position: usize| {
            let message = message_of(&operations[position].outcome);
            !message.is_empty() && thrown.ends_with(message)
        };
        let is_cause = |position: &usize| {
            is_passed_on(*position) || self.failed_branches(*position).any(is_passed_on)
        };
        let cause = failed().rfind(is_cause);
        let Some(cause) = cause.or_else(|| failed().next_back().filter(|_| guesses)) else {
            return BTreeSet::new();
        };
        // Include failed operations that ran concurrently with the cause, as in `Promise.all`.
        let overlaps =
            |other: &usize| self.successors[*other] > cause && *other < self.successors[cause];
        failed().filter(overlaps).collect()
    }

    /// Whether an operation or one of its branches failed. A batch succeeds even with failed branches, and the code
    /// throws their error afterwards.
    fn has_failed(&self, position: usize) -> bool {
        let operation = &self.state.operations[position];
        operation.is_failure()
            || (operation.status.is_end() && self.failed_branches(position).next().is_some())
    }

    fn failed_branches(&self, position: usize) -> impl Iterator<Item = usize> {
        let operations = &self.state.operations;
        let is_batch = operations[position].is_batch();
        let children = self.children[position].iter().copied();
        children.filter(move |child| is_batch && operations[*child].is_failure())
    }

    fn add_cause(&self, rewind: &mut Rewind, position: usize) {
        let operation = &self.state.operations[position];
        let error = operation.outcome.error.as_ref();
        let error_type = error.and_then(|error| error.error_type.as_deref());
        let is_uncertain = match (operation.identity.kind, &operation.options) {
            (OperationType::Step, _) => {
                error_type.is_some_and(|name| name.contains(STEP_INTERRUPTED))
            }
            // A called workflow is resumed, since a new call would repeat its steps.
            (_, Options::Call(call))
                if call.target.iter().all(|target| target.durable.is_none()) =>
            {
                false
            }
            _ if self.lost_calls.contains(&position) => true,
            _ => {
                rewind.reopened.insert(position);
                return;
            }
        };
        rewind.repeated.insert(position);
        rewind.uncertain.extend(is_uncertain.then_some(position));
    }

    /// Adds the descendants of later operations, and what was open at the end, as far as a replay reaches it.
    fn add_open(&self, rewind: &mut Rewind) {
        let state = self.state;
        let unstarted: BTreeSet<_> = state.calls.iter().skip(state.head.calls_started).collect();
        let mut replayed = BTreeSet::from([0]);
        for (position, operation) in state.operations.iter().enumerate().skip(1) {
            let parent = operation.identity.parent.unwrap_or(0);
            if operation.is_discarded || rewind.later.contains(&position) {
                continue;
            }
            if rewind.later.contains(&parent) {
                rewind.later.insert(position);
                continue;
            }
            if rewind.reopened.contains(&position) {
                replayed.insert(position);
            }
            if !replayed.contains(&parent) || operation.status != OperationStatus::Started {
                continue;
            }
            replayed.insert(position);
            let (is_uncertain, is_reopened) = match operation.identity.kind {
                // Other open steps are left to the SDK, which repeats no attempt of an at-most-once step.
                OperationType::Step if !self.has_thrown => {
                    (self.started_last.contains(&position), false)
                }
                // The callback could not be completed while the workflow was failed, so its timeouts restart.
                OperationType::Callback => (false, operation.due_ms.is_some()),
                // The called execution may have finished meanwhile.
                OperationType::ChainedInvoke if !unstarted.contains(&position) => {
                    (self.lost_calls.contains(&position), true)
                }
                _ => (false, false),
            };
            if is_uncertain {
                rewind.repeated.insert(position);
                rewind.uncertain.insert(position);
            } else if is_reopened {
                rewind.reopened.insert(position);
            }
        }
    }
}

impl Operation {
    fn is_failure(&self) -> bool {
        use OperationStatus::{Failed, Stopped, TimedOut};
        matches!(self.status, Failed | TimedOut | Stopped)
    }

    fn is_batch(&self) -> bool {
        matches!(self.context_type(), Some("Map" | "Parallel"))
    }

    /// Branches do not depend on each other, and have the same ids whichever fail.
    fn is_branch(&self) -> bool {
        matches!(self.context_type(), Some("MapIteration" | "ParallelBranch"))
    }

    fn context_type(&self) -> Option<&str> {
        let sub_type = self.identity.sub_type.as_deref();
        sub_type.filter(|_| self.identity.kind == OperationType::Context)
    }
}

fn message_of(outcome: &Outcome) -> &str {
    let error = outcome.error.as_ref();
    error
        .and_then(|error| error.error_message.as_deref())
        .unwrap_or_default()
}
