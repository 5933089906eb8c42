//! Runs an invocation on this node: on a warm instance, on one it waits for, or once in an instance started for it alone.

use std::sync::Arc;

use catalog::registry::RegisteredFunction;
use protocol::function::Contract;
use protocol::invocation::{Body, StartKind};
use protocol::{
    Component, Deadline, Effect, ErrorCode, Failure, Function, Invocation, InvocationId, Reply,
};
use providers::{Error as ProviderError, LaunchSpec};
use tokio::time::{Duration, Instant};
use tracing::Instrument;

use super::affinity::is_sticky;
use super::job_stop::RunEnd;
use super::request_stream::is_upload;
use super::wait::wait_deadline;
use super::{Attempt, AttemptOutcome, Invoker, micros, refusal, spans};
use crate::function_log;
use crate::function_log::FailedCall;
use crate::instances::{Checkout, Kind, Pool, PoolKind, Runs, THAW_TIMEOUT};

impl Invoker {
    /// Waits for a slot or a start on this node, then runs.
    pub(super) async fn wait_and_run(
        &self,
        pool: &PoolKind,
        registered: &Arc<RegisteredFunction>,
        invocation: &mut Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        let begun = Instant::now();
        let until = wait_deadline(&registered.function, invocation);
        match pool {
            PoolKind::Pool(pool) => {
                let (span, _) = self.span(|| wait_span(pool), &invocation.trace);
                let wait = attempt.checkout(pool, invocation, until);
                let wait = self.watch_caller(wait, registered, invocation, attempt);
                let waited = wait.instrument(span.clone()).await;
                let waited_us = micros(begun.elapsed());
                match waited {
                    Ok(checkout) => {
                        attempt.note_wait(&checkout, waited_us);
                        record_start(&span, &checkout);
                        drop(span);
                        self.run(checkout, registered, invocation, attempt).await
                    }
                    Err(error) => self.on_wait_error(error, registered, attempt, waited_us),
                }
            }
            PoolKind::Runs(runs) => {
                self.run_once(runs, until, registered, invocation, attempt)
                    .await
            }
        }
    }

    /// Runs on the instance whose slot is checked out.
    pub(super) async fn run(
        &self,
        mut checkout: Checkout,
        registered: &RegisteredFunction,
        invocation: &mut Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        if attempt.job.is_some() {
            checkout.note_job();
        }
        // Boxed, so that the future of a warm call does not grow.
        if checkout.is_frozen()
            && let Err(failure) = Box::pin(self.thaw(&mut checkout, registered, attempt)).await
        {
            // Each frozen instance can fail only once, which bounds these retries.
            checkout.finish(false);
            return AttemptOutcome::Retry(failure);
        }
        if attempt.job.is_some()
            && checkout.invoke().unfinished_calls(Duration::ZERO) > 0
            && let Err(error) = checkout.invoke().wait_until_free(invocation.deadline).await
        {
            checkout.finish(matches!(error, ProviderError::StillWorking));
            return AttemptOutcome::Retry(Failure::from(&error));
        }
        // Register before the start is recorded, so that any later cancellation finds the run.
        let stop = attempt
            .awaits_end()
            .then(|| Box::new(self.jobs.listen_for_stop(&invocation.id)));
        if attempt.job.is_some()
            && let Err(failure) = Box::pin(self.jobs.start(invocation, attempt)).await
        {
            return AttemptOutcome::Failed(failure);
        }
        let (span, trace) = self.span(
            || spans::run(invocation, Some(checkout.instance_id().as_str())),
            &invocation.trace,
        );
        let caller_trace = std::mem::replace(&mut invocation.trace, trace);
        let begun = checkout.mark_payload_sent();
        // A Lambda runtime accepts no other call while it is busy, and cannot be told that its caller has
        // disconnected.
        if attempt.job.is_none() && registered.function.contract() == Some(Contract::Http) {
            checkout.keep_instance_on_drop(caller_trace.caller_deadline());
        }
        attempt.set_running(true);
        let result = if let Some(stop) = &stop {
            let call =
                Box::pin(self.call_job(&mut checkout, registered, invocation, &stop.requested));
            let end = call.instrument(span.clone()).await;
            match end {
                RunEnd::Finished(result) => result,
                RunEnd::Stopped(failure) => {
                    spans::note_failure(&span, failure.code);
                    invocation.trace = caller_trace;
                    attempt.phases.run = Some(micros(begun.elapsed()));
                    return AttemptOutcome::Failed(failure);
                }
            }
        } else {
            let call = checkout.invoke().invoke(&registered.function, invocation);
            call.instrument(span.clone()).await
        };
        spans::note_result(&span, &result);
        drop(span);
        attempt.set_running(false);
        if attempt.has_caller_left() {
            checkout.note_caller_left();
        }
        invocation.trace = caller_trace;
        let run_us = micros(begun.elapsed());
        attempt.phases.run = Some(run_us);
        if !is_upload(invocation) {
            checkout.note_outcome(run_us, !matches!(&result, Ok(reply) if reply.status < 500));
        }
        if let Some(status) = http_status(&result, &registered.function) {
            checkout.note_status(status);
        }
        let start = checkout.start();
        let is_visit = invocation.is_visit();
        match result {
            Ok(mut reply) => {
                if is_sticky(&registered.function, invocation) {
                    self.set_cookie(
                        &registered.function,
                        invocation,
                        checkout.instance_id(),
                        &mut reply,
                    );
                }
                match reply.body {
                    Body::Whole(_) => checkout.finish(true),
                    // The slot is in use until the stream ends or is dropped.
                    Body::Stream(stream) => {
                        let invoker = self.clone();
                        let function = Arc::clone(&registered.function);
                        let id = invocation.id.clone();
                        let stream = match reply.status {
                            101 => self.close_with_instance(stream, invocation, &checkout),
                            _ => {
                                let content_type = reply.content_type.as_deref();
                                self.end_with_instance(
                                    stream,
                                    &function,
                                    invocation,
                                    content_type,
                                    &checkout,
                                )
                            }
                        };
                        let stream = stream.on_end(move |ended| {
                            let is_healthy = ended.err().is_none_or(|failure| {
                                let is_kept = survives(&mut checkout, failure, is_visit);
                                let call = FailedCall {
                                    function: &function,
                                    invocation: &id,
                                    instance: Some(checkout.instance_id()),
                                    is_kept,
                                };
                                invoker.log_timeout(call, failure);
                                is_kept
                            });
                            checkout.finish(is_healthy);
                        });
                        reply.body = Body::Stream(stream);
                    }
                }
                AttemptOutcome::Done(self.completed(reply, start, attempt))
            }
            Err(error) => {
                let instance = checkout.instance_id().clone();
                let mut failure = Failure::from(&error);
                if matches!(error, ProviderError::Interrupted { .. }) {
                    failure.is_shared_crash = checkout.note_crash() && attempt.job.is_some();
                }
                let is_healthy = matches!(
                    error,
                    ProviderError::Failed { .. } | ProviderError::StillWorking
                ) || survives(&mut checkout, &failure, is_visit);
                checkout.finish(is_healthy);
                let call = FailedCall {
                    function: &registered.function,
                    invocation: &invocation.id,
                    instance: Some(&instance),
                    is_kept: is_healthy,
                };
                self.log_timeout(call, &failure);
                match error {
                    // The pool counts its slot as busy from now on.
                    ProviderError::StillWorking => AttemptOutcome::Retry(failure),
                    ProviderError::Unreachable { .. } => {
                        tracing::info!(%instance, %error, "instance unreachable, trying another");
                        // Each warm instance can be lost only once, which bounds these retries. Only new instances
                        // count towards the limit.
                        attempt.local_failures += u32::from(start == StartKind::Cold);
                        AttemptOutcome::Retry(failure)
                    }
                    // Jobs that were repeated together would crash the next instance too.
                    _ if failure.is_shared_crash => AttemptOutcome::Failed(failure),
                    ProviderError::Interrupted { .. } if registered.function.is_idempotent() => {
                        attempt.local_failures += 1;
                        AttemptOutcome::Retry(failure)
                    }
                    _ => AttemptOutcome::Failed(failure),
                }
            }
        }
    }

    /// Thaws the instance of a slot; the time counts as waiting for the slot.
    pub(super) async fn thaw(
        &self,
        checkout: &mut Checkout,
        registered: &RegisteredFunction,
        attempt: &mut Attempt,
    ) -> Result<(), Failure> {
        let unreachable = |why| refusal(ErrorCode::Unreachable, Component::Provider, why);
        let launch = self.parts.launchers.get(Kind::of(&registered.function));
        let launch = launch.ok_or_else(|| {
            unreachable("this node has no provider for the function's type".into())
        })?;
        // Leaves time to start a replacement.
        let timeout = THAW_TIMEOUT.min(self.parts.start_timeout / 2);
        let begun = Instant::now();
        let result = checkout.thaw(&**launch, timeout, "a call arrived").await;
        *attempt.phases.queue.get_or_insert(0) += micros(begun.elapsed());
        result.map_err(unreachable)
    }

    /// Runs the invocation in a single-use instance.
    async fn run_once(
        &self,
        runs: &Arc<Runs>,
        until: Instant,
        registered: &Arc<RegisteredFunction>,
        invocation: &mut Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        let begun = Instant::now();
        let wait = runs.permit(attempt.waiter(invocation), until);
        let waited = self
            .watch_caller(wait, registered, invocation, attempt)
            .await;
        let permit = match waited {
            Ok(permit) => permit,
            Err(error) => {
                return self.on_wait_error(error, registered, attempt, micros(begun.elapsed()));
            }
        };
        attempt.phases.queue = Some(micros(begun.elapsed()));
        if let Err(failure) = self.jobs.start(invocation, attempt).await {
            return AttemptOutcome::Failed(failure);
        }
        let Some(launch) = self.parts.launchers.get(Kind::of(&registered.function)) else {
            return AttemptOutcome::Failed(refusal(
                ErrorCode::EngineUnavailable,
                Component::Provider,
                "this node has no provider for the function's type",
            ));
        };
        let (span, trace) = self.span(|| spans::run(invocation, None), &invocation.trace);
        let caller_trace = std::mem::replace(&mut invocation.trace, trace);
        let start_timeout = registered.function.start_timeout(self.parts.start_timeout);
        let deadline =
            Deadline::at((Instant::now() + start_timeout).into_std()).min(invocation.deadline);
        let mounts = self
            .parts
            .volumes
            .mounts(registered, &registered.function, deadline);
        let (secrets, volumes) = match tokio::try_join!(self.parts.secrets.open(registered), mounts)
        {
            Ok(opened) => opened,
            Err(error) => {
                self.log_failed_start(&registered.function, &invocation.id, &error);
                return attempt.on_start_error(Failure::from(&error));
            }
        };
        let spec = LaunchSpec {
            function: Arc::clone(&registered.function),
            key: registered.key,
            secrets,
            deadline,
            is_for_min: false,
            terminal: None,
            volumes,
        };
        let (phases, result) = launch.run(spec, invocation).instrument(span.clone()).await;
        spans::note_result(&span, &result);
        invocation.trace = caller_trace;
        permit.finish();
        attempt.phases.add_start(&phases);
        attempt.phases.run = phases.run;
        (self.parts.site_reader.condition).note_start(&registered.function, result.as_ref().err());
        match result {
            Ok(reply) => AttemptOutcome::Done(self.completed(reply, StartKind::Cold, attempt)),
            Err(error @ ProviderError::Interrupted { .. })
                if registered.function.is_idempotent() =>
            {
                attempt.local_failures += 1;
                AttemptOutcome::Retry(Failure::from(&error))
            }
            Err(error) => {
                self.log_failed_start(&registered.function, &invocation.id, &error);
                attempt.on_start_error(Failure::from(&error))
            }
        }
    }

    /// Adds a line to the function's output if the instance of a single run did not start.
    fn log_failed_start(&self, function: &Function, id: &InvocationId, error: &ProviderError) {
        if error.effect() == Effect::Refused {
            let outputs = &self.parts.outputs;
            let registry = self.parts.registry.load();
            function_log::add_failed_start(outputs, &registry, function, Some(id), error);
        }
    }
}

/// The status of an HTTP server's response. A Lambda runtime asks for calls only once it is ready, so its errors do not count.
fn http_status(result: &Result<Reply, ProviderError>, function: &Function) -> Option<u16> {
    let status = match result {
        Ok(reply) => reply.status,
        Err(ProviderError::Failed {
            answered: Some(response),
            ..
        }) => response.status,
        Err(_) => return None,
    };
    (function.contract() == Some(Contract::Http)).then_some(status)
}

/// Whether an instance stays in service after a failed call. It must still be listening, and timeouts are tolerated
/// only for web requests.
fn survives(checkout: &mut Checkout, failure: &Failure, is_visit: bool) -> bool {
    let is_lost = match failure.code {
        ErrorCode::DeadlineExceeded => {
            checkout.note_timeout();
            !is_visit
        }
        code => code == ErrorCode::Unreachable,
    };
    !is_lost && checkout.invoke().is_listening()
}

/// The span of a wait: `cold_start` when no instance is open, else `wait`.
fn wait_span(pool: &Pool) -> tracing::Span {
    use tracing::field::Empty;
    if pool.status().open == 0 {
        tracing::info_span!(
            "cold_start",
            start = Empty,
            pull_us = Empty,
            create_us = Empty,
            start_us = Empty,
            ready_us = Empty
        )
    } else {
        tracing::info_span!(
            "wait",
            start = Empty,
            pull_us = Empty,
            create_us = Empty,
            start_us = Empty,
            ready_us = Empty
        )
    }
}

fn record_start(span: &tracing::Span, checkout: &Checkout) {
    span.record("start", checkout.start().as_str());
    if let Some(phases) = checkout.start_phases() {
        for (name, field) in [
            ("pull_us", phases.pull),
            ("create_us", phases.create),
            ("start_us", phases.start),
            ("ready_us", phases.ready),
        ] {
            if let Some(micros) = field {
                span.record(name, micros);
            }
        }
    }
}

impl Attempt {
    pub(super) fn note_wait(&mut self, checkout: &Checkout, waited_us: u64) {
        let start_us = checkout.start_phases().map_or(0, |phases| phases.total());
        self.phases.queue = Some(waited_us.saturating_sub(start_us));
        if let Some(phases) = checkout.start_phases() {
            self.phases.add_start(phases);
        }
    }

    /// Retries elsewhere if this node's engine failed or lacks the image. A program that fails to start would fail on
    /// every node.
    pub(super) fn on_start_error(&mut self, failure: Failure) -> AttemptOutcome {
        match failure.code {
            ErrorCode::EngineUnavailable | ErrorCode::ImageNotFound => {
                self.needs_image |= failure.code == ErrorCode::ImageNotFound;
                self.is_refused_here = true;
                self.local_failures += 1;
                AttemptOutcome::Retry(failure)
            }
            _ => AttemptOutcome::Failed(failure),
        }
    }
}
