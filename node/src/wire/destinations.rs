//! Sends notifications to callback and destination URLs.

use std::sync::Arc;

use background::{Destinations, MessageSender, WebhookRequest};
use boxed_async::boxed_async;
use config::Settings;
use protocol::Failure;
use providers_remote::http::{Notification, NotificationClient, OutboundPolicy};

use super::cluster_error;
use crate::node::StartError;

#[derive(Debug)]
struct UrlPoster(NotificationClient);

#[boxed_async]
impl background::WebhookSender for UrlPoster {
    async fn post(&self, url: &str, request: WebhookRequest) -> Result<(), Failure> {
        let notification = Notification {
            headers: request.headers,
            content_type: request.content_type,
            body: request.body,
        };
        self.0.post(url, notification).await
    }
}

/// Builds the part of the node that notifies destinations.
pub(crate) fn destinations(
    settings: &Settings,
    policy: Option<Arc<OutboundPolicy>>,
    messages: Arc<dyn MessageSender>,
) -> Result<Destinations, StartError> {
    let destinations = settings.destinations.clone();
    let poster = NotificationClient::new(&settings.http, destinations.timeout, policy)
        .map_err(cluster_error)?;
    Ok(Destinations {
        settings: destinations,
        post: Arc::new(UrlPoster(poster)),
        messages,
    })
}
