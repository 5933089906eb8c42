//! Runs application releases on this node, and cleans up the releases of nodes that have stopped.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use accounts::{Accounts, Caller};
use catalog::Error;
use futures_util::FutureExt;
use protocol::application::{ReleaseId, ReleasePlan};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::audit::{self, OpenReleases};
use crate::node_verifier::NodeVerifier;
use crate::{Deploy, Node, ReleaseRequest, Releases};

const SWEEP_INTERVAL: Duration = Duration::from_secs(3);

/// The number of sweeps between checks of retained functions. A deletion takes two checks, which are further apart than
/// the default `session_timeout` of a shared queue.
const RETAINED_EVERY: u32 = 5;

/// Runs releases on a node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Runner {
    pub releases: Releases,
    pub node: Arc<dyn Node>,
    /// Has the audit log, which records how each release ends.
    pub accounts: Option<Accounts>,
    /// Runs the releases. A node that shuts down waits for them.
    pub tasks: TaskTracker,
    /// Cancelled when the node shuts down, which stops the retries of checks.
    pub closing: CancellationToken,
}

impl Runner {
    /// Starts a release with the rights of `caller`. Until the application is claimed, dropping the future cancels the
    /// release and leaves no work behind. After that, it continues in a task.
    ///
    /// # Errors
    /// Fails like [`Releases::begin`].
    pub async fn start(
        &self,
        caller: &Caller,
        request: ReleaseRequest,
    ) -> Result<ReleasePlan, Error> {
        let releases = self.releases.on_behalf_of(caller);
        let (plan, deploy) = releases.begin(&request).boxed().await?;
        if let Some((deploy, release)) = deploy.zip(plan.release.as_ref()) {
            let id = ReleaseId {
                space: request.space.clone(),
                application: request.name,
                number: release.number,
            };
            let job = run(NodeVerifier::new(self.clone()), deploy, id);
            self.tasks.spawn(job.boxed());
        }
        Ok(plan)
    }

    /// Cleans up releases and deletions whose lease has expired, and deletes retained functions that are no longer
    /// needed. Runs until dropped, and only contacts the store if there is such work.
    pub async fn sweep(self) {
        let releases = &self.releases;
        let mut open = OpenReleases::default();
        let mut failed_recoveries = FailureLog::default();
        let mut failed_deletions = FailureLog::default();
        let mut unused = BTreeMap::new();
        for round in (0..RETAINED_EVERY).cycle() {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            for (space, name) in releases.claimed_applications() {
                open.add(&self, &space, &name).boxed().await;
                let recovered = releases.recover_application(space.as_str(), name.as_str());
                if let Err(error) = recovered.boxed().await
                    && let Some(FailureSummary { times, .. }) =
                        failed_recoveries.record(Instant::now())
                {
                    tracing::warn!(%space, application = %name, %error, times, "claim of application not checked or not ended, retrying");
                }
            }
            open.record_ended(&self).boxed().await;
            if round > 0 {
                continue;
            }
            let mut unused_before = std::mem::take(&mut unused);
            for place in releases.applications_with_retained() {
                let before = unused_before.remove(&place).unwrap_or_default();
                let (space, name) = &place;
                let deleted = releases.delete_retained(space, name, &before).boxed().await;
                if let Err(error) = &deleted
                    && let Some(FailureSummary { times, .. }) =
                        failed_deletions.record(Instant::now())
                {
                    tracing::warn!(%space, application = %name, %error, times, "function of an earlier release not deleted, retrying");
                }
                unused.insert(place, deleted.unwrap_or_default());
            }
        }
    }
}

async fn run(verifier: NodeVerifier, deploy: Deploy, id: ReleaseId) {
    if let Err(error) = deploy.run(&verifier).boxed().await {
        tracing::warn!(space = %id.space, application = %id.application, %error, "end of release not stored; a sweep or a rollback ends it");
    }
    audit::record_end(&verifier.runner, &id).boxed().await;
}
