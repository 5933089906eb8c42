//! The `lambda` contract: an instance requests invocations from the Runtime API of AWS Lambda, version 2018-06-01, and posts its
//! answers there.
//!
//! Each instance has its own [`Server`]. An invocation takes a waiting request for `next` and writes the response to it itself.
//! The task of the connection reads the runtime's answer and passes it to the invocation.
//!
//! Sources of the protocol: "Using the Lambda runtime API" and "Custom runtimes" of AWS's developer guide; for statuses and error
//! types that these leave open, AWS's own emulator (`aws/aws-lambda-runtime-interface-emulator`).

mod access;
mod connection;
mod environment;
mod extensions;
mod function_error;
mod lifecycle;
mod next;
mod report;
mod request;
mod server;
mod shared;
mod state;
mod stream;
mod telemetry;
mod unfinished;

use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use config::settings::LambdaSettings;
use http1::Output;
use protocol::invocation::{AnswerRule, Body};
use protocol::{Function, Invocation, InvocationId, Reply};
use providers::FINISH_GRACE;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

pub use self::access::InstanceAccess;
use self::connection::Writer;
pub use self::extensions::{EXTENSIONS_MAX, ExtensionProcess};
pub use self::function_error::invalid_entrypoint;
use self::next::NextHead;
use self::report::{Report, Status};
pub use self::server::Server;
use providers::headers::timeout_error;
use providers::output::RunningInvocations;
use providers::{Error, Invoke};

use self::shared::{Answer, Link, NextRequest, Shared, SlotFreed};
use crate::InstanceExit;

/// A node's settings for functions of the `lambda` contract.
#[derive(Debug, Clone)]
pub struct Lambda {
    /// The region in ARNs and in the environment.
    region: String,
    /// The account in ARNs, 12 digits.
    account_id: String,
    next_timeout: Duration,
    request_timeout: Duration,
    spare_connections: usize,
    pub threads_max: u32,
    /// Why an instance is started, by AWS's name; see [`Lambda::for_start`].
    initialization_type: &'static str,
}

/// A running instance.
#[derive(Debug)]
pub struct LambdaInstance {
    instance: Arc<Instance>,
    /// Stops the server when it is dropped. With extensions, the server runs until the instance exits: they still get `SHUTDOWN`.
    _closes: Option<DropGuard>,
    runtime_api: SocketAddr,
}

/// State that an instance shares with streamed responses, which outlive their call.
#[derive(Debug)]
struct Instance {
    shared: Arc<Shared>,
    head: NextHead,
    concurrency: u32,
    running: Arc<RunningInvocations>,
    end: Arc<InstanceExit>,
}

/// How long a run may take.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    until: Instant,
    /// The same limit, as a duration from the beginning.
    limit: Duration,
}

/// An invocation that was sent to the runtime. Dropping it discards its answer.
struct SentInvocation<'a> {
    shared: &'a Shared,
    id: InvocationId,
}

/// The media types of answers without one, as on AWS: a buffered answer is JSON.
const WHOLE_TYPE: &str = "application/json";
const STREAM_TYPE: &str = "application/octet-stream";
/// The least time that a call waits for a runtime which still works, so that its retries do not spin.
const NEXT_WAIT_MIN: Duration = Duration::from_millis(50);
/// How long to wait until the cause of an instance's exit is known.
const END_TIMEOUT: Duration = Duration::from_secs(3);

impl Lambda {
    /// Takes the values of a node's settings.
    pub fn new(settings: &LambdaSettings) -> Self {
        Self {
            region: settings.region.clone(),
            account_id: settings.account_id.clone(),
            next_timeout: settings.next_timeout,
            request_timeout: settings.request_timeout,
            spare_connections: settings.spare_connections,
            threads_max: settings.threads_max,
            initialization_type: "on-demand",
        }
    }
}

impl LambdaInstance {
    fn new(instance: Arc<Instance>, closes: DropGuard, runtime_api: SocketAddr) -> Self {
        let closes = if instance.shared.extensions.is_used() {
            instance.end.stop_notice.require();
            closes.disarm();
            None
        } else {
            Some(closes)
        };
        Self {
            instance,
            _closes: closes,
            runtime_api,
        }
    }
}

impl Instance {
    fn new(
        shared: Arc<Shared>,
        function: &Function,
        running: Arc<RunningInvocations>,
        end: Arc<InstanceExit>,
    ) -> Self {
        let version = function.version.map(|version| version.to_string());
        let arn = shared.lambda.arn(&function.function_id, version.as_deref());
        Self {
            head: NextHead::new(&arn),
            concurrency: function.limits().concurrency,
            shared,
            running,
            end,
        }
    }

    /// Waits until the extensions have finished the invocation before.
    async fn wait_for_extensions(&self, deadline: Instant) -> Result<(), Error> {
        let shared = &self.shared;
        let idle = shared
            .closed
            .run_until_cancelled(shared.extensions.wait_until_idle());
        let idle = tokio::time::timeout_at(deadline, idle).await;
        match shared.extension_failure.get() {
            Some(why) => Err(self.unreachable(why)),
            None if idle.is_err() => Err(self.unreachable(
                "the function's extensions are still processing an earlier invocation",
            )),
            None => Ok(()),
        }
    }

    /// Waits until the runtime asks for an invocation. An error means that nothing was sent to it.
    async fn wait_for_next(&self, deadline: Instant) -> Result<Arc<Link>, Error> {
        loop {
            let next_request = match self.shared.take() {
                Ok(next_request) => next_request,
                Err(Some(receiver)) => self.receive_next(receiver, deadline).await?,
                Err(None) => return Err(self.unreachable("the instance has exited")),
            };
            if let Some(link) = NextRequest::take(next_request) {
                return Ok(link);
            }
        }
    }

    async fn receive_next(
        &self,
        receiver: oneshot::Receiver<NextRequest>,
        deadline: Instant,
    ) -> Result<NextRequest, Error> {
        let within = self.shared.lambda.next_timeout;
        let answered_at = self.shared.last_answered_at();
        let now = Instant::now();
        let until = answered_at.map_or(now + within, |at| {
            (at + FINISH_GRACE).max(now + NEXT_WAIT_MIN)
        });
        match tokio::time::timeout_at(until.min(deadline), receiver).await {
            Ok(received) => received.map_err(|_| self.unreachable("the instance has exited")),
            Err(_) if answered_at.is_none() => Err(self.unreachable(&format!(
                "the runtime did not ask for an invocation within {within:?} (lambda.next_timeout), although \
                 it is running fewer than limits.concurrency ({})", self.concurrency
            ))),
            Err(_) if self.shared.is_overdue() => {
                Err(self.unreachable("the runtime is still processing an earlier invocation beyond its timeout"))
            }
            Err(_) => Err(Error::StillWorking),
        }
    }

    fn unreachable(&self, why: &str) -> Error {
        let why = match self.shared.broken_reason() {
            Some(broken) => format!("the runtime broke the protocol: {broken}"),
            None => why.to_owned(),
        };
        Error::Unreachable {
            why,
            retry_after_ms: None,
        }
    }

    /// Sends the invocation to the runtime.
    async fn send_invocation(&self, writer: &mut Writer, mut output: Output) -> Result<(), Error> {
        // Cleared before the write: the runtime may send its next request before this task knows that all was written.
        writer
            .0
            .is_asking
            .store(false, std::sync::atomic::Ordering::Release);
        let mut has_waited = false;
        let sending = poll_fn(|context| {
            let sent = output.poll_send(writer, context);
            has_waited |= sent.is_pending();
            sent
        });
        match sending.await {
            Ok(()) => Ok(()),
            Err(error) if has_waited => Err(self.classify_lost_call(&error.to_string()).await),
            Err(error) => Err(self.unreachable(&format!("the connection broke: {error}"))),
        }
    }

    async fn run(
        self: &Arc<Self>,
        writer: &mut Writer,
        invocation: &Invocation,
        bounds: Bounds,
    ) -> Result<Reply, Error> {
        let mut run = self
            .running
            .enter_call(&invocation.id, &invocation.trace, bounds.until);
        let call = invocation.call.as_deref();
        let rule = call.map_or(AnswerRule::Success, |call| call.answer);
        let may_stream = rule == AnswerRule::Whole && call.is_some_and(|call| call.may_stream);
        let (answer, answered) = oneshot::channel();
        let pending = shared::PendingAnswer {
            answer,
            may_stream,
            until: bounds.until,
        };
        let sent = SentInvocation {
            shared: &self.shared,
            id: self.shared.begin(&invocation.id, pending),
        };
        let mut output = Output::default();
        output.buffer().reserve(1024);
        let trace_id = self
            .head
            .write(&sent.id, invocation, bounds.until, output.buffer());
        output.push(invocation.payload.clone());
        let mut report = Report::start(&self.shared, &sent.id, &trace_id, bounds.until);
        if self.shared.extensions.is_used() {
            let event = self
                .head
                .invoke_event(&sent.id, invocation, bounds.until, &trace_id);
            self.shared.extensions.send_invoke(&event, bounds.until);
        }
        self.send_invocation(writer, output).await?;
        let Ok(answer) = answered.await else {
            return Err(self.classify_lost_call("the instance has exited").await);
        };
        (report.status, report.produced_bytes) = match &answer {
            Answer::Whole { body, .. } => (Status::Success, body.len()),
            // A stream counts as failed until it completes.
            Answer::Stream(_) => (Status::Failure, 0),
            Answer::Failed(_) | Answer::TooLarge | Answer::Malformed(_) => (Status::Error, 0),
        };
        match answer {
            Answer::Whole { content_type, body } => {
                run.mark_answered();
                let content_type = content_type.unwrap_or_else(|| WHOLE_TYPE.to_owned());
                Ok(reply(content_type, Body::Whole(body)))
            }
            Answer::Stream(mut streaming) => {
                let content_type = streaming.content_type.take();
                let content_type = content_type.unwrap_or_else(|| STREAM_TYPE.to_owned());
                let run = run.into_owned(&self.running);
                let body = streaming.into_body(self, bounds, run, report);
                Ok(reply(content_type, Body::Stream(body)))
            }
            Answer::Failed(error) => {
                run.mark_answered();
                error.into_reply(rule)
            }
            Answer::TooLarge => Err(Error::AnswerTooLarge {
                bytes_max: self.shared.limits.whole as u64,
            }),
            Answer::Malformed(why) => Err(Error::Malformed { why }),
        }
    }

    /// The error of a call that was sent to a runtime which does not answer any more.
    async fn classify_lost_call(&self, reason: &str) -> Error {
        if let Some(why) = self.shared.broken_reason() {
            let why = format!("the runtime broke the protocol: {why}");
            return Error::Malformed { why };
        }
        self.end.wait_within(END_TIMEOUT).await;
        self.end.classify_failure(self.concurrency, reason, false)
    }
}

#[boxed_async]
impl Invoke for LambdaInstance {
    async fn invoke(&self, function: &Function, invocation: &Invocation) -> Result<Reply, Error> {
        let deadline = Instant::from_std(invocation.deadline.instant());
        if self.instance.shared.extensions.is_used() {
            Box::pin(self.instance.wait_for_extensions(deadline)).await?;
        }
        let mut writer = Writer(self.instance.wait_for_next(deadline).await?);
        let began = Instant::now();
        let until = deadline.min(began + function.limits().timeout);
        let bounds = Bounds {
            until,
            limit: until.saturating_duration_since(began),
        };
        let run = self.instance.run(&mut writer, invocation, bounds);
        match tokio::time::timeout_at(until, run).await {
            Ok(outcome) => outcome,
            Err(_) => Err(timeout_error(bounds.limit)),
        }
    }

    async fn wait_until_free(&self, deadline: protocol::Deadline) -> Result<(), Error> {
        // A request for `next` that is dropped waits again.
        if let Err(Some(receiver)) = self.instance.shared.take() {
            let deadline = Instant::from_std(deadline.instant());
            self.instance.receive_next(receiver, deadline).await?;
        }
        Ok(())
    }

    fn unfinished_calls(&self, age_min: Duration) -> u32 {
        self.instance.shared.unfinished_calls(age_min)
    }

    fn on_slot_freed(&self, notify: Box<dyn Fn() + Send + Sync>) {
        let _ = self.instance.shared.slot_freed.set(SlotFreed(notify));
    }

    fn runtime_api(&self) -> Option<SocketAddr> {
        Some(self.runtime_api)
    }

    fn is_working(&self) -> bool {
        let shared = &self.instance.shared;
        // Check the stages in pipeline order, so that work moving between them is not missed.
        shared.extensions.working().is_some()
            || shared.reports.has_pending()
            || shared.telemetry.has_undelivered()
    }
}

impl Drop for SentInvocation<'_> {
    fn drop(&mut self) {
        self.shared.abandon(&self.id);
    }
}

fn reply(content_type: String, body: Body) -> Reply {
    Reply {
        status: 200,
        content_type: Some(content_type),
        body,
        ..Reply::default()
    }
}

#[cfg(test)]
mod tests;
