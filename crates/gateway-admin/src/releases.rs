//! Runs application releases on this node, and cleans up the releases of nodes that have stopped.

mod audit;
mod verify;

use std::sync::Arc;
use std::time::Duration;

use accounts::Caller;
use boxed_async::boxed_async;
use futures_util::FutureExt;
use gateway_core::{Error, GatewayState};
use protocol::application::{ReleaseId, ReleasePlan};
use protocol::{FunctionId, Space};
use releases::{Deploy, ReleaseRequest};

use self::audit::OpenReleases;
pub use self::audit::audit_name;
use self::verify::NodeVerifier;

const SWEEP_INTERVAL: Duration = Duration::from_secs(3);

/// How long a change waits for the size of a backlog, which only words a warning.
const COUNT_TIME_MAX: Duration = Duration::from_secs(2);

/// The number of sweeps between checks of retained functions.
const RETAINED_EVERY: u32 = 10;

/// Cleans up releases and deletions whose lease has expired, and deletes retained functions that are no longer needed.
/// Runs until dropped, and only contacts the store if there is such work.
#[boxed_async]
pub async fn sweep(shared: Arc<GatewayState>) {
    let mut open = OpenReleases::default();
    for round in (0..RETAINED_EVERY).cycle() {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        let releases = &shared.releases;
        for (space, name) in releases.claimed_applications() {
            open.add(&shared, &space, &name).boxed().await;
            let recovered = releases.recover_application(space.as_str(), name.as_str());
            if let Err(error) = recovered.boxed().await {
                tracing::debug!(%space, application = %name, %error, "claim of application not checked or not ended, retrying");
            }
        }
        open.record_ended(&shared).boxed().await;
        if round > 0 {
            continue;
        }
        for (space, name) in releases.applications_with_retained() {
            if let Err(error) = releases.delete_retained(&space, &name).boxed().await {
                tracing::debug!(%space, application = %name, %error, "function of an earlier release not deleted, retrying");
            }
        }
    }
}

/// Starts a release with the rights of `caller`. Until the application is claimed, a client disconnect cancels the
/// release and leaves no work behind. After that, it continues in a task.
pub(crate) async fn start(
    shared: &Arc<GatewayState>,
    caller: &Caller,
    request: ReleaseRequest,
) -> Result<ReleasePlan, Error> {
    let releases = shared.releases.on_behalf_of(caller);
    let (mut plan, deploy) = releases.begin(&request).boxed().await?;
    if let Some((deploy, release)) = deploy.zip(plan.release.as_ref()) {
        let id = ReleaseId {
            space: request.space.clone(),
            application: request.name,
            number: release.number,
        };
        let job = run(NodeVerifier(Arc::clone(shared)), deploy, id);
        shared.tasks.spawn(job.boxed());
    }
    for id in &plan.lifted_group_limits {
        let warning = lifted_limit_warning(shared, &request.space, id).boxed();
        plan.warnings.extend(warning.await);
    }
    Ok(plan)
}

/// The warning for a change that lifts a function's limit per group, unless its groups have no backlog.
pub(crate) async fn lifted_limit_warning(
    shared: &GatewayState,
    space: &Space,
    id: &FunctionId,
) -> Option<String> {
    let counting = shared.emitter.group_backlog(space, id);
    let waiting = match tokio::time::timeout(COUNT_TIME_MAX, counting).await {
        Ok(Ok(0)) => return None,
        Ok(Ok(count)) => count.to_string(),
        Ok(Err(_)) | Err(_) => "could not be counted".to_owned(),
    };
    Some(format!(
        "this change lifts delivery.concurrentPerGroup of function {id}, so the work that waits in its groups ({waiting}) will run concurrently and out of order"
    ))
}

async fn run(verifier: NodeVerifier, deploy: Deploy, id: ReleaseId) {
    if let Err(error) = deploy.run(&verifier).boxed().await {
        tracing::warn!(space = %id.space, application = %id.application, %error, "end of release not stored; a sweep or a rollback ends it");
    }
    audit::record_end(&verifier.0, &id).boxed().await;
}
