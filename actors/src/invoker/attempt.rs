//! The state that an invocation keeps across its attempts.

use std::sync::Arc;
use std::time::Duration;

use protocol::invocation::Body;
use protocol::{Effect, Failure, Function, Invocation, NodeId, Phases};
use providers::Error as ProviderError;
use tokio::time::Instant;

use super::wait::Returns;
use super::{AttemptOutcome, Detach, Job, micros};
use crate::instances::wait_queue::Waiter;
use crate::instances::{Checkout, Pool, WaitError};

/// What happens if an invocation is dropped after the function has received it.
pub(super) enum Mode {
    /// The connection to the function is closed.
    Call,
    /// The call continues in a task.
    Detachable(Detach),
    /// The call is aborted by stopping its instance.
    Job(Box<Job>),
}

/// What an invocation learned from its attempts so far.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) begun: Instant,
    /// The time that a forwarded invocation spent on other nodes.
    pub(super) waited_before: Duration,
    pub(super) phases: Phases,
    /// Peers that rejected the invocation and are not tried again.
    pub(super) refused_by: Vec<NodeId>,
    /// Peers whose free slots were taken before the call arrived; they may still start an instance or queue the call.
    pub(super) without_slot: Vec<NodeId>,
    /// Peers that declined the call because of their load. They are used only as a last resort.
    pub(super) declined_by: Vec<NodeId>,
    pub(super) is_refused_here: bool,
    /// Whether the call leaves its queue once another node has a free slot.
    pub(super) may_return: bool,
    pub(super) returns: Returns,
    /// Whether a node failed to pull the image. The call is then routed only to nodes that have it.
    pub(super) needs_image: bool,
    /// Attempts on peers that did not succeed.
    pub(super) peer_refusals: u32,
    /// Attempts on this node that did not succeed.
    pub(super) local_failures: u32,
    /// Whether an attempt may have run. If so, a later refusal is not reported as "nothing ran".
    pub(super) may_have_run: bool,
    pub(super) last_failure: Option<Box<Failure>>,
    pub(super) is_forwarded: bool,
    /// Set if the invocation is a job.
    pub(super) job: Option<Box<Job>>,
    /// Set if the invocation outlives its caller.
    detach: Option<Detach>,
    /// Whether the call counts towards a concurrency limit on this node.
    pub(super) holds_permit: bool,
    /// See [`super::Request::is_from_release`].
    pub(super) is_from_release: bool,
}

impl Attempt {
    pub(super) fn new(mode: Mode) -> Self {
        let (job, detach) = match mode {
            Mode::Call => (None, None),
            Mode::Detachable(detach) => (None, Some(detach)),
            Mode::Job(job) => (Some(job), None),
        };
        Self {
            begun: Instant::now(),
            waited_before: Duration::ZERO,
            phases: Phases::default(),
            refused_by: Vec::new(),
            without_slot: Vec::new(),
            declined_by: Vec::new(),
            is_refused_here: false,
            may_return: false,
            returns: Returns::default(),
            needs_image: false,
            peer_refusals: 0,
            local_failures: 0,
            may_have_run: false,
            last_failure: None,
            is_forwarded: false,
            job,
            detach,
            holds_permit: false,
            is_from_release: false,
        }
    }

    /// Makes all peers candidates again after the function was replaced, because they rejected only its old record.
    pub(super) fn forget_rejections(&mut self) {
        self.refused_by.clear();
        self.without_slot.clear();
    }

    /// Whether the invocation is a job that must have an instance to itself.
    pub(super) fn is_isolated(&self) -> bool {
        self.job.as_deref().is_some_and(Job::is_isolated)
    }

    /// Whether the invocation is a job whose stopped run is awaited until it has ended.
    pub(super) fn awaits_end(&self) -> bool {
        self.job.as_deref().is_some_and(Job::awaits_end)
    }

    /// When the invocation entered the cluster.
    pub(super) fn entered_at(&self) -> Instant {
        (self.begun.checked_sub(self.waited_before)).unwrap_or(self.begun)
    }

    pub(super) fn waiter(&self, invocation: &Invocation) -> Waiter {
        Waiter {
            since: self.entered_at(),
            payload_bytes: invocation.payload.len(),
            is_job: self.job.is_some(),
            may_move: self.may_return,
        }
    }

    /// Takes a slot of the pool, or a whole instance for an isolated job.
    pub(super) async fn checkout(
        &self,
        pool: &Arc<Pool>,
        invocation: &Invocation,
        until: Instant,
    ) -> Result<Checkout, WaitError> {
        let waiter = self.waiter(invocation);
        if self.is_isolated() {
            pool.checkout_isolated(waiter, until).await
        } else {
            pool.checkout_for(waiter, until).await
        }
    }

    /// Whether the call continues in a task, because its caller has left.
    pub(super) fn has_caller_left(&self) -> bool {
        self.detach.as_ref().is_some_and(Detach::has_caller_left)
    }

    /// Records whether the function is running the call, in which case it continues if the caller disconnects.
    pub(super) fn set_running(&self, is_running: bool) {
        if let Some(detach) = &self.detach {
            detach.set_running(is_running);
        }
    }

    /// Wraps a stream that must be read to completion even if the caller drops it.
    pub(super) fn detachable(&self, body: Body) -> Body {
        match &self.detach {
            Some(detach) => detach.body(body),
            None => body,
        }
    }

    /// Records the duration of the routing phase, and returns the current time.
    pub(super) fn routed(&mut self) -> Instant {
        let now = Instant::now();
        self.phases.route = Some(micros(now - self.begun));
        now
    }

    /// Decides what follows a failed call of a remote function. As everywhere, a call that may have run is retried only if the
    /// function is idempotent.
    pub(super) fn on_remote_error(
        &mut self,
        error: &ProviderError,
        function: &Function,
    ) -> AttemptOutcome {
        let mut failure = Failure::from(error);
        match error {
            ProviderError::Interrupted { .. } if function.is_idempotent() => {
                self.local_failures += 1;
                return AttemptOutcome::Retry(failure);
            }
            ProviderError::TimedOut { timeout_ms } if function.continues_without_caller() => {
                failure.message = format!(
                    "the function did not answer within {timeout_ms} ms (limits.timeoutMs); it may have run, and may still"
                );
                // The remote call cannot be cancelled, so a retry would run concurrently with it.
                failure.is_last = !function.is_idempotent();
            }
            _ => {}
        }
        AttemptOutcome::Failed(failure)
    }

    /// The failure for the caller, with the effect of all attempts and not only of the last.
    pub(super) fn combined_failure(&self, mut failure: Failure) -> Failure {
        if self.may_have_run && failure.effect == Effect::Refused {
            failure.effect = Effect::Interrupted;
        }
        failure
    }
}
