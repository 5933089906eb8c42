//! The idempotency keys of queued events, in the config store: `eventkeys/<space>/<hash>`.
//!
//! A request claims its key, queues its events, and marks the key as queued. Only a key with that mark suppresses a request; one
//! that finds a claim waits for it. So no event is lost, and one is queued twice only if its node did not store the mark in time,
//! or did not learn whether the queue has it.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use config::Revision;
use config::store::retry::OUTAGE_BACKOFF;
use config::store::{Entry, Error as StoreError, Precondition};
use protocol::time::duration_ms;
use protocol::{Component, Effect, ErrorCode, Event, Failure, Space, Subscription};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use support::Backoff;
use support::clock::now_ms;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::emit::{self, Emission, Emitter};
use crate::key_retention;

mod sweep;
#[cfg(test)]
mod tests;

const PREFIX: &str = key_retention::OF_EVENTS.prefix;

/// The space in the store key of an event that is for all spaces. No space has this name.
const ALL_SPACES: &str = "*";

/// After this time, a claim counts as abandoned by its node, and another request takes it over.
const CLAIM_AGE_MAX: Duration = Duration::from_secs(10);

/// The pauses between looks at the claim of another request.
const CLAIM_BACKOFF: Backoff =
    Backoff::capped(Duration::from_millis(2), Duration::from_millis(250));

/// How often the mark is written while the store fails.
const MARK_ATTEMPTS: u32 = 3;

/// A request with an `Idempotency-Key`. The key counts for its space, path and type.
#[derive(Debug, Clone, Copy)]
pub struct EventKey<'a> {
    /// The `Idempotency-Key`.
    pub text: &'a str,
    /// The space of the events; `None` for all spaces.
    pub space: Option<&'a Space>,
    /// The decoded path that they were emitted to.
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
        "Idempotency-Key: it was sent with another body before; another body needs another key"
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
}

/// A key that this request has claimed.
struct KeyClaim {
    store_key: String,
    digest: String,
    revision: Revision,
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
            let mut custom = registry.subscriptions.subscribers(space, name, path);
            let has_custom = emission.is_custom && custom.next().is_some();
            !emission.event.is_system() && (has_custom || !emission.typed.is_empty())
        })
    }

    /// Like [`Emitter::emit`], but does nothing if a request with the same key has queued its events.
    ///
    /// # Errors
    /// When that request had another body, the store fails, or as [`Emitter::emit`].
    ///
    /// # Cancel safety
    /// Once the key is claimed, a task of `tasks` does the rest: a client that gave up is the one that sends its key again.
    pub async fn emit_once(
        self: &Arc<Self>,
        key: EventKey<'_>,
        emissions: &[Emission<'_>],
        tasks: &TaskTracker,
    ) -> Result<(), Error> {
        let Some(claim) = self.claim_key(key).await? else {
            return Ok(());
        };
        let owned: Vec<_> = emissions.iter().map(OwnedEmission::new).collect();
        let emitter = Arc::clone(self);
        let space = key.space.cloned();
        let path = key.path.to_owned();
        let task = tasks.spawn(async move {
            let emissions: Vec<_> = owned.iter().map(OwnedEmission::borrowed).collect();
            let emitted = emitter
                .queue_events(&emissions, space.as_ref(), &path)
                .await;
            if matches!(emitted, Ok(true)) {
                emitter.mark_key_queued(claim).await;
            } else {
                emitter.release_key(claim).await;
            }
            emitted.map(|_| ())
        });
        match task.await {
            Ok(emitted) => Ok(emitted?),
            Err(error) => Err(failed(Failure::new(
                ErrorCode::Internal,
                Component::Gateway,
                Effect::Interrupted,
                format!("queueing the event failed: {error}"),
            ))),
        }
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
            if free.is_some() {
                let value = KeyRecord::encode(&digest, false);
                match store.put(&store_key, value, free).await {
                    Ok(revision) => {
                        return Ok(Some(KeyClaim {
                            store_key,
                            digest,
                            revision,
                        }));
                    }
                    Err(StoreError::Precondition { .. }) => {}
                    Err(error) => return Err(store_failed(&error)),
                }
            }
            let entry = store.get(&store_key).await;
            let Some(entry) = entry.map_err(|error| store_failed(&error))? else {
                free = Some(Precondition::Absent);
                continue;
            };
            free = match KeyRecord::read_current(&entry, now_ms(), window) {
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

    /// The events are queued whatever the store answers. The mark has no precondition: it is true even if the claim was taken over.
    async fn mark_key_queued(&self, claim: KeyClaim) {
        let store = self.executions().store();
        let value = KeyRecord::encode(&claim.digest, true);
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
    /// The parts are hashed, as clients can choose any.
    fn store_key(&self) -> String {
        let mut hasher = Sha256::new();
        for part in [self.path, self.event_type, self.text] {
            hasher.update((part.len() as u64).to_be_bytes());
            hasher.update(part);
        }
        let space = self.space.map_or(ALL_SPACES, Space::as_str);
        format!("{PREFIX}{space}/{}", hex::encode(hasher.finalize()))
    }
}

impl KeyRecord {
    fn encode(digest: &str, is_queued: bool) -> Bytes {
        let record = Self {
            digest: digest.to_owned(),
            created_at_ms: now_ms(),
            is_queued,
        };
        let value = serde_json::to_vec(&record).expect("a record has string keys only");
        value.into()
    }

    /// Reads a record; `None` if it is malformed, past its window, or an abandoned claim.
    fn read_current(entry: &Entry, now_ms: u64, window: Duration) -> Option<Self> {
        let record: Self = entry.decode().ok()?;
        let age_max = if record.is_queued {
            window
        } else {
            CLAIM_AGE_MAX
        };
        // The absolute difference, so that a record from a clock that is ahead expires too.
        (now_ms.abs_diff(record.created_at_ms) < duration_ms(age_max)).then_some(record)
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

/// Whatever the store did: nothing is queued yet.
fn store_failed(error: &StoreError) -> Error {
    failed(Failure {
        effect: Effect::Refused,
        ..Failure::from(error)
    })
}
