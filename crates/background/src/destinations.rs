//! Notifies destinations when executions, workflows and queued deliveries finish. See ADR 0012.
//!
//! A notification is queued like any other event, before the finished delivery is settled. Its ID is derived from the
//! ID of the finished work, so duplicates can be recognized.

use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::Registry;
use protocol::destination::{
    DEPTH_EXTENSION, ENDED_EVENT_TYPE, InvocationEnded, QueuedNotification, Reason, derive_id,
    destinations,
};
use protocol::event::{AwsAccount, rfc3339};
use protocol::execution::Status;
use protocol::invocation::TraceContext;
use protocol::{
    Destination, Effect, ErrorCode, Event, ExecutionId, Failure, Function, FunctionId, Qualifier,
    Space, Version, api,
};
use queue::{Delivery, DeliveryId, Origin};
use support::Backoff;
use tokio::time::Instant;

use crate::callee::{Callee, delivery_settings};
use crate::content;
use crate::emit::Emitter;
use crate::executions::{CompletionNotifier, PendingNotification};
use crate::node::loaded;

mod aws;
mod deliver;
pub(crate) mod whole;
pub(crate) mod workflow;

pub use aws::Payloads;
pub(crate) use aws::{InvocationDetails, takes_record};
pub use deliver::CompletionNotice;
pub(crate) use deliver::{emit, post};
use whole::WholeData;

/// The backoff for queueing a notification.
const BACKOFF: Backoff = Backoff::capped(Duration::from_millis(50), Duration::from_secs(2));

/// A finished execution or delivery, whose destinations may need to be notified.
pub(crate) struct CompletionEvent<'a> {
    /// The id of the execution or delivery.
    pub(crate) id: DeliveryId,
    pub(crate) data: InvocationEnded,
    pub(crate) invoked: InvocationDetails,
    pub(crate) ended_at_ms: u64,
    /// The length of the chain of notifications that triggered this work.
    pub(crate) depth: u32,
    /// The callback URL that the caller named.
    pub(crate) callback: Option<&'a str>,
    pub(crate) trace: TraceContext,
}

#[boxed_async]
impl CompletionNotifier for Emitter {
    async fn notify(&self, notification: PendingNotification) -> bool {
        let id = notification.0.id;
        let outcome = notify_execution_end(self, notification, None, None, Duration::ZERO).await;
        if let Err(failure) = &outcome {
            tracing::warn!(execution = %id, error = %failure, "cannot queue the notifications of an ended execution, the next sweep retries");
        }
        outcome.is_ok()
    }
}

/// Queues the notifications of a finished execution, and marks them as sent. Pass `payloads` and `result` if they are
/// at hand. Failures are retried for `retry_for`.
///
/// # Errors
/// Fails if the notifications cannot be queued. They remain pending in the record, and are sent later.
pub async fn notify_execution_end(
    emitter: &Emitter,
    PendingNotification(execution): PendingNotification,
    payloads: Option<(Payloads, TraceContext)>,
    result: Option<api::ExecutionResult>,
    retry_for: Duration,
) -> Result<Vec<QueuedNotification>, Failure> {
    let executions = emitter.executions();
    let space = execution.space.clone();
    let id = execution.id;
    let result = match result {
        None if execution.status == Status::Succeeded => {
            let stored = executions.get(&space, id).await;
            stored.map_err(|error| Failure::from(&error))?.1
        }
        result => result,
    };
    let (payloads, trace) = payloads.unzip();
    let value_max = emitter.destinations().settings.value_max.as_u64();
    let bytes_max = usize::try_from(value_max).unwrap_or(usize::MAX);
    let payload = payloads.as_ref().map(|both| both.request(bytes_max));
    let is_result_kept = result
        .as_ref()
        .is_some_and(|result| !result.truncated || result.url.is_some());
    let invoked = InvocationDetails {
        qualifier: execution.qualifier,
        version: execution
            .attempts
            .last()
            .and_then(|attempt| attempt.version),
        payloads,
    };
    let mut data = InvocationEnded {
        space: space.clone(),
        function_id: execution.function_id,
        execution: Some(id),
        delivery: None,
        subscription_id: None,
        event: None,
        status: execution.status,
        attempts: execution.attempts_made,
        payload,
        result: result.map(|result| content::bounded(result, value_max)),
        error: execution.error,
    };
    add_links(&mut data, id, is_result_kept);
    let completion = CompletionEvent {
        id: DeliveryId::from_bytes(id.as_u128().to_be_bytes()),
        data,
        invoked,
        ended_at_ms: execution.ended_at_ms.unwrap_or_default(),
        depth: 0,
        callback: execution.callback.as_deref(),
        trace: trace.unwrap_or_default(),
    };
    let notifications = notify(emitter, completion, retry_for).await?;
    let marked = executions
        .mark_notified(&space, id, notifications.clone())
        .await;
    // The notifications are queued. At worst, they are sent again with the same IDs.
    if let Err(error) = marked {
        tracing::info!(execution = %id, %error, "notifications of an execution are queued, but its record could not be updated");
    }
    Ok(notifications)
}

/// Links the truncated values of an execution's notification to the whole ones. Only a failed execution keeps its payload.
fn add_links(data: &mut InvocationEnded, id: ExecutionId, is_result_kept: bool) {
    if let Some(result) = &mut data.result
        && result.truncated
        && is_result_kept
    {
        result.url = Some(content::result_path(&data.space, id));
    }
    if let Some(payload) = &mut data.payload
        && payload.truncated
        && matches!(data.status, Status::Failed | Status::Expired)
    {
        payload.url = Some(content::payload_path(&data.space, id));
    }
}

/// Queues a notification for each destination.
///
/// # Errors
/// Fails if they cannot be queued within `retry_for`.
pub(crate) async fn notify(
    emitter: &Emitter,
    completion: CompletionEvent<'_>,
    retry_for: Duration,
) -> Result<Vec<QueuedNotification>, Failure> {
    let registry = loaded(emitter.node())?;
    let InvocationEnded {
        space, function_id, ..
    } = &completion.data;
    let function = registry.function(space, function_id);
    // Beyond the depth limit, notify only the callback. The triggering notification has already become a dead letter.
    let is_too_deep = completion.depth > emitter.destinations().settings.depth_max;
    let status = completion.data.status;
    let invoked = &completion.invoked;
    let mut targets = destinations(status, completion.callback, None);
    if let Some(registered) = function.filter(|_| !is_too_deep) {
        // An execution uses the current record's settings, regardless of the version that ran.
        let version = invoked
            .version
            .filter(|_| completion.data.execution.is_none());
        targets.extend(destinations_of(
            &registry,
            &registered.function,
            invoked.qualifier.as_ref(),
            version,
            status,
        ));
    }
    targets.retain(|(reason, _)| *reason != Reason::DeadLetter || invoked.payloads.is_some());
    if targets.is_empty() {
        return Ok(Vec::new());
    }
    let executions = emitter.executions();
    let mut whole_data = None;
    // Only `onSuccess` or `onFailure` can be a function, so there is at most one.
    if let Some(function) = completion.destination_function(&targets, &registry) {
        let preparing = WholeData::prepare(executions, &completion, &function, retry_for);
        whole_data = Box::pin(preparing).await?;
    }
    let build = |is_whole: bool| -> Vec<Delivery> {
        let build = |(reason, destination): &(Reason, Destination)| {
            let mut notice = completion.notice_to(
                *reason,
                destination,
                &registry,
                emitter.aws_account(),
                is_whole,
            );
            if let (Destination::Function(..), Some(data)) = (destination, &whole_data) {
                data.add_to(&mut notice, is_whole);
            }
            completion.delivery_of(*reason, &notice)
        };
        targets.iter().map(build).collect()
    };
    let queued = match enqueue(emitter, build(true), retry_for).await {
        Err(failure) if failure.code == ErrorCode::PayloadTooLarge => {
            enqueue(emitter, build(false), retry_for).await
        }
        queued => queued,
    };
    if let Err(failure) = queued {
        // The next try stores the data again. If the queue may have this delivery, its blob must stay.
        if failure.effect == Effect::Refused
            && let Some(WholeData::Stored(blob)) = &whole_data
        {
            executions.release_blob(blob).await;
        }
        // A retry is safe even if the queue accepted the notification, because the ID is the same.
        return Err(Failure {
            effect: Effect::Refused,
            ..failure
        });
    }
    let notifications = targets
        .into_iter()
        .map(|(reason, destination)| QueuedNotification {
            destination,
            delivery: completion.id_for(reason).to_string(),
        });
    Ok(notifications.collect())
}

/// Queues deliveries, and retries for `retry_for`. A failure has the effect `Refused` only if no try can have queued them.
async fn enqueue(
    emitter: &Emitter,
    deliveries: Vec<Delivery>,
    retry_for: Duration,
) -> Result<(), Failure> {
    let until = Instant::now() + retry_for;
    let mut backoff = BACKOFF;
    let mut effect = Effect::Refused;
    loop {
        let error = match emitter.queue().enqueue(deliveries.clone()).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        let failure = Failure::from(&error);
        if failure.effect != Effect::Refused {
            effect = failure.effect;
        }
        let pause = backoff.next_pause();
        if failure.code == ErrorCode::PayloadTooLarge || Instant::now() + pause > until {
            return Err(Failure { effect, ..failure });
        }
        tokio::time::sleep(pause).await;
    }
}

/// How many notifications in a row led to this event.
pub(crate) fn depth_of(event: &Event) -> u32 {
    let depth = event.attributes.extensions.get(DEPTH_EXTENSION);
    depth.and_then(|depth| depth.parse().ok()).unwrap_or(0)
}

/// Whether a delivery's function has a destination for this final status.
pub(crate) fn has_destination(
    emitter: &Emitter,
    delivery: &Delivery,
    qualifier: Option<&Qualifier>,
    version: Option<Version>,
    status: Status,
) -> bool {
    let Delivery {
        space, function_id, ..
    } = delivery;
    function_has_destination(emitter, space, function_id, qualifier, version, status)
}

fn function_has_destination(
    emitter: &Emitter,
    space: &Space,
    function_id: &FunctionId,
    qualifier: Option<&Qualifier>,
    version: Option<Version>,
    status: Status,
) -> bool {
    let registry = emitter.node().registry();
    let function = registry.function(space, function_id);
    // Assume that there is one until the registry is loaded. `notify` checks again.
    !registry.is_loaded
        || function.is_some_and(|registered| {
            !destinations_of(&registry, &registered.function, qualifier, version, status).is_empty()
        })
}

/// The destinations of a function or version for this final status.
fn destinations_of(
    registry: &Registry,
    function: &Function,
    qualifier: Option<&Qualifier>,
    version: Option<Version>,
    status: Status,
) -> Vec<(Reason, Destination)> {
    let settings = delivery_settings(registry, function, qualifier, version);
    let mut all = destinations(status, None, settings.as_deref());
    if matches!(status, Status::Failed | Status::Expired)
        && let Some(target) = function.dead_letter_target()
    {
        all.push((Reason::DeadLetter, Destination::Arn(target)));
    }
    all
}

impl CompletionEvent<'_> {
    fn id_for(&self, reason: Reason) -> DeliveryId {
        DeliveryId::from_bytes(derive_id(self.id.into_bytes(), reason.as_str()))
    }

    /// The function among the targets, as it would be called now.
    fn destination_function(
        &self,
        targets: &[(Reason, Destination)],
        registry: &Registry,
    ) -> Option<Arc<Function>> {
        targets.iter().find_map(|(reason, destination)| {
            let Destination::Function(id, alias) = destination else {
                return None;
            };
            let target = (id, alias.as_ref());
            let callee = Callee::resolve(registry, &self.data.space, target, self.id_for(*reason));
            Some(callee.ok()?.function)
        })
    }

    /// Builds the notification for one destination. Unless `is_whole`, AWS's formats have truncated values too.
    fn notice_to(
        &self,
        reason: Reason,
        destination: &Destination,
        registry: &Registry,
        account: &AwsAccount,
        is_whole: bool,
    ) -> CompletionNotice {
        let mut notice = CompletionNotice {
            destination: destination.clone(),
            event: self.event(destination, self.id_for(reason)),
            record: None,
            dead_letter: None,
            blob: None,
        };
        let bytes_max = match destination {
            Destination::Arn(arn) if arn.is_topic() => aws::TOPIC_BYTES_MAX,
            Destination::Arn(_) => aws::QUEUE_BYTES_MAX,
            Destination::Function(id, alias) => {
                let space = &self.data.space;
                let target = (id, alias.as_ref());
                match Callee::resolve(registry, space, target, self.id_for(reason)) {
                    Ok(callee) if takes_record(&callee.function) => aws::QUEUE_BYTES_MAX,
                    _ => return notice,
                }
            }
            Destination::Event(_) | Destination::Url(_) => return notice,
        };
        let bytes_max = if is_whole { bytes_max } else { 0 };
        if reason == Reason::DeadLetter {
            notice.dead_letter = Some(self.dead_letter(bytes_max));
        } else {
            let room = bytes_max.saturating_sub(notice.event.to_envelope().len());
            notice.record = Some(self.record(account, room));
        }
        notice
    }

    /// A notification to a function is queued for that function, others for the function that ended.
    fn delivery_of(&self, reason: Reason, notice: &CompletionNotice) -> Delivery {
        let (function_id, alias) = match &notice.destination {
            Destination::Function(function_id, alias) => (function_id, alias.as_ref()),
            Destination::Event(_) | Destination::Url(_) | Destination::Arn(_) => {
                (&self.data.function_id, None)
            }
        };
        Delivery {
            id: self.id_for(reason),
            event: notice.write(),
            space: self.data.space.clone(),
            function_id: function_id.clone(),
            alias: alias.cloned(),
            origin: Origin::End(self.id),
            ordinal: 0,
            accepted_at: support::clock::now(),
            not_before: None,
            priority: queue::Priority::Normal,
            group_ticket: None,
            may_overflow: false,
            is_redriven: false,
        }
    }

    fn event(&self, destination: &Destination, id: DeliveryId) -> Event {
        let InvocationEnded {
            space, function_id, ..
        } = &self.data;
        let event_type = match destination {
            Destination::Event(event_type) => event_type.as_str(),
            Destination::Function(..) | Destination::Url(_) | Destination::Arn(_) => {
                ENDED_EVENT_TYPE
            }
        };
        let source = format!("/v1/spaces/{space}/functions/{function_id}");
        let mut event = Event::of_json(event_type, source, &self.data, self.ended_at_ms);
        event.id = id.to_string();
        let attributes = &mut event.attributes;
        attributes.time = Some(rfc3339(self.ended_at_ms));
        let execution = self.data.execution.map(|id| id.to_string());
        attributes.subject = execution.or_else(|| Some(self.id.to_string()));
        let extensions = &mut attributes.extensions;
        extensions.insert(DEPTH_EXTENSION.to_owned(), (self.depth + 1).to_string());
        let TraceContext {
            parent,
            state,
            chain,
        } = &self.trace;
        attributes.chain.clone_from(chain);
        for (name, value) in [("traceparent", parent), ("tracestate", state)] {
            if let Some(value) = value {
                extensions.insert(name.to_owned(), value.clone());
            }
        }
        event
    }
}

impl CompletionNotice {
    fn write(&self) -> Bytes {
        let bytes = rmp_serde::to_vec_named(self).expect("an event can be serialized");
        bytes.into()
    }

    /// Decodes a queued notice.
    ///
    /// # Errors
    /// Fails if the notice is damaged or in an unknown format.
    pub fn read(delivery: &Delivery) -> Result<Self, Failure> {
        content::decode(delivery, "notification")
    }
}
