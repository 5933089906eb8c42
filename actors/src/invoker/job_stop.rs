//! Stops a job that timed out or was cancelled, and waits until its run has really ended. See docs/adr/0003.

use std::future::pending;
use std::sync::Arc;

use catalog::registry::RegisteredFunction;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use protocol::{
    ClusterVersion, Component, Effect, ErrorCode, Failure, Invocation, InvocationId, Reply,
};
use providers::headers::timeout_error;
use providers::{Error as ProviderError, StopCause, StoppableCall};
use tokio::time::{Duration, Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::{Invoker, micros};
use crate::function_log::FailedCall;
use crate::instances::Checkout;

/// How long a handler has to respond to the stop signal before its instance is replaced.
const SIGNAL_GRACE: Duration = Duration::from_secs(5);

/// Allows for the node's default stop timeout, and for a slow provider.
const STOP_MARGIN: Duration = Duration::from_mins(2);

/// How the run of a job ended.
pub(super) enum RunEnd {
    /// It ended by itself, and still has its slot.
    Finished(Result<Reply, ProviderError>),
    /// It timed out or was cancelled, and its slot is returned.
    Stopped(Failure),
}

/// What a program did after its call was to be stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reaction {
    Responded,
    IgnoredSignal,
    /// It does not understand the signal.
    NotSignalled,
}

impl Invoker {
    /// Stops a job's run if it is on an instance of this node, whichever node holds its delivery. The job then fails as
    /// cancelled, once the run has ended.
    pub fn stop_job(&self, id: &InvocationId) {
        self.jobs.request_stop(id);
    }

    /// Whether the node with this name is alive, and every node on which its jobs may run reports the end of a cancelled run.
    pub fn reports_stopped_jobs(&self, node: &str) -> bool {
        let routes = self.parts.routes.load();
        let peers = || routes.peers.values();
        let is_alive =
            *self.parts.node_name == *node || peers().any(|route| route.peer.name == node);
        is_alive && peers().all(|route| route.state.cluster_version >= ClusterVersion::V0_3)
    }

    /// Calls the instance until the job finishes, times out or is cancelled.
    pub(super) async fn call_job(
        &self,
        checkout: &mut Checkout,
        registered: &RegisteredFunction,
        invocation: &Invocation,
        stop_requested: &CancellationToken,
    ) -> RunEnd {
        if stop_requested.is_cancelled() {
            checkout.finish_stopped(true);
            return RunEnd::Stopped(cancelled());
        }
        let function = &*registered.function;
        let began = Instant::now();
        let until =
            Instant::from_std(invocation.deadline.instant()).min(began + function.limits().timeout);
        let instance_stopped = checkout.instance_stopped();
        let invoke = Arc::clone(checkout.invoke());
        let stoppable = invoke.stoppable_call();
        let stoppable = stoppable.as_deref();
        let mut call = match stoppable {
            Some(stoppable) => stoppable.invoke(function, invocation),
            None => invoke.invoke(function, invocation),
        };
        let (cause, failure) = tokio::select! {
            biased;
            result = &mut call => match result {
                Err(error @ ProviderError::TimedOut { .. }) => {
                    call = pending().boxed();
                    (StopCause::Timeout, Failure::from(&error))
                }
                result => return RunEnd::Finished(result),
            },
            () = stop_requested.cancelled() => (StopCause::Cancelled, cancelled()),
            // Any other call enforces its timeout itself.
            () = sleep_until(until), if stoppable.is_some() => {
                let error = timeout_error(until.saturating_duration_since(began));
                (StopCause::Timeout, Failure::from(&error))
            }
        };
        let give_up = sleep(self.stop_time_max(registered));
        let mut response = response_of(call).boxed();
        let reaction = tokio::select! {
            biased;
            () = &mut response => Reaction::Responded,
            reaction = signal(stoppable, cause) => reaction,
        };
        if reaction == Reaction::NotSignalled {
            // This drops the call, and some servers stop a handler when its connection closes.
            response = pending().boxed();
        }
        let has_ended = reaction == Reaction::Responded;
        if cause == StopCause::Timeout {
            checkout.note_outcome(micros(began.elapsed()), true);
            checkout.note_timeout();
        } else {
            checkout.note_caller_left();
        }
        checkout.finish_stopped(has_ended);
        let instance = checkout.instance_id();
        let failed = FailedCall {
            function,
            invocation: &invocation.id,
            instance: Some(instance),
            is_kept: has_ended,
        };
        self.log_timeout(failed, &failure);
        if !has_ended {
            tokio::select! {
                () = response => {}
                () = instance_stopped => {}
                () = give_up => tracing::warn!(
                    space = %function.space, function = %function.function_id, invocation = %invocation.id, %instance,
                    "instance of a stopped job is still running, no longer waiting for it"
                ),
            }
        }
        RunEnd::Stopped(failure)
    }

    /// How long a stopped run is awaited. Its instance serves until a replacement has started, finishes its other calls,
    /// and then gets its stop timeout.
    pub(super) fn stop_time_max(&self, registered: &RegisteredFunction) -> Duration {
        let function = &registered.function;
        registered.start_timeout(self.parts.start_timeout)
            + function.limits().timeout
            + function.stop_timeout().unwrap_or_default()
            + STOP_MARGIN
    }
}

/// The failure of a job that was cancelled while it ran.
pub(super) fn cancelled() -> Failure {
    let message = "the job was cancelled";
    Failure::new(
        ErrorCode::Cancelled,
        Component::Queue,
        Effect::Interrupted,
        message,
    )
}

/// Completes when the program responds. A broken connection does not show that its handler has finished.
async fn response_of(call: BoxFuture<'_, Result<Reply, ProviderError>>) {
    let has_responded = matches!(call.await, Ok(_) | Err(ProviderError::Failed { .. }));
    if !has_responded {
        pending::<()>().await;
    }
}

/// Sends the stop signal if the program understands it, and completes when its time to respond is over.
async fn signal(stoppable: Option<&dyn StoppableCall>, cause: StopCause) -> Reaction {
    if let Some(stoppable) = stoppable
        && stoppable.stop(cause).await
    {
        sleep(SIGNAL_GRACE).await;
        return Reaction::IgnoredSignal;
    }
    Reaction::NotSignalled
}
