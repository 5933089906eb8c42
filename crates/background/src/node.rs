//! The interface between event processing and its node.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use actors::Control;
use actors::calls::{CallLogGuard, HttpRequest, Trigger};
use actors::invoker::{CompletedInvocation, FailedInvocation, Request, StartGate};
use actors::results::ResultLog;
use boxed_async::boxed_async;
use catalog::quotas::QuotaPermit;
use catalog::{Quotas, Registry};
use protocol::invocation::{Body, Outcome};
use protocol::{
    Component, Effect, ErrorCode, Failure, Function, InvocationId, Phases, Reason, Reply,
};
use queue::LeasedDelivery;
use serde::Deserialize;
use tokio::time::Instant;

use crate::results::is_server_error;

/// How long a job waits for a limit before it returns to the front of the queue, where its age and function are checked
/// again.
const LIMIT_WAIT: Duration = Duration::from_secs(2);

/// What background work needs from a node. Implemented by [`actors::Control`], and by fakes in tests.
#[boxed_async]
pub trait Node: Send + Sync + fmt::Debug + 'static {
    /// The functions and subscriptions that this node has loaded. Runs for every event, so it must be cheap.
    fn registry(&self) -> Arc<Registry>;

    /// Whether any domain is registered. This runs for every event, so avoid cloning an `Arc` that all threads share.
    fn has_domains(&self) -> bool {
        !self.registry().domains.is_empty()
    }

    /// Runs a function once and waits for its response, or for the head of a streamed one. Dropping the future, or the stream,
    /// means that the caller has left: see [`actors::invoker::Invoker::invoke`].
    ///
    /// # Errors
    /// [`FailedInvocation`], with the code for the caller.
    async fn invoke(&self, request: Request) -> Result<CompletedInvocation, Box<FailedInvocation>>;

    /// Like [`Node::invoke`], but records the HTTP method and path in the call log.
    ///
    /// # Errors
    /// See [`Node::invoke`].
    async fn invoke_http(
        &self,
        request: Request,
        _http: HttpRequest<'_>,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        self.invoke(request).await
    }

    /// Like [`Node::invoke`], for a release command or check. The call is logged with the trigger `release`.
    ///
    /// # Errors
    /// See [`Node::invoke`].
    async fn invoke_for_release(
        &self,
        request: Request,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        self.invoke(request).await
    }

    /// Runs a queued event, invocation or SQS batch, once it has a slot and the gate lets it start.
    ///
    /// # Errors
    /// [`FailedInvocation`], also with the gate's failure.
    async fn invoke_job(
        &self,
        request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let started = gate.start().await;
        started.map_err(|failure| Box::new(failed_before_call(failure)))?;
        self.invoke(request).await
    }

    /// Stops a job's run if it is on an instance of this node. [`Node::invoke_job`] returns once the run has ended.
    fn stop_job(&self, _id: &InvocationId) {}

    /// Whether the node with this name is alive, and will learn when a run that [`Node::stop_job`] stops has ended.
    fn reports_stopped_jobs(&self, _node: &str) -> bool {
        false
    }

    /// Returns the log of recent results, or `None` if the node keeps none.
    fn results(&self) -> Option<&ResultLog> {
        None
    }

    /// Returns the quotas, or `None` if no limits apply.
    fn quotas(&self) -> Option<&Quotas>;
}

#[boxed_async]
impl Node for Control {
    fn registry(&self) -> Arc<Registry> {
        self.registry.get()
    }

    fn has_domains(&self) -> bool {
        !self.registry.load().domains.is_empty()
    }

    async fn invoke(&self, request: Request) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        invoke_counted(self, request, Trigger::Invoke).await
    }

    async fn invoke_http(
        &self,
        request: Request,
        http: HttpRequest<'_>,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        invoke_counted(self, request, Trigger::Http(http)).await
    }

    async fn invoke_for_release(
        &self,
        request: Request,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        invoke_counted(self, request, Trigger::Release).await
    }

    async fn invoke_job(
        &self,
        request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let meter = self.calls.of(&request.space, &request.function_id);
        let disk = self.output.disk();
        let meter = meter.map(|meter| (meter, CallLogGuard::begin(disk, &request, gate.trigger())));
        let id = request.id.clone();
        let version = request.version;
        let outcome = self.invoker.invoke_job(request, gate).await;
        // A job that must wait for capacity does not count as a failed call.
        let is_waiting = outcome
            .as_ref()
            .is_err_and(|failed| queue::delivery::is_capacity_rejection(&failed.failure));
        match meter {
            Some((_, call_log)) if is_waiting => call_log.discard(),
            Some((meter, call_log)) => {
                meter.count_background_call();
                meter.record(id, version, &outcome);
                log_call(call_log, &outcome, false);
            }
            None => {}
        }
        outcome
    }

    fn stop_job(&self, id: &InvocationId) {
        self.invoker.stop_job(id);
    }

    fn reports_stopped_jobs(&self, node: &str) -> bool {
        self.invoker.reports_stopped_jobs(node)
    }

    fn results(&self) -> Option<&ResultLog> {
        Some(self.calls.results())
    }

    fn quotas(&self) -> Option<&Quotas> {
        self.quotas.as_ref()
    }
}

/// Invokes a function and, if it is registered, records the call in the metrics and the call log.
async fn invoke_counted(
    control: &Control,
    request: Request,
    trigger: Trigger<'_>,
) -> Result<CompletedInvocation, Box<FailedInvocation>> {
    let meter = control.calls.of(&request.space, &request.function_id);
    let disk = control.output.disk();
    let meter = meter.map(|meter| (meter, CallLogGuard::begin(disk, &request, trigger)));
    let id = request.id.clone();
    let version = request.version;
    let outcome = control.invoker.invoke(request).await;
    if let Some((meter, call_log)) = meter {
        let is_in_body = matches!(trigger, Trigger::Http(http) if http.has_status_in_body);
        let server_error = log_call(call_log, &outcome, is_in_body);
        if matches!(trigger, Trigger::Release) {
            meter.count_background_call();
        } else if let Some(error) = server_error {
            meter.count_server_error(error);
        }
        meter.record(id, version, &outcome);
    }
    outcome
}

/// Completes the record of a call. Returns the error if the call failed through no fault of its caller.
fn log_call(
    mut call_log: CallLogGuard<'_>,
    outcome: &Result<CompletedInvocation, Box<FailedInvocation>>,
    has_status_in_body: bool,
) -> Option<String> {
    match outcome {
        Ok(CompletedInvocation {
            reply,
            node,
            phases,
            ..
        }) => {
            call_log.set_phases(phases);
            if let Some(failure) = run_failure(reply, node) {
                call_log.failed(&failure);
                return Some(failure.message);
            }
            let in_body = has_status_in_body.then(|| status_in_body(reply)).flatten();
            let status = in_body.unwrap_or(reply.status);
            call_log.answered(status, node);
            (status >= 500).then(|| format!("the function responded with status {status}"))
        }
        Err(failed) => {
            call_log.set_phases(&failed.phases);
            call_log.failed(&failed.failure);
            is_server_error(&failed.failure).then(|| failed.failure.message.clone())
        }
    }
}

/// Extracts the failure from a run that returns its output even when it fails.
fn run_failure(reply: &Reply, node: &str) -> Option<Failure> {
    let ended = reply.ended.as_deref()?;
    let (code, effect) = match ended.outcome {
        Outcome::Ok => return None,
        Outcome::Failed => (ErrorCode::FunctionFailed, Effect::Finished),
        Outcome::Timeout => (ErrorCode::DeadlineExceeded, Effect::Interrupted),
    };
    let why = ended.why.as_deref().unwrap_or(ended.outcome.as_str());
    let mut failure = Failure::new(code, Component::Function, effect, why);
    failure.node = Some(node.to_owned());
    Some(failure)
}

/// Reads `statusCode` from a response in the format of Event Gateway or AWS's gateways.
fn status_in_body(reply: &Reply) -> Option<u16> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Answer {
        status_code: Option<u16>,
    }
    let Body::Whole(body) = &reply.body else {
        return None;
    };
    let answer = serde_json::from_slice::<Answer>(body).ok()?;
    answer.status_code
}

/// Checks that a function's reserved concurrency is not 0.
///
/// # Errors
/// A failure that ends the job without an attempt, as on AWS.
pub(crate) fn check_reserved(function: &Function) -> Result<(), Failure> {
    if function.has_zero_reserved() {
        let code = ErrorCode::Forbidden;
        let queue = Component::Queue;
        let message = "the function's reserved concurrency is 0";
        return Err(
            Failure::new(code, queue, Effect::Refused, message).with_reason(Reason::LimitIsZero)
        );
    }
    Ok(())
}

/// Admits a job under the limits of its function and space. Only jobs at the front of their lane wait.
///
/// # Errors
/// Returns a rejection that puts the job back at its position in the queue.
pub(crate) async fn admit(
    node: &dyn Node,
    function: &Function,
    leased: &LeasedDelivery,
) -> Result<QuotaPermit, Failure> {
    let Some(quotas) = node.quotas() else {
        return Ok(QuotaPermit::default());
    };
    let until = Instant::now() + LIMIT_WAIT * u32::from(leased.handling.may_wait);
    let admitted = quotas.admit_job(quotas.call_limits(function), until).await;
    admitted.ok_or_else(|| {
        let message = "waiting for the rate or concurrency limit of the function or its space";
        Failure::new(
            ErrorCode::RateLimited,
            Component::Gateway,
            Effect::Refused,
            message,
        )
    })
}

/// An attempt that failed before the function was called.
pub(crate) fn failed_before_call(failure: Failure) -> FailedInvocation {
    FailedInvocation {
        failure,
        is_forwarded: false,
        phases: Phases::default(),
        rate_limit_status: None,
    }
}

/// Returns the node's registry, or fails if it is not loaded yet.
pub(crate) fn loaded(node: &dyn Node) -> Result<Arc<Registry>, Failure> {
    let registry = node.registry();
    if registry.is_loaded {
        Ok(registry)
    } else {
        Err(Failure::new(
            ErrorCode::StoreUnavailable,
            Component::Store,
            Effect::Refused,
            "this node has not loaded the subscriptions yet: neither the store nor a snapshot was read",
        ))
    }
}

#[cfg(test)]
mod tests {
    use protocol::invocation::RunExit;

    use super::*;

    #[test]
    fn run_that_ended_badly_is_listed_as_a_failure() {
        let code = |outcome: Outcome| {
            let ended = RunExit {
                outcome,
                exit_code: None,
                why: None,
                cut_bytes: 0,
            };
            let reply = Reply {
                status: 200,
                ended: Some(Box::new(ended)),
                ..Reply::default()
            };
            run_failure(&reply, "n1").map(|failure| failure.code)
        };
        assert_eq!(code(Outcome::Ok), None);
        assert_eq!(code(Outcome::Failed), Some(ErrorCode::FunctionFailed));
        assert_eq!(code(Outcome::Timeout), Some(ErrorCode::DeadlineExceeded));
    }
}
