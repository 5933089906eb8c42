//! Scans all records in NATS to take over those without a live holder, and to drop local batches that a peer has taken
//! over.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rand::seq::SliceRandom;
use tokio::time::timeout_at;

use super::Shared;
use super::api::{Fenced, Head, RequestError};
use super::held::{Batch, Place};
use super::persist::NewOwner;
use super::session::SessionState;
use super::streams::BatchKey;
use crate::backend::record::{Put, Record, Row};

/// Records that are taken over concurrently.
const AT_ONCE: usize = 64;
/// The maximum records taken over per sweep. Another sweep follows if more remain.
const CLAIMS_MAX: usize = 100_000;
/// From this many records on, one list of all dead letters costs less than a request for each delivery.
const LIST_DEAD_FROM: usize = 1_000;
/// From this many records on, a node takes its own share before those of the others.
const SHARE_MIN: usize = 1_000;

/// A record that is to be taken over.
#[derive(Debug)]
struct TakeoverCandidate {
    key: BatchKey,
    head: Head,
    action: TakeoverAction,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TakeoverAction {
    /// Delete the record, which finished here but was restored by a killed server.
    Ended,
    /// Queue the deliveries here. If the holder `has_died`, they may already have run.
    Waits { has_died: bool },
}

impl Shared {
    /// Runs a sweep. Returns `false` if records remain to be taken over.
    pub(super) async fn sweep(&self) -> Result<bool, RequestError> {
        let _guard = self.sweeping.lock().await;
        let batches = self.held.lock().batches.clone();
        let mut claims = Vec::new();
        let mut sequences = HashMap::with_capacity(batches.len());
        let mut is_all = true;
        let mark = self.mark().await?;
        let mut is_behind = mark.is_some();
        let visit = |head: Head| {
            is_behind &= Some(head.sequence) != mark;
            let Some(key) = self.names.batch_key(&head.subject) else {
                return;
            };
            let state = self.sessions.state_of(&head.owner);
            let (is_here, has_ended) = {
                let held = self.held.lock();
                let has_ended = held.ended.covers(key, head.sequence);
                (held.batches.contains_key(&key), has_ended)
            };
            let action = match state {
                SessionState::Own if is_here => {
                    sequences.insert(key, head.sequence);
                    return;
                }
                _ if has_ended => TakeoverAction::Ended,
                SessionState::Alive => return,
                SessionState::Ended | SessionState::Dead if self.paused.is_cancelled() => return,
                // For this node's own record, either the response to the write was lost, or the node has forgotten
                // that it finished.
                SessionState::Own | SessionState::Ended => {
                    TakeoverAction::Waits { has_died: false }
                }
                SessionState::Dead => TakeoverAction::Waits { has_died: true },
            };
            if claims.len() < CLAIMS_MAX {
                claims.push(TakeoverCandidate { key, head, action });
            } else {
                is_all = false;
            }
        };
        let stream = &self.names.held;
        self.api.heads(stream, None, visit).await?;
        if let Some(mark) = mark {
            self.api.delete(stream, mark).await?;
        }
        if is_behind {
            let why = "the server that was read has not caught up".to_owned();
            return Err(RequestError::Unavailable(why));
        }
        self.check(batches, &sequences).await;
        Ok(self.take_over(claims).await? && is_all)
    }

    /// Writes a mark, and returns its sequence. Any of several servers may answer the sweep, and one that has the mark has caught up.
    /// There is no mark with a single server, or when the stream is full.
    async fn mark(&self) -> Result<Option<u64>, RequestError> {
        if self.replicas.load(Ordering::Relaxed) == 1 {
            return Ok(None);
        }
        let subject = self.names.mark(&self.options.node);
        let deadline = self.api.deadline();
        let put = self
            .api
            .put(&subject, None, self.owner_headers(), Bytes::new(), deadline);
        match put.await {
            Ok(Fenced::Done(sequence)) => Ok(Some(sequence)),
            Ok(Fenced::Moved) => Ok(None),
            Err(failed) if failed.is_full() => Ok(None),
            Err(failed) => Err(failed),
        }
    }

    /// Drops the local batches whose records were taken over or deleted.
    async fn check(
        &self,
        batches: HashMap<BatchKey, Arc<Batch>>,
        sequences: &HashMap<BatchKey, u64>,
    ) {
        let is_held = self.sessions.is_held();
        for (key, batch) in batches {
            if !is_held && !sequences.contains_key(&key) {
                // This node may only notice the loss after the sweep, when its session is held again.
                batch.may_be_taken_over.store(true, Ordering::Release);
            }
            // The task that is writing the record finds out whether it is still there.
            let Ok(mut kept) = batch.kept.try_lock() else {
                continue;
            };
            let Place::At(sequence) = kept.place else {
                continue;
            };
            if sequences.get(&key) == Some(&sequence) {
                continue;
            }
            let stream = &self.names.held;
            let subject = self.names.batch(key);
            match self.api.last_since(stream, &subject, sequence).await {
                Ok(Some(stored)) if stored.owner == self.session => {
                    kept.place = Place::At(stored.sequence);
                }
                Ok(stored) => {
                    kept.place = Place::Lost;
                    drop(kept);
                    let new_owner = stored.map(|_| NewOwner::OtherNode);
                    self.drop_lost_batch(&batch, new_owner.unwrap_or(NewOwner::Nobody));
                }
                Err(failed) => {
                    tracing::debug!(error = %failed, "checking a record failed, retrying later");
                }
            }
        }
    }

    /// Takes over as many records as fit. Returns `false` if some remain, or if one has moved because a peer was faster
    /// or the responding server is behind.
    async fn take_over(&self, mut claims: Vec<TakeoverCandidate>) -> Result<bool, RequestError> {
        if claims.is_empty() {
            return Ok(true);
        }
        let mut is_all = !self.keep_own_share(&mut claims);
        let dead = self.dead_subjects(claims.len()).await?;
        let claimed = stream::iter(0..claims.len()).map(|index| {
            let claim = &claims[index];
            let dead = dead.as_ref();
            async move {
                let has_room = self.held.lock().has_room();
                if has_room {
                    self.claim(claim, dead).await
                } else {
                    Ok(None)
                }
            }
        });
        let claimed: Vec<_> = claimed.buffered(AT_ONCE).collect().await;
        let mut from = HashMap::<&str, usize>::new();
        let mut failed = None;
        for (claim, outcome) in claims.iter().zip(&claimed) {
            match outcome {
                Ok(Some(_)) => *from.entry(claim.head.owner.as_str()).or_default() += 1,
                Ok(None) => is_all = false,
                Err(error) => failed = Some(error.clone()),
            }
        }
        let deliveries: usize = claimed.iter().flatten().flatten().sum();
        if deliveries > 0 {
            self.meters.taken_over.increment(deliveries as u64);
            tracing::info!(
                deliveries,
                nodes = from.len(),
                "took over deliveries of nodes that died, left or are stopping"
            );
        }
        failed.map_or(Ok(is_all), Err)
    }

    /// Reduces conflicts between nodes that sweep concurrently. A short list is shuffled. A long list is reduced to
    /// this node's share, oldest first, and the result is `true` if the rest needs another sweep.
    fn keep_own_share(&self, claims: &mut Vec<TakeoverCandidate>) -> bool {
        let (place, nodes) = self.sessions.rank();
        let is_own = |claim: &TakeoverCandidate| claim.head.sequence % nodes == place;
        let own = claims.iter().filter(|claim| is_own(claim)).count();
        if own < SHARE_MIN {
            claims.shuffle(&mut rand::rng());
            return false;
        }
        claims.retain(is_own);
        nodes > 1
    }

    /// Lists the subjects of all dead letters, if the takeover is large enough to justify it. A node that writes a dead
    /// letter later finds that it has lost the record, and deletes the dead letter.
    async fn dead_subjects(&self, claims: usize) -> Result<Option<HashSet<String>>, RequestError> {
        if claims < LIST_DEAD_FROM {
            return Ok(None);
        }
        let mut subjects = HashSet::new();
        let visit = |head: Head| {
            subjects.insert(head.subject);
        };
        self.api.heads(&self.names.dead, None, visit).await?;
        Ok(Some(subjects))
    }

    /// Replaces a record of another node by one of this node, and returns how many deliveries are added here; `None` when the record is
    /// not there.
    async fn claim(
        &self,
        claim: &TakeoverCandidate,
        dead: Option<&HashSet<String>>,
    ) -> Result<Option<usize>, RequestError> {
        let TakeoverCandidate { key, head, action } = claim;
        let held = &self.names.held;
        let TakeoverAction::Waits { has_died } = *action else {
            self.api.delete(held, head.sequence).await?;
            return Ok(Some(0));
        };
        let Some(stored) = self.api.get(held, head.sequence).await? else {
            return Ok(None);
        };
        let Ok(Record::Put(put)) = Record::read(&stored.body) else {
            tracing::error!(
                subject = head.subject,
                sequence = head.sequence,
                "a record of the queue cannot be read: another version or program wrote it; it stays until someone deletes it"
            );
            return Ok(Some(0));
        };
        let rows = self
            .rows_left(&put, has_died && !head.stores_starts, dead)
            .await?;
        if rows.is_empty() {
            self.api.delete(held, head.sequence).await?;
            return Ok(Some(0));
        }
        self.give_up(*key).await;
        let put = put.only(rows);
        let ids = put.deliveries.iter().map(|row| row.id.0);
        let batch = Arc::new(Batch::new(*key, ids, Place::Nowhere));
        let mut kept = batch.kept.lock().await;
        let body = Record::Put(put).write();
        fault_point!("jetstream.takeover.before_put");
        let result = self
            .replace(&batch, &self.session, head.sequence, body.clone().into())
            .await?;
        let (Fenced::Done(sequence), Ok(Record::Put(put))) = (result, Record::read(&body)) else {
            return Ok(None);
        };
        kept.place = Place::At(sequence);
        fault_point!("jetstream.takeover.put");
        let has_duplicates = {
            let mut held = self.held.lock();
            held.batches.insert(*key, Arc::clone(&batch));
            let has_duplicates = held.insert_read(&batch, &put, has_died, self.clock.now());
            self.meters.update(&mut held);
            has_duplicates
        };
        drop(kept);
        self.changed.notify_one();
        if has_duplicates {
            // If this is not written in time, the deliveries are repeated after this node has ended.
            let _ = timeout_at(self.api.deadline(), self.persist_until_done(&batch)).await;
        }
        Ok(Some(put.deliveries.len()))
    }

    /// Drops a stale local batch with this key. Waits for any task that is writing it, which must not mistake the new
    /// record for the old one.
    async fn give_up(&self, key: BatchKey) {
        let stale = self.held.lock().batches.get(&key).cloned();
        if let Some(stale) = stale {
            stale.kept.lock().await.place = Place::Lost;
            self.drop_lost_batch(&stale, NewOwner::OtherNode);
        }
    }

    /// Filters out deliveries that are already dead letters, since the holder may have died before removing them. Due
    /// deliveries are charged an attempt if the holder may have started them without storing it.
    async fn rows_left(
        &self,
        put: &Put<'_>,
        is_unstored: bool,
        dead: Option<&HashSet<String>>,
    ) -> Result<Vec<Row>, RequestError> {
        let now = self.clock.now();
        let mut rows = Vec::with_capacity(put.deliveries.len());
        for row in &put.deliveries {
            let may_be_dead =
                dead.is_none_or(|dead| dead.contains(&self.names.dlq_subject(row.id.0)));
            if may_be_dead && self.reclaim_dlq_entry(row.id.0).await? {
                continue;
            }
            rows.push(Row {
                attempts: row
                    .attempts
                    .saturating_add(u32::from(is_unstored && row.due <= now)),
                ..row.clone()
            });
        }
        Ok(rows)
    }
}
