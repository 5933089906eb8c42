//! Indexes versions and aliases by function.
//!
//! Versions and aliases have separate watches, so either may be ahead. The index is still always consistent: an alias
//! keeps its old target until its new versions arrive, and a deleted version remains until no known alias refers to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::application::LIVE_ALIAS;
use protocol::{
    Alias, AliasName, Component, Effect, ErrorCode, Failure, Function, FunctionId,
    PublishedVersion, Qualifier, Record, Space, Version,
};
use store::Entry;

use super::releases::same_as_current;
use super::replica::{Replica, gauge, split, with_references};
use super::space_map::{References, SpaceMap};
use super::{RegisteredFunction, Registry};
use crate::Versioned;
use crate::attached::{AttachedSetting, provisioned_instances};
use crate::persistent_map::PersistentMap;

/// The published versions and the aliases of a function.
#[derive(Debug, Clone, Default)]
pub struct Versions {
    /// The versions. `scaling.min` only applies to versions that an alias targets; provisioned concurrency applies to
    /// all.
    pub versions: BTreeMap<Version, Arc<RegisteredFunction>>,
    /// The aliases. Every version that they target is in `versions`.
    pub aliases: BTreeMap<AliasName, Versioned<Alias>>,
    /// The version in service, unless the current record was changed by hand since its release.
    pub(super) same_as_current: Option<Version>,
    /// The versions that were published with a `scaling.min`, whatever aliases and provisioned concurrency make of it.
    pub(super) published_with_min: BTreeSet<Version>,
}

/// The versions and aliases of all functions. Entries may briefly outlive a deleted function.
#[derive(Debug, Clone, Default)]
pub struct VersionIndex {
    functions: SpaceMap<Arc<Versions>>,
    /// Maps each secret to the functions that have a version using it.
    secrets: References,
    /// The numbers of versions and of aliases.
    counts: PersistentMap<Space, (usize, usize)>,
}

/// Why a qualifier cannot be resolved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QualifierError {
    /// The space has no such function.
    #[error("function {id} is not registered in space {space}")]
    Function {
        /// The space.
        space: Space,
        /// The function's id.
        id: FunctionId,
    },
    /// The function has no such version.
    #[error("function {id} in space {space} has no version {version}")]
    Version {
        /// The space.
        space: Space,
        /// The function's id.
        id: FunctionId,
        /// The version.
        version: Version,
    },
    /// The function has no such alias.
    #[error("function {id} in space {space} has no alias {name}")]
    Alias {
        /// The space.
        space: Space,
        /// The function's id.
        id: FunctionId,
        /// The alias.
        name: AliasName,
    },
}

/// An unresolved qualifier fails the call before anything runs.
impl From<QualifierError> for Failure {
    fn from(unresolved: QualifierError) -> Self {
        let code = match unresolved {
            QualifierError::Function { .. } => ErrorCode::FunctionNotFound,
            QualifierError::Version { .. } | QualifierError::Alias { .. } => ErrorCode::NotFound,
        };
        let message = unresolved.to_string();
        Self::new(code, Component::Gateway, Effect::Refused, message)
    }
}

impl VersionIndex {
    pub(super) fn get(&self, space: &str, id: &str) -> Option<&Arc<Versions>> {
        self.functions.get(space, id)
    }

    /// The versions that name a secret, by function and number.
    pub(crate) fn naming(&self, space: &str, secret: &str) -> Vec<&Arc<RegisteredFunction>> {
        let ids = self.secrets.to(space, secret).into_iter();
        ids.filter_map(|id| self.get(space, id))
            .flat_map(|of_function| of_function.versions.values())
            .filter(|registered| registered.function.has_secret(secret))
            .collect()
    }

    /// The spaces and ids of the functions whose versions or aliases may have changed since an earlier index.
    pub(super) fn changes_since<'a>(&'a self, earlier: &'a Self) -> Vec<(&'a Space, &'a str)> {
        self.functions.changes_since(&earlier.functions)
    }

    /// Replaces the versions and aliases of a function.
    fn set(&mut self, space: &Space, id: &str, after: Versions) {
        let before = self.functions.remove(space, id).unwrap_or_default();
        for secret in before.secret_names() {
            self.secrets.remove(space, secret, id);
        }
        for secret in after.secret_names() {
            self.secrets.add(space, secret, id);
        }
        let (versions, aliases) = self.counts.remove(space.as_str()).unwrap_or_default();
        let versions = versions + after.versions.len() - before.versions.len();
        let aliases = aliases + after.aliases.len() - before.aliases.len();
        gauge("hearth_versions", space, versions);
        gauge("hearth_aliases", space, aliases);
        if versions + aliases > 0 {
            self.counts.insert(space.clone(), (versions, aliases));
        }
        if !after.versions.is_empty() || !after.aliases.is_empty() {
            self.functions.insert(space, id, Arc::new(after));
        }
    }
}

impl Versions {
    fn secret_names(&self) -> BTreeSet<&str> {
        let versions = self.versions.values();
        let names = versions.flat_map(|registered| registered.function.secret_names());
        names.collect()
    }
}

impl Registry {
    /// Finds a version of a function.
    pub fn version(
        &self,
        space: &Space,
        id: &FunctionId,
        version: Version,
    ) -> Option<&Arc<RegisteredFunction>> {
        self.versions_of(space, id)?.versions.get(&version)
    }

    /// Finds a function's current record, or a version of it.
    pub fn at(
        &self,
        space: &Space,
        id: &FunctionId,
        version: Option<Version>,
    ) -> Option<&Arc<RegisteredFunction>> {
        match version {
            None => self.function(space, id),
            Some(version) => self.version(space, id, version),
        }
    }

    /// Finds an alias of a function.
    pub fn alias(
        &self,
        space: &Space,
        id: &FunctionId,
        name: &AliasName,
    ) -> Option<&Versioned<Alias>> {
        self.versions_of(space, id)?.aliases.get(name)
    }

    /// The published versions and the aliases of a function; `None` when it is not registered.
    pub fn versions_of(&self, space: &Space, id: &FunctionId) -> Option<&Arc<Versions>> {
        let versions = self.versions.get(space.as_str(), id.as_str())?;
        self.function(space, id).map(|_| versions)
    }

    /// Resolves a qualifier to a version, or to `None` for the current record. `header` looks up a request header by
    /// its lowercase name, and `dice` is a random number in `0.0..1.0`.
    ///
    /// # Errors
    /// Fails if the function, version or alias does not exist.
    pub fn resolve<'a>(
        &self,
        space: &Space,
        id: &FunctionId,
        qualifier: &Qualifier,
        header: impl FnOnce(&str) -> Option<&'a [u8]>,
        dice: f64,
    ) -> Result<Option<Version>, QualifierError> {
        let names = || (space.clone(), id.clone());
        if self.function(space, id).is_none() {
            let (space, id) = names();
            return Err(QualifierError::Function { space, id });
        }
        match qualifier {
            Qualifier::Latest => Ok(None),
            Qualifier::Version(version) if self.version(space, id, *version).is_some() => {
                Ok(Some(*version))
            }
            Qualifier::Version(version) => {
                let (space, id) = names();
                let version = *version;
                Err(QualifierError::Version { space, id, version })
            }
            Qualifier::Alias(name) => match self.alias(space, id, name) {
                Some(found) => {
                    let target = found.record.target.as_ref();
                    Ok(target.map(|target| target.choose(header, dice)))
                }
                // A removed function has lost the alias, which its queued events still name.
                None if name.as_str() == LIVE_ALIAS
                    && let Some(version) = self.retained_version(space, id) =>
                {
                    Ok(Some(version))
                }
                None => {
                    let (space, id) = names();
                    let name = name.clone();
                    Err(QualifierError::Alias { space, id, name })
                }
            },
        }
    }

    /// All versions of all functions.
    pub fn published(&self) -> impl Iterator<Item = &Arc<RegisteredFunction>> {
        let functions = self.versions.functions.values();
        functions
            .flat_map(|of_function| of_function.versions.values())
            .filter(move |registered| {
                let space = &registered.function.space;
                let id = &registered.function.function_id;
                self.function(space, id).is_some()
            })
    }
}

impl Replica {
    /// Rebuilds each function whose versions or aliases have changed.
    pub(super) fn set_versions(&self, registry: &mut Registry, changed: &BTreeSet<String>) {
        let functions = changed.iter().filter_map(|key| function_of(key));
        self.rebuild_versions(registry, functions.collect());
    }

    /// Rebuilds the versions of changed functions, whose records hold their reserved and provisioned concurrency.
    pub(super) fn rescale_versions(&self, registry: &mut Registry, changed: &BTreeSet<String>) {
        let functions = changed.iter().filter_map(|key| {
            let (space, id) = split(Function::PREFIX, key)?;
            let id: FunctionId = id.parse().ok()?;
            registry.versions_of(&space, &id)?;
            Some((space, id))
        });
        let functions = functions.collect();
        self.rebuild_versions(registry, functions);
    }

    pub(super) fn rebuild_versions(
        &self,
        registry: &mut Registry,
        functions: BTreeSet<(Space, FunctionId)>,
    ) {
        for (space, id) in functions {
            let versions = self.versions_of_function(registry, &space, &id);
            registry.versions.set(&space, id.as_str(), versions);
        }
    }

    fn versions_of_function(
        &self,
        registry: &Registry,
        space: &Space,
        id: &FunctionId,
    ) -> Versions {
        let before = registry.versions.get(space.as_str(), id.as_str());
        let prefix = keys_of::<PublishedVersion>(space, id);
        let stored: BTreeMap<Version, &Arc<RegisteredFunction>> = self
            .versions
            .under(&prefix)
            .filter_map(|registered| Some((registered.function.version?, registered)))
            .collect();
        let known = |version: Version| {
            let previous = || before?.versions.get(&version);
            stored.get(&version).copied().or_else(previous)
        };
        let prefix = keys_of::<Alias>(space, id);
        let aliases: BTreeMap<AliasName, Versioned<Alias>> = self
            .aliases
            .under(&prefix)
            .filter_map(|newest| {
                let name = &newest.record.name;
                let is_complete = |alias: &&Versioned<Alias>| {
                    let mut named = alias.record.versions();
                    named.all(|version| known(version).is_some())
                };
                // Keep the previous alias until its new versions arrive.
                let previous = || before?.aliases.get(name);
                let alias = Some(newest).filter(is_complete).or_else(previous)?;
                Some((name.clone(), alias.clone()))
            })
            .collect();
        let named: BTreeSet<Version> = (aliases.values())
            .flat_map(|alias| alias.record.versions())
            .collect();
        let numbers: BTreeSet<Version> = stored.keys().chain(&named).copied().collect();
        let current = registry
            .function(space, id)
            .map(|current| &*current.function);
        let records = aliases.values().map(|alias| &*alias.record);
        let provisioned = current
            .map(|current| provisioned_instances(current, records))
            .unwrap_or_default();
        let reserved =
            current.filter(|current| AttachedSetting::ReplacedMax.get(current, None).is_some());
        let versions = numbers.into_iter().filter_map(|version| {
            let registered = known(version)?;
            let before = before.and_then(|before| before.versions.get(&version));
            let own = &*registered.function;
            let min = if named.contains(&version) {
                own.scaling().min
            } else {
                0
            };
            let min = min.max(provisioned.get(&version).copied().unwrap_or(0));
            let max = reserved.unwrap_or(own).scaling().max.max(min);
            let scaled = with_scaling(registered, (min, max), before);
            Some((version, with_references(&scaled, &registry.tables, before)))
        });
        let versions = versions.collect();
        let with_min = stored
            .iter()
            .filter(|(_, registered)| registered.function.scaling().min > 0);
        Versions {
            published_with_min: with_min.map(|(version, _)| *version).collect(),
            same_as_current: current
                .and_then(|current| same_as_current(current, &versions, &aliases)),
            versions,
            aliases,
        }
    }
}

/// A version with its effective scaling. An unchanged one is shared with the previous registry.
fn with_scaling(
    registered: &Arc<RegisteredFunction>,
    (min, max): (u32, u32),
    before: Option<&Arc<RegisteredFunction>>,
) -> Arc<RegisteredFunction> {
    let is_scaled = |version: &RegisteredFunction| {
        let scaling = version.function.scaling();
        (scaling.min, scaling.max) == (min, max)
    };
    // A version carried over from the previous registry may have a different `min`, so compare the scaling too.
    let is_same = |previous: &&Arc<RegisteredFunction>| {
        is_scaled(previous) && previous.revision == registered.revision
    };
    if let Some(unchanged) = before.filter(is_same) {
        return Arc::clone(unchanged);
    }
    if is_scaled(registered) {
        return Arc::clone(registered);
    }
    let mut function = Function::clone(&registered.function);
    let new_scaling = function.scaling.get_or_insert_default();
    (new_scaling.min, new_scaling.max) = (Some(min), Some(max));
    Arc::new(RegisteredFunction {
        function: Arc::new(function),
        ..RegisteredFunction::clone(registered)
    })
}

/// The function in the key of a version or an alias.
fn function_of(key: &str) -> Option<(Space, FunctionId)> {
    let rest = key
        .strip_prefix(PublishedVersion::PREFIX)
        .or_else(|| key.strip_prefix(Alias::PREFIX))?;
    let mut parts = rest.splitn(3, '/');
    let space = parts.next()?;
    let id = parts.next()?;
    parts.next()?;
    Some((space.parse().ok()?, id.parse().ok()?))
}

/// Reads a version; an unreadable one is skipped.
pub(super) fn read_version(entry: &Entry) -> Option<Arc<RegisteredFunction>> {
    let published = Versioned::<PublishedVersion>::read(entry)?;
    let PublishedVersion {
        function, release, ..
    } = Arc::unwrap_or_clone(published.record);
    Some(Arc::new(RegisteredFunction {
        key: function.instance_key(|_| None),
        secrets: Vec::new(),
        volumes: Vec::new(),
        release,
        function: Arc::new(function),
        revision: entry.revision,
    }))
}

/// The key prefix of a function's versions, or of its aliases.
fn keys_of<R: Record>(space: &Space, id: &FunctionId) -> String {
    R::key_of(space.as_str(), &format!("{id}/"))
}

#[cfg(test)]
mod tests;
