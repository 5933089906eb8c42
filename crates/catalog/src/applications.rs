//! Applications: sets of functions, domains, subscriptions and schedules that change together, by releases. See docs/adr/0067.
//!
//! `begin.rs` checks a release and claims the application, `deploy.rs` runs it up to the switch, and `cleanup.rs` ends the claim.

mod begin;
mod cleanup;
mod deploy;
mod lease;
mod needs;
mod plan;
mod retained;
#[cfg(test)]
mod tests;
mod verify;

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::application::{Application, Release, ReleaseView};
use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Record, Version};

pub use self::begin::{ReleaseMode, ReleaseRequest, ReleaseSource};
pub use self::deploy::Deploy;
pub(crate) use self::lease::lost_lease;
pub(crate) use self::plan::{changed_fields, record_change};
pub use self::verify::{Candidate, Rejection, Verifier};
use crate::registry::{Indexed, Registry};
use crate::versions::keys_of;
use crate::{Catalog, Error, Guarded, Index, Rules, Versioned};

impl Indexed for Application {
    const GAUGE: &'static str = "hearth_applications";
    type Entry = Versioned<Self>;

    fn index(stored: Versioned<Self>) -> Option<Versioned<Self>> {
        Some(stored)
    }

    fn stored(entry: &Versioned<Self>) -> Versioned<Self> {
        entry.clone()
    }

    fn references(&self) -> Vec<&str> {
        let created = self
            .claim
            .iter()
            .flat_map(|claim| claim.leftovers.iter().chain(&claim.adopting));
        let ids: BTreeSet<_> = self
            .functions
            .keys()
            .chain(&self.retained)
            .chain(created)
            .collect();
        ids.into_iter().map(FunctionId::as_str).collect()
    }
}

impl Guarded for Application {}

impl Guarded for Release {}

impl Rules for Application {
    fn index(registry: &Registry) -> &dyn Index<Self> {
        registry.table::<Self>()
    }
}

impl Registry {
    /// The release that ran a version of a function at a recent time, or else the next one that did; the one in service for `None`.
    pub fn release_of(
        &self,
        space: &str,
        function_id: &str,
        version: Option<Version>,
        at_ms: u64,
    ) -> Option<u64> {
        let mut states = self.switches.replaced_after(space, at_ms);
        states.retain(|application| application.functions.contains_key(function_id));
        let owners = self.table::<Application>().naming(space, function_id);
        states.extend(owners.into_iter().map(|owner| &*owner.record));
        states.into_iter().find_map(|application| match version {
            None => application
                .live
                .filter(|_| application.functions.contains_key(function_id)),
            Some(version) => application
                .versions
                .get(function_id)?
                .get(&version)
                .copied(),
        })
    }
}

impl Catalog {
    /// Reads the releases of an application that are kept, the newest first.
    ///
    /// # Errors
    /// [`Error::NotFound`] for the application.
    pub async fn releases(&self, space: &str, name: &str) -> Result<Vec<ReleaseView>, Error> {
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
    /// [`Error::NotFound`] for the application or the release.
    pub async fn release(
        &self,
        space: &str,
        name: &str,
        number: u64,
    ) -> Result<ReleaseView, Error> {
        let application = self.require_application(space, name).await?;
        let id = Release::id_of(name, number);
        let release = self.read::<Release>(space, &id).await?;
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
        let application = self.read::<Application>(space, name).await?;
        application.ok_or_else(|| Error::not_found::<Application>(name))
    }

    /// Reads the releases of an application, the newest first.
    async fn stored_releases(&self, space: &str, name: &str) -> Result<Vec<Arc<Release>>, Error> {
        let listing = self.store.list(&keys_of::<Release>(space, name)).await?;
        let entries = listing.entries.iter().rev();
        let releases = entries.filter_map(Versioned::<Release>::read);
        Ok(releases.map(|stored| stored.record).collect())
    }

    /// Reads a record, always from the store.
    pub(crate) async fn read<R: Record>(&self, space: &str, id: &str) -> Result<Option<R>, Error> {
        let entry = self.store.get(&R::key_of(space, id)).await?;
        let stored = entry.as_ref().map(Versioned::<R>::expect).transpose()?;
        let stored = stored.filter(|stored| stored.is(id));
        Ok(stored.map(|stored| Arc::unwrap_or_clone(stored.record)))
    }
}

pub(crate) fn refused(code: ErrorCode, message: impl Into<String>) -> Error {
    let failure = Failure::new(code, Component::Gateway, Effect::Refused, message);
    Error::Application(failure)
}

/// Names the field of a function's spec that an error is about.
fn in_field(function: &FunctionId, field: &str, error: Error) -> Error {
    let below = match &error {
        Error::Store(_) | Error::Contended(_) => return error,
        Error::UnknownSecret { field, .. } if field.starts_with("provider.secrets") => {
            ".provider.secrets"
        }
        Error::Image(_) => ".provider.image",
        _ => "",
    };
    Error::Field {
        field: format!("functions.{function}.{field}{below}"),
        cause: Box::new(error),
    }
}
