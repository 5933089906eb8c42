//! Writes the pending entries of the audit log, and keeps the log within its limits.

use std::time::Duration;

use protocol::retention;
use store::retry::OUTAGE_BACKOFF;
use store::{Entry, Transaction, Write};
use support::failure_log::{FailureLog, FailureSummary};
use support::with_jitter;
use tokio::time::{self, Instant};
use tokio_util::sync::CancellationToken;

use super::{AuditLog, entry, parse, with_ids};
use crate::Error;
use crate::accounts::value;

/// How long an entry waits for others to join its batch.
const BATCH_DELAY: Duration = Duration::from_millis(200);

/// Writes per transaction, below etcd's limit of 128.
const BATCH_LEN: usize = 100;

/// How long a reader, or a node that stops, waits for the pending entries to be stored.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// How often expired entries are deleted. Readers skip them in the meantime.
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);

impl AuditLog {
    /// Stores entries until `stop` is cancelled, then flushes once more.
    pub(crate) async fn run(self, stop: CancellationToken) {
        stop.run_until_cancelled(self.maintain()).await;
        self.try_flush().await;
        let entries = self.0.pending.lock().entries.len();
        if entries > 0 {
            tracing::warn!(
                entries,
                "audit entries lost: the config store did not take them"
            );
        }
    }

    /// Flushes with a timeout. Entries that were not stored stay pending.
    pub(super) async fn try_flush(&self) {
        let _ = time::timeout(FLUSH_TIMEOUT, self.flush()).await;
    }

    async fn maintain(&self) {
        let mut failures = FailureLog::default();
        let mut backoff = OUTAGE_BACKOFF;
        let mut expiry_at = Instant::now() + with_jitter(EXPIRY_INTERVAL);
        loop {
            let _ = time::timeout_at(expiry_at, self.0.has_pending.notified()).await;
            time::sleep(BATCH_DELAY).await;
            let is_expiry_due = Instant::now() >= expiry_at;
            if is_expiry_due {
                expiry_at = Instant::now() + with_jitter(EXPIRY_INTERVAL);
            }
            let Err(error) = self.flush_and_trim(is_expiry_due).await else {
                failures.reset(Instant::now());
                backoff.reset();
                continue;
            };
            if let Some(FailureSummary { times, seconds }) = failures.record(Instant::now()) {
                tracing::warn!(%error, times, seconds, "cannot write the audit log, retrying");
            }
            backoff.sleep().await;
            self.0.has_pending.notify_one();
        }
    }

    async fn flush_and_trim(&self, is_expiry_due: bool) -> Result<(), Error> {
        self.flush().await?;
        if is_expiry_due || self.0.store.count(entry::PREFIX).await? > self.0.entries_max {
            self.trim().await?;
        }
        Ok(())
    }

    /// Stores the pending entries. Each stays pending until the store confirms it; repeating a write is harmless.
    pub(super) async fn flush(&self) -> Result<(), Error> {
        let _permit = self.0.writing.acquire().await;
        let ids: Vec<u128> = self.0.pending.lock().entries.keys().copied().collect();
        for batch in ids.chunks(BATCH_LEN) {
            self.commit(self.pending_writes(batch)?).await?;
            let mut pending = self.0.pending.lock();
            for id in batch {
                pending.remove(*id);
            }
        }
        Ok(())
    }

    fn pending_writes(&self, ids: &[u128]) -> Result<Vec<Write>, Error> {
        let pending = self.0.pending.lock();
        let entries = ids.iter().filter_map(|id| pending.entries.get(id));
        entries
            .map(|(key, entry)| Ok(Write::Put(key.clone(), value(entry)?)))
            .collect()
    }

    /// Deletes expired and excess entries. Nodes that trim concurrently choose the same ones.
    pub(super) async fn trim(&self) -> Result<(), Error> {
        let stored = self.read_all().await?;
        let keys = surplus_keys(stored, self.retention_cutoff_id(), self.0.entries_max);
        for batch in keys.chunks(BATCH_LEN) {
            let writes = batch.iter().cloned().map(Write::Delete).collect();
            self.commit(writes).await?;
        }
        Ok(())
    }

    async fn commit(&self, writes: Vec<Write>) -> Result<(), Error> {
        if !writes.is_empty() {
            let transaction = Transaction {
                preconditions: Vec::new(),
                writes,
            };
            self.0.store.commit(transaction).await?;
        }
        Ok(())
    }
}

fn surplus_keys(stored: Vec<Entry>, retention_cutoff_id: u128, entries_max: usize) -> Vec<String> {
    let (mut kept, expired): (Vec<_>, Vec<_>) =
        with_ids(stored).partition(|(id, _)| *id >= retention_cutoff_id);
    let mut keys: Vec<_> = expired.into_iter().map(|(_, stored)| stored.key).collect();
    if kept.len() + keys.len() > entries_max {
        kept.sort_unstable_by_key(|(id, _)| *id);
        let shared = kept.into_iter().map(|(_, stored)| {
            let share = parse(&stored).map(|entry| entry.share(&stored.key));
            (share.unwrap_or_default(), stored.key, 0)
        });
        // A tenth is freed, so that a full log is not read again after each batch.
        keys.extend(retention::excess(
            shared,
            entries_max - entries_max / 10,
            u64::MAX,
        ));
    }
    keys
}
