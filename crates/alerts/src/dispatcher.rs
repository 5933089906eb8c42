//! Decides what a target is due, sends it, and records the result.

use std::sync::Arc;

use protocol::alert::{AlertFormat, AlertTarget};

use crate::message::{Message, Notification, Origin};
use crate::peers::Query;
use crate::replica::Replica;
use crate::targets::decrypt_url;
use crate::{Args, SendError};

/// How many peers are asked to send a request that this node could not send.
const RELAYS_MAX: usize = 2;

/// Sends requests to targets, from this node or through a peer.
#[derive(Debug)]
pub(crate) struct Dispatcher {
    pub(crate) args: Arc<Args>,
    pub(crate) replica: Arc<Replica>,
}

impl Dispatcher {
    /// Returns what to send to a target now, which for a heartbeat is an empty list.
    pub(crate) fn due(&self, target: &AlertTarget) -> Option<Vec<Notification>> {
        let now_ms = (self.args.clock)();
        let attempt = self.replica.last_attempt(target);
        let attempt = attempt.as_ref();
        let failed = attempt.filter(|attempt| attempt.error.is_some());
        if failed.is_some_and(|attempt| !attempt.is_retry_due(now_ms)) {
            return None;
        }
        if target.format == AlertFormat::Heartbeat {
            let is_due = attempt.is_none_or(|attempt| attempt.is_pause_over(now_ms));
            return (is_due || failed.is_some()).then(Vec::new);
        }
        let mut pending = self.replica.pending(target);
        // Only a successful request clears the target's finding, so a failed test is retried too.
        if pending.is_empty() && failed.is_some() {
            pending.push(Notification::sample(now_ms));
        }
        (!pending.is_empty()).then_some(pending)
    }

    /// Sends one request with as many notifications as fit, and records the result.
    pub(crate) async fn deliver(
        &self,
        target: &AlertTarget,
        notifications: &[Notification],
    ) -> Result<(), String> {
        let origin = Origin {
            cluster: &self.args.cluster_id,
            node: &self.args.node_name,
        };
        let message = match target.format {
            AlertFormat::Json => Some(Message::json(origin, notifications)),
            AlertFormat::Slack => Some(Message::slack(origin, notifications)),
            AlertFormat::Heartbeat => None,
        };
        let sent = &notifications[..message.as_ref().map_or(0, |message| message.len)];
        let previous = self.replica.last_attempt(target);
        let failures = previous.map_or(0, |attempt| attempt.failures);
        let body = message.map(|message| message.body);
        let result = self.send(target, body, failures).await;
        let result = result.map_err(|error| error.to_string());
        let name = &target.name;
        match &result {
            Ok(()) if sent.is_empty() => {}
            Ok(()) => tracing::info!(%name, count = sent.len(), "alerts delivered"),
            Err(error) => tracing::warn!(%name, %error, "request to alert target failed"),
        }
        self.replica
            .update(|tracker| tracker.record(target, sent, result.clone(), (self.args.clock)()));
        result
    }

    /// Sends a request. If this node cannot reach the target, it asks peers, and other ones after each failure.
    async fn send(
        &self,
        target: &AlertTarget,
        body: Option<String>,
        failures: usize,
    ) -> Result<(), SendError> {
        let own_error = match self.send_directly(target, body.clone()).await {
            Err(error @ SendError::NotSent(_)) => error,
            result => return result,
        };
        let version = target.version.clone();
        let query = Query::Relay { version, body };
        let mut peers = self.args.peers.live();
        let first = (failures * RELAYS_MAX) % peers.len().max(1);
        peers.rotate_left(first);
        for peer in peers.iter().take(RELAYS_MAX) {
            match query.ask(&*self.args.peers, peer).await {
                Some(Err(SendError::NotSent(_))) => {}
                Some(result) => return result,
                None => break,
            }
        }
        Err(own_error)
    }

    pub(crate) async fn send_directly(
        &self,
        target: &AlertTarget,
        body: Option<String>,
    ) -> Result<(), SendError> {
        let url = decrypt_url(&self.args.vault, target).await;
        let url = url.map_err(|error| SendError::NotSent(error.to_string()))?;
        self.args.transport.send(url, body).await
    }
}
