//! Cancels nested calls when the call that made them times out. See docs/adr/0012.

use std::sync::Arc;

use catalog::registry::RegisteredFunction;
use protocol::invocation::{Chain, WaitingCall};
use protocol::{Component, Effect, ErrorCode, Failure, Invocation};

use super::{Attempt, AttemptOutcome, Invoker};

/// The parent call, if it runs on this node.
pub(super) fn caller(invocation: &Invocation) -> Option<Arc<dyn WaitingCall>> {
    invocation.trace.chain.as_ref()?.caller.clone()
}

impl Invoker {
    /// Makes one attempt, and cancels it when the caller has timed out.
    pub(super) async fn attempt_nested(
        &self,
        caller: &dyn WaitingCall,
        registered: &Arc<RegisteredFunction>,
        invocation: &mut Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        let chain = invocation.trace.chain.as_deref();
        if let Some(parent) = chain.and_then(Chain::last_function) {
            let nested_calls = self.parts.site_reader.budget.nested_calls();
            nested_calls.record(&invocation.space, parent, &invocation.function_id);
        }
        let attempted = async {
            if registered.function.contract().is_none() {
                self.call_remote(registered, invocation, attempt).await
            } else if let Some(checkout) = self.free_slot(registered) {
                attempt.routed();
                self.run(checkout, registered, invocation, attempt).await
            } else {
                Box::pin(self.route(registered, invocation, attempt)).await
            }
        };
        tokio::select! {
            biased;
            () = caller.timed_out() => AttemptOutcome::Failed(Failure::new(
                ErrorCode::DeadlineExceeded,
                Component::Gateway,
                Effect::Interrupted,
                "the call that made this one has timed out",
            )),
            outcome = attempted => outcome,
        }
    }
}
