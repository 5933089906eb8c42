//! Background tasks of each node for executions: following cancellations, and sweeping in turn with the other nodes. Also
//! reports how full the store is.

use std::sync::Arc;

use support::Pace;
use support::failure_log::FailureSummary;

use super::{CompletionNotifier, Error, Executions};
use crate::key_retention::{self, KeyEviction};

/// How the limits of delayed executions, groups and idempotency keys hold, for `hearth doctor`.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Capacity {
    /// The part of `executions.delayed_bytes_max` that is used. Below 80, no space is refused.
    pub delayed_percent: u64,
    /// The same for `executions.grouped_bytes_max`.
    pub grouped_percent: u64,
    /// The removals of keys that may still be within their window.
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

    /// Reads how the limits hold.
    ///
    /// # Errors
    /// The store's.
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
            Pace::Every(self.settings.sweep_interval),
            || self.sweep_if_due(notifier),
            |error, FailureSummary { seconds, .. }| {
                tracing::warn!(%error, seconds, "removing old executions failed");
            },
        )
        .await;
    }
}
