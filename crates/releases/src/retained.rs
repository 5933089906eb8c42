//! Retains the parts of old releases that workflows and waiting work need, and deletes their functions once they are unused.

use std::collections::BTreeSet;

use catalog::Error;
use protocol::application::Application;
use protocol::workflow::{release_prefix, resumable_prefix, resumable_until};
use protocol::{ApplicationName, Function, FunctionId, Space};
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

    /// Returns the retained functions that are no longer needed, and deletes at most one that is also in `unused_before`.
    /// One look is not enough, because no queue reports the deliveries of a killed node until another takes them over.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn delete_retained(
        &self,
        space: &Space,
        name: &ApplicationName,
        unused_before: &BTreeSet<FunctionId>,
    ) -> Result<BTreeSet<FunctionId>, Error> {
        let owners = Ownership::read(&self.catalog, (space, name), false).await?;
        let application = &owners.application;
        let held = self
            .held_releases(application, &application.retained)
            .await?;
        let mut unused = application.retained.clone();
        // An older node that does not know `retained` leaves a function in that list when it redeploys it.
        unused.retain(|id| {
            application.claim.is_none()
                && (application.functions.contains_key(id)
                    || !is_held(application, &held, id.as_str()))
        });
        for id in unused.intersection(unused_before) {
            let (staged, staging) = self.catalog.stage();
            if !application.functions.contains_key(id)
                && staged
                    .delete_if_present::<Function>(space.as_str(), id.as_str())
                    .await
                    .is_err()
            {
                continue;
            }
            let mut next = application.clone();
            let mut change = self.check_size(staging.transaction())?;
            next.retained.remove(id);
            owners.store(&next, &mut change);
            self.catalog.commit(change).await?;
            break;
        }
        Ok(unused)
    }

    /// The releases that still have running workflows, or that were the last with a `removed` function for which work waits.
    pub(crate) async fn held_releases(
        &self,
        application: &Application,
        removed: &BTreeSet<FunctionId>,
    ) -> Result<BTreeSet<u64>, Error> {
        let removed = Vec::from_iter(removed.iter().cloned());
        let work = self.waiting_work(&application.space, &removed).await;
        let awaited: BTreeSet<u64> = removed
            .iter()
            .filter(|id| work.may_exist_for(id))
            .filter_map(|id| application.last_release_with(id.as_str()))
            .collect();
        let mut held = BTreeSet::new();
        let mut count = 0;
        for (number, versions) in application.releases.iter().rev() {
            let prefix = release_prefix(&application.release_id(*number));
            if count < HELD_VERSIONS_MAX
                && (awaited.contains(number) || self.catalog.has_workflows(&prefix).await?)
            {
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

/// Whether the work of one of these releases may still call a function.
pub(crate) fn is_held(application: &Application, held: &BTreeSet<u64>, id: &str) -> bool {
    held.iter()
        .any(|number| application.version_in(*number, id).is_some())
}
