//! Calls a record that is not stored yet, to check it. Ordinary calls never reach it, because they look their record up in the
//! registry. See docs/adr/0042.

use protocol::{Failure, Function, NodeId};

use super::{Attempt, AttemptOutcome, CompletedInvocation, Invoker, Mode, Request};

impl Invoker {
    /// Makes one attempt to call `function` on the node that has its standby instance. A remote function needs no node. Rate and
    /// concurrency limits do not apply, because calls that hang in the old record must not block its fix.
    ///
    /// # Errors
    /// Fails if the call fails, or the standby instance is gone.
    pub async fn invoke_standby(
        &self,
        request: Request,
        function: &Function,
        node: Option<&NodeId>,
    ) -> Result<CompletedInvocation, Failure> {
        let _in_flight = self.parts.in_flight.track();
        let registered = self.parts.registry.load().preview(function, &[]);
        let mut attempt = Attempt::new(Mode::Call);
        let mut invocation = request.into_invocation(attempt.begun);
        self.apply_limits(&registered, &mut invocation, attempt.begun, false)?;
        let outcome = match node {
            Some(node) if *node == self.parts.node_id => {
                let served = self.serve_here(&registered, invocation, true, &mut attempt);
                let (reply, start) = Box::pin(served).await?;
                return Ok(self.completed(reply, start, &attempt));
            }
            Some(peer) => {
                Box::pin(self.forward(peer, true, &registered, &invocation, &mut attempt)).await
            }
            None => Box::pin(self.call_remote(&registered, &mut invocation, &mut attempt)).await,
        };
        match outcome {
            AttemptOutcome::Done(completed) => Ok(completed),
            AttemptOutcome::Failed(failure) | AttemptOutcome::Retry(failure) => Err(failure),
        }
    }
}
