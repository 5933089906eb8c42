//! Lists the destination between backups, so that `hearth doctor` reports its failure before a backup or a restore needs it.

use std::pin::pin;
use std::time::Duration;

use support::failure_log::{FailureLog, FailureSummary};
use support::maintenance::{Task, TaskStatus};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Backups;
use crate::Error;
use crate::location::Location;

const INTERVAL: Duration = Duration::from_secs(45);
/// The pause after a failure, and how long a listing may take before it counts as one.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl Backups {
    /// Probes the scheduled destination, which is `None` without a schedule. Returns when the sender is dropped.
    pub(super) async fn probe_periodically(
        &self,
        mut destination: watch::Receiver<Option<String>>,
    ) {
        loop {
            let current = destination.borrow_and_update().clone();
            let changed = match current {
                Some(current) => tokio::select! {
                    never = probe_forever(|| self.list_destination(&current)) => match never {},
                    changed = destination.changed() => changed,
                },
                None => destination.changed().await,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    async fn list_destination(&self, destination: &str) -> Result<(), Error> {
        let location = Location::parse("destination", destination, &self.0.s3)?;
        location.list().await.map(drop)
    }
}

async fn probe_forever<F: Future<Output = Result<(), Error>>>(list: impl Fn() -> F) -> ! {
    let status = TaskStatus::new(Task::BackupProbe);
    let mut failures = FailureLog::default();
    let mut pause = INTERVAL;
    loop {
        sleep(pause).await;
        // A hung mount blocks a thread for each listing, so wait for this one instead of starting another.
        let mut listing = pin!(list());
        let result = loop {
            match timeout(RETRY_INTERVAL, &mut listing).await {
                Ok(result) => break result,
                Err(_) => status.fail("it does not respond"),
            }
        };
        status.observe(&result);
        pause = if result.is_ok() {
            INTERVAL
        } else {
            RETRY_INTERVAL
        };
        if let Some((error, FailureSummary { times, seconds })) = failures.observe(result) {
            tracing::warn!(%error, times, seconds, "backup destination unavailable, retrying");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use support::maintenance::failing_tasks;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failed_and_hung_listings_are_reported_until_one_succeeds() {
        let listings = Cell::new(0);
        let list = || {
            let number = listings.replace(listings.get() + 1);
            async move {
                if number < 2 {
                    return Err(Error::Unavailable("not connected".to_owned()));
                }
                sleep(Duration::from_mins(10)).await;
                Ok(())
            }
        };
        let mut probing = pin!(probe_forever(list));
        // The listings begin after 45, 55 and 65 s.
        for (seconds, expected) in [
            (44, None),
            (12, Some("not connected")),
            (600, Some("does not respond")),
            (10, None),
        ] {
            timeout(Duration::from_secs(seconds), &mut probing)
                .await
                .unwrap_err();
            let failing = failing_tasks()
                .into_iter()
                .find(|failing| failing.task == Task::BackupProbe);
            assert_eq!(failing.is_some(), expected.is_some(), "{failing:?}");
            assert!(
                failing
                    .zip(expected)
                    .is_none_or(|(failing, text)| failing.error.contains(text))
            );
        }
        assert_eq!(listings.get(), 3);
    }
}
