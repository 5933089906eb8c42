//! Function aliases. Each change writes a single record, so nodes never see a partial update.

use protocol::stored::encode;
use protocol::version::{Canary, Target};
use protocol::{Alias, Function, FunctionUrl, PublishedVersion, Record, Version};
use store::{Entry, Error as StoreError, Precondition, Revision, retry_on_conflict};

use crate::registry::Registry;
use crate::versions::{describe_versions, keys_of};
use crate::{
    Catalog, Change, Error, Guarded, VersionError, Versioned, WrittenRecord, alias_targets,
    domains, guards,
};

/// The precondition for setting an alias.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AliasPrecondition {
    /// Create the alias or replace it.
    Any,
    /// The alias must not exist.
    Absent,
    /// The alias must be at this revision.
    At(Revision),
}

impl Guarded for Alias {}

impl Catalog {
    /// Creates an alias or changes its target. `alias.previous` is ignored, and derived from the stored alias.
    ///
    /// # Errors
    /// Fails if the alias is invalid, a limit is reached, or `expected` does not hold. Nothing is stored in that case.
    pub async fn set_alias(
        &self,
        alias: Alias,
        expected: AliasPrecondition,
    ) -> Result<WrittenRecord<Alias>, Error> {
        if let Some(target) = &alias.target {
            target.check().map_err(VersionError::Invalid)?;
        }
        protocol::version::check_description(alias.description.as_deref())
            .map_err(VersionError::Invalid)?;
        let space = alias.space.as_str();
        let id = alias.function_id.as_str();
        let name = alias.name.as_str();
        retry_on_conflict!(describe_versions(id), {
            let (before, entry, change) = self.begin_alias_change(space, id, name).await?;
            match (&before, expected) {
                (Some(_), AliasPrecondition::Absent) => {
                    let function = id.to_owned();
                    let name = alias.name.clone();
                    return Err(VersionError::AliasExists { function, name }.into());
                }
                (None, AliasPrecondition::At(_)) => return Err(not_found(id, name)),
                (Some(before), AliasPrecondition::At(at)) if at != before.revision => {
                    return Err(changed(id, name));
                }
                (None, _) => self.check_alias_limit(space, id).await?,
                _ => {}
            }
            let mut next = match &before {
                Some(before) => Alias::clone(&before.record),
                None => Alias {
                    previous: None,
                    ..alias.clone()
                },
            };
            if before.is_some() {
                next.description.clone_from(&alias.description);
                next.set_target(alias.target.clone());
            }
            let unknown = |version| VersionError::Unknown {
                field: field_of(alias.target.as_ref(), version),
                version,
                function: id.to_owned(),
            };
            if let Some(stored) = self.put_alias(next, entry, change, unknown).await? {
                return Ok(WrittenRecord {
                    stored,
                    is_new: before.is_none(),
                });
            }
        })
    }

    /// Points an alias back at its previous version. Rolling back again undoes this.
    ///
    /// # Errors
    /// Fails without storing anything if there is no previous version, or if `at` is set and is not the current
    /// revision.
    pub async fn roll_back(
        &self,
        space: &str,
        id: &str,
        name: &str,
        at: Option<Revision>,
    ) -> Result<Versioned<Alias>, Error> {
        retry_on_conflict!(describe_versions(id), {
            let (before, entry, change) = self.begin_alias_change(space, id, name).await?;
            let before = expect_at(before, id, name, at)?;
            let mut next = Alias::clone(&before.record);
            let function = id.to_owned();
            let name = next.name.clone();
            if !next.roll_back() {
                return Err(VersionError::NoPreviousVersion { function, name }.into());
            }
            let gone = |version| VersionError::PreviousVersionDeleted {
                function: function.clone(),
                name: name.clone(),
                version,
            };
            if let Some(stored) = self.put_alias(next, entry, change, gone).await? {
                return Ok(stored);
            }
        })
    }

    /// Deletes an alias.
    ///
    /// # Errors
    /// Fails without deleting anything if a record refers to the alias, or if `at` is set and is not the current
    /// revision.
    pub async fn delete_alias(
        &self,
        space: &str,
        id: &str,
        name: &str,
        at: Option<Revision>,
    ) -> Result<(), Error> {
        retry_on_conflict!(describe_versions(id), {
            let (before, _, mut change) = self.begin_alias_change(space, id, name).await?;
            let before = expect_at(before, id, name, at)?;
            alias_targets::check_alias_unused(self, &before.record).await?;
            change.delete(before.record.key());
            domains::require_no_domain(self, (space, id), Some(name), &mut change).await?;
            let url = FunctionUrl::id_of(id, Some(name));
            change.delete(FunctionUrl::key_of(space, &url));
            if let Some(revision) = self.commit(change).await? {
                let is_known = |registry: &Registry| registry.aliases_revision >= revision;
                self.wait_until_applied(revision, is_known).await;
                return Ok(());
            }
        })
    }

    /// Reads an alias, falling back to this node's registry if the store is unavailable.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`] if the function is missing, or [`VersionError::AliasNotFound`] if the alias is.
    pub async fn alias(
        &self,
        space: &str,
        id: &str,
        name: &str,
    ) -> Result<Versioned<Alias>, Error> {
        let function_key = Function::key_of(space, id);
        let key = Alias::key_of(space, &Alias::id_of(id, name));
        match tokio::try_join!(self.entry(&function_key), self.entry(&key)) {
            Ok((None, _)) => Err(Error::not_found::<Function>(id)),
            Ok((Some(_), None)) => Err(not_found(id, name)),
            Ok((Some(_), Some(entry))) => Ok(Versioned::expect(&entry)?),
            Err(StoreError::Unavailable { .. }) if self.registry.load().is_loaded => {
                let all = self.known_aliases(space, id)?.into_iter();
                let mut named = all.filter(|alias| alias.record.name.as_str() == name);
                named.next().ok_or_else(|| not_found(id, name))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Lists a function's intact aliases by name, falling back to this node's registry if the store is unavailable.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`] if the function does not exist.
    pub async fn aliases(&self, space: &str, id: &str) -> Result<Vec<Versioned<Alias>>, Error> {
        let key = Function::key_of(space, id);
        let prefix = keys_of::<Alias>(space, id);
        match tokio::try_join!(self.entry(&key), self.entries(&prefix)) {
            Ok((None, _)) => Err(Error::not_found::<Function>(id)),
            Ok((Some(_), listing)) => Ok(Versioned::read_intact(&listing)),
            Err(StoreError::Unavailable { .. }) if self.registry.load().is_loaded => {
                self.known_aliases(space, id)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn known_aliases(&self, space: &str, id: &str) -> Result<Vec<Versioned<Alias>>, Error> {
        let registry = self.registry.load();
        let not_found = || Error::not_found::<Function>(id);
        let (Ok(space), Ok(function_id)) = (space.parse(), id.parse()) else {
            return Err(not_found());
        };
        registry
            .function(&space, &function_id)
            .ok_or_else(not_found)?;
        let versions = registry.versions_of(&space, &function_id).into_iter();
        let aliases = versions.flat_map(|versions| versions.aliases.values());
        Ok(aliases.cloned().collect())
    }

    /// Reads an alias and starts a change, which conflicts if the function is deleted or any of its versions or aliases
    /// changes.
    async fn begin_alias_change(
        &self,
        space: &str,
        id: &str,
        name: &str,
    ) -> Result<(Option<Versioned<Alias>>, Option<Entry>, Change), Error> {
        let key = Alias::key_of(space, &Alias::id_of(id, name));
        let function_key = Function::key_of(space, id);
        let numbers_key = guards::numbers(space, id);
        let (function, entry, numbers) = tokio::try_join!(
            self.store.get(&function_key),
            self.store.get(&key),
            self.store.get(&numbers_key),
        )?;
        if function.is_none() {
            return Err(Error::not_found::<Function>(id));
        }
        let stored = entry.as_ref().map(Versioned::expect).transpose()?;
        let mut change = Change::default();
        change.expect(function_key, Precondition::Present);
        change.require_unchanged(key, entry.as_ref());
        change.touch_version_counter(numbers_key, numbers.as_ref());
        Ok((stored, entry, change))
    }

    async fn check_alias_limit(&self, space: &str, id: &str) -> Result<(), Error> {
        let max = self.versions.aliases_per_function_max;
        let prefix = keys_of::<Alias>(space, id);
        if self.store.count(&prefix).await? < max {
            return Ok(());
        }
        let function = id.to_owned();
        Err(VersionError::TooManyAliases { function, max }.into())
    }

    /// Stores an alias if its target versions exist. Returns `None` on a conflict.
    async fn put_alias(
        &self,
        alias: Alias,
        before: Option<Entry>,
        mut change: Change,
        missing: impl Fn(Version) -> VersionError,
    ) -> Result<Option<Versioned<Alias>>, Error> {
        let space = alias.space.as_str();
        let id = alias.function_id.as_str();
        for version in alias.versions() {
            let key = PublishedVersion::key_of(space, &PublishedVersion::id_of(id, version));
            change.require(key, missing(version).into());
        }
        change.rewrite::<Alias>(alias.key(), before.as_ref(), encode(&alias));
        let Some(revision) = self.commit(change).await? else {
            return Ok(None);
        };
        let is_known = |registry: &Registry| {
            let known = registry.alias(&alias.space, &alias.function_id, &alias.name);
            known.is_some_and(|known| known.revision >= revision)
        };
        self.wait_until_applied(revision, is_known).await;
        Ok(Some(Versioned::new(alias, revision)))
    }
}

/// The field of `target` that refers to `version`.
fn field_of(target: Option<&Target>, version: Version) -> String {
    let is_canary = |canary: &Canary| canary.version == version;
    let field = match target.filter(|target| target.version != version) {
        None => "version",
        Some(target) if target.canary.as_ref().is_some_and(is_canary) => "canary.version",
        Some(_) => "a key of weights",
    };
    field.to_owned()
}

/// Checks that an alias exists and is at the revision that the caller named.
fn expect_at(
    alias: Option<Versioned<Alias>>,
    id: &str,
    name: &str,
    at: Option<Revision>,
) -> Result<Versioned<Alias>, Error> {
    let alias = alias.ok_or_else(|| not_found(id, name))?;
    if at.is_some_and(|at| at != alias.revision) {
        Err(changed(id, name))
    } else {
        Ok(alias)
    }
}

fn not_found(id: &str, name: &str) -> Error {
    let function = id.to_owned();
    let name = name.to_owned();
    VersionError::AliasNotFound { function, name }.into()
}

fn changed(id: &str, name: &str) -> Error {
    let function = id.to_owned();
    let name = name.to_owned();
    VersionError::AliasChanged { function, name }.into()
}
