//! Relates function versions to their application, and keeps calls within a release. See docs/adr/0042.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol::application::{Application, LIVE_ALIAS, ReleaseId};
use protocol::version::Target;
use protocol::{Alias, AliasName, Function, FunctionId, Space, Version, Workload};

use super::{RegisteredFunction, Registry};
use crate::Versioned;

/// The role of a function record in its application.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A function outside any application, or a manually published version.
    Standalone,
    /// A version whose release has not switched yet.
    Candidate,
    /// The current record, or a version used by the live release or by an alias.
    Live,
    /// A version from an earlier release.
    Superseded,
}

impl Role {
    /// Whether its instances count towards the `scaling.max` that the releases of a function share.
    pub fn shares_max(self) -> bool {
        matches!(self, Self::Live | Self::Superseded)
    }
}

impl Registry {
    /// The application that a function belongs to.
    pub fn application_of(&self, space: &Space, id: &FunctionId) -> Option<&Application> {
        let owners = self
            .table::<Application>()
            .naming(space.as_str(), id.as_str());
        owners.first().map(|stored| &*stored.record)
    }

    /// The record that a call runs. A call without a version uses the live version's instances if both records are
    /// equal.
    pub fn callee(
        &self,
        space: &Space,
        id: &FunctionId,
        version: Option<Version>,
    ) -> Option<&Arc<RegisteredFunction>> {
        let same = || {
            self.versions
                .get(space.as_str(), id.as_str())?
                .same_as_current
        };
        self.at(space, id, version.or_else(same))
    }

    /// The version in the live release; `None` for a function outside any application.
    pub fn live_version(&self, space: &Space, id: &FunctionId) -> Option<Version> {
        self.application_of(space, id)?.functions.get(id).copied()
    }

    /// Like [`Registry::live_version`], but a function that a release has removed keeps the version that it had last.
    pub fn last_released_version(&self, space: &Space, id: &FunctionId) -> Option<Version> {
        let live = self.live_version(space, id);
        live.or_else(|| self.retained_version(space, id))
    }

    /// The last version in service of a function that a release has removed. Waiting work runs on it.
    pub(super) fn retained_version(&self, space: &Space, id: &FunctionId) -> Option<Version> {
        let application = self
            .application_of(space, id)
            .filter(|application| !application.functions.contains_key(id))?;
        let release = application.last_release_with(id.as_str())?;
        let version = application.version_in(release, id.as_str())?;
        self.version(space, id, version).map(|_| version)
    }

    /// The record in service: the version of the live release, or the current record of a function without one.
    pub fn in_service(&self, space: &Space, id: &FunctionId) -> Option<&Arc<RegisteredFunction>> {
        self.at(space, id, self.live_version(space, id))
    }

    /// The record that currently owns the function's volumes and private name: the version that a release in progress
    /// has started, or else the live one.
    pub fn active_record(
        &self,
        space: &Space,
        id: &FunctionId,
    ) -> Option<&Arc<RegisteredFunction>> {
        let checking = self
            .application_of(space, id)
            .filter(|application| application.checking().is_some());
        match checking.and_then(|application| application.claim.as_ref()?.started.get(id)) {
            Some(version) => self.version(space, id, *version),
            None => self.in_service(space, id),
        }
    }

    /// The current record and the versions of a function.
    pub fn records_of(
        &self,
        function: &Function,
    ) -> impl Iterator<Item = &Arc<RegisteredFunction>> + use<'_> {
        let space = &function.space;
        let id = &function.function_id;
        let versions = self.versions_of(space, id).into_iter();
        let versions = versions.flat_map(|of_function| of_function.versions.values());
        self.function(space, id).into_iter().chain(versions)
    }

    /// Determines the role of a record in its application.
    pub fn role(&self, registered: &RegisteredFunction) -> Role {
        let function = &registered.function;
        let space = &function.space;
        let id = &function.function_id;
        let Some(application) = self.application_of(space, id) else {
            return Role::Standalone;
        };
        let (version, published_by) = match (function.version, registered.release) {
            (None, _) => return Role::Live,
            (Some(_), None) => return Role::Standalone,
            (Some(version), Some(release)) => (version, release),
        };
        let is_checked = |number| {
            number == published_by || application.version_in(number, id.as_str()) == Some(version)
        };
        let is_named = || {
            let mut aliases = self
                .versions_of(space, id)
                .into_iter()
                .flat_map(|versions| versions.aliases.values());
            aliases.any(|alias| alias.record.versions().any(|named| named == version))
        };
        if application.functions.get(id) == Some(&version) {
            Role::Live
        } else if application.checking().is_some_and(is_checked) {
            Role::Candidate
        } else if is_named() || function.scaling().min > 0 {
            Role::Live
        } else {
            Role::Superseded
        }
    }

    /// Whether a full node must keep the last instance of this record. Provisioned concurrency does not protect an
    /// instance, because a space's limit on protected memory does not count it.
    pub fn is_protected(&self, function: &Function) -> bool {
        let space = &function.space;
        let id = &function.function_id;
        let live = self
            .application_of(space, id)
            .and_then(|application| application.functions.get(id))
            .filter(|live| function.version == Some(**live));
        let has_released_min = live
            .zip(self.versions_of(space, id))
            .is_some_and(|(live, versions)| versions.published_with_min.contains(live));
        function.is_pooled() && Workload::of(function).is_protected(has_released_min)
    }

    /// Whether a worker must stop because a release is starting another version that must run exclusively.
    pub fn is_displaced(&self, worker: &Function) -> bool {
        let space = &worker.space;
        let id = &worker.function_id;
        let successor = self.application_of(space, id).and_then(|application| {
            application
                .claim
                .as_ref()
                .filter(|claim| claim.starts_workers || claim.started.contains_key(id))?;
            self.version(
                space,
                id,
                application.version_in(application.checking()?, id.as_str())?,
            )
        });
        successor.is_some_and(|successor| {
            successor.function.version != worker.version
                && Workload::of(&successor.function).is_exclusive_worker()
        })
    }

    /// Finds the release that a version belongs to. If there are several, prefers `inherited`, then the live one, then
    /// the newest.
    pub fn release_running(
        &self,
        space: &Space,
        id: &FunctionId,
        version: Option<Version>,
        inherited: Option<ReleaseId>,
    ) -> Option<ReleaseId> {
        let version = version?;
        let application = self.application_of(space, id)?;
        let inherited = inherited
            .filter(|release| release.space == *space && release.application == application.name);
        let preferred = [inherited.map(|release| release.number), application.live];
        let mut numbers = preferred
            .into_iter()
            .flatten()
            .chain(application.releases.keys().rev().copied());
        let number =
            numbers.find(|number| application.version_in(*number, id.as_str()) == Some(version))?;
        Some(application.release_id(number))
    }

    /// The function's version in a release, if that version still exists.
    pub fn version_in(
        &self,
        release: &ReleaseId,
        space: &Space,
        id: &FunctionId,
    ) -> Option<Version> {
        let application = self.owner_of(release).filter(|_| release.space == *space)?;
        let version = application.version_in(release.number, id.as_str())?;
        self.version(space, id, version).map(|_| version)
    }

    /// Whether a release is in progress and has not switched yet.
    pub fn is_checking(&self, release: &ReleaseId) -> bool {
        self.owner_of(release).and_then(Application::checking) == Some(release.number)
    }

    fn owner_of(&self, release: &ReleaseId) -> Option<&Application> {
        let space = release.space.as_str();
        let name = release.application.as_str();
        Some(&self.table::<Application>().get(space, name)?.record)
    }
}

/// The version of a release that gets all calls of the alias `live`, if the current record differs only in `scaling.min`.
pub(super) fn same_as_current(
    current: &Function,
    versions: &BTreeMap<Version, Arc<RegisteredFunction>>,
    aliases: &BTreeMap<AliasName, Versioned<Alias>>,
) -> Option<Version> {
    let target = aliases.get(LIVE_ALIAS)?.record.target.as_ref()?;
    let live = versions.get(&target.version)?;
    let comparable = |function: &Function| {
        let mut copy = Function {
            version: None,
            ..function.clone().without_pause()
        };
        let scaling = copy.scaling.get_or_insert_default();
        // Ignore the default `max`, which depends on `min`.
        (scaling.min, scaling.max) = (
            None,
            scaling
                .max
                .filter(|max| *max != function.scaling().min.max(10)),
        );
        copy
    };
    let is_same = live.release.is_some()
        && *target == Target::all_to(target.version)
        && comparable(current) == comparable(&live.function);
    is_same.then_some(target.version)
}
