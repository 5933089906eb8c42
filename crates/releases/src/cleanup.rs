//! Cleans up after releases, and deletes applications. Every step is idempotent, so any node can finish another node's
//! work.

use std::collections::BTreeSet;

use catalog::staging::{describe, lost_lease};
use catalog::{Catalog, Change, Error, VersionError, Versioned};
use futures_util::FutureExt;
use protocol::application::{Application, ApplicationClaim, LIVE_ALIAS, Release};
use protocol::{
    ApplicationName, Domain, Function, FunctionId, Record, ScheduleRecord, Space, Subscription,
};
use store::retry::ContentionError;
use store::{Error as StoreError, retry_on_conflict};

use crate::Releases;
use crate::begin::require_unclaimed;
use crate::lease::{Lease, lease_key};
use crate::plan::{Ownership, Trigger, live_target};
use crate::retained::is_held;

/// The number of successful releases to keep, along with their versions.
const SERVED_KEPT: usize = 10;
const FAILED_KEPT: usize = 3;

impl Releases {
    /// Lists the applications with a release or deletion in progress, according to this node's registry.
    pub fn claimed_applications(&self) -> Vec<(Space, ApplicationName)> {
        let registry = self.catalog.registry().load();
        let all = registry.table::<Application>().iter();
        let claimed = all.filter(|stored| stored.record.claim.is_some());
        claimed
            .map(|stored| (stored.record.space.clone(), stored.record.name.clone()))
            .collect()
    }

    /// Cleans up a release or finishes a deletion whose lease has expired. A release that has not switched yet fails.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn recover_application(&self, space: &str, name: &str) -> Result<(), Error> {
        let Some(lease) = self.take_expired(space, name).await? else {
            return Ok(());
        };
        tracing::warn!(%space, application = %name, "claim of application expired");
        lease.end().boxed().await
    }

    /// Deletes an application, its releases and all records that it owns.
    ///
    /// # Errors
    /// Fails without deleting anything if a release is in progress, if an outside record refers to one of its
    /// functions, or if work waits for them and the deletion is not confirmed.
    pub async fn delete_application(
        &self,
        space: &Space,
        name: &ApplicationName,
        is_confirmed: bool,
    ) -> Result<(), Error> {
        let recovered = self.recover_application(space.as_str(), name.as_str());
        recovered.await?;
        retry_on_conflict!(describe::<Application>(name.as_str()), {
            let owners = Ownership::read(&self.catalog, (space, name), false).await?;
            if owners.entry.is_none() {
                return Err(Error::not_found::<Application>(name));
            }
            let mut next = owners.application.clone();
            require_unclaimed(&next)?;
            let leftovers: BTreeSet<FunctionId> = next
                .functions
                .keys()
                .chain(&next.retained)
                .cloned()
                .collect();
            let (staged, _) = self.catalog.stage();
            remove_triggers(&staged, &next).await?;
            for id in &leftovers {
                let removed = staged.delete_if_present::<Function>(space.as_str(), id.as_str());
                removed.await?;
            }
            if !is_confirmed {
                let ids = Vec::from_iter(leftovers.iter().cloned());
                self.require_no_waiting_work(space, &ids).boxed().await?;
            }
            next.claim = Some(ApplicationClaim {
                leftovers,
                ..ApplicationClaim::default()
            });
            let mut change = Change::default();
            let lease = Lease::grant(self, &mut next, &mut change);
            owners.store(&next, &mut change);
            if self.catalog.commit(change).await?.is_some() {
                return lease.end().boxed().await;
            }
        })
    }

    /// Deletes a space's applications and releases, but not the records that they created. A release in progress loses
    /// its lease.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn forget_applications(&self, space: &str) -> Result<(), Error> {
        for stored in self.catalog.list_stored::<Application>(space).await? {
            let application = &stored.record;
            if let Some(key) = lease_key(application) {
                self.catalog.store().delete(&key, None).await?;
            }
            self.delete_releases(application).await?;
            self.catalog
                .store()
                .delete(&application.key(), None)
                .await?;
        }
        Ok(())
    }

    async fn delete_releases(&self, application: &Application) -> Result<(), Error> {
        let space = application.space.as_str();
        let name = application.name.as_str();
        for entry in self.release_entries(space, name).await? {
            self.delete_release(entry.key).await?;
        }
        Ok(())
    }

    async fn delete_release(&self, key: String) -> Result<(), Error> {
        let mut change = Change::default();
        change.delete(key);
        self.catalog.commit(change).await.map(drop)
    }

    /// Deletes the oldest releases, and drops the versions that only they used from `application`. Returns the numbers
    /// of the remaining successful releases, and of the damaged ones, which may have been successful.
    async fn prune_releases(&self, application: &mut Application) -> Result<BTreeSet<u64>, Error> {
        let space = application.space.as_str();
        let name = application.name.as_str();
        let mut served = BTreeSet::new();
        let mut failed = 0;
        let mut damaged = BTreeSet::<u64>::new();
        for entry in self.release_entries(space, name).await?.into_iter().rev() {
            let Some(Versioned {
                record: release, ..
            }) = Versioned::<Release>::read(&entry)
            else {
                let number = entry.key.rsplit('/').next();
                damaged.extend(number.and_then(|number| number.parse::<u64>().ok()));
                continue;
            };
            if release.has_served && served.len() < SERVED_KEPT {
                served.insert(release.number);
            } else if !release.has_served && failed < FAILED_KEPT {
                failed += 1;
            } else {
                self.delete_release(entry.key).await?;
            }
        }
        served.append(&mut damaged);
        for versions in application.versions.values_mut() {
            versions.retain(|_, release| served.contains(release));
        }
        Ok(served)
    }

    /// Deletes the versions of a function that releases have published, and that no kept release, workflow or alias needs.
    async fn prune_versions(&self, application: &Application, id: &str) -> Result<(), Error> {
        let space = application.space.as_str();
        let kept = application.versions.get(id);
        for stored in self.catalog.versions(space, id).await? {
            let version = stored.record.version;
            let mut releases = application.releases.values();
            let is_kept = kept.is_some_and(|kept| kept.contains_key(&version))
                || releases.any(|versions| versions.get(id) == Some(&version));
            if stored.record.release.is_some() && !is_kept {
                ignore_permanent_error(self.catalog.delete_version(space, id, version).await)?;
            }
        }
        Ok(())
    }

    /// Deletes the `live` alias of a function that a failed release was adopting, if that release created it.
    async fn undo_alias(&self, application: &Application, id: &str) -> Result<(), Error> {
        let space = application.space.as_str();
        if let Some(target) = live_target(&self.catalog, space, id).await?
            && self
                .catalog
                .version(space, id, target.version)
                .await?
                .record
                .release
                == application.deploying()
        {
            self.catalog
                .delete_alias(space, id, LIVE_ALIAS, None)
                .await?;
        }
        Ok(())
    }
}

impl Lease {
    /// Removes what the application no longer needs, and drops the claim.
    pub(crate) async fn end(&self) -> Result<(), Error> {
        let catalog = self.catalog();
        let name = self.name.as_str();
        let key = Application::key_of(self.space.as_str(), name);
        let entry = catalog.store().get(&key).await?;
        let entry = entry.ok_or_else(|| Error::not_found::<Application>(name))?;
        let mut application = Application::clone(&Versioned::<Application>::expect(&entry)?.record);
        self.hold(self.clean_up(&mut application).boxed()).await?;
        let mut change = Change::default();
        change.delete(self.key.clone());
        if application.deploying().is_some() {
            application.claim = None;
            change.replace(Some(&entry), &application);
        } else {
            change.delete(key);
        }
        if self.releases.commit_applied(change).await? {
            return Ok(());
        }
        Err(ContentionError(describe::<Application>(name)).into())
    }

    async fn clean_up(&self, application: &mut Application) -> Result<(), Error> {
        let catalog = self.catalog();
        let space = self.space.as_str();
        let Some(claim) = application.claim.clone() else {
            return Err(lost_lease());
        };
        if claim.release.is_none() {
            remove_triggers(catalog, application).await?;
            for id in &claim.leftovers {
                ignore_permanent_error(
                    catalog
                        .delete_if_present::<Function>(space, id.as_str())
                        .await,
                )?;
            }
            return self.releases.delete_releases(application).await;
        }
        let kept = self.releases.prune_releases(application).await?;
        (application.retained).retain(|id| !application.functions.contains_key(id));
        let removed = &claim.leftovers | &application.retained;
        let held = self
            .releases
            .held_releases(application, &removed)
            .boxed()
            .await?;
        let mut resumable = self.releases.resumable_releases(application, &held).await?;
        // A workflow that failed as this release's check is no reason to keep the release.
        resumable.retain(|number| Some(*number) != claim.release);
        (application.releases).retain(|number, _| {
            kept.contains(number) || held.contains(number) || resumable.contains(number)
        });
        for id in removed {
            let name = id.as_str();
            if !is_held(application, &held, name) {
                ignore_permanent_error(catalog.delete_if_present::<Function>(space, name).await)?;
            }
            if catalog.read::<Function>(space, name).await?.is_none() {
                application.retained.remove(name);
                continue;
            }
            // The alias would keep the instances of `scaling.min` running.
            ignore_permanent_error(catalog.delete_alias(space, name, LIVE_ALIAS, None).await)?;
            application.retained.insert(id);
        }
        for id in &claim.adopting {
            ignore_permanent_error(self.releases.undo_alias(application, id.as_str()).await)?;
            ignore_permanent_error(self.releases.prune_versions(application, id.as_str()).await)?;
        }
        for id in application.functions.keys() {
            ignore_permanent_error(self.releases.prune_versions(application, id.as_str()).await)?;
        }
        Ok(())
    }
}

/// Propagates only errors that a retry may fix. A permanent error must not keep the application claimed forever.
fn ignore_permanent_error(result: Result<(), Error>) -> Result<(), Error> {
    match result {
        Ok(())
        | Err(
            Error::NotFound { .. }
            | Error::Version(
                VersionError::InUse { .. }
                | VersionError::HasWorkflows { .. }
                | VersionError::NotFound { .. },
            ),
        ) => Ok(()),
        Err(
            error @ (Error::Store(StoreError::Unavailable { .. })
            | Error::Contended(_)
            | Error::Application(_)),
        ) => Err(error),
        Err(error) => {
            tracing::info!(%error, "a record that its application no longer needs is kept");
            Ok(())
        }
    }
}

async fn remove_triggers(catalog: &Catalog, application: &Application) -> Result<(), Error> {
    remove_owned::<Domain>(catalog, application).await?;
    remove_owned::<Subscription>(catalog, application).await?;
    remove_owned::<ScheduleRecord>(catalog, application).await
}

async fn remove_owned<R: Trigger>(
    catalog: &Catalog,
    application: &Application,
) -> Result<(), Error> {
    for id in R::owned(application) {
        catalog
            .delete_if_present::<R>(application.space.as_str(), id)
            .await?;
    }
    Ok(())
}
