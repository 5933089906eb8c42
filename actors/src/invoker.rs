//! The warm path: reads three snapshots, takes a slot, and calls the instance or a peer. It sends no message to an actor.
//!
//! Waits and forwards are boxed: the future of every call is copied, and is as large as its largest branch.

use std::fmt;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use catalog::Reader;
use catalog::quotas::{QuotaPermit, Quotas};
use catalog::registry::{QualifierError, RegisteredFunction, Registry};
use cluster::PeerClient;
use futures_util::future::Either;
use limits::{FairBudget, LimitExceeded, RateLimitStatus};
use protocol::invocation::{Body, RequestStream, StartKind, TraceContext};
use protocol::{
    Component, Deadline, Effect, ErrorCode, Failure, FunctionId, Invocation, NodeId, Reply, Space,
    Version, Workload,
};
use providers::Outputs;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

mod affinity;
mod attempt;
mod choose;
mod decline;
mod departures;
mod detach;
mod exec;
mod explain;
mod forward;
mod job;
mod job_stop;
mod job_tracker;
mod nested;
mod one_off;
mod open_pool;
mod paused_peers;
mod remote;
mod request_stream;
mod run;
mod serve;
mod session;
mod shortage;
mod spans;
mod standby;
mod suspects;
mod volumes;
mod wait;
mod wake;
mod workflow;

use self::attempt::{Attempt, Mode};
use self::departures::Withdrawals;
use self::detach::Detach;
pub use self::job::{OpenGate, StartGate};
use self::job_tracker::{Job, JobTracker};
pub use self::request_stream::close_when_retired;
use self::suspects::Suspects;
pub(crate) use self::wake::ServerWaker;
pub use self::workflow::WorkflowRunner;
use crate::calls::CallMeters;
use crate::function_log;
pub use crate::in_flight::InFlight;
use crate::instances::{Checkout, Launchers, Pools};
use crate::remotes::RemoteProviders;
pub use crate::request::{CompletedInvocation, FailedInvocation, Request};
use crate::router::RouteTable;
use crate::router::pick::Choice;
use crate::router::site_reader::SiteReader;
use crate::secrets::SecretResolver;
use crate::volumes::LocalVolumes;

/// How often an invocation tries to take a slot that looked free before it queues: others may take the slot first.
const CHECKOUT_ATTEMPTS_MAX: usize = 3;

/// Connects spans with W3C trace context. Absent while no traces are exported, so that the warm path creates no spans.
pub trait TracePropagator: Send + Sync + fmt::Debug + 'static {
    /// Makes the context the parent of the span.
    fn set_parent(&self, span: &tracing::Span, trace: &TraceContext);
    /// The context to send with calls made inside the span.
    fn context(&self, span: &tracing::Span) -> TraceContext;
}

/// The invoker's dependencies.
#[derive(Debug)]
pub struct InvokerArgs {
    pub node_id: NodeId,
    pub node_name: Arc<str>,
    pub registry: Reader<Registry>,
    /// This node's instances.
    pub pools: Reader<Pools>,
    pub routes: Reader<RouteTable>,
    /// This node's pooled providers.
    pub launchers: Launchers,
    /// Decrypts the secrets of functions.
    pub(crate) secrets: SecretResolver,
    pub(crate) volumes: LocalVolumes,
    /// Describes this node and its peers.
    pub(crate) site_reader: SiteReader,
    /// This node's remote providers.
    pub remotes: RemoteProviders,
    /// Forwards calls.
    pub client: Arc<dyn PeerClient>,
    /// Sends all other requests to peers.
    pub peers: peer_requests::Peers,
    /// The start timeout for functions that do not set their own.
    pub start_timeout: Duration,
    /// How long a WebSocket or an event stream stays open after its instance began to drain.
    pub stream_grace: Duration,
    /// How many more peers are tried after the first one rejects a call.
    pub refusals_max: u32,
    /// Rate and concurrency limits; `None` for no limits.
    pub quotas: Option<Quotas>,
    /// Invocations in flight on this node.
    pub in_flight: InFlight,
    /// Divides `cluster.peer_connections_max` among the functions whose calls peers forward.
    pub forwarded_calls: Arc<FairBudget>,
    /// Counts the calls whose callers leave while they wait.
    pub calls: Arc<CallMeters>,
    /// The output of functions.
    pub outputs: Outputs,
    /// Whether the node drains.
    pub is_draining: Arc<AtomicBool>,
    /// The time by which gossip should have reported all peers after this node's start; `None` if it expects no peers.
    pub joined_by: Option<Instant>,
    /// Connects spans with trace context.
    pub propagate: Option<Arc<dyn TracePropagator>>,
    /// Runs the calls whose callers have left, and nothing else.
    pub tasks: TaskTracker,
}

/// Runs functions, on this node or on a peer; cheap to clone.
#[derive(Debug, Clone)]
pub struct Invoker {
    parts: Arc<InvokerArgs>,
    jobs: Arc<JobTracker>,
    suspects: Arc<Suspects>,
    withdrawals: Arc<Withdrawals>,
    /// Weak, because the runner owns the queue, which closes only when dropped.
    workflows: Arc<OnceLock<Weak<dyn WorkflowRunner>>>,
}

/// How one attempt ended.
enum AttemptOutcome {
    Done(CompletedInvocation),
    Failed(Failure),
    /// Nothing ran, or the function is idempotent: try again, or return this failure when no attempt is left.
    Retry(Failure),
}

impl Invoker {
    pub fn new(parts: InvokerArgs) -> Self {
        Self {
            jobs: Arc::new(JobTracker::new(parts.peers.clone())),
            parts: Arc::new(parts),
            suspects: Arc::default(),
            withdrawals: Arc::default(),
            workflows: Arc::default(),
        }
    }

    /// Runs a function once and waits for its response, for at most its `timeoutMs` plus its start timeout. A streaming
    /// body continues after the future completes, usually under the same deadline, and holds the slot and permits until
    /// it finishes.
    ///
    /// # Errors
    /// Returns a [`FailedInvocation`] with the error code for the client.
    ///
    /// # Cancel safety
    /// Dropping the future or a streaming body never stops the instance. Either the connection to the function is
    /// closed, or the call continues in a task. See docs/adr/0003.
    pub fn invoke(
        &self,
        mut request: Request,
    ) -> impl Future<Output = Result<CompletedInvocation, Box<FailedInvocation>>> {
        let chain = request.trace.chain.as_deref();
        let is_admitted = request.is_from_release;
        if let (None, Some(release)) = (
            request.version,
            chain.and_then(|chain| chain.release.as_ref()),
        ) {
            let registry = self.parts.registry.load();
            request.version = registry.version_in(release, &request.space, &request.function_id);
        }
        let registered = self.registered(&request.space, &request.function_id, request.version);
        if registered
            .as_ref()
            .is_ok_and(|record| record.function.is_durable())
        {
            return Either::Right(Either::Left(Box::pin(self.run_workflow(request))));
        }
        let detach = registered.as_ref().ok().and_then(|registered| {
            Detach::of(&registered.function, &request.trace, &self.parts.tasks)
        });
        let registered = registered.map_err(Box::new);
        let Some(detach) = detach else {
            return Either::Left(self.invoke_as(request, registered, Mode::Call, is_admitted));
        };
        let invoker = self.clone();
        let mode = Mode::Detachable(detach.clone());
        let call = async move {
            invoker
                .invoke_as(request, registered, mode, is_admitted)
                .await
        };
        Either::Right(Either::Right(detach.call(call)))
    }

    async fn invoke_as(
        &self,
        request: Request,
        registered: Result<Arc<RegisteredFunction>, Box<Failure>>,
        mode: Mode,
        is_admitted: bool,
    ) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let in_flight = self.parts.in_flight.track();
        let mut attempt = Attempt::new(mode);
        // Calls of unknown functions count towards no limit.
        let mut registered = match registered {
            Ok(registered) => registered,
            Err(failure) => return Err(self.failed(*failure, attempt, None)),
        };
        let admitted = match self
            .admit_call(&registered, is_admitted, request.is_rate_counted)
            .await
        {
            Ok(admitted) => admitted,
            Err(exceeded) => {
                let failure = Failure::from(&exceeded);
                return Err(self.failed(failure, attempt, exceeded.rate_limit_status));
            }
        };
        let rate_limit_status = admitted.rate_limit_status;
        attempt.holds_permit = admitted.holds_permit();
        attempt.is_from_release = request.is_from_release;
        let version = request.version;
        let begun = request.begun.unwrap_or(attempt.begun);
        let mut invocation = request.into_invocation(begun);
        let outcome = loop {
            if let Err(failure) =
                self.apply_limits(&registered, &mut invocation, begun, attempt.is_from_release)
            {
                break Err(failure);
            }
            let invocation = &mut invocation;
            let attempt = &mut attempt;
            let outcome = if let Some(caller) = nested::caller(invocation) {
                Box::pin(self.attempt_nested(&*caller, &registered, invocation, attempt)).await
            } else if registered.function.contract().is_none() {
                self.call_remote(&registered, invocation, attempt).await
            } else if affinity::is_sticky(&registered.function, invocation) {
                Box::pin(self.attempt_sticky(&registered, invocation, attempt)).await
            } else if !attempt.is_isolated()
                && let Some(checkout) = self.unshared_slot(&registered)
            {
                attempt.routed();
                self.run(checkout, &registered, invocation, attempt).await
            } else {
                Box::pin(self.route(&registered, invocation, attempt)).await
            };
            match outcome {
                AttemptOutcome::Done(completed) => break Ok(completed),
                AttemptOutcome::Failed(failure) => break Err(failure),
                AttemptOutcome::Retry(failure) => {
                    match self.prepare_retry(failure, invocation, version, attempt) {
                        Ok(newest) => {
                            if newest.key != registered.key {
                                attempt.forget_rejections();
                            }
                            registered = newest;
                        }
                        Err(failure) => break Err(failure),
                    }
                }
            }
        };
        match outcome {
            Ok(mut completed) => {
                completed.rate_limit_status = rate_limit_status;
                if let Body::Stream(stream) = completed.reply.body {
                    let node = Arc::clone(&completed.node);
                    let stream = stream.on_end(move |result| {
                        drop((in_flight, admitted));
                        if let Err(failure) = result {
                            failure.node.get_or_insert_with(|| node.as_ref().to_owned());
                        }
                    });
                    completed.reply.body = attempt.detachable(Body::Stream(stream));
                }
                Ok(completed)
            }
            Err(failure) => Err(self.failed(failure, attempt, rate_limit_status)),
        }
    }

    fn failed(
        &self,
        failure: Failure,
        attempt: Attempt,
        rate_limit_status: Option<RateLimitStatus>,
    ) -> Box<FailedInvocation> {
        Box::new(FailedInvocation {
            failure: attempt
                .combined_failure(failure)
                .at_node(&self.parts.node_name),
            is_forwarded: attempt.is_forwarded,
            phases: attempt.phases,
            rate_limit_status,
        })
    }

    /// Applies the limits of the function and its space, on the node where the invocation enters the cluster. All versions of a
    /// function share the limits of its current record.
    async fn admit_call(
        &self,
        registered: &RegisteredFunction,
        is_admitted: bool,
        is_rate_counted: bool,
    ) -> Result<QuotaPermit, LimitExceeded> {
        let Some(quotas) = self.parts.quotas.as_ref().filter(|_| !is_admitted) else {
            return Ok(QuotaPermit::default());
        };
        let mut limits = match registered.function.version {
            None => quotas.call_limits(&registered.function),
            Some(_) => {
                let function = &registered.function;
                let registry = self.parts.registry.load();
                let newest = registry.function(&function.space, &function.function_id);
                quotas.call_limits(newest.map_or(function, |newest| &newest.function))
            }
        };
        if is_rate_counted {
            limits = limits.without_rates();
        }
        if limits.is_empty() {
            Ok(QuotaPermit::default())
        } else {
            quotas.admit(limits).await
        }
    }

    /// Returns the record for the next attempt, or the failure if none is left.
    fn prepare_retry(
        &self,
        failure: Failure,
        invocation: &Invocation,
        version: Option<Version>,
        attempt: &mut Attempt,
    ) -> Result<Arc<RegisteredFunction>, Failure> {
        attempt.may_have_run |= failure.effect != Effect::Refused;
        let is_late = invocation
            .deadline
            .remaining(Instant::now().into_std())
            .is_zero();
        let is_consumed = (invocation.request_stream()).is_some_and(RequestStream::is_taken);
        let is_exhausted = attempt.local_failures > self.parts.refusals_max;
        if is_late || is_consumed || is_exhausted || attempt.has_caller_left() {
            return Err(failure);
        }
        // Leaving a queue is no reason for a later rejection.
        attempt.last_failure = (!wait::is_returned(&failure)).then(|| Box::new(failure));
        // The function may have been replaced in the meantime.
        self.registered(&invocation.space, &invocation.function_id, version)
    }

    /// Makes one attempt after the fast path found no local slot.
    async fn route(
        &self,
        registered: &Arc<RegisteredFunction>,
        invocation: &mut Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        if Workload::of(&registered.function).is_pinned() {
            return Box::pin(self.route_to_volumes(registered, invocation, attempt)).await;
        }
        // A peer that has not noticed a pause keeps handing the call back, until it may no longer leave that peer's queue.
        if attempt.returns.has_returned() {
            Box::pin(self.wait_for_paused_peer(registered, invocation, attempt)).await;
        }
        let failure = match self.route_by_load(registered, invocation, attempt).await {
            AttemptOutcome::Failed(failure) if failure.code == ErrorCode::StartFailed => failure,
            outcome => return outcome,
        };
        Box::pin(self.return_to_warm_peer(failure, registered, invocation, attempt)).await
    }

    async fn route_by_load(
        &self,
        registered: &Arc<RegisteredFunction>,
        invocation: &mut Invocation,
        attempt: &mut Attempt,
    ) -> AttemptOutcome {
        let pool = match self
            .open_pool(registered, invocation.deadline, attempt)
            .await
        {
            Ok(pool) => pool,
            Err(step) => return step,
        };
        let mut choice = self.choose_after_joining(registered, &pool, attempt).await;
        for _ in 0..CHECKOUT_ATTEMPTS_MAX {
            if choice != Choice::Local || attempt.is_isolated() {
                break;
            }
            if let Some(checkout) = self.free_slot(registered) {
                attempt.routed();
                return self.run(checkout, registered, invocation, attempt).await;
            }
            // Another invocation took the slot first: choose again with fresh counts.
            choice = self.choose(registered, &pool, attempt);
        }
        attempt.routed();
        match choice {
            Choice::Local | Choice::Wait | Choice::Cold => {
                attempt.may_return = attempt.returns.has_more();
                Box::pin(self.wait_and_run(&pool, registered, invocation, attempt)).await
            }
            Choice::Peer(id) => {
                // A free slot does not mean that a whole instance is free.
                let may_start = attempt.is_isolated();
                self.forward(&id, may_start, registered, invocation, attempt)
                    .await
            }
            Choice::ColdAt(id) => {
                self.forward(&id, true, registered, invocation, attempt)
                    .await
            }
            // The last attempt's failure is more informative than "no node is left".
            Choice::Shed(why) => {
                attempt.phases.route = None;
                let last = attempt.last_failure.take().map(|failure| *failure);
                // A peer may only have lost a free slot, whereas a full queue names its limit.
                let last = last.filter(|last| {
                    last.code != ErrorCode::FunctionBusy || pool.reached_limit().is_none()
                });
                AttemptOutcome::Failed(
                    last.unwrap_or_else(|| self.shed_here(why, registered, &pool)),
                )
            }
        }
    }

    fn registered(
        &self,
        space: &Space,
        id: &FunctionId,
        version: Option<Version>,
    ) -> Result<Arc<RegisteredFunction>, Failure> {
        let registry = self.parts.registry.load();
        match registry.callee(space, id, version) {
            Some(registered) => Ok(Arc::clone(registered)),
            None if registry.is_loaded => {
                let space = space.clone();
                let id = id.clone();
                Err(match version {
                    Some(version) if registry.function(&space, &id).is_some() => {
                        QualifierError::Version { space, id, version }
                    }
                    _ => QualifierError::Function { space, id },
                }
                .into())
            }
            None => {
                let message = "this node has not loaded the functions yet: neither the store nor a snapshot was read";
                Err(
                    refusal(ErrorCode::StoreUnavailable, Component::Store, message)
                        .retry_after_ms(1000),
                )
            }
        }
    }

    /// Checks the payload's size and sets the invocation's deadline.
    fn apply_limits(
        &self,
        registered: &RegisteredFunction,
        invocation: &mut Invocation,
        begun: Instant,
        is_from_release: bool,
    ) -> Result<(), Failure> {
        if invocation.request_stream().is_some() {
            request_stream::check_contract(&registered.function)?;
        }
        // A release calls a worker to learn whether it stays up.
        if !Workload::of(&registered.function).takes_calls() && !is_from_release {
            let message = format!(
                "function {} is a worker, which takes no calls",
                invocation.function_id
            );
            return Err(refusal(
                ErrorCode::InvalidRequest,
                Component::Gateway,
                message,
            ));
        }
        let limits = registered.function.limits();
        let bytes = invocation.payload.len();
        let bytes_max = limits.body_bytes;
        if let Some(bytes_max) = bytes_max.filter(|bytes_max| bytes > *bytes_max as usize) {
            let message = format!(
                "the payload has {bytes} bytes, but the function's limits.bodyBytes is {bytes_max}"
            );
            return Err(refusal(
                ErrorCode::PayloadTooLarge,
                Component::Gateway,
                message,
            ));
        }
        let start_timeout = registered.start_timeout(self.parts.start_timeout);
        invocation.deadline = Deadline::at((begun + (limits.timeout + start_timeout)).into_std());
        Ok(())
    }

    /// Takes a free slot on this node.
    fn free_slot(&self, registered: &RegisteredFunction) -> Option<Checkout> {
        let pools = self.parts.pools.load();
        let pool = pools.get(registered.key)?.pool()?;
        match registered.function.affinity {
            Some(_) => pool.try_checkout_any(),
            None => pool.try_checkout(),
        }
    }

    /// Takes a free slot on this node, unless a peer's may be the better choice.
    fn unshared_slot(&self, registered: &RegisteredFunction) -> Option<Checkout> {
        let pools = self.parts.pools.load();
        let pool = pools.get(registered.key)?.pool()?;
        if pool.shares_calls(self.parts.site_reader.condition.is_saturated()) {
            None
        } else {
            pool.try_checkout()
        }
    }

    /// Adds a line to the function's output if the invocation failed by exceeding a time limit.
    fn log_timeout(&self, call: function_log::FailedCall<'_>, failure: &Failure) {
        let outputs = &self.parts.outputs;
        let registry = self.parts.registry.load();
        function_log::add_timeout(outputs, &registry, call, failure);
    }

    fn completed(&self, reply: Reply, start: StartKind, attempt: &Attempt) -> CompletedInvocation {
        CompletedInvocation {
            reply,
            node: Arc::clone(&self.parts.node_name),
            start,
            is_forwarded: false,
            phases: attempt.phases,
            rate_limit_status: None,
        }
    }

    /// Creates a span only when traces are exported; otherwise passes on the caller's context unchanged.
    fn span(
        &self,
        make: impl FnOnce() -> tracing::Span,
        trace: &TraceContext,
    ) -> (tracing::Span, TraceContext) {
        match &self.parts.propagate {
            Some(propagate) => {
                let span = make();
                propagate.set_parent(&span, trace);
                let context = TraceContext {
                    chain: trace.chain.clone(),
                    ..propagate.context(&span)
                };
                (span, context)
            }
            None => (tracing::Span::none(), trace.clone()),
        }
    }
}

/// Nothing ran, and a retry shortly after may succeed.
fn transient_failure(why: &str) -> Failure {
    refusal(ErrorCode::Overloaded, Component::Gateway, why).retry_after_ms(100)
}

fn refusal(code: ErrorCode, component: Component, message: impl Into<String>) -> Failure {
    Failure::new(code, component, Effect::Refused, message)
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
