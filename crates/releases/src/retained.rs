//! Retains the parts of old releases that workflows need, and deletes their functions once they are unused.

use std::collections::BTreeSet;

use catalog::Error;
use protocol::application::Application;
use protocol::workflow::{release_prefix, resumable_prefix, resumable_until};
use protocol::{ApplicationName, Function, Space};
use support::clock::now_ms;

use crate::Releases;
use crate::plan::Ownership;

/// The maximum number of versions that an application retains for workflows, which keeps its record within 1 MiB.
/// Workflows from even older releases call the live release.
const HELD_VERSIONS_MAX: usize = 6000;

impl Releases {
    /// Lists the applications that retain functions from old releases, according to this node's registry.
    pub fn applications_with_retained(&self) -> Vec<(Space, ApplicationName)> {
        let registry = self.catalog.registry().load();
        let all = registry
            .table::<Application>()
            .iter()
            .map(|stored| &stored.record);
        let retaining = all
            .filter(|application| !application.retained.is_empty() && application.claim.is_none());
        retaining
            .map(|application| (application.space.clone(), application.name.clone()))
            .collect()
    }

    /// Deletes at most one retained function that is no longer needed.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn delete_retained(
        &self,
        space: &Space,
        name: &ApplicationName,
    ) -> Result<(), Error> {
        let owners = Ownership::read(&self.catalog, (space, name), false).await?;
        let application = &owners.application;
        let held = self.held_releases(application).await?;
        for id in application
            .retained
            .iter()
            .filter(|_| application.claim.is_none())
        {
            let (staged, staging) = self.catalog.stage();
            // An older node that does not know `retained` leaves a function in that list when it redeploys it.
            if !application.functions.contains_key(id)
                && (is_held(application, &held, id.as_str())
                    || staged
                        .delete_if_present::<Function>(space.as_str(), id.as_str())
                        .await
                        .is_err())
            {
                continue;
            }
            let mut next = application.clone();
            let mut change = self.check_size(staging.transaction())?;
            next.retained.remove(id);
            owners.store(&next, &mut change);
            return self.catalog.commit(change).await.map(drop);
        }
        Ok(())
    }

    /// The releases that still have running workflows.
    pub(crate) async fn held_releases(
        &self,
        application: &Application,
    ) -> Result<BTreeSet<u64>, Error> {
        let mut held = BTreeSet::new();
        let mut count = 0;
        for (number, versions) in application.releases.iter().rev() {
            let prefix = release_prefix(&application.release_id(*number));
            if count < HELD_VERSIONS_MAX && self.catalog.has_workflows(&prefix).await? {
                held.insert(*number);
                count += versions.len();
            }
        }
        Ok(held)
    }

    /// The releases to keep so that failed workflows can resume, within the part of the limit that `held` leaves
    /// unused.
    pub(crate) async fn resumable_releases(
        &self,
        application: &Application,
        held: &BTreeSet<u64>,
    ) -> Result<BTreeSet<u64>, Error> {
        let of_held = held
            .iter()
            .filter_map(|number| application.releases.get(number));
        let mut count: usize = of_held.map(|versions| versions.len()).sum();
        let mut resumable = BTreeSet::new();
        for (number, versions) in application.releases.iter().rev() {
            if count >= HELD_VERSIONS_MAX || held.contains(number) {
                continue;
            }
            let release = application.release_id(*number);
            let prefix = resumable_prefix(&release);
            let after = resumable_until(&release, now_ms());
            let first = self
                .catalog
                .store()
                .list_page(&prefix, Some(&after), 1)
                .await?;
            if !first.is_empty() {
                resumable.insert(*number);
                count += versions.len();
            }
        }
        Ok(resumable)
    }
}

/// Whether a workflow of one of these releases may still call a function.
pub(crate) fn is_held(application: &Application, held: &BTreeSet<u64>, id: &str) -> bool {
    held.iter()
        .any(|number| application.version_in(*number, id).is_some())
}
