//! Notifies destinations of the end of executions and queued deliveries: see docs/adr/0025.
//!
//! A notification is an event in the queue like others. Its id is derived from the id of what ended, so that a repeated
//! notification has the same id. It is queued before the ended delivery is removed.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use config::settings::DestinationsSettings;
use protocol::destination::{
    DEPTH_EXTENSION, ENDED_EVENT_TYPE, InvocationEnded, QueuedNotification, Reason, derive_id,
    destinations,
};
use protocol::event::rfc3339;
use protocol::function::DeliverySpec;
use protocol::invocation::TraceContext;
use protocol::{Component, Destination, Effect, ErrorCode, Event, Failure, FunctionId, Space, api};
use queue::{Delivery, DeliveryId, Origin};
use support::Backoff;
use tokio::time::Instant;

use crate::content;
use crate::emit::Emitter;
use crate::executions::{CompletionNotifier, PendingNotification};
use crate::node::loaded;

mod deliver;

pub use deliver::CompletionNotice;
pub(crate) use deliver::{emit, post};

/// The pauses between attempts to queue a notification.
const BACKOFF: Backoff = Backoff::capped(Duration::from_millis(50), Duration::from_secs(2));

/// Posts to URLs of destinations.
#[async_trait]
pub trait Post: Send + Sync + fmt::Debug + 'static {
    /// Posts a request, and waits for a successful status.
    ///
    /// # Errors
    /// Why the request failed, with the status if there was one.
    async fn post(&self, url: &str, letter: WebhookRequest) -> Result<(), Failure>;
}

/// A request to a URL.
#[derive(Debug, Clone)]
pub struct WebhookRequest {
    /// Headers, by name in lower case, besides the content type.
    pub headers: Vec<(String, Bytes)>,
    /// The media type of the body.
    pub content_type: String,
    /// The body.
    pub body: Bytes,
}

/// What a node needs to notify destinations.
#[derive(Debug, Clone)]
pub struct Destinations {
    /// The limits.
    pub settings: DestinationsSettings,
    /// Posts to URLs.
    pub post: Arc<dyn Post>,
}

/// The end of an execution or delivery, for which destinations may have to be notified.
pub(crate) struct CompletionEvent<'a> {
    /// The id of the execution or delivery.
    pub(crate) id: DeliveryId,
    pub(crate) data: InvocationEnded,
    pub(crate) ended_at_ms: u64,
    /// How many notifications in a row led to it.
    pub(crate) depth: u32,
    /// The callback URL that the caller named.
    pub(crate) callback: Option<&'a str>,
    pub(crate) trace: TraceContext,
}

#[async_trait]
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

/// Queues the notifications of an ended execution, and records that. `payload` and `result` are given if the caller has them.
/// Retries failures for `retry_for`.
///
/// # Errors
/// When the notifications are still pending, which the record says, so that they are sent later.
pub async fn notify_execution_end(
    emitter: &Emitter,
    PendingNotification(execution): PendingNotification,
    payload: Option<(protocol::destination::Content, TraceContext)>,
    result: Option<api::ExecutionResult>,
    retry_for: Duration,
) -> Result<Vec<QueuedNotification>, Failure> {
    let executions = emitter.executions();
    let (space, id) = (execution.space.clone(), execution.id);
    let result = match result {
        None if execution.status == protocol::execution::Status::Succeeded => {
            let stored = executions.get(&space, id).await;
            stored.map_err(|error| Failure::from(&error))?.1
        }
        result => result,
    };
    let (payload, trace) = payload.unzip();
    let value_max = emitter.destinations().settings.value_max.as_u64();
    let data = InvocationEnded {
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
    let completion = CompletionEvent {
        id: DeliveryId::from_bytes(id.as_u128().to_be_bytes()),
        data,
        ended_at_ms: execution.ended_at_ms.unwrap_or_default(),
        depth: 0,
        callback: execution.callback.as_deref(),
        trace: trace.unwrap_or_default(),
    };
    let notifications = notify(emitter, completion, retry_for).await?;
    let marked = executions
        .mark_notified(&space, id, notifications.clone())
        .await;
    // The notifications are queued: a repeated one has the same id.
    if let Err(error) = marked {
        tracing::info!(execution = %id, %error, "notifications of an execution are queued, but its record could not be updated");
    }
    Ok(notifications)
}

/// Queues the notifications of an end for its destinations. Retries failures for `retry_for`.
///
/// # Errors
/// When they are not queued.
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
    let spec = function.and_then(|registered| registered.function.delivery.as_ref());
    // An end beyond the limit of notifications in a row notifies only its callback: its own notification became a dead letter.
    let is_too_deep = completion.depth > emitter.destinations().settings.depth_max;
    let spec = spec.filter(|_| !is_too_deep);
    let targets = destinations(completion.data.status, completion.callback, spec);
    if targets.is_empty() {
        return Ok(Vec::new());
    }
    let deliveries: Vec<_> = targets
        .iter()
        .map(|(reason, destination)| completion.delivery_to(*reason, destination))
        .collect();
    let notifications = targets.into_iter().zip(&deliveries);
    let notifications = notifications.map(|((_, destination), delivery)| QueuedNotification {
        destination,
        delivery: delivery.id.to_string(),
    });
    let notifications = notifications.collect();
    enqueue(emitter, deliveries, retry_for).await?;
    Ok(notifications)
}

async fn enqueue(
    emitter: &Emitter,
    deliveries: Vec<Delivery>,
    retry_for: Duration,
) -> Result<(), Failure> {
    let until = Instant::now() + retry_for;
    let mut backoff = BACKOFF;
    loop {
        let error = match emitter.queue().enqueue(deliveries.clone()).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        let pause = backoff.next_pause();
        if error.code() == ErrorCode::PayloadTooLarge || Instant::now() + pause > until {
            let failure = Failure::from(&error);
            // Whatever the queue did: a repeated notification has the same id.
            return Err(Failure {
                effect: Effect::Refused,
                ..failure
            });
        }
        tokio::time::sleep(pause).await;
    }
}

/// How many notifications in a row led to this event.
pub(crate) fn depth_of(event: &Event) -> u32 {
    let depth = event.attributes.extensions.get(DEPTH_EXTENSION);
    depth.and_then(|depth| depth.parse().ok()).unwrap_or(0)
}

/// Whether the record of a function has the destination that `is_wanted` looks for.
pub(crate) fn has_destination(
    emitter: &Emitter,
    space: &Space,
    function_id: &FunctionId,
    is_wanted: fn(&DeliverySpec) -> bool,
) -> bool {
    let registry = emitter.node().registry();
    let function = registry.function(space, function_id);
    let spec = function.and_then(|registered| registered.function.delivery.as_ref());
    // While the functions are not loaded, assumes so: `notify` looks again.
    !registry.is_loaded || spec.is_some_and(is_wanted)
}

impl CompletionEvent<'_> {
    /// Builds the notification for one destination. One to a function is queued for that function, others for the function that
    /// ended.
    fn delivery_to(&self, reason: Reason, destination: &Destination) -> Delivery {
        let InvocationEnded {
            space, function_id, ..
        } = &self.data;
        let name = derive_id(self.id.into_bytes(), reason.as_str());
        let id = DeliveryId::from_bytes(name);
        let function_id = match destination {
            Destination::Function(function_id) => function_id,
            Destination::Event(_) | Destination::Url(_) => function_id,
        };
        let notice = CompletionNotice {
            destination: destination.clone(),
            event: self.event(destination, id),
        };
        Delivery {
            id,
            event: notice.write(),
            space: space.clone(),
            function_id: function_id.clone(),
            origin: Origin::End(self.id),
            ordinal: 0,
            accepted_at: SystemTime::now(),
            not_before: None,
            may_overflow: false,
        }
    }

    fn event(&self, destination: &Destination, id: DeliveryId) -> Event {
        let InvocationEnded {
            space, function_id, ..
        } = &self.data;
        let event_type = match destination {
            Destination::Event(event_type) => event_type.as_str(),
            Destination::Function(_) | Destination::Url(_) => ENDED_EVENT_TYPE,
        };
        let source = format!("/v1/spaces/{space}/functions/{function_id}");
        let mut event = Event::of_json(event_type, source, &self.data, self.ended_at_ms);
        event.id = id.to_string();
        let attributes = &mut event.attributes;
        attributes.time = Some(rfc3339(self.ended_at_ms));
        attributes.subject = Some(self.id.to_string());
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
    /// Encodes it for a queue.
    fn write(&self) -> Bytes {
        let bytes = rmp_serde::to_vec_named(self).expect("an event can be serialized");
        bytes.into()
    }

    /// Decodes a queued notice.
    ///
    /// # Errors
    /// When this version cannot decode it.
    pub fn read(delivery: &Delivery) -> Result<Self, Failure> {
        rmp_serde::from_slice(&delivery.event).map_err(|error| {
            let message = format!("the queued notification cannot be decoded: {error}");
            let (code, queue) = (ErrorCode::Internal, Component::Queue);
            Failure::new(code, queue, Effect::Refused, message)
        })
    }
}
