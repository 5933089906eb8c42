//! Deduplicates events by idempotency key. Keys are stored at `eventkeys/<space>/<hash>`.
//!
//! A request claims its key, queues its events, and then marks the key as queued. Only a marked key suppresses a later
//! request, and a request that finds a claim waits for it. No event is therefore lost. An event is queued twice only if
//! its node failed to store the mark in time, or never learned whether the queue accepted it. Events in groups are
//! stored together with the mark, so a retry does not add them again.
//!
//! A key lasts for its window, and then while `backlogs.rs` finds that a subscriber may not have finished its event.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use protocol::time::duration_ms;
use protocol::{Component, Effect, ErrorCode, Event, Failure, Space, Subscription};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use store::retry::OUTAGE_BACKOFF;
use store::{Error as StoreError, Precondition, Revision, Transaction, Write};
use support::Backoff;
use support::clock::now_ms;
use tokio::task::JoinError;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use self::backlogs::{OldBacklogs, Subscriber};
use crate::emit::{self, Emission, Emitted, Emitter};
use crate::key_retention;

mod backlogs;
mod manual_run;
mod sweep;
#[cfg(test)]
mod tests;

const PREFIX: &str = key_retention::OF_EVENTS.prefix;

/// Replaces the space in the key of an event sent to all spaces. This is not a valid space name.
const ALL_SPACES: &str = "*";

/// After this time, a claim counts as abandoned by its node, and another request takes it over.
const CLAIM_AGE_MAX: Duration = Duration::from_secs(10);

/// The backoff for polling another request's claim.
const CLAIM_BACKOFF: Backoff =
    Backoff::capped(Duration::from_millis(2), Duration::from_millis(250));

/// The number of attempts to mark a key as queued.
const MARK_ATTEMPTS: u32 = 3;

/// A request with an `Idempotency-Key`. The key is scoped to the space, path and event type.
#[derive(Debug, Clone, Copy)]
pub struct EventKey<'a> {
    /// The `Idempotency-Key`.
    pub text: &'a str,
    /// The space of the events; `None` for all spaces.
    pub space: Option<&'a Space>,
    /// The decoded request path.
    pub path: &'a str,
    /// The type of the event; empty for a batch.
    pub event_type: &'a str,
    /// The body of the request.
    pub body: &'a [u8],
}

/// Why events with a key were not accepted.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The key was used with another body.
    #[error(
        "Idempotency-Key: this key was already used with a different body; use a new key for a new event"
    )]
    Reused,
    /// The store or the queue failed.
    #[error(transparent)]
    NotEmitted(#[from] emit::Error),
}

/// The stored record of a key.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyRecord {
    /// The hash of the body.
    digest: String,
    created_at_ms: u64,
    /// Whether the events are queued; until then the record is a claim.
    is_queued: bool,
    /// The functions that the events were queued for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    subscribers: Vec<Subscriber>,
}

/// A key that this request has claimed.
struct KeyClaim {
    store_key: String,
    digest: String,
    revision: Revision,
    subscribers: Vec<Subscriber>,
}

/// An [`Emission`] that outlives its request. A subscriber without an event of its own gets `event`.
struct OwnedEmission {
    event: Event,
    typed: Vec<(Arc<Subscription>, Option<Event>)>,
    is_custom: bool,
    is_unreadable: bool,
}

impl Emitter {
    /// Whether one of the events has a subscriber that it would be queued for. Filters are not applied.
    pub fn has_queued_subscribers(
        &self,
        emissions: &[Emission<'_>],
        space: Option<&Space>,
        path: &str,
    ) -> bool {
        let registry = self.node().registry();
        emissions.iter().any(|emission| {
            let name = &emission.event.event_type;
            let mut custom = registry
                .subscriptions
                .subscribers(registry.scope(space), name, path);
            let has_custom = emission.is_custom && custom.next().is_some();
            !emission.event.is_system() && (has_custom || !emission.typed.is_empty())
        })
    }

    /// Like [`Emitter::emit`], but does nothing if a request with the same key has already queued its events.
    ///
    /// # Errors
    /// Also fails if that request had a different body, the space has too many keys, or the store is unavailable.
    ///
    /// # Cancel safety
    /// Once the key is claimed, a task on `tasks` finishes the work, because a client that disconnects is likely to
    /// retry with the same key.
    pub async fn emit_once(
        self: &Arc<Self>,
        key: EventKey<'_>,
        emissions: &[Emission<'_>],
        tasks: &TaskTracker,
    ) -> Result<(), Error> {
        let Some(mut claim) = self.claim_key(key).await? else {
            return Ok(());
        };
        claim.subscribers = self.subscribers_of(emissions, key);
        let owned: Vec<_> = emissions.iter().map(OwnedEmission::new).collect();
        let emitter = Arc::clone(self);
        let space = key.space.cloned();
        let path = key.path.to_owned();
        let task = tasks.spawn(async move {
            let emissions: Vec<_> = owned.iter().map(OwnedEmission::borrowed).collect();
            let emitted = emitter
                .queue_events(&emissions, space.as_ref(), &path, claim.receipt())
                .await;
            match emitted {
                Ok(Emitted::Grouped) => {}
                Ok(Emitted::Queued) => emitter.mark_key_queued(claim).await,
                Ok(Emitted::Unsubscribed) | Err(_) => emitter.release_key(claim).await,
            }
            emitted.map(|_| ())
        });
        Ok(task.await.map_err(|error| task_failed(&error))??)
    }

    /// The functions that subscribe to the events. Filters are not applied.
    fn subscribers_of(&self, emissions: &[Emission<'_>], key: EventKey<'_>) -> Vec<Subscriber> {
        let registry = self.node().registry();
        let mut subscribers = BTreeSet::new();
        for emission in emissions {
            let name = &emission.event.event_type;
            let custom = registry
                .subscriptions
                .subscribers(key.space, name, key.path);
            let typed = emission.typed.iter().map(|(subscription, _)| subscription);
            for subscription in custom.filter(|_| emission.is_custom).chain(typed) {
                subscribers.insert((subscription.space.clone(), subscription.function_id.clone()));
            }
        }
        subscribers.into_iter().collect()
    }

    /// Claims a key; `None` if its events are queued already.
    async fn claim_key(&self, key: EventKey<'_>) -> Result<Option<KeyClaim>, Error> {
        let store = self.executions().store();
        let window = self.executions().settings().key_window;
        let store_key = key.store_key();
        let digest = hex::encode(Sha256::digest(key.body));
        let deadline = Instant::now() + 2 * CLAIM_AGE_MAX;
        let mut backoff = CLAIM_BACKOFF;
        // Most keys are new, so the first write is tried without a read.
        let mut free = Some(Precondition::Absent);
        while Instant::now() < deadline {
            let mut admitted = Ok(());
            if free == Some(Precondition::Absent) {
                admitted = self.executions().key_quota().admit(key.owner()).await;
            }
            if free.is_some() && admitted.is_ok() {
                let value = KeyRecord::encode(&digest, false, &[]);
                match store.put(&store_key, value, free).await {
                    Ok(revision) => {
                        return Ok(Some(KeyClaim {
                            store_key,
                            digest,
                            revision,
                            subscribers: Vec::new(),
                        }));
                    }
                    Err(StoreError::Precondition { .. }) => {}
                    Err(error) => return Err(store_failed(&error)),
                }
            }
            let entry = store.get(&store_key).await;
            let Some(entry) = entry.map_err(|error| store_failed(&error))? else {
                admitted.map_err(failed)?;
                free = Some(Precondition::Absent);
                continue;
            };
            let mut record = entry.decode::<KeyRecord>().ok();
            if let Some(old) = record.take_if(|record| !record.is_current(now_ms(), window)) {
                let backlogs = OldBacklogs::read(store, now_ms()).await;
                let backlogs = backlogs.map_err(|error| store_failed(&error))?;
                record = Some(old).filter(|old| old.may_be_unfinished(&backlogs));
            }
            free = match record {
                None => Some(Precondition::At(entry.revision)),
                Some(record) if !record.is_queued => {
                    backoff.sleep().await;
                    None
                }
                Some(record) if record.digest == digest => return Ok(None),
                Some(_) => return Err(Error::Reused),
            };
        }
        Err(failed(Failure::new(
            ErrorCode::Overloaded,
            Component::Store,
            Effect::Refused,
            "too many concurrent requests with the same Idempotency-Key",
        )))
    }

    /// Marks a key as queued. Errors are only logged, since the events are already queued. The write is unconditional,
    /// because it is correct even if the claim was taken over.
    async fn mark_key_queued(&self, claim: KeyClaim) {
        let store = self.executions().store();
        let value = KeyRecord::encode(&claim.digest, true, &claim.subscribers);
        let mut backoff = OUTAGE_BACKOFF;
        for attempt in 1..=MARK_ATTEMPTS {
            match store.put(&claim.store_key, value.clone(), None).await {
                Ok(_) => return,
                Err(error) if attempt == MARK_ATTEMPTS => {
                    tracing::warn!(%error, "idempotency key of a queued event not stored: a repeated request emits the event again");
                }
                Err(_) => backoff.sleep().await,
            }
        }
    }

    async fn release_key(&self, claim: KeyClaim) {
        let store = self.executions().store();
        let unchanged = Some(Precondition::At(claim.revision));
        if let Err(error) = store.delete(&claim.store_key, unchanged).await {
            tracing::debug!(%error, "claim of an idempotency key not removed, it expires");
        }
    }
}

impl EventKey<'_> {
    /// Hashes the parts of the key, which are arbitrary client input.
    fn store_key(&self) -> String {
        let mut hasher = Sha256::new();
        for part in [self.path, self.event_type, self.text] {
            hasher.update((part.len() as u64).to_be_bytes());
            hasher.update(part);
        }
        format!(
            "{PREFIX}{}/{}",
            self.owner(),
            hex::encode(hasher.finalize())
        )
    }

    /// The space that the key counts towards.
    fn owner(&self) -> &str {
        self.space.map_or(ALL_SPACES, Space::as_str)
    }
}

impl KeyClaim {
    /// The transaction that marks the key as queued, unless the claim was released or taken over.
    fn receipt(&self) -> Transaction {
        let key = &self.store_key;
        Transaction {
            preconditions: vec![(key.clone(), Precondition::At(self.revision))],
            writes: vec![Write::Put(
                key.clone(),
                KeyRecord::encode(&self.digest, true, &self.subscribers),
            )],
        }
    }
}

impl KeyRecord {
    fn encode(digest: &str, is_queued: bool, subscribers: &[Subscriber]) -> Bytes {
        let record = Self {
            digest: digest.to_owned(),
            created_at_ms: now_ms(),
            is_queued,
            subscribers: subscribers.to_vec(),
        };
        let value = serde_json::to_vec(&record).expect("a record has string keys only");
        value.into()
    }

    /// Whether the key is within its window, and not an abandoned claim.
    fn is_current(&self, now_ms: u64, window: Duration) -> bool {
        let age_max = if self.is_queued {
            window
        } else {
            CLAIM_AGE_MAX
        };
        // The absolute difference, so that a record from a clock that is ahead expires too.
        now_ms.abs_diff(self.created_at_ms) < duration_ms(age_max)
    }

    fn may_be_unfinished(&self, backlogs: &OldBacklogs) -> bool {
        backlogs.reach(&self.subscribers, self.created_at_ms)
    }
}

impl OwnedEmission {
    fn new(emission: &Emission<'_>) -> Self {
        let typed = emission.typed.iter().map(|(subscription, event)| {
            let is_own = !std::ptr::eq(&**event, emission.event);
            (
                Arc::clone(subscription),
                is_own.then(|| Event::clone(event)),
            )
        });
        Self {
            event: emission.event.clone(),
            typed: typed.collect(),
            is_custom: emission.is_custom,
            is_unreadable: emission.is_unreadable,
        }
    }

    fn borrowed(&self) -> Emission<'_> {
        let typed = self.typed.iter().map(|(subscription, own)| {
            let event = own.as_ref().unwrap_or(&self.event);
            (Arc::clone(subscription), Cow::Borrowed(event))
        });
        Emission {
            event: &self.event,
            typed: typed.collect(),
            is_custom: self.is_custom,
            is_unreadable: self.is_unreadable,
        }
    }
}

fn failed(failure: Failure) -> Error {
    Error::NotEmitted(failure.into())
}

fn task_failed(error: &JoinError) -> Error {
    failed(Failure::new(
        ErrorCode::Internal,
        Component::Gateway,
        Effect::Interrupted,
        format!("queueing the event failed: {error}"),
    ))
}

/// Converts a store error. Nothing has been queued yet, so a retry is always safe.
fn store_failed(error: &StoreError) -> Error {
    failed(Failure {
        effect: Effect::Refused,
        ..Failure::from(error)
    })
}
