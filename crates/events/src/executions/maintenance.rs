//! Background tasks of each node for executions: following cancellations, and sweeping in turn with the other nodes.

use std::sync::Arc;

use config::store::retry::{OUTAGE_BACKOFF, PAUSE_MAX};
use config::store::{Change, Watch, WatchEvent};
use support::failure_log::FailureLog;
use tokio::time::{Instant, MissedTickBehavior};

use super::{CANCELLED, CompletionNotifier, Executions};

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

    async fn follow_cancellations(&self) {
        loop {
            let mut watch = self.watch_cancellations().await;
            while let Some(event) = watch.recv().await {
                match event {
                    WatchEvent::Changes { changes, .. } => {
                        let put = changes
                            .iter()
                            .filter(|change| matches!(change, Change::Put(_)));
                        put.for_each(|change| self.cancel_local_run(change.key()));
                    }
                    WatchEvent::Reset(listing) => {
                        let entries = listing.entries.iter();
                        entries.for_each(|entry| self.cancel_local_run(&entry.key));
                    }
                }
            }
            // The watch ends only with the store, when the node shuts down.
            tokio::time::sleep(PAUSE_MAX).await;
        }
    }

    /// Opens a watch, after cancelling the local runs whose cancellation is already stored.
    async fn watch_cancellations(&self) -> Watch {
        let (mut failures, mut backoff) = (FailureLog::default(), OUTAGE_BACKOFF);
        loop {
            match self.store.list(CANCELLED).await {
                Ok(listing) => {
                    let entries = listing.entries.iter();
                    entries.for_each(|entry| self.cancel_local_run(&entry.key));
                    return self.store.watch(CANCELLED, listing.revision);
                }
                Err(error) => {
                    if let Some(due) = failures.record(Instant::now()) {
                        let seconds = due.seconds;
                        tracing::warn!(%error, seconds, "cannot watch cancelled executions: reading the config store failed");
                    }
                }
            }
            backoff.sleep().await;
        }
    }

    fn cancel_local_run(&self, key: &str) {
        let id = key.strip_prefix(CANCELLED).map(str::parse);
        if let Some(Ok(id)) = id {
            self.running().cancel(id);
        }
    }

    async fn sweep_periodically(&self, notifier: &dyn CompletionNotifier) {
        let mut ticks = tokio::time::interval(self.settings.sweep_interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut failures = FailureLog::default();
        loop {
            ticks.tick().await;
            match self.sweep_if_due(notifier).await {
                Ok(_) => {
                    failures.reset(Instant::now());
                }
                Err(error) => {
                    if let Some(due) = failures.record(Instant::now()) {
                        let seconds = due.seconds;
                        tracing::warn!(%error, seconds, "removing old executions failed");
                    }
                }
            }
        }
    }
}
