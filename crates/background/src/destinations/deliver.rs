//! Delivers completion notices to URLs, event types, queues and topics.

use blob_store::JobBlob;
use bytes::Bytes;
use protocol::destination::Message;
use protocol::event::{EncodedEvent, Event};
use protocol::{Component, Destination, Effect, ErrorCode, Failure};
use queue::{Delivery, DeliveryId, Origin};
use serde::{Deserialize, Serialize};

use super::{depth_of, derive_id};
use crate::emit::Emitter;
use crate::senders::WebhookRequest;

/// The path of the emitted events, which subscriptions can match.
const PATH: &str = "/";

/// A queued notification for one destination.
#[derive(Debug, Serialize, Deserialize)]
pub struct CompletionNotice {
    #[serde(rename = "to")]
    pub destination: Destination,
    #[serde(rename = "e")]
    pub event: Event,
    /// AWS's record of the invocation, a JSON object, if the notice becomes a message of SQS or SNS.
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub(super) record: Option<String>,
    /// The message for the target of a `DeadLetterConfig`, which does not get the event.
    #[serde(rename = "d", default, skip_serializing_if = "Option::is_none")]
    pub(super) dead_letter: Option<Message>,
    /// Holds the whole data for a function. It replaces the event's truncated data at delivery.
    #[serde(rename = "b", default, skip_serializing_if = "Option::is_none")]
    pub(crate) blob: Option<JobBlob>,
}

impl CompletionNotice {
    /// Whether a queued notice is for a queue or a topic.
    pub(crate) fn is_for_arn(delivery: &Delivery) -> bool {
        Self::read(delivery).is_ok_and(|notice| matches!(notice.destination, Destination::Arn(_)))
    }

    /// The message for a queue or a topic.
    pub(crate) fn message(&self) -> Message {
        self.dead_letter.clone().unwrap_or_else(|| {
            let body = self.with_record(self.event.to_envelope());
            Message {
                body: String::from_utf8_lossy(&body).into_owned(),
                attributes: Vec::new(),
            }
        })
    }

    /// Merges the fields of AWS's record into the event's envelope. The field names do not overlap.
    pub(crate) fn with_record(&self, envelope: Bytes) -> Bytes {
        let record = self
            .record
            .as_ref()
            .and_then(|record| record.strip_suffix('}'));
        match record {
            Some(record) if envelope.starts_with(b"{") => {
                [record.as_bytes(), b",".as_slice(), &envelope[1..]]
                    .concat()
                    .into()
            }
            _ => envelope,
        }
    }

    /// Rejects a notice whose chain of notifications is too long. Functions that are each other's destinations would
    /// otherwise loop forever.
    pub(crate) fn check_depth(&self, depth_max: u32) -> Result<(), Failure> {
        let depth = depth_of(&self.event);
        if depth <= depth_max {
            return Ok(());
        }
        let message = format!(
            "this is notification number {depth} in a row, and at most {depth_max} are sent (destinations.depth_max): do functions name each other as onSuccess or onFailure?"
        );
        let code = ErrorCode::InvalidRequest;
        let queue = Component::Queue;
        Err(Failure::new(code, queue, Effect::Refused, message))
    }
}

/// Posts a notification to a URL, as a CloudEvent in binary mode.
pub(crate) async fn post(emitter: &Emitter, url: &str, event: &Event) -> Result<(), Failure> {
    let EncodedEvent {
        payload,
        content_type,
        call,
    } = event.encode_binary();
    let extensions = &event.attributes.extensions;
    let trace = ["traceparent", "tracestate"]
        .into_iter()
        .filter_map(|name| {
            let value = extensions.get(name)?.clone();
            Some((name.to_owned(), Bytes::from(value)))
        });
    let request = WebhookRequest {
        headers: call.headers.to_pairs().into_iter().chain(trace).collect(),
        content_type,
        body: payload,
    };
    emitter.destinations().post.post(url, request).await
}

/// Emits a notification as an event of its space, for the subscribers of its type.
///
/// # Errors
/// When the queue does not accept it.
pub(crate) async fn emit(
    emitter: &Emitter,
    delivery: &Delivery,
    event: &Event,
) -> Result<(), Failure> {
    let mut deliveries = emitter.internal_deliveries(&delivery.space, event, PATH)?;
    for subscribed in &mut deliveries {
        // A repeated attempt derives the same id.
        if let Origin::Subscription(id) = &subscribed.origin {
            let name = derive_id(delivery.id.into_bytes(), id.as_str());
            subscribed.id = DeliveryId::from_bytes(name);
        }
    }
    emitter.accept_internal(deliveries).await
}
