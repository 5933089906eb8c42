//! Retains the payloads of failed executions, so that they can be retried.
//!
//! `payloads/<space>/<id>` is a manifest, and `payload-parts/<space>/<id>/<number>` holds the queued bytes in parts
//! that fit an etcd request. The manifest is written first and deleted last, so no part is orphaned.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use protocol::destination::Content;
use protocol::execution::Status;
use protocol::time::duration_ms;
use protocol::{Execution, ExecutionId, Space, retention};
use serde::{Deserialize, Serialize};
use store::{Error as StoreError, Transaction, Write};

use super::submit::QueuedInvocation;
use super::{Error, Executions, PAGE, now_ms};
use crate::content;

pub(super) const PAYLOADS: &str = "payloads/";
const PARTS: &str = "payload-parts/";

const PART_BYTES: usize = 512 << 10;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PayloadManifest {
    space: Space,
    id: ExecutionId,
    bytes: u64,
    parts: usize,
    kept_at_ms: u64,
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
        let submitted = self.read_payload(execution).await?;
        Ok(submitted.map(|kept| content::payload(&kept.payload, &kept.content_type, usize::MAX)))
    }

    pub(super) async fn read_payload(
        &self,
        execution: &Execution,
    ) -> Result<Option<QueuedInvocation>, StoreError> {
        if !matches!(execution.status, Status::Failed | Status::Expired) {
            return Ok(None);
        }
        let entry = self.store.get(&key(&execution.space, execution.id)).await?;
        let Some(kept) = entry.and_then(|entry| entry.decode::<PayloadManifest>().ok()) else {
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

    /// Keeps the queued invocation of an execution that is about to fail, unless it has ended already.
    pub(crate) async fn store_payload(
        &self,
        space: &Space,
        id: ExecutionId,
        fencing_token: u32,
        queued: &Bytes,
    ) -> Result<(), Error> {
        let bytes = queued.len() as u64;
        let bytes_max = self.settings.payloads_bytes_max.as_u64();
        let record = self.change(space, id, Duration::ZERO, |_| None).await?;
        if bytes > bytes_max || !record.is_some_and(|(record, _)| record.is_open_for(fencing_token))
        {
            return Ok(());
        }
        let kept = PayloadManifest {
            space: space.clone(),
            id,
            bytes,
            parts: queued.len().div_ceil(PART_BYTES),
            kept_at_ms: now_ms(),
        };
        let description = serde_json::to_vec(&kept).expect("a description can be serialized");
        let mut writes = vec![Write::Put(key(space, id), description.into())];
        for (key, part) in kept.part_keys().zip(queued.chunks(PART_BYTES)) {
            writes.push(Write::Put(key, queued.slice_ref(part)));
            self.commits
                .commit(unconditional(std::mem::take(&mut writes)))
                .await?;
        }
        // Many large payloads must not fill the store before the next sweep.
        if self.untrimmed_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > bytes_max / 4 {
            self.trim_payloads(support::clock::retention_ms()).await?;
        }
        Ok(())
    }

    /// Deletes payloads that have expired or exceed the limits. Returns the executions whose payloads remain.
    pub(super) async fn trim_payloads(&self, now: u64) -> Result<HashSet<ExecutionId>, StoreError> {
        self.untrimmed_bytes.store(0, Ordering::Relaxed);
        let mut all = self.list_payloads().await?;
        all.sort_unstable_by_key(|kept| (kept.kept_at_ms, kept.id));
        let oldest_ms = now.saturating_sub(duration_ms(self.settings.keep_age_max));
        let (old, young) = all.split_at(all.partition_point(|kept| kept.kept_at_ms < oldest_ms));
        let sized = young.iter().map(|kept| (&kept.space, kept, kept.bytes));
        let len_max = self.settings.payloads_len_max;
        let bytes_max = self.settings.payloads_bytes_max.as_u64();
        let mut dropped = retention::excess(sized, len_max, bytes_max);
        metrics::counter!("hearth_execution_payloads_dropped_total")
            .increment(dropped.len() as u64);
        dropped.extend(old);
        for batch in dropped.chunks(PAGE) {
            try_join_all(batch.iter().map(|kept| self.remove_payload(kept))).await?;
        }
        let mut left: HashSet<_> = young.iter().map(|kept| kept.id).collect();
        for kept in dropped {
            left.remove(&kept.id);
        }
        Ok(left)
    }

    async fn remove_payload(&self, kept: &PayloadManifest) -> Result<(), StoreError> {
        let keys = kept.part_keys().chain([key(&kept.space, kept.id)]);
        let writes: Vec<_> = keys.map(Write::Delete).collect();
        for writes in writes.chunks(PAGE / 2) {
            self.commits.commit(unconditional(writes.to_vec())).await?;
        }
        Ok(())
    }

    async fn list_payloads(&self) -> Result<Vec<PayloadManifest>, StoreError> {
        let mut all = Vec::new();
        let mut after = None::<String>;
        loop {
            let entries = self
                .store
                .list_page(PAYLOADS, after.as_deref(), PAGE)
                .await?;
            all.extend(
                entries
                    .iter()
                    .filter_map(|entry| entry.decode::<PayloadManifest>().ok()),
            );
            match entries.last() {
                Some(last) if entries.len() == PAGE => after = Some(last.key.clone()),
                _ => return Ok(all),
            }
        }
    }
}

impl PayloadManifest {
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
