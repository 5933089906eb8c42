//! The versions and aliases this node knows, function by function.
//!
//! Versions and aliases have separate watches, so one may be ahead of the other. What is published here is always consistent: an
//! alias names only versions that are there. An alias whose new versions are not known yet stays as it was, and a version stays
//! until no known alias names it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::store::Entry;
use protocol::{
    Alias, AliasName, Component, Effect, ErrorCode, Failure, Function, FunctionId,
    PublishedVersion, Qualifier, Record, Space, Version,
};

use super::replica::{Replica, gauge, split, with_secrets};
use super::{Registered, Registry};
use crate::Versioned;
use crate::attached::{Attached, provisioned_instances};

/// The published versions and the aliases of a function.
#[derive(Debug, Clone, Default)]
pub struct Versions {
    /// Its versions. One that no alias sends calls to keeps no instances up, whatever its `scaling.min`, unless they are provisioned.
    pub versions: BTreeMap<Version, Arc<Registered>>,
    /// Its aliases. All versions that they name are in `versions`.
    pub aliases: BTreeMap<AliasName, Versioned<Alias>>,
}

/// Why a qualifier cannot be resolved.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unresolved {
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

/// The failure of a call with the qualifier; nothing ran.
impl From<Unresolved> for Failure {
    fn from(unresolved: Unresolved) -> Self {
        let code = match unresolved {
            Unresolved::Function { .. } => ErrorCode::FunctionNotFound,
            Unresolved::Version { .. } | Unresolved::Alias { .. } => ErrorCode::NotFound,
        };
        let message = unresolved.to_string();
        Self::new(code, Component::Gateway, Effect::Refused, message)
    }
}

impl Registry {
    /// Finds a version of a function.
    pub fn version(
        &self,
        space: &Space,
        id: &FunctionId,
        version: Version,
    ) -> Option<&Arc<Registered>> {
        self.versions_of(space, id)?.versions.get(&version)
    }

    /// Finds a function's current record, or a version of it.
    pub fn at(
        &self,
        space: &Space,
        id: &FunctionId,
        version: Option<Version>,
    ) -> Option<&Arc<Registered>> {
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
        let versions = self.versions.get(space)?.get(id)?;
        self.function(space, id).map(|_| versions)
    }

    /// Resolves the version that a call goes to; `None` is the record that can still be changed. `header` looks up a header of
    /// the call by its name in lower case, and `dice` is a random number from 0 to below 1.
    ///
    /// # Errors
    /// When there is no such function, version or alias.
    pub fn resolve<'a>(
        &self,
        space: &Space,
        id: &FunctionId,
        qualifier: &Qualifier,
        header: impl FnOnce(&str) -> Option<&'a [u8]>,
        dice: f64,
    ) -> Result<Option<Version>, Unresolved> {
        let names = || (space.clone(), id.clone());
        if self.function(space, id).is_none() {
            let (space, id) = names();
            return Err(Unresolved::Function { space, id });
        }
        match qualifier {
            Qualifier::Latest => Ok(None),
            Qualifier::Version(version) if self.version(space, id, *version).is_some() => {
                Ok(Some(*version))
            }
            Qualifier::Version(version) => {
                let ((space, id), version) = (names(), *version);
                Err(Unresolved::Version { space, id, version })
            }
            Qualifier::Alias(name) => match self.alias(space, id, name) {
                Some(found) => {
                    let target = found.record.target.as_ref();
                    Ok(target.map(|target| target.choose(header, dice)))
                }
                None => {
                    let ((space, id), name) = (names(), name.clone());
                    Err(Unresolved::Alias { space, id, name })
                }
            },
        }
    }

    /// All versions of all functions.
    pub fn published(&self) -> impl Iterator<Item = &Arc<Registered>> {
        self.versions.iter().flat_map(move |(space, functions)| {
            let registered = functions
                .iter()
                .filter(move |(id, _)| self.function(space, id).is_some());
            registered.flat_map(|(_, of_function)| of_function.versions.values())
        })
    }
}

impl Replica {
    /// Rebuilds the versions and aliases of each function that has a changed one.
    pub(super) fn set_versions(&self, registry: &mut Registry, changed: &BTreeSet<String>) {
        let functions: BTreeSet<(Space, FunctionId)> =
            changed.iter().filter_map(|key| function_of(key)).collect();
        let mut spaces = BTreeSet::new();
        for (space, id) in functions {
            let versions = self.versions_of_function(registry, &space, &id);
            let of_space = registry.versions.entry(space.clone()).or_default();
            let of_space = Arc::make_mut(of_space);
            match versions.versions.is_empty() && versions.aliases.is_empty() {
                true => of_space.remove(&id),
                false => of_space.insert(id, Arc::new(versions)),
            };
            spaces.insert(space);
        }
        for space in spaces {
            let of_space = registry.versions.get(&space);
            let all = of_space
                .into_iter()
                .flat_map(|functions| functions.values());
            let (versions, aliases) = all.fold((0, 0), |(versions, aliases), each| {
                (versions + each.versions.len(), aliases + each.aliases.len())
            });
            gauge("hearth_versions", &space, versions);
            gauge("hearth_aliases", &space, aliases);
            if of_space.is_some_and(|functions| functions.is_empty()) {
                registry.versions.remove(&space);
            }
        }
    }

    /// Rebuilds the versions and aliases of all functions in spaces whose secrets have changed.
    pub(super) fn set_versions_of(&self, registry: &mut Registry, spaces: &BTreeSet<Space>) {
        let functions = spaces.iter().flat_map(|space| {
            let functions = registry.versions.get(space).into_iter();
            let ids = functions.flat_map(|functions| functions.keys());
            ids.map(move |id| keys_of::<PublishedVersion>(space, id))
        });
        let functions: BTreeSet<String> = functions.collect();
        self.set_versions(registry, &functions);
    }

    /// Rebuilds the versions of changed functions, whose records hold their reserved and provisioned concurrency.
    pub(super) fn rescale_versions(&self, registry: &mut Registry, changed: &BTreeSet<String>) {
        let functions = changed.iter().filter_map(|key| {
            let (space, id) = split(Function::PREFIX, key)?;
            let id = id.parse().ok()?;
            registry.versions_of(&space, &id)?;
            Some(keys_of::<PublishedVersion>(&space, &id))
        });
        let functions: BTreeSet<String> = functions.collect();
        self.set_versions(registry, &functions);
    }

    fn versions_of_function(
        &self,
        registry: &Registry,
        space: &Space,
        id: &FunctionId,
    ) -> Versions {
        let before = (registry.versions.get(space)).and_then(|functions| functions.get(id));
        let prefix = keys_of::<PublishedVersion>(space, id);
        let stored: BTreeMap<Version, &Arc<Registered>> = self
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
                // Its new versions are not known yet, but will be soon.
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
        let reserved = current.filter(|current| Attached::ReplacedMax.get(current, None).is_some());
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
            Some((version, with_secrets(&scaled, registry.table(), before)))
        });
        Versions {
            versions: versions.collect(),
            aliases,
        }
    }
}

/// A version with its effective scaling. An unchanged one is shared with the previous registry.
fn with_scaling(
    registered: &Arc<Registered>,
    (min, max): (u32, u32),
    before: Option<&Arc<Registered>>,
) -> Arc<Registered> {
    let is_scaled = |version: &Registered| {
        let scaling = version.function.scaling();
        (scaling.min, scaling.max) == (min, max)
    };
    // A version that was kept from before may have another `min`, so it is compared with the new one.
    let is_same = |previous: &&Arc<Registered>| {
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
    Arc::new(Registered {
        function: Arc::new(function),
        ..Registered::clone(registered)
    })
}

/// The function in the key of a version or an alias.
fn function_of(key: &str) -> Option<(Space, FunctionId)> {
    let rest = key
        .strip_prefix(PublishedVersion::PREFIX)
        .or_else(|| key.strip_prefix(Alias::PREFIX))?;
    let mut parts = rest.splitn(3, '/');
    let (space, id) = (parts.next()?, parts.next()?);
    parts.next()?;
    Some((space.parse().ok()?, id.parse().ok()?))
}

/// Reads a version; an unreadable one is skipped.
pub(super) fn read_version(entry: &Entry) -> Option<Arc<Registered>> {
    let published = Versioned::<PublishedVersion>::read(entry)?;
    let function = Arc::unwrap_or_clone(published.record).function;
    Some(Arc::new(Registered {
        key: function.instance_key(|_| None),
        secrets: Vec::new(),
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
