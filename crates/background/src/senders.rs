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
    /// The failure includes the response status, if there was one.
    async fn post(&self, url: &str, letter: WebhookRequest) -> Result<(), Failure>;
}

/// Sends messages to the SQS queues and SNS topics of destinations.
#[boxed_async]
pub trait MessageSender: Send + Sync + fmt::Debug + 'static {
    /// Sends a message on behalf of a space, using the node's credentials.
    ///
    /// # Errors
    /// Fails if AWS does not accept the message, or with `Forbidden` if the space may not use the credentials.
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
    /// Headers other than the content type, with lower-case names.
    pub headers: Vec<(String, Bytes)>,
    /// The media type of the body.
    pub content_type: String,
    pub body: Bytes,
}

/// What a node needs to notify destinations.
#[derive(Debug, Clone)]
pub struct Destinations {
    pub settings: DestinationsSettings,
    /// Posts to URLs.
    pub post: Arc<dyn WebhookSender>,
    /// Sends to queues and topics.
    pub messages: Arc<dyn MessageSender>,
}
