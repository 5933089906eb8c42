//! Runs a hook after the end of a workflow.
//!
//! The commit that ends a workflow marks the hook as pending. Its timer then stays due, until a further commit records the hook's success.
//! Several nodes may have queued that timer, so a delivery claims the hook in the head before it runs it.

use std::fmt;
use std::sync::{Arc, Weak};

use boxed_async::boxed_async;
use protocol::destination::QueuedNotification;
use protocol::invocation::TraceContext;
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure, Space};
use support::clock::now_ms;

use super::Workflows;
use super::storage::Read;
use crate::{Error, Head, Outcome, State, Status};

/// Runs after a workflow finishes with any status. Not used for non-durable calls or release checks.
#[boxed_async]
pub trait EndHook: Send + Sync + fmt::Debug + 'static {
    /// Whether an end needs the hook, which costs a delivery and two commits. Runs before the end is stored.
    fn is_needed(&self, head: &Head) -> bool;

    /// Handles a stored completion at least once, on any node. Returns the queued notifications.
    ///
    /// # Errors
    /// The hook is retried after an error.
    async fn run(&self, ended: EndedWorkflow) -> Result<Vec<QueuedNotification>, Failure>;

    /// Removes a member from its group. This runs instead of [`EndHook::run`] when a failed workflow stays failed,
    /// because its trial of new code was rejected.
    ///
    /// # Errors
    /// After an error, the group's own check removes the member.
    async fn leave_group(&self, _member_key: &str) -> Result<(), Failure> {
        Ok(())
    }
}

/// One completion of a workflow.
#[derive(Debug)]
pub struct EndedWorkflow {
    /// The workflow.
    pub head: Head,
    /// The 1-based sequence number among completions that needed the hook. Stays the same across retries.
    pub number: u32,
    /// The payload of the start; `None` if the history is lost.
    pub input: Option<Arc<str>>,
    /// The result or the error.
    pub outcome: Outcome,
    /// The trace of the start.
    pub trace: TraceContext,
}

impl EndedWorkflow {
    /// The end that waits for the hook.
    pub(super) fn pending(state: &State) -> Option<Self> {
        let number = state.head.pending_end()?;
        let (input, trace) = state.start();
        Some(Self {
            head: state.head.clone(),
            number,
            input: Some(Arc::clone(input)),
            outcome: state.outcome().clone(),
            trace: trace.clone(),
        })
    }
}

impl Workflows {
    /// Sets the hook once. The reference is weak because the hook holds the workflows.
    pub fn set_end_hook(&self, hook: Weak<dyn EndHook>) {
        self.end_hook.get_or_init(|| hook);
    }

    /// Runs after every change to a stored execution, with its previous head. One change can both resume and finish it.
    pub(super) fn conclude(&self, state: &mut State, before: &Head, now_ms: u64) {
        let head = &mut state.head;
        let is_new = (before.status, before.ended_at_ms) != (head.status, head.ended_at_ms);
        if is_new && head.status != Status::Running && self.needs_hook(head) {
            head.mark_end_pending();
        }
        state.schedule(now_ms);
    }

    pub(super) async fn run_end_hook(&self, ended: EndedWorkflow) -> Result<(), Error> {
        let space = ended.head.space.clone();
        let id = ended.head.id;
        let number = ended.number;
        let told = self.call_hook(ended).await?;
        let settled = self.change((&space, id), Read::IfNeeded, |state, _| {
            state.head.settle_end(number, &told);
            Ok(())
        });
        settled.await
    }

    /// Runs the end hook of an execution that was stopped with an unreadable history. Returns `unreadable` for any
    /// other execution.
    pub(super) async fn run_end_hook_without_history(
        &self,
        (space, id): (&Space, ExecutionId),
        unreadable: Error,
    ) -> Result<(), Error> {
        let (before, revision) = self.versioned_head(space, id).await?;
        let mut state = State::without_history(before.clone());
        let Some(mut ended) =
            EndedWorkflow::pending(&state).filter(|_| before.status == Status::Stopped)
        else {
            return Err(unreadable);
        };
        ended.input = None;
        let number = ended.number;
        let told = self.call_hook(ended).await?;
        state.head.settle_end(number, &told);
        state.schedule(now_ms());
        self.write(&mut state, Some((&before, revision)), 1).await?;
        Ok(())
    }

    /// Frees the place in its group that a failed workflow took for a trial, if that was rejected.
    pub(super) async fn leave_group_after_trial(
        &self,
        (space, id): (&Space, ExecutionId),
    ) -> Result<(), Error> {
        let head = self.head(space, id).await?;
        if head.is_settled()
            && let Some(member) = head.notify().member
            && let Some(hook) = self.end_hook.get().and_then(Weak::upgrade)
        {
            hook.leave_group(&member).await?;
        }
        Ok(())
    }

    fn needs_hook(&self, head: &Head) -> bool {
        // A stopping node has dropped its hook. Assume that the hook is needed, and let another node decide.
        let is_needed =
            |hook: &Weak<dyn EndHook>| hook.upgrade().is_none_or(|hook| hook.is_needed(head));
        head.durable.is_some()
            && !self.is_of_check(head)
            && self.end_hook.get().is_some_and(is_needed)
    }

    async fn call_hook(&self, ended: EndedWorkflow) -> Result<Vec<QueuedNotification>, Failure> {
        let hook = self.end_hook.get().and_then(Weak::upgrade);
        let hook = hook.ok_or_else(|| {
            Failure::new(
                ErrorCode::Draining,
                Component::Gateway,
                Effect::Refused,
                "this node cannot process finished workflows right now",
            )
        })?;
        hook.run(ended).await
    }
}
