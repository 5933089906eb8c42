//! Records the outcome of releases in the audit log, even if their node has stopped.

use std::error::Error;
use std::time::Duration;

use protocol::application::{Application, ReleaseId, ReleaseStatus};
use protocol::{ApplicationName, Space};

use crate::ChangeService;

/// Retries are needed because a release can finish before its audit entry exists, or before its cancellation is stored.
const ATTEMPTS_MAX: usize = 5;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The releases that this node has seen in progress anywhere in the cluster.
#[derive(Default)]
pub(crate) struct OpenReleases(Vec<ReleaseId>);

impl OpenReleases {
    /// Adds the release that has claimed an application.
    pub(crate) async fn add(
        &mut self,
        service: &ChangeService,
        space: &Space,
        name: &ApplicationName,
    ) {
        let stored = service
            .releases
            .catalog
            .get::<Application>(space.as_str(), name.as_str());
        let number = stored
            .await
            .ok()
            .and_then(|stored| stored.record.deploying());
        let id = number.map(|number| ReleaseId {
            space: space.clone(),
            application: name.clone(),
            number,
        });
        let new = id.filter(|id| !self.0.contains(id));
        self.0.extend(new);
    }

    /// Records the outcome of finished releases and stops tracking them.
    pub(crate) async fn record_ended(&mut self, service: &ChangeService) {
        for id in std::mem::take(&mut self.0) {
            if matches!(
                try_record_end(service, &id).await,
                Ok(Progress::Running) | Err(_)
            ) {
                self.0.push(id);
            }
        }
    }
}

/// The `name` in the audit entry of a release.
pub fn audit_name(application: &str, number: u64) -> String {
    format!("{application} release {number}")
}

/// Records the end of a release that ran on this node.
pub(crate) async fn record_end(service: &ChangeService, id: &ReleaseId) {
    for _ in 0..ATTEMPTS_MAX {
        match try_record_end(service, id).await {
            Ok(Progress::Done) => return,
            Ok(Progress::Running | Progress::NoEntry) => tokio::time::sleep(RETRY_DELAY).await,
            Err(error) => {
                tracing::warn!(space = %id.space, application = %id.application, ?error, "end of release not added to the audit log");
                return;
            }
        }
    }
}

enum Progress {
    Running,
    NoEntry,
    Done,
}

async fn try_record_end(
    service: &ChangeService,
    id: &ReleaseId,
) -> Result<Progress, Box<dyn Error + Send + Sync>> {
    let Some(accounts) = &service.accounts else {
        return Ok(Progress::Done);
    };
    let space = id.space.as_str();
    let application = id.application.as_str();
    let release = match service.releases.get(space, application, id.number).await {
        Err(catalog::Error::NotFound { .. }) => return Ok(Progress::Done),
        release => release?,
    };
    if release.status == ReleaseStatus::Checking {
        return Ok(Progress::Running);
    }
    let name = audit_name(application, id.number);
    let error = release.error.as_deref();
    let has_entry = accounts.audit().record_end(&id.space, &name, error).await?;
    Ok(if has_entry {
        Progress::Done
    } else {
        Progress::NoEntry
    })
}
