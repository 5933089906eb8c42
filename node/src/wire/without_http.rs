//! Replaces `destinations.rs` when the `http` feature is disabled. Every notification to a URL fails.

use std::sync::Arc;

use background::{Destinations, MessageSender, WebhookRequest};
use boxed_async::boxed_async;
use config::Settings;
use protocol::{Component, Effect, ErrorCode, Failure};

use super::OutboundPolicy;
use crate::node::StartError;

pub(crate) fn destinations(
    settings: &Settings,
    _: Option<Arc<OutboundPolicy>>,
    messages: Arc<dyn MessageSender>,
) -> Result<Destinations, StartError> {
    Ok(Destinations {
        settings: settings.destinations.clone(),
        post: Arc::new(NoPoster),
        messages,
    })
}

#[derive(Debug)]
struct NoPoster;

#[boxed_async]
impl background::WebhookSender for NoPoster {
    async fn post(&self, _: &str, _: WebhookRequest) -> Result<(), Failure> {
        let message = "no URL can be notified: this hearth was built without the feature http";
        Err(Failure::new(
            ErrorCode::Internal,
            Component::Provider,
            Effect::Refused,
            message,
        ))
    }
}
