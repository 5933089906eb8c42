//! Decides what a target is due, sends it, and records the result.

use std::sync::Arc;
use std::time::Duration;

use peer_requests::Error;
use protocol::alert::{AlertFormat, AlertTarget};
use tokio::time::{Instant, sleep};

use crate::entry::Entry;
use crate::message::{Message, Origin};
use crate::notification::Notification;
use crate::replica::Replica;
use crate::requests::RelayAlert;
use crate::targets::decrypt_url;
use crate::tracker::Rejections;
use crate::{Args, Body, SendError};

/// How many peers are asked to send a request that this node could not send.
const RELAYS_MAX: usize = 2;
/// Google Chat accepts one message a second, which is the lowest rate of all services.
const REQUEST_PAUSE: Duration = Duration::from_millis(1_100);
/// After this time, the remaining entries wait for the next round, so that one target does not delay the others.
const DELIVERY_TIME_MAX: Duration = Duration::from_secs(8);

/// Sends requests to targets, from this node or through a peer.
#[derive(Debug)]
pub(crate) struct Dispatcher {
    pub(crate) args: Arc<Args>,
    pub(crate) replica: Arc<Replica>,
}

impl Dispatcher {
    /// Sends what a target is due. Returns whether the peers should learn of the result at once.
    pub(crate) async fn deliver_due(&self, target: &AlertTarget) -> bool {
        let now_ms = (self.args.clock)();
        let attempt = self.replica.last_attempt(target);
        let failed = attempt.as_ref().filter(|attempt| attempt.error.is_some());
        let is_paused = failed.is_some_and(|attempt| !attempt.is_retry_due(now_ms));
        if target.format == AlertFormat::Heartbeat {
            let is_due = failed.is_some()
                || attempt
                    .as_ref()
                    .is_none_or(|attempt| attempt.is_pause_over(now_ms));
            return is_due
                && !is_paused
                && !self.withholds_heartbeats()
                && self.send_sample(target).await.is_err();
        }
        let silences = self.replica.active_silences(now_ms);
        let mut entries = self
            .replica
            .read(|tracker| tracker.entries(target, &silences));
        let rejections = failed.map(|attempt| &attempt.rejections.keys);
        // A target that only rejects certain entries gets the others without a pause.
        let has_untried = rejections.is_some_and(|keys| {
            !keys.is_empty()
                && entries
                    .iter()
                    .any(|entry| keys.iter().all(|key| key != entry.key()))
        });
        // Only a successful request clears the target's finding, so a failed test is retried too.
        if entries.is_empty() && failed.is_some() {
            entries.push(Entry::single(Notification::sample(now_ms)));
        }
        if entries.is_empty() || (is_paused && !has_untried) {
            return false;
        }
        self.deliver(target, entries, attempt.unwrap_or_default().rejections)
            .await;
        true
    }

    /// Whether heartbeats stop, so that their service reports what no webhook can.
    pub(crate) fn withholds_heartbeats(&self) -> bool {
        let targets = self.replica.targets();
        let silences = self.replica.active_silences((self.args.clock)());
        self.replica
            .read(|tracker| tracker.has_undeliverable_alert(&targets, &silences))
    }

    /// Sends a sample alert or a heartbeat, and records the result.
    pub(crate) async fn send_sample(&self, target: &AlertTarget) -> Result<(), SendError> {
        let sample = [Entry::single(Notification::sample((self.args.clock)()))];
        let (_, result) = self.post(target, &sample).await;
        if let Err(error) = &result {
            self.record_failure(target, error);
        }
        result
    }

    /// Sends entries in as many messages as time allows. A rejected message is halved. An entry that is rejected by itself is
    /// sent without its texts, and if that fails too, it is retried after the others.
    async fn deliver(
        &self,
        target: &AlertTarget,
        mut entries: Vec<Entry>,
        mut rejections: Rejections,
    ) {
        let deadline = Instant::now() + DELIVERY_TIME_MAX;
        rejections
            .keys
            .retain(|key| entries.iter().any(|entry| entry.key() == key));
        entries.sort_by_key(|entry| rejections.keys.iter().position(|key| key == entry.key()));
        // The failure that a later success does not make up for, and the rejection of the batch that is being split.
        let mut failure = None;
        let mut split_cause = None;
        loop {
            let untried = entries
                .iter()
                .take_while(|entry| rejections.keys.iter().all(|key| key != entry.key()));
            let untried_len = untried.count();
            let batch_len = untried_len
                .min(rejections.batch_len_max.unwrap_or(usize::MAX))
                .max(1);
            let (len, mut result) = self.post(target, &entries[..batch_len]).await;
            if len == 1 && matches!(result, Err(SendError::Rejected(_))) {
                rejections.batch_len_max = None;
                sleep(REQUEST_PAUSE).await;
                (_, result) = self.post(target, &[entries[0].without_texts()]).await;
            }
            match result {
                Ok(()) => {
                    entries.drain(..len);
                    split_cause = None;
                    if untried_len == 0 {
                        // The service has changed its mind, so the other rejected entries may share a message again.
                        rejections.keys.clear();
                    }
                }
                Err(error @ SendError::Rejected(_)) if len > 1 => {
                    rejections.batch_len_max = Some(len / 2);
                    split_cause = Some(error);
                }
                Err(error @ SendError::Rejected(_)) => {
                    let entry = entries.remove(0);
                    rejections.keys.retain(|key| key != entry.key());
                    rejections.keys.push(entry.key().to_owned());
                    failure = Some(error);
                    if untried_len == 0 {
                        break;
                    }
                }
                Err(error) => {
                    failure = Some(error);
                    break;
                }
            }
            if entries.is_empty() {
                rejections.batch_len_max = None;
            }
            if entries.is_empty() || Instant::now() >= deadline {
                break;
            }
            sleep(REQUEST_PAUSE).await;
        }
        if let Some(error) = failure.or(split_cause) {
            self.record_failure(target, &error);
        }
        self.replica
            .update(|tracker| tracker.set_rejections(target, rejections));
    }

    /// Sends one message with as many entries as fit, and returns their number. Records the result if it is a success.
    async fn post(
        &self,
        target: &AlertTarget,
        entries: &[Entry],
    ) -> (usize, Result<(), SendError>) {
        let origin = Origin {
            cluster_id: &self.args.cluster_id,
            display_name: self.args.display_name.as_deref(),
            node: &self.args.node_name,
            now_ms: (self.args.clock)(),
        };
        let message = Message::new(target.format, origin, entries);
        let len = message.len;
        let result = self.send(target, message).await;
        if result.is_ok() {
            let sent = Vec::from_iter(
                entries[..len]
                    .iter()
                    .flat_map(|entry| entry.changes.clone()),
            );
            if !sent.is_empty() {
                tracing::info!(name = %target.name, count = sent.len(), "alerts delivered");
            }
            self.replica
                .update(|tracker| tracker.record(target, &sent, Ok(()), (self.args.clock)()));
        }
        (len, result)
    }

    fn record_failure(&self, target: &AlertTarget, error: &SendError) {
        tracing::warn!(name = %target.name, %error, "request to alert target failed");
        self.replica.update(|tracker| {
            tracker.record(target, &[], Err(error.to_string()), (self.args.clock)());
        });
    }

    /// Sends a request. If this node cannot reach the target, it asks peers, and other ones after each failure.
    async fn send(&self, target: &AlertTarget, message: Message) -> Result<(), SendError> {
        let Message { body, query, .. } = message;
        let own_error = match self.send_directly(target, body.clone(), &query).await {
            Err(error @ SendError::NotSent(_)) => error,
            result => return result,
        };
        let version = target.version.clone();
        let relay = RelayAlert {
            version,
            body,
            query,
        };
        let previous = self.replica.last_attempt(target);
        let failures = previous.map_or(0, |attempt| attempt.failures);
        let mut peers = self.args.peers.live();
        let first = (failures * RELAYS_MAX) % peers.len().max(1);
        peers.rotate_left(first);
        for peer in peers.iter().take(RELAYS_MAX) {
            match self.args.peers.ask(peer, &relay).await {
                Ok(Err(SendError::NotSent(_)))
                | Err(Error::Down { .. } | Error::Rejected { .. }) => {}
                Ok(result) => return result,
                // The peer may have sent it.
                Err(Error::Unheard(_)) => break,
            }
        }
        Err(own_error)
    }

    pub(crate) async fn send_directly(
        &self,
        target: &AlertTarget,
        body: Option<String>,
        query: &[(String, String)],
    ) -> Result<(), SendError> {
        let url = decrypt_url(&self.args.vault, target).await;
        let mut url = url.map_err(|error| SendError::NotSent(error.to_string()))?;
        for (name, value) in query {
            if url.query_pairs().all(|(own, _)| own != *name) {
                url.query_pairs_mut().append_pair(name, value);
            }
        }
        let kind = if target.format == AlertFormat::Ntfy {
            Body::Text
        } else {
            Body::Json
        };
        self.args.transport.send(url, body.map(kind)).await
    }
}
