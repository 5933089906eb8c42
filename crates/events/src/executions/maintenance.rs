//! Background tasks of each node for executions: following cancellations, and sweeping in turn with the other nodes.

use std::sync::Arc;

use config::store::{Change, Follower, WatchEvent};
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
        let (listing, mut follower) = Follower::start(&self.store, CANCELLED).await;
        self.on_cancellations(WatchEvent::Reset(listing));
        loop {
            for event in follower.next().await {
                self.on_cancellations(event);
            }
        }
    }

    fn on_cancellations(&self, event: WatchEvent) {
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

    fn cancel_local_run(&self, key: &str) {
        let id = key.strip_prefix(CANCELLED).map(str::parse);
        if let Some(Ok(id)) = id {
            self.recent.forget(id);
            self.running.lock().cancel(id);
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
