//! State shared between an instance's Runtime API server and its invocations.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::{Function, InvocationId};
use providers::AnswerLimits;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::{SetOnce, oneshot};
use tokio::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

use super::extensions::Extensions;
use super::function_error::FunctionError;
use super::report::Reports;
use super::state::{NextOutcome, Refused, State};
use super::stream::Streaming;
use super::telemetry::Telemetry;
use super::{InstanceAccess, Lambda, environment};

/// State shared between an instance's Runtime API server and its invocations.
#[derive(Debug)]
pub(super) struct Shared {
    state: Mutex<State<InvocationId, Arc<Link>, oneshot::Sender<NextRequest>, PendingAnswer>>,
    /// Space and id of the function, for the log.
    function: String,
    /// Set when the runtime asks for its first invocation, or reports why it cannot.
    pub(super) ready: SetOnce<Result<(), String>>,
    /// The error object that the runtime posted to `init/error`.
    pub(super) init_error: SetOnce<String>,
    /// The instance's address. Requests from others are refused.
    pub(super) caller: SetOnce<IpAddr>,
    /// Whether a request from another address was logged as a warning.
    has_warned: AtomicBool,
    /// Cancelled when the runtime broke the protocol.
    pub(super) broken: CancellationToken,
    /// Cancelled when the server stops.
    pub(super) closed: CancellationToken,
    pub(super) lambda: Lambda,
    pub(super) limits: AnswerLimits,
    connections: AtomicU64,
    pub(super) name: String,
    pub(super) version: String,
    pub(super) handler: String,
    pub(super) memory_mb: u32,
    pub(super) slots: usize,
    pub(super) created_at: Instant,
    pub(super) access: SetOnce<InstanceAccess>,
    pub(super) extensions: Extensions,
    /// Set when an extension failed, which ends the instance.
    pub(super) extension_failure: SetOnce<String>,
    pub(super) telemetry: Arc<Telemetry>,
    pub(super) reports: Reports,
    pub(super) slot_freed: SetOnce<SlotFreed>,
}

/// See [`providers::Invoke::on_slot_freed`].
pub(super) struct SlotFreed(pub(super) Box<dyn Fn() + Send + Sync>);

impl std::fmt::Debug for SlotFreed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SlotFreed")
    }
}

/// The write half of a connection.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) number: u64,
    pub(super) writer: OwnedWriteHalf,
    /// Whether a request for `next` waits on it; until its answer the runtime must not send another request.
    pub(super) is_asking: AtomicBool,
}

/// A request for `next` that an invocation has taken. Dropping it unused returns it to the queue.
#[derive(Debug)]
pub(super) struct NextRequest {
    link: Option<Arc<Link>>,
    shared: Arc<Shared>,
}

/// Where the answer of an invocation goes.
#[derive(Debug)]
pub(super) struct PendingAnswer {
    pub(super) answer: oneshot::Sender<Answer>,
    /// Whether the answer may be streamed.
    pub(super) may_stream: bool,
    /// The invocation's deadline.
    pub(super) until: Instant,
}

/// The answer of a runtime.
#[derive(Debug)]
pub(super) enum Answer {
    /// `response`, buffered.
    Whole {
        content_type: Option<String>,
        body: Bytes,
    },
    /// `response`, streamed.
    Stream(Box<Streaming>),
    /// `error`, or an error in the trailers of a `response`.
    Failed(FunctionError),
    /// The response exceeds the size limit.
    TooLarge,
    /// The response is invalid for the given reason.
    Malformed(String),
}

/// Why a request for `next` is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextRejected {
    TooMany,
    Closed,
}

impl Shared {
    pub(super) fn new(
        function: &Function,
        lambda: Lambda,
        limits: AnswerLimits,
        closed: CancellationToken,
    ) -> Self {
        let slots = usize::try_from(function.limits().concurrency).unwrap_or(usize::MAX);
        Self {
            state: Mutex::new(State::new(slots)),
            function: format!("{}/{}", function.space, function.function_id),
            ready: SetOnce::new(),
            init_error: SetOnce::new(),
            caller: SetOnce::new(),
            has_warned: AtomicBool::new(false),
            broken: CancellationToken::new(),
            closed,
            lambda,
            limits,
            connections: AtomicU64::new(0),
            name: function.function_id.to_string(),
            version: environment::version(function),
            handler: environment::handler(function)
                .unwrap_or_default()
                .to_owned(),
            memory_mb: function.limits().memory_mb,
            slots,
            created_at: Instant::now(),
            access: SetOnce::new(),
            extensions: Extensions::default(),
            extension_failure: SetOnce::new(),
            telemetry: Arc::default(),
            reports: Reports::default(),
            slot_freed: SetOnce::new(),
        }
    }

    /// Registers a new connection.
    pub(super) fn link(&self, writer: OwnedWriteHalf) -> Arc<Link> {
        Arc::new(Link {
            number: self.connections.fetch_add(1, Ordering::Relaxed),
            writer,
            is_asking: AtomicBool::new(false),
        })
    }

    /// Handles a request for `next`.
    pub(super) fn request_next(self: &Arc<Self>, link: &Arc<Link>) -> Result<(), NextRejected> {
        link.is_asking.store(true, Ordering::Release);
        let mut state = self.state.lock();
        let is_first = state.is_starting();
        let frees_slot = state.unfinished.count(providers::FINISH_GRACE) > 0;
        let outcome = state.request_next(link.number, Arc::clone(link));
        drop(state);
        if frees_slot && let Some(SlotFreed(notify)) = self.slot_freed.get() {
            notify();
        }
        if is_first {
            let _ = self.ready.set(Ok(()));
        }
        self.handle_outcome(outcome)
    }

    fn handle_outcome(
        self: &Arc<Self>,
        outcome: NextOutcome<Arc<Link>, oneshot::Sender<NextRequest>>,
    ) -> Result<(), NextRejected> {
        match outcome {
            NextOutcome::Queued | NextOutcome::Replaced(_) => Ok(()),
            NextOutcome::Matched(waiting, link) => {
                // An invocation that no longer waits drops the request, which then waits again.
                let _ = waiting.send(NextRequest::new(self, link));
                Ok(())
            }
            NextOutcome::TooMany(_) => Err(NextRejected::TooMany),
            NextOutcome::Closed(_) => Err(NextRejected::Closed),
        }
    }

    /// Removes the waiting request of a closed connection.
    pub(super) fn close_connection(&self, link: &Link) {
        self.state.lock().close_connection(link.number);
    }

    /// Takes a waiting request for `next`, or returns a receiver for the next one; `Err(None)` if the instance is gone.
    pub(super) fn take(
        self: &Arc<Self>,
    ) -> Result<NextRequest, Option<oneshot::Receiver<NextRequest>>> {
        let mut state = self.state.lock();
        state.retain_waiting(|waiting| !waiting.is_closed());
        if let Some(link) = state.take() {
            return Ok(NextRequest::new(self, link));
        }
        if !state.is_open() {
            return Err(None);
        }
        let (sender, receiver) = oneshot::channel();
        state.wait(sender);
        Err(Some(receiver))
    }

    /// Adds a running invocation, and returns its id for the runtime: a new one if another invocation with its own id runs.
    pub(super) fn begin(&self, id: &InvocationId, pending: PendingAnswer) -> InvocationId {
        let mut state = self.state.lock();
        let mut id = id.clone();
        let mut pending = pending;
        while let Err((_, returned)) = state.begin(id.clone(), pending) {
            (id, pending) = (InvocationId::random(), returned);
        }
        id
    }

    /// Returns whether the answer of a running invocation may be streamed, or why an answer is refused.
    pub(super) fn find_running(&self, id: &InvocationId) -> Result<bool, Refused> {
        self.state
            .lock()
            .find_running(id)
            .map(|running| running.may_stream)
    }

    /// Passes the runtime's answer to its invocation.
    pub(super) fn answer(&self, id: &InvocationId, answer: Answer) -> Result<(), Refused> {
        let mut state = self.state.lock();
        let running = state.answer(id)?;
        if !matches!(answer, Answer::Stream(_)) {
            state.note_response_end(running.until);
        }
        drop(state);
        // If the invocation was cancelled at this moment, the answer is dropped, with the connection of a stream.
        let _ = running.answer.send(answer);
        Ok(())
    }

    /// Notes the end of a streamed answer, whose invocation may last until this time.
    pub(super) fn note_stream_end(&self, until: Instant) {
        self.state.lock().note_response_end(until);
    }

    /// See [`providers::Invoke::unfinished_calls`].
    pub(super) fn unfinished_calls(&self, age_min: Duration) -> u32 {
        self.state.lock().unfinished.count(age_min)
    }

    /// Whether the runtime works on an answered invocation beyond its timeout.
    pub(super) fn is_overdue(&self) -> bool {
        self.state.lock().unfinished.is_overdue()
    }

    /// When the runtime answered last, if it has not asked for the next invocation since.
    pub(super) fn last_answered_at(&self) -> Option<Instant> {
        self.state.lock().unfinished.last_answered_at()
    }

    pub(super) fn abandon(&self, id: &InvocationId) {
        self.state.lock().abandon(id);
    }

    /// Records that the runtime broke the protocol, so that its instance is replaced.
    pub(super) fn mark_broken(&self, why: &str) {
        let function = self.function.as_str();
        tracing::warn!(
            function,
            why,
            "a runtime broke the protocol of the Runtime API; its instance is replaced"
        );
        self.state.lock().mark_broken(why);
        let _ = self
            .ready
            .set(Err(format!("the runtime broke the protocol: {why}")));
        self.broken.cancel();
    }

    /// Records that the runtime failed to start; false if it has started.
    pub(super) fn fail_init(&self, why: String) -> bool {
        let is_starting = self.state.lock().is_starting();
        is_starting && self.ready.set(Err(why)).is_ok()
    }

    /// Logs a request from another address than the instance's.
    pub(super) fn log_foreign_caller(&self, from: IpAddr) {
        let function = self.function.as_str();
        if self.has_warned.swap(true, Ordering::Relaxed) {
            tracing::debug!(function, %from, "refused another Runtime API request");
        } else {
            tracing::warn!(
                function, %from,
                "refused a Runtime API request from another address than the instance's"
            );
        }
    }

    /// Logs a connection that exceeds the limit.
    pub(super) fn log_too_many_connections(&self, connections_max: usize) {
        let function = self.function.as_str();
        tracing::debug!(
            function,
            connections_max,
            "closed a connection to a Runtime API: its runtime has too many (lambda.spare_connections)"
        );
    }

    /// Stops the server, since the instance is gone.
    pub(super) fn end(&self) {
        self.state.lock().end();
        self.closed.cancel();
        self.flush_reports();
    }

    /// How its runtime broke the protocol, if it did.
    pub(super) fn broken_reason(&self) -> Option<String> {
        self.state.lock().broken().map(str::to_owned)
    }
}

impl NextRequest {
    fn new(shared: &Arc<Shared>, link: Arc<Link>) -> Self {
        Self {
            link: Some(link),
            shared: Arc::clone(shared),
        }
    }

    /// Returns the connection on which to answer the request.
    pub(super) fn take(mut self) -> Option<Arc<Link>> {
        self.link.take()
    }
}

impl Drop for NextRequest {
    fn drop(&mut self) {
        if let Some(link) = self.link.take() {
            let outcome = self.shared.state.lock().requeue_next(link.number, link);
            // An instance that is gone gets no answer.
            let _ = self.shared.handle_outcome(outcome);
        }
    }
}
