//! Runs an execution's due work. A delivery only identifies the execution, so duplicate or stale deliveries are
//! harmless.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use actors::calls::Trigger;
use actors::invoker::{CompletedInvocation, Request, StartGate};
use boxed_async::boxed_async;
use protocol::invocation::{AnswerRule, Call as HttpCall, TraceContext};
use protocol::time::duration_ms;
use protocol::{
    Component, Effect, ErrorCode, ExecutionId, Failure, InvocationId, Space, lambda_error,
};
use queue::delivery::{is_capacity_rejection, is_retryable};
use queue::{Attempt, Completion, Delivery, DeliveryId, Origin};
use sha2::{Digest, Sha256};
use store::Error as StoreError;
use store::retry::OUTAGE_BACKOFF;
use support::clock::now_ms;
use tokio::time::Instant;

use super::storage::Read;
use super::{EndedWorkflow, PAUSE_SUSPECTED, Workflows, new_secret};
use crate::head::{Caller, Invocation};
use crate::state::{Answer, NewExecution};
use crate::{CompletionOptions, Error, ErrorObject, Head, Outcome, State, Status};

/// How long after its function's timeout an invocation counts as lost, if the queue has not repeated its delivery before.
const LOST_AFTER: Duration = Duration::from_secs(30);

/// How long a node tries to store the end of an invocation. Afterwards, the function is invoked again.
const RECORD_TIMEOUT: Duration = Duration::from_secs(20);

/// For how long after its start another node is unlikely to have changed an execution.
const UNCHANGED_FOR: Duration = Duration::from_millis(250);

/// The header of a reply that has the function's error.
const FUNCTION_ERROR: &str = "x-amz-function-error";

/// Calls functions for a delivery.
#[boxed_async]
pub trait FunctionCaller: Send + Sync {
    /// Runs a job within the limits of its function and its space, once the gate lets it start.
    ///
    /// # Errors
    /// Why it gave no answer.
    async fn call(
        &self,
        request: Request,
        gate: &dyn StartGate,
    ) -> Result<CompletedInvocation, Failure>;
}

/// What a delivery does next.
enum Work {
    Nothing,
    RunEndHook(Box<EndedWorkflow>),
    /// Reports the outcome to the calling workflow.
    Report(Caller),
    /// Starts the call at this position, unless it has failed already.
    StartCall(usize, Option<Box<NewExecution>>),
    /// Reattaches the call at this position to its execution, after a resumption reopened it.
    RejoinCall(usize, ExecutionId),
    Invoke(Box<PreparedInvocation>),
}

/// An invocation that waits for a slot.
struct PreparedInvocation {
    request: Request,
    invocation: Invocation,
    timeout: Duration,
    /// The invocation and event counts when the payload was built.
    basis: (u32, usize),
    /// When the trial was requested, if this invocation is one.
    trial_ms: Option<u64>,
    is_durable: bool,
    /// The statuses that its function wants retried besides the usual ones.
    retry_on: Vec<u16>,
    /// Whether no workflow called it.
    is_root: bool,
}

/// One delivery of an execution.
struct Run<'a> {
    workflows: &'a Workflows,
    delivery: DeliveryId,
    /// `None` for a release check, which bypasses the queue.
    attempt: Option<&'a Attempt<'a>>,
    key: (&'a Space, ExecutionId),
    /// The number of the timer that it was queued for.
    timer: u32,
}

/// Stores the start of an invocation when it has a slot.
struct Gate<'a> {
    run: &'a Run<'a>,
    request_id: InvocationId,
    invocation: Invocation,
    timeout: Duration,
    basis: (u32, usize),
    trial_ms: Option<u64>,
    is_root: bool,
    has_begun: AtomicBool,
}

impl Workflows {
    /// Runs an execution's due work, including at most one invocation.
    ///
    /// # Errors
    /// Fails if the store fails or the function has no free slot.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the invocation. The delivery's next lease repeats it.
    pub async fn deliver(
        &self,
        attempt: &Attempt<'_>,
        id: ExecutionId,
        functions: &dyn FunctionCaller,
    ) -> Result<Completion, Failure> {
        self.work_on(&attempt.leased.delivery, Some(attempt), id, functions)
            .await
    }

    pub(super) async fn work_on(
        &self,
        delivery: &Delivery,
        attempt: Option<&Attempt<'_>>,
        id: ExecutionId,
        functions: &dyn FunctionCaller,
    ) -> Result<Completion, Failure> {
        let run = Run {
            workflows: self,
            delivery: delivery.id,
            attempt,
            key: (&delivery.space, id),
            timer: delivery.ordinal,
        };
        match run.work(functions).await {
            // If the quota is exhausted, the execution's timer retries later.
            Err(Error::NotFound(_) | Error::Full(_)) => Ok(Completion::Void),
            outcome => Ok(outcome?),
        }
    }

    /// The delivery for a timer that a change has marked as queued.
    pub(super) fn delivery(&self, head: &Head, before: Option<&Head>) -> Option<Delivery> {
        let timer = head.timer;
        if !timer.is_queued || before.is_some_and(|before| before.timer == timer) {
            return None;
        }
        // A deterministic ID lets the queue drop duplicates. Including the node keeps two nodes' deliveries from
        // treating each other as lost.
        let hash = Sha256::digest(format!(
            "{} {} {} {}",
            head.id, timer.number, timer.due_ms, self.args.node_name
        ));
        let now = support::clock::now();
        let due = UNIX_EPOCH + Duration::from_millis(timer.due_ms);
        Some(Delivery {
            id: DeliveryId::from_bytes(std::array::from_fn(|index| hash[index])),
            event: [].as_slice().into(),
            space: head.space.clone(),
            function_id: head.function_id.clone(),
            alias: None,
            origin: Origin::Workflow(head.id),
            ordinal: timer.number,
            accepted_at: now,
            not_before: (due > now).then_some(due),
            priority: queue::Priority::Normal,
            group_ticket: None,
            may_overflow: false,
            is_redriven: false,
        })
    }

    /// Queues a delivery. A failure only delays the work, because the timer index also records it.
    pub(super) async fn enqueue(&self, mut delivery: Option<Delivery>, is_of_check: bool) {
        if is_of_check {
            delivery = delivery.and_then(|delivery| self.checks.push(delivery));
        }
        if let Some(delivery) = delivery
            && let Err(error) = self.args.queue.enqueue(vec![delivery]).await
        {
            tracing::debug!(%error, "workflow not queued, retrying later");
        }
    }
}

impl Run<'_> {
    async fn work(&self, functions: &dyn FunctionCaller) -> Result<Completion, Error> {
        let workflows = self.workflows;
        let space = self.key.0;
        let mut read = Read::First;
        let mut first = self.first_invocation().await;
        loop {
            let decide = |state: &mut State, now_ms| Ok(self.next_work(state, now_ms));
            let next = match first.take() {
                Some(work) => Ok(work),
                None => workflows.change(self.key, read, decide).await,
            };
            let next = match next {
                Err(error @ (Error::Failed(_) | Error::Store(StoreError::Damaged { .. }))) => {
                    Box::pin(workflows.run_end_hook_without_history(self.key, error)).await?;
                    return Ok(Completion::Void);
                }
                next => next?,
            };
            match next {
                Work::Nothing => return Ok(Completion::Void),
                Work::RunEndHook(ended) => Box::pin(workflows.run_end_hook(*ended)).await?,
                Work::Report(caller) => self.report(caller).await?,
                Work::StartCall(position, new) => {
                    workflows.admit_progress(space, self.key.1).await?;
                    self.start_call(position, new).await?;
                }
                Work::RejoinCall(operation, called) => {
                    let id = self.key.1;
                    workflows.admit_progress(space, id).await?;
                    let caller = Caller { id, operation };
                    Box::pin(workflows.rejoin_call((space, called), caller)).await?;
                    self.start_call(operation, None).await?;
                }
                Work::Invoke(prepared) => {
                    workflows.admit_progress(space, self.key.1).await?;
                    return self.invoke(*prepared, functions).await;
                }
            }
            read = Read::IfNeeded;
        }
    }

    /// The work of an execution that this node has just started. It needs no read: the gate's commit checks the revision.
    async fn first_invocation(&self) -> Option<Work> {
        let slot = self.workflows.cache.slot(self.key.0, self.key.1);
        let cached = slot.loaded.lock().await;
        let loaded = cached.as_ref()?;
        let state = &loaded.state;
        let now_ms = now_ms();
        let is_first = loaded.is_committed_within(UNCHANGED_FOR)
            && (state.head.invocations, state.events.len()) == (0, 1)
            && state.needs_invocation(now_ms);
        is_first.then(|| {
            Work::Invoke(Box::new(self.prepare(
                state,
                self.delivery.to_string(),
                now_ms,
            )))
        })
    }

    fn next_work(&self, state: &mut State, now_ms: u64) -> Work {
        let delivery = self.delivery.to_string();
        if state
            .head
            .invocation
            .as_ref()
            .is_some_and(|invocation| invocation.delivery == delivery)
        {
            state.finish(Answer::lost(), self.workflows.rules, now_ms);
        }
        let head = &state.head;
        let has_ended = head.status != Status::Running && !head.is_moving();
        if let Some(caller) = head.caller.filter(|_| has_ended) {
            return Work::Report(caller);
        }
        if let Some(ended) = EndedWorkflow::pending(state) {
            // The timer stays queued, so the index repeats it if the owner of the claim is lost.
            if !state.head.claim_end(&delivery, now_ms) {
                return Work::Nothing;
            }
            return Work::RunEndHook(Box::new(ended));
        }
        if let Some((operation, call)) = state.next_call() {
            let is_open = !state.operations[operation].status.is_end();
            if let Some(target) = &call.target
                && is_open
                && state.has_started_call(operation)
            {
                return Work::RejoinCall(operation, target.id);
            }
            let new = call
                .target
                .clone()
                .filter(|_| is_open)
                .map(|target| NewExecution {
                    space: head.space.clone(),
                    target,
                    release: head.release.clone(),
                    name: None,
                    input: Arc::clone(&call.input),
                    trace: trace_of(state),
                    not_before_ms: 0,
                    caller: Some(Caller {
                        id: head.id,
                        operation,
                    }),
                    depth: head.depth + 1,
                    notify: CompletionOptions::default(),
                });
            return Work::StartCall(operation, new.map(Box::new));
        }
        if state.needs_invocation(now_ms) {
            return Work::Invoke(Box::new(self.prepare(state, delivery, now_ms)));
        }
        state.use_timer(self.timer);
        Work::Nothing
    }

    fn prepare(&self, state: &State, delivery: String, now_ms: u64) -> PreparedInvocation {
        let basis = (state.head.invocations, state.events.len());
        let view = state.trial_view(now_ms);
        let state = view.as_ref().unwrap_or(state);
        let head = &state.head;
        let registry = self.workflows.args.registry.get();
        let function = registry.at(&head.space, &head.function_id, head.version);
        let limits = function.map(|registered| registered.function.limits());
        let invocation = Invocation {
            id: InvocationId::random(),
            delivery,
            secret: new_secret(),
            checkpoints: 0,
            started_at_ms: 0,
            deadline_ms: 0,
            last_checkpoint: None,
        };
        let is_durable = head.durable.is_some();
        let payload = if is_durable {
            // JSON within JSON can double in size.
            let bytes_max = limits
                .and_then(|limits| limits.body_bytes)
                .map_or(usize::MAX, |max| max as usize / 2);
            state.invocation_payload(&self.workflows.arns, &invocation.token(0), bytes_max)
        } else {
            state.input().as_bytes().to_vec()
        };
        // Only functions of Lambda's contract report their errors in a reply.
        let is_lambda = function.is_some_and(|registered| {
            registered.function.contract() == Some(protocol::function::Contract::Lambda)
        });
        let call = is_lambda.then(|| HttpCall {
            answer: AnswerRule::Whole,
            ..HttpCall::default()
        });
        PreparedInvocation {
            request: Request {
                id: invocation.id.clone(),
                space: head.space.clone(),
                function_id: head.function_id.clone(),
                version: head.version,
                payload: payload.into(),
                content_type: "application/json".to_owned(),
                call: call.map(Arc::new),
                trace: trace_of(state),
                begun: None,
                is_from_release: false,
                is_rate_counted: false,
                is_latest_named: false,
            },
            invocation,
            timeout: limits.map(|limits| limits.timeout).unwrap_or_default(),
            basis,
            trial_ms: head.trial.as_ref().map(|trial| trial.requested_at_ms),
            is_durable,
            retry_on: function
                .and_then(|registered| registered.function.delivery.as_ref()?.retry_on.clone())
                .unwrap_or_default(),
            is_root: head.depth == 0,
        }
    }

    async fn invoke(
        &self,
        prepared: PreparedInvocation,
        functions: &dyn FunctionCaller,
    ) -> Result<Completion, Error> {
        let gate = Gate {
            run: self,
            request_id: prepared.request.id.clone(),
            invocation: prepared.invocation,
            timeout: prepared.timeout,
            basis: prepared.basis,
            trial_ms: prepared.trial_ms,
            is_root: prepared.is_root,
            has_begun: AtomicBool::new(false),
        };
        let outcome = functions.call(prepared.request, &gate).await;
        if let Err(failure) = &outcome
            && !gate.has_begun.load(Ordering::Acquire)
        {
            if is_capacity_rejection(failure) {
                return Err(failure.clone().into());
            }
            // An instance that does not start is an attempt as well.
            gate.start().await?;
        }
        let (read, answer) = match outcome {
            Ok(completed) if completed.is_forwarded => {
                (Read::First, answer_of(&completed, prepared.is_durable))
            }
            Ok(completed) => (Read::IfNeeded, answer_of(&completed, prepared.is_durable)),
            Err(failure) => {
                let is_final = !prepared.is_durable && !is_retryable(&failure, &prepared.retry_on);
                let answer = match answer_of_failure(&failure, &gate.request_id) {
                    Answer::Crashed(error) if is_final => Answer::Failed(Outcome::error(error)),
                    answer => answer,
                };
                (Read::First, answer)
            }
        };
        self.finish(&gate.request_id, read, &answer).await?;
        if gate.trial_ms.is_some() {
            Box::pin(self.workflows.leave_group_after_trial(self.key)).await?;
        }
        Ok(Completion::Delivered)
    }

    /// Ignores the answer of an invocation that was superseded.
    async fn finish(&self, id: &InvocationId, read: Read, answer: &Answer) -> Result<(), Error> {
        let rules = self.workflows.rules;
        let until = Instant::now() + RECORD_TIMEOUT;
        let mut backoff = OUTAGE_BACKOFF;
        loop {
            let changed = self.workflows.change(self.key, read, |state, now_ms| {
                if state.is_running(id)
                    || (!rules.is_fenced && state.head.status == Status::Running)
                {
                    state.finish(answer.clone(), rules, now_ms);
                }
                Ok(())
            });
            match changed.await {
                Err(error)
                    if error.code() == ErrorCode::StoreUnavailable && Instant::now() < until =>
                {
                    backoff.sleep().await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn start_call(
        &self,
        position: usize,
        new: Option<Box<NewExecution>>,
    ) -> Result<(), Error> {
        let workflows = self.workflows;
        if let Some(new) = new {
            let called = (self.key.0, new.target.id);
            match workflows.create(workflows.new_state(*new)).await {
                Ok(_) => {}
                Err(Error::Store(StoreError::Precondition { .. })) => {
                    let caller = Caller {
                        id: self.key.1,
                        operation: position,
                    };
                    Box::pin(workflows.rejoin_call(called, caller)).await?;
                }
                Err(error) => return Err(error),
            }
        }
        let marked = workflows.change(self.key, Read::IfNeeded, |state, _| {
            state.mark_call_started(position);
            Ok(())
        });
        marked.await
    }

    async fn report(&self, caller: Caller) -> Result<(), Error> {
        let workflows = self.workflows;
        let (space, id) = self.key;
        let called = workflows.outcome(space, id).await?;
        let completed = workflows.change((space, caller.id), Read::First, |state, now_ms| {
            state.complete_call(caller.operation, &called, now_ms);
            Ok(())
        });
        match completed.await {
            Ok(()) | Err(Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
        let marked = workflows.change(self.key, Read::IfNeeded, |state, _| {
            state.head.caller = None;
            Ok(())
        });
        marked.await
    }
}

#[boxed_async]
impl StartGate for Gate<'_> {
    async fn start(&self) -> Result<(), Failure> {
        let Run {
            workflows,
            attempt,
            key,
            timer,
            ..
        } = *self.run;
        if let Some(attempt) = attempt {
            attempt.start().await?;
        }
        let began = Instant::now();
        let begun = workflows.change(key, Read::IfNeeded, |state, now_ms| {
            let invocation = Invocation {
                started_at_ms: now_ms,
                deadline_ms: now_ms + duration_ms(self.timeout + LOST_AFTER),
                ..self.invocation.clone()
            };
            let has_begun = match self.trial_ms {
                Some(at_ms) => state.begin_trial(invocation, at_ms, self.basis.1),
                None => state.begin(invocation, self.basis),
            };
            if has_begun {
                state.use_timer(timer);
            }
            Ok(has_begun)
        });
        // Whether or not the commit succeeded, the function has not run. The next lease determines the remaining work.
        let refuse = |why: String| {
            Failure::new(
                ErrorCode::StoreUnavailable,
                Component::Store,
                Effect::Refused,
                why,
            )
        };
        let mut has_begun = begun.await.map_err(|error| refuse(error.to_string()))?;
        if has_begun && began.elapsed() > PAUSE_SUSPECTED && workflows.rules.is_fenced {
            let head = workflows
                .head(key.0, key.1)
                .await
                .map_err(|error| refuse(error.to_string()))?;
            has_begun = head
                .invocation
                .is_some_and(|invocation| invocation.id == self.request_id);
        }
        self.has_begun.store(has_begun, Ordering::Release);
        has_begun
            .ok_or_else(|| refuse("the execution changed while it waited for a slot".to_owned()))
    }

    fn is_stored(&self) -> bool {
        true
    }

    /// Queued deliveries were already admitted. In a release check, only the root workflow bypasses the limits.
    fn is_admitted(&self) -> bool {
        self.run.attempt.is_some() || self.is_root
    }

    fn is_of_workflow(&self) -> bool {
        true
    }

    fn trigger(&self) -> Trigger<'_> {
        Trigger::Execution
    }
}

/// The trace of the start, in the execution's release. Its chain of deliveries ends with the first invocation, as after a delay.
fn trace_of(state: &State) -> TraceContext {
    let trace = state.start().1.clone();
    let mut chain = trace.chain.filter(|_| state.head.invocations == 0);
    if chain.is_some() || state.head.release.is_some() {
        let chain = Arc::make_mut(chain.get_or_insert_default());
        chain.release.clone_from(&state.head.release);
    }
    TraceContext { chain, ..trace }
}

fn answer_of(completed: &CompletedInvocation, is_durable: bool) -> Answer {
    let body = completed.reply.body.expect_whole();
    if completed.reply.headers.get(FUNCTION_ERROR).is_some() {
        return Answer::Crashed(error_of(body));
    }
    if is_durable {
        return Answer::parse(body);
    }
    let result = (!body.is_empty()).then(|| String::from_utf8_lossy(body).into());
    Answer::Succeeded(Outcome::result(result))
}

fn answer_of_failure(failure: &Failure, id: &InvocationId) -> Answer {
    let is_lost = failure.effect == Effect::Interrupted && failure.component != Component::Function;
    let interrupted = || ErrorObject::new("Invocation.Interrupted", &failure.message);
    if is_capacity_rejection(failure) {
        return Answer::Refused(interrupted());
    }
    if is_lost && failure.code != ErrorCode::DeadlineExceeded {
        return Answer::Interrupted(interrupted());
    }
    Answer::Crashed(match lambda_error::to_object(&failure.into(), id) {
        Some(object) => error_of(object.as_bytes()),
        None if failure.code == ErrorCode::DeadlineExceeded => {
            ErrorObject::new("Sandbox.Timedout", &failure.message)
        }
        None => ErrorObject::new("Function.Failed", &failure.message),
    })
}

/// Reads the error that a runtime has reported. Some have a stack trace of another shape.
fn error_of(body: &[u8]) -> ErrorObject {
    ErrorObject::parse(body)
        .unwrap_or_else(|_| ErrorObject::new("Function.Failed", String::from_utf8_lossy(body)))
}
