//! The lease that backs a claim on an application. The holder renews it, and each of its writes requires it to exist. A
//! slow node therefore cannot change anything after another node takes over.

use std::sync::Arc;

use catalog::staging::{describe, lost_lease};
use catalog::{Catalog, Change, Error, Versioned};
use parking_lot::Mutex;
use protocol::application::Application;
use protocol::stored::encode;
use protocol::time::duration_ms;
use protocol::{ApplicationName, Record, Space};
use serde::{Deserialize, Serialize};
use store::claim::{self, ClaimTimer};
use store::{Entry, Error as StoreError, Precondition, retry_on_conflict};
use support::clock::now_ms;

use crate::Releases;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredLease {
    /// Nothing uses this time, but a node of version 0.2 reports a lease without it as damaged.
    #[serde(default)]
    expires_at_ms: u64,
    /// What its holder is doing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    step: Option<String>,
}

/// A lease held by this node.
#[derive(Debug)]
pub(crate) struct Lease {
    /// A handle whose writes succeed only while the lease exists.
    pub(crate) releases: Releases,
    pub(crate) space: Space,
    pub(crate) name: ApplicationName,
    pub(crate) key: String,
    step: Mutex<Option<String>>,
}

impl Lease {
    /// Assigns a new lease to the application's claim, and adds the lease to `change`, which must also store the
    /// application.
    pub(crate) fn grant(
        releases: &Releases,
        application: &mut Application,
        change: &mut Change,
    ) -> Self {
        let id = format!("{:032x}", rand::random::<u128>());
        let key = key_of(application, &id);
        application.claim.get_or_insert_default().lease = id;
        let lease = Self {
            releases: releases.with_catalog(releases.catalog.clone().with_lease(&key)),
            space: application.space.clone(),
            name: application.name.clone(),
            key,
            step: Mutex::default(),
        };
        change.put(lease.key.clone(), lease.value());
        lease
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        &self.releases.catalog
    }

    /// Renews the lease while `work` runs. Cancels `work` if the lease is lost.
    pub(crate) async fn hold<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        tokio::select! {
            result = work => result,
            () = claim::renew_until_lost(|| self.renew()) => Err(lost_lease()),
        }
    }

    /// Publishes the current step, which clients display as progress.
    pub(crate) async fn set_step(&self, step: &str) -> Result<(), Error> {
        *self.step.lock() = Some(step.to_owned());
        self.renew().await.ok_or_else(lost_lease)
    }

    /// Changes a record of the application.
    pub(crate) async fn edit<R: Record>(
        &self,
        id: &str,
        edit: impl Fn(&mut R) + Send,
    ) -> Result<(), Error> {
        let key = R::key_of(self.space.as_str(), id);
        retry_on_conflict!(describe::<R>(id), {
            let entry = self.catalog().store().get(&key).await?;
            let entry = entry.ok_or_else(|| Error::not_found::<R>(id))?;
            let mut record = Arc::unwrap_or_clone(Versioned::<R>::expect(&entry)?.record);
            edit(&mut record);
            let mut change = Change::default();
            change.replace(Some(&entry), &record);
            if self.catalog().commit(change).await?.is_some() {
                return Ok(());
            }
        })
    }

    /// Returns `false` if the lease was lost.
    async fn renew(&self) -> bool {
        let value = self.value().into();
        let present = Some(Precondition::Present);
        let renewed = self.catalog().store().put(&self.key, value, present).await;
        !matches!(renewed, Err(StoreError::Precondition { .. }))
    }

    fn value(&self) -> Vec<u8> {
        encode(&StoredLease {
            expires_at_ms: now_ms() + duration_ms(claim::LIFETIME),
            step: self.step.lock().clone(),
        })
    }
}

impl Releases {
    /// Takes over the claim of an application if its lease has expired.
    pub(crate) async fn take_expired(
        &self,
        space: &str,
        name: &str,
    ) -> Result<Option<Lease>, Error> {
        let Some(entry) = self
            .catalog
            .store()
            .get(&Application::key_of(space, name))
            .await?
        else {
            return Ok(None);
        };
        let Some(key) = lease_key(&Versioned::<Application>::expect(&entry)?.record) else {
            return Ok(None);
        };
        let old = self.catalog.store().get(&key).await?;
        if self.is_valid_lease(old.as_ref()) {
            return Ok(None);
        }
        let mut change = Change::default();
        change.require_unchanged(key, old.as_ref());
        self.take_claim(&entry, change).await
    }

    /// Takes over an application's claim as part of `change`. Returns `None` on a conflict.
    pub(crate) async fn take_claim(
        &self,
        entry: &Entry,
        mut change: Change,
    ) -> Result<Option<Lease>, Error> {
        let mut application = Application::clone(&Versioned::<Application>::expect(entry)?.record);
        if let Some(key) = lease_key(&application) {
            change.delete(key);
        }
        let lease = Lease::grant(self, &mut application, &mut change);
        change.replace(Some(entry), &application);
        Ok(self.catalog.commit(change).await?.map(|_| lease))
    }

    /// Whether an application has a claim whose lease is valid.
    pub(crate) async fn is_leased(&self, application: &Application) -> Result<bool, Error> {
        Ok(self.is_valid_lease(self.lease_entry(application).await?.as_ref()))
    }

    /// The current step of the node that holds the application's claim.
    pub(crate) async fn step_of(&self, application: &Application) -> Result<Option<String>, Error> {
        let entry = self.lease_entry(application).await?;
        Ok(entry.and_then(|entry| entry.decode::<StoredLease>().ok()?.step))
    }

    fn is_valid_lease(&self, entry: Option<&Entry>) -> bool {
        let Some(entry) = entry else { return false };
        let mut timers = self.lease_timers.lock();
        let timer = ClaimTimer::observe(timers.remove(&entry.key), entry.revision);
        // Every node reads all leases at least once per lifetime, so timers this old belong to deleted leases.
        timers.retain(|_, other| !other.has_expired(4 * claim::LIFETIME));
        timers.insert(entry.key.clone(), timer);
        !timer.has_expired(claim::LIFETIME)
    }

    async fn lease_entry(&self, application: &Application) -> Result<Option<Entry>, Error> {
        match lease_key(application) {
            Some(key) => Ok(self.catalog.store().get(&key).await?),
            None => Ok(None),
        }
    }
}

/// The key of the lease of an application's claim.
pub(crate) fn lease_key(application: &Application) -> Option<String> {
    Some(key_of(application, &application.claim.as_ref()?.lease))
}

fn key_of(application: &Application, id: &str) -> String {
    format!("deploys/{}/{}/{id}", application.space, application.name)
}
