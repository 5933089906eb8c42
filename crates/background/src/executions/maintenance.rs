//! Runs a node's background tasks for executions: watching cancellations and sweeping. Also reports storage usage.

use std::collections::BTreeMap;
use std::sync::Arc;

use support::Pace;
use support::failure_log::FailureSummary;
use support::maintenance::Task;

use super::payloads::PAYLOADS;
use super::{BlobStorage, CompletionNotifier, Error, Executions};
use crate::key_retention::{OF_EVENTS, OF_EXECUTIONS};

/// The usage from which the largest space is looked for.
const LARGEST_FROM_PERCENT: u64 = 40;

/// The most spaces that are compared.
const SPACES_MAX: usize = 100;

/// Storage usage of delayed and failed jobs, groups, idempotency keys and blobs, for `hearth doctor`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Usage of `executions.delayed_bytes_max`. No space is rejected below 80%.
    pub delayed_percent: u64,
    /// Usage of `executions.grouped_bytes_max`.
    pub grouped_percent: u64,
    /// Usage of `executions.payloads_bytes_max`.
    pub failed: Usage,
    /// Usage of `executions.keys_max`.
    pub keys: Usage,
    /// Usage of `executions.blobs_bytes_max`, or of the lower limit that this node's disk allows.
    pub blobs: Usage,
}

/// The usage of a limit that all spaces share.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub percent: u64,
    /// The space that uses the most. It may be `None` while usage is low.
    pub largest_space: Option<String>,
}

impl Executions {
    /// Cancels local runs that another node ended, removes expired records, and sends notifications that a node left pending.
    /// Never returns.
    ///
    /// # Cancel safety
    /// Safe: another node, or the next start, completes the work.
    pub async fn run_maintenance(self, notifier: Arc<dyn CompletionNotifier>) {
        let sweeping = self.sweep_periodically(&*notifier);
        tokio::join!(self.follow_cancellations(), sweeping);
    }

    /// Reads the current storage usage.
    ///
    /// # Errors
    /// Returns [`Error::Store`].
    pub async fn capacity(&self) -> Result<Capacity, Error> {
        let used = self.delayed_usage.total().await?;
        let failed = self.failed_usage.total().await? * 100;
        let failed = failed.checked_div(self.settings.payloads_bytes_max.as_u64());
        let keys = self.key_quota.used_percent().await?;
        Ok(Capacity {
            delayed_percent: used * 100 / self.settings.delayed_bytes_max.as_u64(),
            grouped_percent: self.groups.used_percent().await?,
            failed: self.usage(failed.unwrap_or(0), &[PAYLOADS]).await?,
            keys: self
                .usage(keys, &[OF_EXECUTIONS.prefix, OF_EVENTS.prefix])
                .await?,
            blobs: self.blob_storage().map_or_default(BlobStorage::usage),
        })
    }

    /// Finds the space with the most keys under `<prefix><space>/`, if usage is high.
    async fn usage(&self, percent: u64, prefixes: &[&str]) -> Result<Usage, Error> {
        let mut lens = BTreeMap::<String, usize>::new();
        for prefix in prefixes {
            let mut after = None::<String>;
            while percent >= LARGEST_FROM_PERCENT
                && lens.len() < SPACES_MAX
                && let Some(first) = self
                    .store
                    .list_page(prefix, after.as_deref(), 1)
                    .await?
                    .pop()
            {
                let space = first.key.split('/').nth(1).unwrap_or_default();
                let of_space = format!("{prefix}{space}/");
                *lens.entry(space.to_owned()).or_default() += self.store.count(&of_space).await?;
                after = Some(format!("{of_space}~").max(first.key));
            }
        }
        let largest = lens.into_iter().max_by_key(|(_, len)| *len);
        Ok(Usage {
            percent,
            largest_space: largest.map(|(space, _)| space),
        })
    }

    async fn sweep_periodically(&self, notifier: &dyn CompletionNotifier) {
        support::periodic(
            Task::ExecutionSweep,
            Pace::Every(self.settings.sweep_interval),
            || {
                if let Some(storage) = self.blob_storage() {
                    storage.report();
                }
                self.sweep_if_due(notifier)
            },
            |error, FailureSummary { seconds, .. }| {
                tracing::warn!(%error, seconds, "removing old executions failed");
            },
        )
        .await;
    }
}
