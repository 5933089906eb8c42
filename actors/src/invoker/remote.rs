//! Calls a function that has no instances: a webhook, or a function of another cloud.

use catalog::registry::RegisteredFunction;
use protocol::invocation::StartKind;
use protocol::{Component, ErrorCode, Invocation};

use super::{Attempt, AttemptOutcome, Invoker, micros, refusal, spans};
use crate::function_log::FailedCall;

impl Invoker {
    pub(super) async fn call_remote(
        &self,
        registered: &RegisteredFunction,
        invocation: &mut Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        let Some(remote) = self.parts.remotes.of(&registered.function.provider) else {
            let type_name = registered.function.type_name();
            let message = format!("this node cannot call functions of type {type_name}");
            return AttemptOutcome::Failed(refusal(
                ErrorCode::Internal,
                Component::Provider,
                message,
            ));
        };
        let begun = attempt.routed();
        let (span, trace) = self.span(|| spans::remote_call(invocation), &invocation.trace);
        let caller_trace = std::mem::replace(&mut invocation.trace, trace);
        let function = &*registered.function;
        let sent = &*invocation;
        let call = if attempt.job.is_some() {
            // `invoke_job` replaces this error with the gate's original failure.
            let start = async {
                let started = self.jobs.start(sent, attempt).await;
                started.map_err(|failure| providers::Error::Unreachable {
                    why: failure.message,
                    retry_after_ms: None,
                })
            };
            remote.invoke_after(Some(Box::pin(start)), function, sent)
        } else {
            remote.invoke(function, sent)
        };
        let result = tracing::Instrument::instrument(call, span.clone()).await;
        spans::note_result(&span, &result);
        invocation.trace = caller_trace;
        attempt.phases.run = Some(micros(begun.elapsed()));
        match result {
            Ok(reply) => AttemptOutcome::Done(self.completed(reply, StartKind::Warm, attempt)),
            Err(error) => {
                let outcome = attempt.on_remote_error(&error, &registered.function);
                if let AttemptOutcome::Failed(failure) = &outcome {
                    let call = FailedCall {
                        function: &registered.function,
                        invocation: &invocation.id,
                        instance: None,
                        is_kept: true,
                    };
                    self.log_timeout(call, failure);
                }
                outcome
            }
        }
    }
}
