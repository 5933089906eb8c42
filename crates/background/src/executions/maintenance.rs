//! Runs a node's background tasks for executions: watching cancellations and sweeping. Also reports storage usage.

use std::sync::Arc;

use support::Pace;
use support::failure_log::FailureSummary;
use support::maintenance::Task;

use super::{CompletionNotifier, Error, Executions};
use crate::key_retention::{self, KeyEviction};

/// Storage usage of delayed executions, groups and idempotency keys, for `hearth doctor`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// Usage of `executions.delayed_bytes_max`. No space is rejected below 80%.
    pub delayed_percent: u64,
    /// Usage of `executions.grouped_bytes_max`.
    pub grouped_percent: u64,
    /// Recent evictions of idempotency keys that had not expired.
    pub evictions: Vec<KeyEviction>,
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
        let evictions = key_retention::evictions(self.store(), &self.settings).await?;
        Ok(Capacity {
            delayed_percent: used * 100 / self.settings.delayed_bytes_max.as_u64(),
            grouped_percent: self.groups.used_percent().await?,
            evictions,
        })
    }

    async fn sweep_periodically(&self, notifier: &dyn CompletionNotifier) {
        support::periodic(
            Task::ExecutionSweep,
            Pace::Every(self.settings.sweep_interval),
            || self.sweep_if_due(notifier),
            |error, FailureSummary { seconds, .. }| {
                tracing::warn!(%error, seconds, "removing old executions failed");
            },
        )
        .await;
    }
}
