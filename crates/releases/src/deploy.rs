//! Runs a release that has claimed its application: publishes its versions, and switches to them once they pass their
//! checks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use catalog::registry::Registry;
use catalog::staging::{describe, lost_lease};
use catalog::{Change, Error, Rules};
use futures_util::FutureExt;
use protocol::application::{Application, LIVE_ALIAS, Release};
use protocol::{
    Alias, Domain, Function, FunctionId, PublishedVersion, Record, ScheduleRecord, Subscription,
    Version,
};
use store::retry_on_conflict;

use crate::Releases;
use crate::lease::Lease;
use crate::plan::{Ownership, Planner, dropped_functions, ids_of, set_live};
use crate::verify::{Rejection, Verifier};

/// How long to keep functions after the switch removed their routes, because other nodes see the switch later.
const REMOVAL_DELAY: Duration = Duration::from_secs(1);

const ERROR_CHARS_MAX: usize = 4000;

/// A release that has claimed its application. If it is dropped, the release fails once its lease has expired.
#[derive(Debug)]
pub struct Deploy {
    pub(crate) lease: Lease,
    pub(crate) release: Release,
    pub(crate) replace: bool,
    /// The versions that run the release commands.
    pub(crate) commands: BTreeMap<FunctionId, Version>,
    /// The functions whose command or check has changed. They are checked even if their version stays.
    pub(crate) rechecked: BTreeSet<FunctionId>,
    /// The versions that were live before this release.
    pub(crate) in_service: BTreeMap<FunctionId, Version>,
}

impl Deploy {
    /// Runs the release to completion and stores its outcome.
    ///
    /// # Errors
    /// Fails if the outcome cannot be stored. Any node then cleans up with [`Releases::recover_application`].
    pub async fn run<V: Verifier>(&self, verifier: &V) -> Result<(), Error> {
        let work = self.release_or_reject(verifier).boxed();
        self.lease.hold(work).await?;
        self.lease.end().boxed().await
    }

    async fn release_or_reject<V: Verifier>(&self, verifier: &V) -> Result<(), Error> {
        let space = &self.release.space;
        let application = &self.release.application;
        let number = self.release.number;
        let Err(rejection) = self.verify_and_switch(verifier).await else {
            tracing::info!(%space, %application, release = number, "release in service");
            return Ok(());
        };
        let why: String = rejection.why.chars().take(ERROR_CHARS_MAX).collect();
        tracing::info!(%space, %application, release = number, error = %why, "release failed");
        // If the response to the switch was lost, the switch has either committed by now or will conflict with this
        // write.
        let reject = |release: &mut Release| {
            if !release.has_served {
                release.error = Some(why.clone());
                release.error_field.clone_from(&rejection.field);
                release.output.clone_from(&rejection.output);
            }
        };
        self.lease.edit::<Release>(&self.release.id(), reject).await
    }

    async fn verify_and_switch<V: Verifier>(&self, verifier: &V) -> Result<(), Rejection> {
        let release = self.verify(verifier).boxed().await?;
        self.lease.set_step("switching").await?;
        self.create_aliases(&release).boxed().await?;
        if self.switch(&release).boxed().await? {
            tokio::time::sleep(REMOVAL_DELAY).await;
        }
        Ok(())
    }

    /// Publishes the new versions, or just the one of `only`, and records them in the application. Returns the updated
    /// release.
    pub(crate) async fn publish(
        &self,
        release: &Release,
        only: Option<&FunctionId>,
    ) -> Result<Release, Error> {
        let catalog = self.lease.catalog();
        retry_on_conflict!(describe::<Application>(self.lease.name.as_str()), {
            let mut release = release.clone();
            let planner = Planner::new(catalog);
            planner.stage_versions(&mut release, only).await?;
            let mut change = self.lease.releases.check_size(planner.transaction())?;
            let owners =
                Ownership::read(catalog, (&release.space, &release.application), false).await?;
            let mut next = owners.application.clone();
            next.releases.insert(release.number, release.versions());
            change.replace(owners.entry.as_ref(), &next);
            if change.transaction.writes.is_empty()
                || self.lease.releases.commit_applied(change).await?
            {
                return Ok(release);
            }
        })
    }

    /// Creates the aliases of new functions before the switch. Nodes watch each kind of record separately, and must see
    /// an alias before any route that refers to it.
    async fn create_aliases(&self, release: &Release) -> Result<(), Error> {
        let catalog = self.lease.catalog();
        let space = &release.space;
        for (id, version) in release.versions() {
            let alias_id = Alias::id_of(id.as_str(), LIVE_ALIAS);
            if !self.in_service.contains_key(&id)
                && (catalog.read::<Alias>(space.as_str(), &alias_id).await?).is_none()
            {
                set_live(catalog, space, &id, version).await?;
            }
        }
        Ok(())
    }

    /// Puts the release into service with one transaction. Returns whether functions are left to delete.
    async fn switch(&self, release: &Release) -> Result<bool, Error> {
        let catalog = self.lease.catalog();
        let place = (&release.space, &release.application);
        let served = Release {
            has_served: true,
            ..release.clone()
        };
        retry_on_conflict!(describe::<Application>(self.lease.name.as_str()), {
            let owners = Ownership::read(catalog, place, self.replace).await?;
            let entry = catalog.store().get(&release.key()).await?;
            let entry = entry.ok_or_else(lost_lease)?;
            let planner = Planner::new(catalog);
            planner.stage_switch(&owners, release).boxed().await?;
            let mut change = self.lease.releases.check_size(planner.transaction())?;
            owners.store(&switched(&owners.application, release), &mut change);
            change.replace(Some(&entry), &served);
            if self.lease.releases.commit_applied(change).await? {
                return Ok(!dropped_functions(&owners.application, release).is_empty());
            }
        })
    }
}

impl Releases {
    /// Commits a change that spans several kinds of record, and waits until this node's registry reflects all of it.
    /// Returns `false` on a conflict.
    pub(crate) async fn commit_applied(&self, change: Change) -> Result<bool, Error> {
        let keys = change.transaction.writes.iter().map(|write| write.key());
        let kinds = keys.filter_map(|key| key.split_inclusive('/').next());
        let kinds: BTreeSet<String> = kinds.map(str::to_owned).collect();
        let Some(revision) = self.catalog.commit(change).await? else {
            return Ok(false);
        };
        let is_known = |registry: &Registry| {
            let mut known = [
                progress::<Application>(registry),
                progress::<Function>(registry),
                progress::<Domain>(registry),
                progress::<protocol::Volume>(registry),
                progress::<Subscription>(registry),
                progress::<ScheduleRecord>(registry),
                (PublishedVersion::PREFIX, registry.versions_revision),
                (Alias::PREFIX, registry.aliases_revision),
            ]
            .into_iter();
            known.all(|(prefix, reached)| reached >= revision || !kinds.contains(prefix))
        };
        self.catalog.wait_until_applied(revision, is_known).await;
        Ok(true)
    }
}

/// The key prefix of a kind of record, and the revision that the registry has reached for it.
fn progress<R: Rules>(registry: &Registry) -> (&'static str, store::Revision) {
    (R::PREFIX, R::index(registry).revision())
}

/// The state of an application after it switches to `release`.
fn switched(before: &Application, release: &Release) -> Application {
    let mut next = Application {
        live: Some(release.number),
        functions: release.versions(),
        domains: ids_of::<Domain>(release),
        subscriptions: ids_of::<Subscription>(release),
        schedules: ids_of::<ScheduleRecord>(release),
        ..before.clone()
    };
    next.versions
        .retain(|id, _| release.functions.contains_key(id));
    next.retained
        .retain(|id| !release.functions.contains_key(id));
    for (id, version) in release.versions() {
        let versions = next.versions.entry(id).or_default();
        versions.insert(version, release.number);
    }
    if let Some(claim) = &mut next.claim {
        claim.adopting.clear();
        claim.leftovers = BTreeSet::from_iter(dropped_functions(before, release));
    }
    next
}
