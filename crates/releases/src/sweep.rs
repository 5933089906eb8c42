//! Cleans up after the releases of nodes that have stopped, and deletes retained functions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::FutureExt;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

use crate::ChangeService;
use crate::audit::OpenReleases;

const SWEEP_INTERVAL: Duration = Duration::from_secs(3);

/// The number of sweeps between checks of retained functions. A deletion takes two checks, which are further apart than
/// the default `session_timeout` of a shared queue.
const RETAINED_EVERY: u32 = 5;

/// Cleans up releases and deletions whose lease has expired, and deletes retained functions that are no longer
/// needed. Runs until dropped, and only contacts the store if there is such work.
pub async fn sweep(service: ChangeService) {
    let releases = &service.releases;
    let mut open = OpenReleases::default();
    let mut failed_recoveries = FailureLog::default();
    let mut failed_deletions = FailureLog::default();
    let mut unused = BTreeMap::new();
    for round in (0..RETAINED_EVERY).cycle() {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        for (space, name) in releases.claimed_applications() {
            open.add(&service, &space, &name).boxed().await;
            let recovered = releases.recover_application(space.as_str(), name.as_str());
            if let Err(error) = recovered.boxed().await
                && let Some(FailureSummary { times, .. }) = failed_recoveries.record(Instant::now())
            {
                tracing::warn!(%space, application = %name, %error, times, "claim of application not checked or not ended, retrying");
            }
        }
        open.record_ended(&service).boxed().await;
        if round > 0 {
            continue;
        }
        let mut unused_before = std::mem::take(&mut unused);
        for place in releases.applications_with_retained() {
            let before = unused_before.remove(&place).unwrap_or_default();
            let (space, name) = &place;
            let deleted = releases.delete_retained(space, name, &before).boxed().await;
            if let Err(error) = &deleted
                && let Some(FailureSummary { times, .. }) = failed_deletions.record(Instant::now())
            {
                tracing::warn!(%space, application = %name, %error, times, "function of an earlier release not deleted, retrying");
            }
            unused.insert(place, deleted.unwrap_or_default());
        }
    }
}
