//! The clients that a node provides for notifying URLs, SQS queues and SNS topics.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use config::settings::DestinationsSettings;
use protocol::destination::{Message, MessageArn};
use protocol::{Failure, Space};

/// Posts to URLs of destinations.
#[boxed_async]
pub trait WebhookSender: Send + Sync + fmt::Debug + 'static {
    /// Posts a request, and waits for a successful status.
    ///
    /// # Errors
    /// Why the request failed, with the status if there was one.
    async fn post(&self, url: &str, letter: WebhookRequest) -> Result<(), Failure>;
}

/// Sends messages to the SQS queues and SNS topics of destinations.
#[boxed_async]
pub trait MessageSender: Send + Sync + fmt::Debug + 'static {
    /// Sends a message for a space, with the node's credentials.
    ///
    /// # Errors
    /// Why it was not accepted; `Forbidden` if the space may not use the credentials.
    async fn send(
        &self,
        space: &Space,
        target: &MessageArn,
        message: &Message,
        timeout: Duration,
    ) -> Result<(), Failure>;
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
    pub post: Arc<dyn WebhookSender>,
    /// Sends to queues and topics.
    pub messages: Arc<dyn MessageSender>,
}
