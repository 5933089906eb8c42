//! The [`Releases`] service, and its queries.

use std::collections::BTreeMap;
use std::sync::Arc;

use accounts::Caller;
use parking_lot::Mutex;
use protocol::application::{Application, Release, ReleaseView};
use protocol::{FunctionId, Reason};
use store::Entry;
use store::claim::ClaimTimer;

use catalog::staging::{IN_TEMPLATE, conflict, keys_of};
use catalog::{Catalog, Error, Versioned};

use crate::WorkCounter;

/// Deploys, rolls back and deletes applications. Cheap to clone.
///
/// Create one per node and share it: a lease only expires after the same `Releases` has seen it unchanged for its lifetime.
#[derive(Debug, Clone)]
pub struct Releases {
    pub(crate) catalog: Catalog,
    /// How long this node has seen each application lease unchanged, by key.
    pub(crate) lease_timers: Arc<Mutex<BTreeMap<String, ClaimTimer>>>,
    /// `None` if there are no queues.
    pub(crate) counter: Option<Arc<dyn WorkCounter>>,
}

impl Releases {
    /// Creates the service. Its changes have the rights of `catalog`.
    pub fn new(catalog: Catalog) -> Self {
        Self {
            catalog,
            lease_timers: Arc::default(),
            counter: None,
        }
    }

    /// Sets what counts the waiting work, for which removed functions are retained.
    #[must_use]
    pub fn with_counter(mut self, counter: Arc<dyn WorkCounter>) -> Self {
        self.counter = Some(counter);
        self
    }

    /// Returns a handle whose changes have the rights of `caller`.
    #[must_use]
    pub fn on_behalf_of(&self, caller: &Caller) -> Self {
        self.with_catalog(self.catalog.on_behalf_of(caller))
    }

    pub(crate) fn with_catalog(&self, catalog: Catalog) -> Self {
        Self {
            catalog,
            lease_timers: Arc::clone(&self.lease_timers),
            counter: self.counter.clone(),
        }
    }

    /// Lists the retained releases of an application, newest first.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`] if the application does not exist.
    pub async fn list(&self, space: &str, name: &str) -> Result<Vec<ReleaseView>, Error> {
        let application = self.require_application(space, name).await?;
        let mut views = Vec::new();
        for release in self.stored_releases(space, name).await? {
            views.push(self.show_release(&application, &release).await?);
        }
        Ok(views)
    }

    /// Reads a release.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`] if the application or the release does not exist.
    pub async fn get(&self, space: &str, name: &str, number: u64) -> Result<ReleaseView, Error> {
        let application = self.require_application(space, name).await?;
        let id = Release::id_of(name, number);
        let release = self.catalog.read::<Release>(space, &id).await?;
        let release = release.ok_or_else(|| Error::not_found::<Release>(number))?;
        self.show_release(&application, &release).await
    }

    async fn show_release(
        &self,
        application: &Application,
        release: &Release,
    ) -> Result<ReleaseView, Error> {
        let mut view = release.view(application);
        if application.deploying() == Some(release.number) {
            view.step = self.step_of(application).await?;
        }
        Ok(view)
    }

    async fn require_application(&self, space: &str, name: &str) -> Result<Application, Error> {
        let application = self.catalog.read::<Application>(space, name).await?;
        application.ok_or_else(|| Error::not_found::<Application>(name))
    }

    /// Reads the intact releases of an application, the newest first.
    pub(crate) async fn stored_releases(
        &self,
        space: &str,
        name: &str,
    ) -> Result<Vec<Arc<Release>>, Error> {
        let entries = self.release_entries(space, name).await?;
        let releases = entries.iter().rev().filter_map(Versioned::<Release>::read);
        Ok(releases.map(|stored| stored.record).collect())
    }

    /// Reads the entries of an application's releases, the oldest first.
    pub(crate) async fn release_entries(
        &self,
        space: &str,
        name: &str,
    ) -> Result<Vec<Entry>, Error> {
        let prefix = keys_of::<Release>(space, name);
        Ok(self.catalog.store().list(&prefix).await?.entries)
    }
}

/// The error for a change that has this consequence, and that the client has not confirmed.
pub(crate) fn unconfirmed(consequence: String) -> Error {
    conflict(Some(Reason::ConfirmationRequired), consequence)
}

/// Prefixes an error with the path of the field in the application spec that caused it.
pub(crate) fn in_field(function: &FunctionId, field: &str, error: Error) -> Error {
    let below = match &error {
        Error::Store(_) | Error::Contended(_) => return error,
        Error::UnknownSecret { field, .. } if field.starts_with("provider.secrets") => {
            ".provider.secrets".to_owned()
        }
        Error::UnknownSecret { field, .. } => field
            .strip_prefix(IN_TEMPLATE)
            .map(|field| format!(".{field}"))
            .unwrap_or_default(),
        Error::Image(_) => ".provider.image".to_owned(),
        _ => String::new(),
    };
    Error::Field {
        field: format!("functions.{function}.{field}{below}"),
        cause: Box::new(error),
    }
}
