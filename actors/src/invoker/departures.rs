//! Handles callers that leave while their calls wait for a slot. See docs/adr/0003.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::task::Poll;
use std::time::Duration;

use catalog::registry::RegisteredFunction;
use parking_lot::Mutex;
use protocol::{Component, ErrorCode, Hop, Invocation, InvocationId, NodeId, Phases};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::wait::busy;
use super::{Attempt, FailedInvocation, Invoker, micros, refusal};
use crate::instances::WaitError;
use crate::requests::WithdrawCall;

/// A caller that leaves earlier than this was not kept waiting.
const PATIENCE_MIN: Duration = Duration::from_millis(500);

/// The forwarded calls that wait on this node, each with a token that ends its wait.
#[derive(Debug, Default)]
pub(super) struct Withdrawals(Mutex<HashMap<InvocationId, CancellationToken>>);

/// A waiting call. If it is dropped before the wait is over, its caller has left.
struct WaitingCall<'a> {
    invoker: &'a Invoker,
    registered: &'a RegisteredFunction,
    id: &'a InvocationId,
    entered_at: Instant,
    is_forwarded: bool,
    is_over: bool,
}

impl Invoker {
    /// Awaits a wait for a slot. If the caller leaves meanwhile, the call counts as failed, because overload shows in no other
    /// way while clients give up before they are rejected.
    pub(super) async fn watch_caller<T>(
        &self,
        wait: impl Future<Output = Result<T, WaitError>>,
        registered: &RegisteredFunction,
        invocation: &Invocation,
        attempt: &Attempt,
    ) -> Result<T, WaitError> {
        if attempt.job.is_some() || attempt.is_from_release {
            return wait.await;
        }
        let mut call = WaitingCall {
            invoker: self,
            registered,
            id: &invocation.id,
            entered_at: attempt.entered_at(),
            is_forwarded: matches!(invocation.hop, Hop::Forwarded(_)),
            is_over: false,
        };
        let withdrawn = CancellationToken::new();
        if call.is_forwarded {
            let id = invocation.id.clone();
            self.withdrawals.0.lock().insert(id, withdrawn.clone());
        }
        let waited = withdrawn.run_until_cancelled(wait).await;
        call.is_over = waited.is_some();
        drop(call);
        waited.unwrap_or_else(|| {
            let message = "the client left while the call was waiting";
            let failure = refusal(ErrorCode::Cancelled, Component::Gateway, message);
            Err(WaitError::Failed(failure))
        })
    }

    /// Ends the wait of a forwarded call, and returns whether it was waiting.
    pub(crate) fn withdraw(&self, id: &InvocationId) -> bool {
        let token = self.withdrawals.0.lock().remove(id);
        token.inspect(CancellationToken::cancel).is_some()
    }

    /// Asks a peer not to run a call once its caller has left. Dropping the forwarded call would do the same, but a call with a
    /// concurrency permit continues, to hold that permit in case it is running already.
    pub(super) async fn withdraw_when_caller_leaves(
        &self,
        peer: &NodeId,
        id: &InvocationId,
        attempt: &Attempt,
    ) -> Infallible {
        // No waker is needed, because the task that continues the call polls it first.
        poll_fn(|_| {
            if attempt.has_caller_left() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
        // If the request fails, the call only runs in vain.
        let _ = self.parts.peers.ask(peer, &WithdrawCall(id.clone())).await;
        pending().await
    }
}

impl WaitingCall<'_> {
    fn count_as_failed(&self, waited: Duration) {
        let parts = &self.invoker.parts;
        let function = &self.registered.function;
        let Some(meter) = parts.calls.of(&function.space, &function.function_id) else {
            return;
        };
        let failure = busy(format!(
            "the client left after waiting {} ms for a slot: {}",
            waited.as_millis(),
            self.invoker.why_no_more_slots(self.registered)
        ));
        meter.count_server_error(failure.message.clone());
        let failed = FailedInvocation {
            failure: failure.at_node(&parts.node_name),
            is_forwarded: false,
            phases: Phases {
                queue: Some(micros(waited)),
                ..Phases::default()
            },
            rate_limit_status: None,
        };
        meter.record(self.id.clone(), function.version, &Err(Box::new(failed)));
    }
}

impl Drop for WaitingCall<'_> {
    fn drop(&mut self) {
        if self.is_forwarded {
            self.invoker.withdrawals.0.lock().remove(self.id);
        }
        let waited = self.entered_at.elapsed();
        if !self.is_over && waited >= PATIENCE_MIN {
            self.count_as_failed(waited);
        }
    }
}
