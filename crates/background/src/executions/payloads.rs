//! Retains the payloads of failed jobs until they are retried or deleted, or their retention period is over.
//!
//! `payloads/<space>/<id>` is a manifest, and `payload-parts/<space>/<id>/<number>` holds the queued bytes in parts
//! that fit an etcd request. The manifest is written first and deleted last, so no part is orphaned. Empty keys in
//! `parked/failed/` count the storage of each function.
//!
//! A large payload stays in the blob store, and the parts hold only its reference.
//!
//! If a function has used up its share, the job still fails, but only the manifest is stored. Its delivery stays in the
//! queue with the payload, and tries to store it at each lease. The job cannot run again, because it has finished.

use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use protocol::destination::Content;
use protocol::execution::Status;
use protocol::time::duration_ms;
use protocol::{Execution, ExecutionId, FunctionId, Space};
use serde::{Deserialize, Serialize};
use store::{
    Entry, Error as StoreError, Precondition, Revision, Transaction, Write, unless_conflict,
};

use super::submit::QueuedInvocation;
use super::{
    Error, Executions, PAGE, Record, concurrent_change, delivery_id, not_found, now_ms,
    removal_mark,
};
use crate::content;
use crate::parked::{self, Parked, Reservation};

pub(super) const PAYLOADS: &str = "payloads/";
const PARTS: &str = "payload-parts/";

/// The area of `parked.rs` that counts failed jobs.
pub(super) const FAILED_AREA: &str = "failed";
const USAGE: &str = "parked/failed/";

/// The first and the longest pause between attempts to move a payload from the queue to the store.
const QUEUED_PAUSE_MIN: Duration = Duration::from_secs(5);
const QUEUED_PAUSE_MAX: Duration = Duration::from_mins(5);

const PART_BYTES: usize = 512 << 10;
const USAGE_KEYS_PER_COMMIT: usize = 64;
const LIST_PAGE: usize = 5_000;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PayloadManifest {
    space: Space,
    id: ExecutionId,
    bytes: u64,
    parts: usize,
    kept_at_ms: u64,
    /// The function, and the bytes that count towards its share. Earlier versions did not count them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    charge: Option<(FunctionId, usize)>,
    /// Whether the parts have not been stored yet, so that only the queue has the payload.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_queued: bool,
}

impl Executions {
    /// Returns the full payload of a failed or expired execution, if it is still retained. For an unfinished execution
    /// with a failed attempt, returns the beginning of its payload.
    ///
    /// # Errors
    /// Returns [`Error::Store`].
    pub async fn payload(&self, execution: &Execution) -> Result<Option<Content>, Error> {
        if !execution.status.is_end() && execution.attempts_made > 0 {
            let stored = self.read(&execution.space, execution.id).await?;
            let input = stored.and_then(|stored| stored.record.input);
            return Ok(input.map(|input| input.to_content()));
        }
        let Some(kept) = self.read_payload(execution).await? else {
            return Ok(None);
        };
        Ok(Some(match self.payload_of(&kept).await {
            Ok(payload) => content::payload(&payload, &kept.content_type, usize::MAX),
            // The job itself must stay readable while the nodes with its payload are down.
            Err(_) => Content {
                url: Some(content::payload_path(&execution.space, execution.id)),
                ..kept.into_excerpt().to_content()
            },
        }))
    }

    pub(super) async fn read_payload(
        &self,
        execution: &Execution,
    ) -> Result<Option<QueuedInvocation>, StoreError> {
        if !matches!(execution.status, Status::Failed | Status::Expired) {
            return Ok(None);
        }
        let Some((kept, _)) = self.read_manifest(&execution.space, execution.id).await? else {
            return Ok(None);
        };
        let mut queued = Vec::new();
        for key in kept.part_keys() {
            let Some(part) = self.store.get(&key).await? else {
                return Ok(None);
            };
            queued.extend_from_slice(&part.value);
        }
        let report = |error: &_| store::report_damage(&key(&kept.space, kept.id), error);
        Ok(rmp_serde::from_slice(&queued).inspect_err(report).ok())
    }

    /// Stores the payload of a job that is about to fail, and that no queue holds.
    ///
    /// # Errors
    /// Also fails if its function has used up its share. The job must then stay as it is.
    pub(crate) async fn store_payload(
        &self,
        space: &Space,
        id: ExecutionId,
        fencing_token: u32,
        queued: &Bytes,
    ) -> Result<(), Error> {
        let Some((kept, at)) = self
            .payload_to_store(space, id, fencing_token, queued)
            .await?
        else {
            return Ok(());
        };
        if self.reserve_payload(&kept).await? {
            return self.write_payload(kept, at, queued).await;
        }
        let why = "the storage for failed jobs is full (executions.payloads_bytes_max): free it with \
                   `hearth execution retry` or `hearth execution delete`";
        Err(super::overloaded(why).into())
    }

    /// Moves the payload of a job that has failed, or is about to, from its delivery to the store. If there is no
    /// storage for it, the delivery must stay queued, and this returns the pause before the next try.
    pub(crate) async fn move_payload(
        &self,
        space: &Space,
        id: ExecutionId,
        fencing_token: u32,
        queued: &Bytes,
    ) -> Result<Option<Duration>, Error> {
        let Some((kept, at)) = self
            .payload_to_store(space, id, fencing_token, queued)
            .await?
        else {
            return Ok(None);
        };
        if self.reserve_payload(&kept).await? {
            self.write_payload(kept, at, queued).await?;
            return Ok(None);
        }
        if at == Precondition::Absent {
            self.commit_at(&kept, at, vec![kept.put()]).await?;
        }
        let waited = Duration::from_millis(now_ms().saturating_sub(kept.kept_at_ms));
        Ok(Some((waited / 4).clamp(QUEUED_PAUSE_MIN, QUEUED_PAUSE_MAX)))
    }

    /// Asks the queue that holds a failed job's payload to store it now. Returns `false` if no queue holds it.
    pub(super) async fn request_payload(&self, record: &Record) -> Result<bool, StoreError> {
        let execution = &record.execution;
        let kept = self.read_manifest(&execution.space, execution.id).await?;
        let is_queued = kept.is_some_and(|(kept, _)| kept.is_queued);
        if is_queued {
            let request = unconditional(vec![record.wakeup(now_ms())]);
            self.commits.commit(request).await?;
        }
        Ok(is_queued)
    }

    /// Deletes a failed or expired job with its payload. Its idempotency key stays, and remembers the status.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`], [`Error::NotDeletable`] or [`Error::Store`].
    pub async fn delete_failed(&self, space: &Space, id: ExecutionId) -> Result<(), Error> {
        let stored = self.read(space, id).await?;
        let record = stored.ok_or_else(|| not_found(space, id))?.record;
        let status = record.execution.status;
        if !matches!(status, Status::Failed | Status::Expired) {
            let why = format!("its status is {status}, expected failed or expired");
            return Err(Error::NotDeletable { id, why });
        }
        self.keep_status_in_key(&record).await?;
        let delivery = delivery_id(id, record.fencing_token);
        let mut writes = record.into_deletions();
        if let Some((kept, _)) = self.read_manifest(space, id).await? {
            self.remove_payload(&kept).await?;
            writes.extend(kept.is_queued.then(|| removal_mark(delivery)));
        }
        self.commits.commit(unconditional(writes)).await?;
        self.recent.forget(id);
        Ok(())
    }

    /// Frees the storage of a job whose retry now has the payload.
    pub(super) async fn release_payload(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<(), StoreError> {
        match self.read_manifest(space, id).await? {
            Some((kept, _)) => self.remove_payload(&kept).await,
            None => Ok(()),
        }
    }

    /// Deletes the payloads that have expired. Returns the executions whose payloads remain.
    pub(super) async fn trim_payloads(&self, now: u64) -> Result<HashSet<ExecutionId>, StoreError> {
        // A usage key is never written before its manifest, so these must be read first.
        let usage = self.list_all(USAGE).await?;
        let mut unused: HashSet<_> = usage.into_iter().map(|entry| entry.key).collect();
        let mut all = Vec::new();
        for entry in self.list_all(PAYLOADS).await? {
            all.extend(entry.decode::<PayloadManifest>());
        }
        for key in all.iter().flat_map(PayloadManifest::usage_keys) {
            unused.remove(&key);
        }
        // Earlier versions delete a payload without its usage keys.
        self.store
            .delete_in_batches(unused.into_iter().collect())
            .await?;
        let oldest_ms = now.saturating_sub(duration_ms(self.settings.keep_age_max));
        let (old, young): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|kept| kept.kept_at_ms < oldest_ms);
        for batch in old.chunks(PAGE) {
            try_join_all(batch.iter().map(|kept| self.remove_payload(kept))).await?;
        }
        Ok(young.iter().map(|kept| kept.id).collect())
    }

    /// Describes a payload that has yet to be stored, with the precondition for its manifest.
    async fn payload_to_store(
        &self,
        space: &Space,
        id: ExecutionId,
        fencing_token: u32,
        queued: &Bytes,
    ) -> Result<Option<(PayloadManifest, Precondition)>, Error> {
        if let Some((kept, revision)) = self.read_manifest(space, id).await? {
            return Ok(kept.is_queued.then_some((kept, Precondition::At(revision))));
        }
        let bytes_max = usize::try_from(self.settings.payloads_bytes_max.0).unwrap_or(usize::MAX);
        let len_max = self.settings.payloads_len_max;
        let record = self.change(space, id, Duration::ZERO, |_| None).await?;
        let is_kept =
            |record: &Record| record.is_open_for(fencing_token) && bytes_max > 0 && len_max > 0;
        let Some((record, _)) = record.filter(|(record, _)| is_kept(record)) else {
            return Ok(None);
        };
        let charged = (queued.len() + record.write().len()).max(bytes_max / len_max);
        let kept = PayloadManifest {
            space: space.clone(),
            id,
            bytes: queued.len() as u64,
            parts: queued.len().div_ceil(PART_BYTES),
            kept_at_ms: now_ms(),
            charge: Some((record.execution.function_id, charged)),
            is_queued: true,
        };
        Ok(Some((kept, Precondition::Absent)))
    }

    async fn reserve_payload(&self, kept: &PayloadManifest) -> Result<bool, StoreError> {
        let (function_id, bytes) = kept.charge.as_ref().map(|(id, bytes)| (id, *bytes)).unzip();
        let reservation = Reservation {
            space: &kept.space,
            function_id,
            bytes: parked::charge(bytes.unwrap_or(0)),
            bytes_max: self.settings.payloads_bytes_max.as_u64(),
        };
        let exceeded = self
            .failed_usage
            .reserve_without_recount(reservation)
            .await?;
        Ok(exceeded.is_none())
    }

    /// Writes the usage keys and the parts. The manifest says that the payload is queued until the last commit.
    async fn write_payload(
        &self,
        mut kept: PayloadManifest,
        mut at: Precondition,
        queued: &Bytes,
    ) -> Result<(), Error> {
        let mut usage_keys = kept.usage_keys().into_iter().peekable();
        let mut parts = kept.part_keys().zip(queued.chunks(PART_BYTES)).peekable();
        while kept.is_queued {
            let usage = usage_keys.by_ref().take(USAGE_KEYS_PER_COMMIT);
            let mut writes: Vec<_> = usage.map(|key| Write::Put(key, Bytes::new())).collect();
            writes.extend(
                parts
                    .next()
                    .map(|(key, part)| Write::Put(key, queued.slice_ref(part))),
            );
            kept.is_queued = usage_keys.peek().is_some() || parts.peek().is_some();
            writes.push(kept.put());
            at = Precondition::At(self.commit_at(&kept, at, writes).await?);
        }
        Ok(())
    }

    /// Commits unless the manifest has changed, for example because the job was deleted.
    async fn commit_at(
        &self,
        kept: &PayloadManifest,
        at: Precondition,
        writes: Vec<Write>,
    ) -> Result<Revision, Error> {
        let transaction = Transaction {
            preconditions: vec![(key(&kept.space, kept.id), at)],
            writes,
        };
        let revision = unless_conflict(self.commits.commit(transaction).await)?;
        Ok(revision.ok_or_else(concurrent_change)?)
    }

    async fn read_manifest(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<Option<(PayloadManifest, Revision)>, StoreError> {
        let entry = self.store.get(&key(space, id)).await?;
        Ok(entry.and_then(|entry| Some((entry.decode().ok()?, entry.revision))))
    }

    async fn remove_payload(&self, kept: &PayloadManifest) -> Result<(), StoreError> {
        let keys = kept.part_keys().chain(kept.usage_keys());
        let keys = keys.chain([key(&kept.space, kept.id)]);
        let writes: Vec<_> = keys.map(Write::Delete).collect();
        for writes in writes.chunks(PAGE / 2) {
            self.commits.commit(unconditional(writes.to_vec())).await?;
        }
        Ok(())
    }

    async fn list_all(&self, prefix: &str) -> Result<Vec<Entry>, StoreError> {
        let mut all = Vec::<Entry>::new();
        loop {
            let after = all.last().map(|last| last.key.as_str());
            let entries = self.store.list_page(prefix, after, LIST_PAGE).await?;
            let is_last = entries.len() < LIST_PAGE;
            all.extend(entries);
            if is_last {
                return Ok(all);
            }
        }
    }
}

impl PayloadManifest {
    fn put(&self) -> Write {
        let value = serde_json::to_vec(self).expect("a manifest can be serialized");
        Write::Put(key(&self.space, self.id), value.into())
    }

    fn usage_keys(&self) -> Vec<String> {
        self.charge
            .as_ref()
            .map_or_else(Vec::new, |(function_id, bytes)| {
                let counted = Parked::new(FAILED_AREA, (&self.space, function_id), self.id, *bytes);
                counted
                    .deletions()
                    .iter()
                    .map(|write| write.key().to_owned())
                    .collect()
            })
    }

    fn part_keys(&self) -> impl Iterator<Item = String> + use<> {
        let space = self.space.clone();
        let id = self.id;
        (0..self.parts).map(move |number| format!("{PARTS}{space}/{id}/{number}"))
    }
}

fn key(space: &Space, id: ExecutionId) -> String {
    format!("{PAYLOADS}{space}/{id}")
}

fn unconditional(writes: Vec<Write>) -> Transaction {
    let preconditions = Vec::new();
    Transaction {
        preconditions,
        writes,
    }
}
