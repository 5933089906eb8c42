//! Maintenance that every node runs: creates signing keys in time, logs the first admin's token, and deletes expired records.

use std::time::Duration;

use store::{Transaction, Write};
use support::clock::retention_ms;
use support::failure_log::{FailureLog, FailureSummary};
use support::maintenance::{Task, TaskStatus};
use tokio::time::Instant;

use crate::follow::SyncProgress;
use crate::login::are_failures_expired;
use crate::records::{login, session};
use crate::{Accounts, Error};

/// The pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Deletes per transaction, below etcd's limit of 128.
pub(crate) const DELETE_BATCH_LEN: usize = 100;

/// Runs the maintenance until it is dropped.
pub(crate) async fn run_maintenance(accounts: Accounts) {
    let mut progress = accounts.inner.sync_progress.subscribe();
    if progress.wait_for(SyncProgress::is_listed).await.is_err() {
        return;
    }
    let mut failures = FailureLog::default();
    let status = TaskStatus::new(Task::AccountSweep);
    let mut has_logged_token = false;
    let history = accounts.inner.store.history();
    let mut epoch = history.epoch();
    loop {
        let listings = progress.borrow().listings;
        // A restored or wiped store may lack the token that was logged.
        has_logged_token &= std::mem::replace(&mut epoch, history.epoch()) == epoch;
        let result = accounts.sweep(&mut has_logged_token).await;
        status.observe(&result);
        let pause = match result {
            Ok(()) => {
                failures.reset(Instant::now());
                accounts.sweep_pause()
            }
            Err(error) => {
                if let Some(FailureSummary { times, seconds }) = failures.record(Instant::now()) {
                    tracing::warn!(%error, times, seconds, "maintenance of signing keys and sessions failed, retrying");
                }
                RETRY_DELAY
            }
        };
        // A store that was listed again may be empty, and nobody can log in without a signing key.
        let listed_again = progress.wait_for(|progress| progress.listings != listings);
        let _ = tokio::time::timeout(pause, listed_again).await;
    }
}

impl Accounts {
    /// The pause until the next sweep: random, so that nodes that started together do not sweep together.
    fn sweep_pause(&self) -> Duration {
        // With the jitter, the mean is the interval.
        support::with_jitter(self.inner.settings.sweep_interval / 5 * 4)
    }

    async fn sweep(&self, has_logged_token: &mut bool) -> Result<(), Error> {
        self.maintain_signing_keys().await?;
        // Log a new token whenever the cluster loses its last admin.
        if self.has_no_admin() {
            if !*has_logged_token {
                self.log_one_time_token().await?;
            }
            *has_logged_token = true;
        } else {
            *has_logged_token = false;
        }
        let expired = self.expired_record_keys();
        for keys in expired.chunks(DELETE_BATCH_LEN) {
            let writes = keys.iter().cloned().map(Write::Delete).collect();
            self.commit(Transaction {
                preconditions: Vec::new(),
                writes,
            })
            .await?;
        }
        Ok(())
    }

    /// The keys of expired sessions, and of failed logins that are too old or too many.
    fn expired_record_keys(&self) -> Vec<String> {
        let replica = self.replica();
        let now = retention_ms();
        let settings = &self.inner.settings;
        let mut keys = Vec::new();
        for (user, sessions) in &replica.sessions {
            let expired = sessions.iter().filter(|(_, end)| now >= end.record.0);
            keys.extend(expired.map(|(id, _)| session::record_key(user, id)));
        }
        let (expired, mut recent): (Vec<_>, Vec<_>) = (replica.logins.iter())
            .partition(|(_, record)| are_failures_expired(settings, record, now));
        let surplus = recent.len().saturating_sub(settings.login_subjects_max);
        if surplus > 0 {
            recent.sort_by_key(|(_, record)| record.last_at_ms);
        }
        let subjects = expired.into_iter().chain(recent.into_iter().take(surplus));
        keys.extend(subjects.map(|(subject, _)| login::record_key(subject)));
        keys
    }
}
