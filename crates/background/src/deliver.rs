//! Runs leased deliveries: events, jobs, workflow steps and notifications.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use actors::calls::Trigger;
use actors::invoker::{CompletedInvocation, Request, StartGate};
use actors::results::ResultCounts;
use boxed_async::boxed_async;
use protocol::invocation::{AnswerRule, Chain, RedirectRule, TraceContext};
use protocol::text::truncate_middle;
use protocol::{
    Component, Destination, Effect, ErrorCode, Event, Failure, FailureResponse, Function,
    FunctionId, InvocationId, Record, Space, subscription,
};
use queue::backend::WaitCause;
use queue::delivery::{FunctionState, RetryOverride};
use queue::{
    Attempt, Capacity, Completion as Settled, Deliver, Delivery, DeliveryGuarantee, LeasedDelivery,
    Origin, Outcome,
};
use support::Backoff;
use tokio::time::Instant;

use crate::callee::{Callee, alias_of, delivery_settings};
use crate::destinations::{self, CompletionNotice, whole};
use crate::emit::Emitter;
use crate::event_log::StepKind;
use crate::executions::payload_bytes;
use crate::groups::{self, EventMember, GroupAdmission, requeue};
use crate::memory_budget::MemoryBudget;
use crate::scheduler::overlap;
use crate::{content, loops, node, pause, results, workflows};

mod execution;
mod notify;

/// The retry delay if a delivery failed permanently, but its `onFailure` notification could not be queued.
const NOTIFY_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// How long a delivery waits for a node that has just started to load its functions.
const LOAD_WAIT_MAX: Duration = Duration::from_secs(5);

/// The maximum length of a response excerpt in an error message.
const ANSWER_CHARS_MAX: usize = 512;

/// Runs a function for each delivery, here or on a peer, like a client's call. Emits system events about these calls, except for
/// the delivery of a system event.
pub struct DeliveryInvoker {
    emitter: Arc<Emitter>,
    guarantee: DeliveryGuarantee,
    /// Without a budget, only the queue's permits bound the memory, so every delivery needs one.
    memory: Option<MemoryBudget>,
}

impl DeliveryInvoker {
    /// Delivers through the emitter's node, for a queue with this guarantee.
    pub fn new(emitter: Arc<Emitter>, guarantee: DeliveryGuarantee) -> Self {
        Self {
            emitter,
            guarantee,
            memory: None,
        }
    }

    /// Lets functions with instances fill their slots without permits, as long as large payloads and results fit into this
    /// much memory.
    pub fn with_memory_budget(self, bytes_max: u64) -> Self {
        Self {
            memory: Some(MemoryBudget::new(bytes_max)),
            ..self
        }
    }

    fn callee(&self, delivery: &Delivery) -> Result<Callee, Failure> {
        Callee::of(&self.emitter.node().registry(), delivery)
    }

    /// Extends an event's chain by this delivery. Notifications may exceed the hop limit, so that `onFailure` can
    /// report a stopped loop.
    fn next_hop(
        &self,
        leased: &LeasedDelivery,
        event: &Event,
        function: &Function,
    ) -> Result<Arc<Chain>, Failure> {
        let extra_hops = match destinations::depth_of(event) {
            0 => 0,
            _ => self.emitter.destinations().settings.depth_max,
        };
        match loops::next_hop(event.attributes.chain.as_deref(), function, extra_hops) {
            // A redrive starts a new chain. Otherwise a stopped event could never be redriven.
            Err(_) if leased.delivery.is_redriven => loops::next_hop(None, function, 0),
            chain => chain,
        }
    }

    async fn call(
        &self,
        attempt: &Attempt<'_>,
        event: &mut Event,
        callee: &Callee,
        member: Option<&EventMember<'_>>,
    ) -> Result<CompletedInvocation, Failure> {
        let leased = attempt.leased;
        let delivery = &leased.delivery;
        let space = &delivery.space;
        let function_id = &delivery.function_id;
        let function = &*callee.function;
        node::check_reserved(&callee.current)?;
        event.attributes.chain = Some(self.next_hop(leased, event, function)?);
        // The limits apply to the invocations of a workflow, not to its start.
        let _admitted = match function.durable {
            Some(_) => None,
            None => Some(node::admit(self.emitter.node(), &callee.current, leased).await?),
        };
        let permitted = self
            .emitter
            .run_invoking_plugins(space, function_id, event)
            .await;
        let request = permitted.and_then(|()| self.request(delivery, event, callee));
        let outcome = match request {
            Ok(request) => {
                let started = StepKind::Started(request.id.clone());
                self.emitter.event_log().record(event, delivery, started);
                self.emitter.invoking(space, function_id, event);
                if function.is_durable() {
                    let started =
                        workflows::start(&self.emitter, delivery, event, &request, member);
                    Box::pin(started).await
                } else {
                    let gate = EventGate {
                        attempt,
                        member,
                        event_type: event.event_type.as_str(),
                    };
                    let outcome = self.emitter.node().invoke_job(request, &gate).await;
                    let outcome = outcome.map_err(|failed| failed.failure);
                    outcome.and_then(|completed| check_answer(function, completed))
                }
            }
            Err(failure) => Err(failure),
        };
        match &outcome {
            Ok(completed) => {
                self.emitter
                    .event_log()
                    .record(event, delivery, StepKind::Delivered);
                let result = completed.reply.body.expect_whole();
                self.emitter.invoked(space, function_id, event, result);
            }
            Err(failure) => {
                self.emitter
                    .invocation_failed(space, function_id, event, failure);
            }
        }
        outcome
    }

    fn request(
        &self,
        delivery: &Delivery,
        event: &Event,
        callee: &Callee,
    ) -> Result<Request, Failure> {
        let function = &*callee.function;
        let is_typed = match &delivery.origin {
            Origin::Subscription(id) => id.is_typed(),
            Origin::Execution(_) | Origin::End(_) | Origin::Workflow(_) => false,
        };
        let encoded = event.encode_for(function, is_typed, self.emitter.aws_account());
        let mut encoded = encoded.map_err(|why| {
            let code = ErrorCode::InvalidRequest;
            let queue = Component::Queue;
            Failure::new(code, queue, Effect::Refused, why.to_string())
        })?;
        if matches!(delivery.origin, Origin::End(_)) && destinations::takes_record(function) {
            encoded.payload = CompletionNotice::read(delivery)?.with_record(encoded.payload);
        }
        // Repeats the request at a redirect: a GET without the event would deliver nothing.
        encoded.call.redirects = Some(RedirectRule::Repeat);
        if self.guarantee == DeliveryGuarantee::AtLeastOnce {
            // Retry on any unsuccessful status. Event Gateway had no retries, and treated every status except 500 as
            // success.
            encoded.call.answer = AnswerRule::Success;
        }
        Ok(Request {
            id: InvocationId::random(),
            space: delivery.space.clone(),
            function_id: delivery.function_id.clone(),
            version: callee.version,
            payload: encoded.payload,
            content_type: encoded.content_type,
            call: Some(Arc::new(encoded.call)),
            trace: trace_of(event),
            begun: None,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: false,
        })
    }

    async fn dispatch(&self, attempt: &Attempt<'_>) -> Result<Settled, Failure> {
        let emitter = &self.emitter;
        let leased = attempt.leased;
        let delivery = &leased.delivery;
        let memory = self.memory.as_ref();
        let _reserved = match memory {
            Some(memory) => memory.reserve(delivery, payload_bytes(delivery))?,
            None => None,
        };
        match delivery.origin {
            Origin::Execution(id) => {
                let executions = emitter.executions();
                executions
                    .check_not_deleted(&delivery.space, &delivery.function_id, id)
                    .await?;
                let function = self.callee(delivery)?.current;
                if let Some(limit) = function.concurrent_per_group() {
                    let deferring = emitter.executions().defer_to_group(delivery, id, limit);
                    if Box::pin(deferring).await.map_err(|error| requeue(&error))? {
                        return Ok(Settled::Void);
                    }
                }
                execution::run(emitter, attempt, id, &function, memory).await
            }
            Origin::Workflow(id) => Box::pin(workflows::deliver(emitter, attempt, id)).await,
            Origin::End(_) => self.deliver_end(attempt).await.map(|()| Settled::Delivered),
            Origin::Subscription(_) => self.deliver_event(attempt).await,
        }
    }

    /// Whether the store confirms that a delivery's function does not exist. This node's registry may merely lag.
    async fn is_deleted(&self, delivery: &Delivery) -> bool {
        let key = Function::key_of(delivery.space.as_str(), delivery.function_id.as_str());
        matches!(self.emitter.executions().store().get(&key).await, Ok(None))
    }

    /// Marks a function with groups as failing, if this outcome is its fault.
    async fn record_failure(&self, leased: &LeasedDelivery, outcome: &Outcome) {
        let delivery = &leased.delivery;
        let pause = match *outcome {
            Outcome::Retry {
                after,
                counts: true,
            } => after,
            Outcome::Wait {
                at_least,
                cause: WaitCause::Failing,
            } => at_least,
            Outcome::DeadLetter { .. } if !leased.handling.is_overflow => Duration::ZERO,
            _ => return,
        };
        if let Ok(Callee { current, .. }) = self.callee(delivery)
            && current.concurrent_per_group().is_some()
        {
            let failing = &self.emitter.jobs().groups().failing;
            failing
                .record_failure(delivery, pause + current.limits().timeout)
                .await;
        }
    }

    /// Records a failed attempt in its execution or group, and returns what the queue should do with the delivery.
    async fn settle_failure(
        &self,
        leased: &LeasedDelivery,
        failure: &Failure,
        outcome: Outcome,
    ) -> Outcome {
        let delivery = &leased.delivery;
        if let Some(after) = groups::postponement(failure) {
            let counts = false;
            return Outcome::Retry { after, counts };
        }
        if is_call(delivery) {
            Box::pin(self.record_failure(leased, &outcome)).await;
        }
        if let Origin::Execution(id) = delivery.origin {
            return execution::failed(&self.emitter, delivery, id, failure, outcome).await;
        }
        if let Origin::Workflow(_) = delivery.origin {
            // The workflow's timer queues it again.
            let is_given_up = matches!(outcome, Outcome::DeadLetter { .. });
            return if is_given_up {
                Outcome::Failed
            } else {
                outcome
            };
        }
        let event = match delivery.origin {
            Origin::End(_) => CompletionNotice::read(delivery).map(|notice| notice.event),
            _ => read(delivery),
        };
        if let Ok(event) = event {
            let step = StepKind::of_failure(&event, failure, &outcome);
            self.emitter.event_log().record(&event, delivery, step);
        }
        if let Outcome::Retry {
            after,
            counts: true,
        } = outcome
        {
            let groups = self.emitter.jobs().groups();
            if let Err(error) = Box::pin(groups.record_backoff(delivery, failure, after)).await {
                tracing::debug!(delivery = %delivery.id, %error, "cannot record the failed attempt of a grouped event");
            }
        }
        // Overflowed deliveries send no notifications, which would fill the queue in their place.
        let given_up = match &outcome {
            Outcome::DeadLetter { reason, .. } if !leased.handling.is_overflow => {
                self.give_up(leased, failure, reason).await
            }
            _ => return outcome,
        };
        match given_up {
            Ok(true) => outcome,
            Ok(false) => Outcome::Void,
            Err(error) => {
                tracing::warn!(
                    delivery = %delivery.id, space = %delivery.space, function = %delivery.function_id, %error,
                    "cannot queue the onFailure notification of a failed delivery, or remove it from its group, retrying"
                );
                Outcome::Retry {
                    after: NOTIFY_RETRY_PAUSE,
                    counts: false,
                }
            }
        }
    }

    fn record_result(&self, delivery: &Delivery, counts: ResultCounts, failure: Option<&Failure>) {
        if let Some((log, kind)) = self
            .emitter
            .node()
            .results()
            .zip(results::kind_of(delivery))
        {
            let function = (delivery.space.clone(), delivery.function_id.clone());
            log.add(
                function,
                kind,
                counts,
                failure.map(|failure| &*failure.message),
            );
        }
    }

    /// Delivers an event to a subscriber, if its group allows that.
    async fn deliver_event(&self, attempt: &Attempt<'_>) -> Result<Settled, Failure> {
        let delivery = &attempt.leased.delivery;
        let member = match self.emitter.jobs().groups().admit(attempt.leased).await? {
            GroupAdmission::Ungrouped => None,
            GroupAdmission::Admitted(member) => Some(member),
            GroupAdmission::Stale => return Ok(Settled::Void),
            GroupAdmission::Failed(reason) => return Err(*reason),
        };
        let event = read(delivery)?;
        if let Some(limit) = self.group_limit(delivery) {
            let is_deferred = match &member {
                Some(member) => Box::pin(member.defer(attempt.leased, limit)).await?,
                None => Box::pin(self.emitter.adopt(attempt.leased, &event)).await?,
            };
            if is_deferred {
                return Ok(Settled::Void);
            }
        }
        if let Some(member) = &member {
            member.check_attempts(attempt)?;
        }
        let timer = overlap::time_run(self.emitter.jobs(), delivery);
        self.call_and_notify(attempt, event, member.as_deref())
            .await?;
        if let Some(timer) = timer {
            timer.succeed();
        }
        overlap::end_run(self.emitter.jobs(), delivery, overlap::RunEnd::Succeeded).await;
        if let Some(member) = member {
            let retry_for = self.emitter.executions().settings().record_timeout;
            Box::pin(member.succeed(retry_for)).await?;
        }
        Ok(Settled::Delivered)
    }

    /// Prepares to dead-letter an event: finishes its scheduled run, notifies `onFailure`, and leaves its group.
    /// Returns `false` if the delivery is stale.
    async fn give_up(
        &self,
        leased: &LeasedDelivery,
        failure: &Failure,
        reason: &Failure,
    ) -> Result<bool, Failure> {
        let member = match self.emitter.jobs().groups().admit(leased).await? {
            GroupAdmission::Ungrouped => None,
            GroupAdmission::Admitted(member) => Some(member),
            GroupAdmission::Stale => return Ok(false),
            GroupAdmission::Failed(_) => return Ok(true),
        };
        let end = overlap::RunEnd::Failed(failure);
        overlap::end_run(self.emitter.jobs(), &leased.delivery, end).await;
        self.notify_failure(leased, failure).await?;
        if let Some(member) = member {
            member.fail(reason).await?;
        }
        Ok(true)
    }

    /// Delivers a completion notice to its destination.
    async fn deliver_end(&self, attempt: &Attempt<'_>) -> Result<(), Failure> {
        let leased = attempt.leased;
        let notice = self.notice(&leased.delivery)?;
        match &notice.destination {
            Destination::Function(..) => {
                let executions = self.emitter.executions();
                let mut event = notice.event;
                if let Some(blob) = &notice.blob
                    && let Some(data) =
                        Box::pin(whole::load(executions, &leased.delivery, blob)).await?
                {
                    event.data = data;
                }
                self.call_and_notify(attempt, event, None).await?;
                if let Some(blob) = &notice.blob {
                    executions.release_blob(blob).await;
                }
                Ok(())
            }
            Destination::Url(url) => {
                attempt.start().await?;
                destinations::post(&self.emitter, url, &notice.event).await
            }
            Destination::Event(_) => {
                attempt.start().await?;
                destinations::emit(&self.emitter, &leased.delivery, &notice.event).await
            }
            Destination::Arn(arn) => {
                attempt.start().await?;
                let sender = self.emitter.destinations();
                let space = &leased.delivery.space;
                let message = notice.message();
                let timeout = sender.settings.timeout;
                sender.messages.send(space, arn, &message, timeout).await
            }
        }
    }

    /// Reads a queued completion notice, and checks that it may be delivered.
    fn notice(&self, delivery: &Delivery) -> Result<CompletionNotice, Failure> {
        let notice = CompletionNotice::read(delivery)?;
        let depth_max = self.emitter.destinations().settings.depth_max;
        notice.check_depth(depth_max)?;
        Ok(notice)
    }
}

#[boxed_async]
impl Deliver for DeliveryInvoker {
    /// Waits for the registry, because a durable queue can hold deliveries before the node has loaded its functions.
    async fn ready(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + LOAD_WAIT_MAX;
        let mut backoff = Backoff::capped(Duration::from_millis(5), Duration::from_millis(200));
        loop {
            match node::loaded(self.emitter.node()) {
                Err(_) if Instant::now() < deadline => backoff.sleep().await,
                loaded => return loaded.map(drop),
            }
        }
    }

    fn retry_override(&self, delivery: &Delivery) -> RetryOverride {
        // A workflow counts its own attempts.
        if matches!(delivery.origin, Origin::Workflow(_)) {
            return RetryOverride::default();
        }
        // A transient AWS error must not lose the message, even if the function itself allows no retries.
        if matches!(delivery.origin, Origin::End(_)) && CompletionNotice::is_for_arn(delivery) {
            return RetryOverride::default();
        }
        let registry = self.emitter.node().registry();
        let function = registry.function(&delivery.space, &delivery.function_id);
        let function_spec = function.and_then(|registered| {
            let is_qualified = matches!(delivery.origin, Origin::Execution(_))
                && registered.function.delivery_qualifiers().next().is_some();
            let qualifier = is_qualified.then(|| execution::qualifier(delivery));
            let qualifier = qualifier.flatten().or_else(|| alias_of(delivery));
            let version = Callee::of(&registry, delivery)
                .ok()
                .and_then(|callee| callee.version);
            delivery_settings(&registry, &registered.function, qualifier.as_ref(), version)
        });
        let function_spec = function_spec.as_deref();
        let registered = match &delivery.origin {
            Origin::Subscription(id) => registry.subscriptions.get(&delivery.space, id),
            Origin::Execution(_) | Origin::End(_) | Origin::Workflow(_) => None,
        };
        let subscription_spec =
            registered.and_then(|registered| registered.subscription.delivery.as_ref());
        let attempts_max = subscription_spec.and_then(|spec| spec.attempts);
        let until_age = subscription_spec.and_then(subscription::DeliverySpec::age_max);
        RetryOverride {
            attempts_max: attempts_max.or_else(|| function_spec?.attempts),
            until_age: until_age.or_else(|| function_spec?.age_max()),
            statuses: (subscription_spec.and_then(|spec| spec.retry_on.clone()))
                .or_else(|| function_spec?.retry_on.clone())
                .unwrap_or_default(),
            backoff: function_spec
                .and_then(|spec| spec.backoff)
                .unwrap_or_default(),
        }
    }

    fn function_state(&self, delivery: &Delivery) -> FunctionState {
        pause::function_state(&self.emitter.node().registry(), delivery)
    }

    fn group_limit(&self, delivery: &Delivery) -> Option<u32> {
        groups::limit(self.emitter.node(), &delivery.space, &delivery.function_id)
    }

    fn slots(&self, space: &Space, function_id: &FunctionId) -> Capacity {
        let registry = self.emitter.node().registry();
        let Some(registered) = registry.function(space, function_id) else {
            return Capacity::Unknown;
        };
        let function = &registered.function;
        match slots_of(function) as usize {
            0 => Capacity::Unknown,
            slots if self.memory.is_none() || function.contract().is_none() => {
                Capacity::Remote(slots)
            }
            slots => Capacity::Instances(slots),
        }
    }

    async fn failed(
        &self,
        leased: &LeasedDelivery,
        failure: &Failure,
        outcome: Outcome,
    ) -> Outcome {
        let outcome = self.settle_failure(leased, failure, outcome).await;
        if let Some(counts) = results::count_failed_attempt(leased.attempts, &outcome) {
            let delivery = &leased.delivery;
            self.record_result(delivery, counts, Some(failure));
            if matches!(outcome, Outcome::Retry { .. } | Outcome::Wait { .. }) {
                let end = overlap::RunEnd::Retrying(failure);
                Box::pin(overlap::end_run(self.emitter.jobs(), delivery, end)).await;
            }
        }
        outcome
    }

    async fn dead_letter_stored(&self, delivery: &Delivery) {
        if let Err(error) = self
            .emitter
            .jobs()
            .groups()
            .expire_tombstone(delivery)
            .await
        {
            tracing::debug!(delivery = %delivery.id, %error, "cannot shorten the retention of a dead letter's group tombstone");
        }
    }

    async fn deliver(&self, attempt: &Attempt<'_>) -> Result<Settled, Failure> {
        let delivery = &attempt.leased.delivery;
        let mut outcome = self.dispatch(attempt).await;
        if matches!(outcome, Ok(Settled::Delivered)) {
            self.record_result(delivery, ResultCounts::SUCCESS, None);
        }
        match &mut outcome {
            Ok(Settled::Delivered) if is_call(delivery) => {
                let failing = &self.emitter.jobs().groups().failing;
                failing.record_success(delivery).await;
            }
            Err(failure) if failure.code == ErrorCode::FunctionNotFound => {
                failure.is_last |= Box::pin(self.is_deleted(delivery)).await;
            }
            _ => {}
        }
        outcome
    }
}

/// Records the start of an event's delivery in its queue, and in its group.
struct EventGate<'a> {
    attempt: &'a Attempt<'a>,
    member: Option<&'a EventMember<'a>>,
    event_type: &'a str,
}

#[boxed_async]
impl StartGate for EventGate<'_> {
    async fn start(&self) -> Result<(), Failure> {
        // Start in the queue first, so that the group records no attempt that a pause or drain rejects.
        self.attempt.start().await?;
        if let Some(member) = self.member {
            member.start().await?;
        }
        Ok(())
    }

    fn is_stored(&self) -> bool {
        self.member.is_some() || self.attempt.must_store()
    }

    fn attempt_number(&self) -> Option<u32> {
        Some(self.attempt.leased.attempts + 1)
    }

    fn awaits_end(&self) -> bool {
        true
    }

    fn may_repeat(&self) -> bool {
        self.attempt.allows_retries()
    }

    fn trigger(&self) -> Trigger<'_> {
        match &self.attempt.leased.delivery.origin {
            Origin::Subscription(id) if id.schedule_id().is_some() => Trigger::Schedule,
            _ => Trigger::Event(self.event_type),
        }
    }
}

/// How many calls a function can run at once. The capacity of a webhook or cloud function is unknown, so it has no
/// slots unless `limits.concurrent` states it.
fn slots_of(function: &Function) -> u32 {
    let concurrent = function.limits.as_ref().and_then(|spec| spec.concurrent);
    let concurrency = function.limits().concurrency;
    if function.contract().is_none() {
        return concurrent.map_or(0, |concurrent| concurrent.min(concurrency));
    }
    let per_instance = if function.is_pooled() { concurrency } else { 1 };
    let slots = function.scaling().max.saturating_mul(per_instance);
    concurrent.map_or(slots, |concurrent| concurrent.min(slots))
}

/// Whether a delivery is a job or an event.
fn is_call(delivery: &Delivery) -> bool {
    matches!(
        delivery.origin,
        Origin::Execution(_) | Origin::Subscription(_)
    )
}

fn read(delivery: &Delivery) -> Result<Event, Failure> {
    content::decode(delivery, "event")
}

/// Treats a non-2xx `statusCode` in a Lambda proxy response as a failure, regardless of the provider.
fn check_answer(
    function: &Function,
    completed: CompletedInvocation,
) -> Result<CompletedInvocation, Failure> {
    let Some(format) = function.event_format().lambda_proxy() else {
        return Ok(completed);
    };
    let reply = &completed.reply;
    let answer = format.decode(reply.body.expect_whole(), reply.content_type.as_deref());
    let failure = match answer {
        Ok(answer) if (200..300).contains(&answer.status) => return Ok(completed),
        Ok(answer) => {
            let excerpt = String::from_utf8_lossy(&answer.body);
            let excerpt = truncate_middle(excerpt.trim(), ANSWER_CHARS_MAX);
            let status = answer.status;
            let message = format!("the function answered with statusCode {status}: {excerpt}");
            Failure {
                answered: Some(Box::new(FailureResponse {
                    status,
                    said: excerpt,
                    retry_after_ms: None,
                })),
                ..finished(ErrorCode::FunctionFailed, message)
            }
        }
        Err(why) => finished(ErrorCode::MalformedAnswer, why.to_string()),
    };
    Err(failure.at_node(&completed.node))
}

fn finished(code: ErrorCode, message: String) -> Failure {
    Failure::new(code, Component::Function, Effect::Finished, message)
}

fn trace_of(event: &Event) -> TraceContext {
    let extensions = &event.attributes.extensions;
    let extension = |name: &str| {
        let value = extensions.get(name).filter(|value| !value.is_empty());
        value.cloned()
    };
    TraceContext {
        parent: extension("traceparent"),
        state: extension("tracestate"),
        chain: event.attributes.chain.clone(),
    }
}

impl fmt::Debug for DeliveryInvoker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Invocations")
    }
}

#[cfg(test)]
mod tests;
