//! Function versions, which are immutable copies of the current record. Version numbers are never reused, and deleting
//! a function deletes its versions.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::stored::encode;
use protocol::workflow::version_prefix;
use protocol::{Alias, Function, FunctionUrl, PublishedVersion, Record, Version};
use serde::{Deserialize, Serialize};
use store::retry::ContentionError;
use store::{Entry, Precondition, Revision, Write, retry_on_conflict};
use support::clock::now_ms;
use tokio::time::Instant;

use crate::attached::without_attached;
use crate::registry::Registry;
use crate::{Catalog, Change, Error, Guarded, Rules, Versioned, WrittenRecord, guards};

mod error;

pub use error::VersionError;

/// Records deleted per transaction. Must stay below [`store::ETCD_OPERATIONS_MAX`].
const BATCH_LEN: usize = 100;

/// Releases may exceed `versions.per_function_max` by this factor, so that versions held by workflows do not block a
/// deploy.
const RELEASE_LIMIT_FACTOR: usize = 25;

/// The value of the guard of a function's versions and aliases.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct VersionCounter {
    /// The highest version number that was ever used.
    last: u32,
}

impl Guarded for PublishedVersion {
    fn guards(&self) -> Vec<String> {
        let space = self.function.space.as_str();
        let names: BTreeSet<_> = self.function.secret_names().collect();
        let pins = names.into_iter().map(|name| guards::pins(space, name));
        pins.collect()
    }
}

impl Catalog {
    /// Publishes a function's current record as its next version. Returns the newest version instead if nothing has
    /// changed.
    ///
    /// # Errors
    /// Fails without storing anything if the function cannot have another version, or if `at` is set and is not its
    /// revision.
    pub async fn publish(
        &self,
        space: &str,
        id: &str,
        description: Option<String>,
        at: Option<Revision>,
    ) -> Result<WrittenRecord<PublishedVersion>, Error> {
        self.publish_record((space, id), None, description, at)
            .await
    }

    /// Like [`Catalog::publish`], for a record from [`Catalog::preview_update`]. The current record stays as it is.
    ///
    /// # Errors
    /// Fails like [`Catalog::publish`].
    pub async fn publish_previewed(
        &self,
        function: &Arc<Function>,
        description: String,
    ) -> Result<WrittenRecord<PublishedVersion>, Error> {
        let name = (function.space.as_str(), function.function_id.as_str());
        self.publish_record(name, Some(function), Some(description), None)
            .await
    }

    async fn publish_record(
        &self,
        (space, id): (&str, &str),
        previewed: Option<&Arc<Function>>,
        description: Option<String>,
        at: Option<Revision>,
    ) -> Result<WrittenRecord<PublishedVersion>, Error> {
        protocol::version::check_description(description.as_deref())
            .map_err(VersionError::Invalid)?;
        let key = Function::key_of(space, id);
        let numbers_key = guards::numbers(space, id);
        retry_on_conflict!(describe_versions(id), {
            let (function, numbers) =
                tokio::try_join!(self.store.get(&key), self.store.get(&numbers_key))?;
            let entry = function.ok_or_else(|| Error::not_found::<Function>(id))?;
            if at.is_some_and(|at| at != entry.revision) {
                return Err(Error::changed::<Function>(id));
            }
            let current = Versioned::<Function>::expect(&entry)?.record;
            let function = previewed.map_or(current, Arc::clone);
            crate::volumes::require_publishable(&function)?;
            let last = numbers.as_ref().map_or(Ok(0), last_number)?;
            if let Some(newest) = self.stored_version(space, id, last).await?
                // Do not reuse a release's version, which may be pruned.
                && newest.record.release.is_none()
                && is_unchanged(&newest.record, &function)
            {
                self.wait_for_version(&newest).await;
                return Ok(WrittenRecord {
                    stored: newest,
                    is_new: false,
                });
            }
            let next = self
                .next_version((space, id), last, self.versions.per_function_max)
                .await?;
            let published = published(Arc::unwrap_or_clone(function), next, description.clone());
            let mut change = Change::default();
            change.require_unchanged(key.clone(), Some(&entry));
            let value = encode_version(&published, &entry);
            change.add_version(&published, value, numbers.as_ref());
            if let Some(revision) = self.commit(change).await? {
                let stored = Versioned::new(published, revision);
                self.wait_for_version(&stored).await;
                return Ok(WrittenRecord {
                    stored,
                    is_new: true,
                });
            }
        })
    }

    /// Publishes a version for a release without changing the current record. Does not retry, so use it only on a
    /// staged catalog.
    pub async fn publish_for(&self, release: u64, function: &Function) -> Result<Version, Error> {
        let space = function.space.as_str();
        let id = function.function_id.as_str();
        let current = self.previous::<Function>(&function.key(), id, None).await?;
        self.authorize(function, current.record())?;
        let mut change = Change::default();
        change.require_unchanged(function.key(), Some(&current.entry));
        // Skip destinations: they may refer to aliases that the switch creates, and the switch validates them.
        let mut checked = function.clone();
        checked.delivery = None;
        checked.check(Some(&current), &mut change, self).await?;
        let numbers = self.store.get(&guards::numbers(space, id)).await?;
        let last = numbers.as_ref().map_or(Ok(0), last_number)?;
        let max = self
            .versions
            .per_function_max
            .saturating_mul(RELEASE_LIMIT_FACTOR);
        let next = self.next_version((space, id), last, max).await?;
        let mut published = published(function.clone(), next, None);
        published.release = Some(release);
        change.add_version(&published, encode(&published), numbers.as_ref());
        let committed = self.commit(change).await?;
        committed.ok_or_else(|| ContentionError(describe_versions(id)))?;
        Ok(next)
    }

    /// Returns the number after `last`, unless the function already has `max` versions.
    async fn next_version(
        &self,
        (space, id): (&str, &str),
        last: u32,
        max: usize,
    ) -> Result<Version, Error> {
        let prefix = keys_of::<PublishedVersion>(space, id);
        let has_room = self.store.count(&prefix).await? < max;
        let next = last.checked_add(1).and_then(Version::new);
        next.filter(|_| has_room).ok_or_else(|| {
            let function = id.to_owned();
            VersionError::TooMany { function, max }.into()
        })
    }

    /// Reads the version with a number from the store, if there is one.
    pub async fn stored_version(
        &self,
        space: &str,
        id: &str,
        number: u32,
    ) -> Result<Option<Versioned<PublishedVersion>>, Error> {
        let Some(version) = Version::new(number) else {
            return Ok(None);
        };
        let key = PublishedVersion::key_of(space, &PublishedVersion::id_of(id, version));
        let entry = self.store.get(&key).await?;
        Ok(entry.as_ref().map(Versioned::expect).transpose()?)
    }

    /// Lists the intact versions of all functions in a space.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn versions_in_space(
        &self,
        space: &str,
    ) -> Result<Vec<Versioned<PublishedVersion>>, Error> {
        let listing = self.store.list(&PublishedVersion::prefix_of(space)).await?;
        Ok(Versioned::read_intact(&listing))
    }

    /// Reads a version from the store.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`] if the function is missing, or [`VersionError::NotFound`] if the version is.
    pub async fn version(
        &self,
        space: &str,
        id: &str,
        version: Version,
    ) -> Result<Versioned<PublishedVersion>, Error> {
        let function_key = Function::key_of(space, id);
        let key = PublishedVersion::key_of(space, &PublishedVersion::id_of(id, version));
        let (function, found) = tokio::try_join!(self.entry(&function_key), self.entry(&key))?;
        if function.is_none() {
            return Err(Error::not_found::<Function>(id));
        }
        match found {
            Some(entry) => Ok(Versioned::expect(&entry)?),
            None => {
                let function = id.to_owned();
                Err(VersionError::NotFound { function, version }.into())
            }
        }
    }

    /// Lists a function's intact versions from the store, oldest first.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`] if the function does not exist.
    pub async fn versions(
        &self,
        space: &str,
        id: &str,
    ) -> Result<Vec<Versioned<PublishedVersion>>, Error> {
        let key = Function::key_of(space, id);
        let prefix = keys_of::<PublishedVersion>(space, id);
        let (function, listing) = tokio::try_join!(self.entry(&key), self.entries(&prefix))?;
        if function.is_none() {
            return Err(Error::not_found::<Function>(id));
        }
        Ok(Versioned::read_intact(&listing))
    }

    /// Deletes a version, which drains its instances.
    ///
    /// # Errors
    /// Fails without deleting anything if an alias or a running workflow uses the version, or if an alias is damaged.
    pub async fn delete_version(
        &self,
        space: &str,
        id: &str,
        version: Version,
    ) -> Result<(), Error> {
        let numbers_key = guards::numbers(space, id);
        retry_on_conflict!(describe_versions(id), {
            let numbers = self.store.get(&numbers_key).await?;
            let published = self.version(space, id, version).await?.record;
            let listing = self.store.list(&keys_of::<Alias>(space, id)).await?;
            let mut named = Vec::new();
            for entry in &listing.entries {
                let alias = Versioned::<Alias>::expect(entry)?.record;
                if alias.versions().any(|used| used == version) {
                    named.push(alias.name.to_string());
                }
            }
            if !named.is_empty() {
                let function = id.to_owned();
                let aliases = named.join(", ");
                return Err(VersionError::InUse {
                    function,
                    version,
                    aliases,
                }
                .into());
            }
            if self
                .has_workflows(&version_prefix(space, id, Some(version)))
                .await?
            {
                let function = id.to_owned();
                return Err(VersionError::HasWorkflows { function, version }.into());
            }
            let mut change = Change::default();
            change.expect(published.key(), Precondition::Present);
            change.delete(published.key());
            change.touch_version_counter(numbers_key.clone(), numbers.as_ref());
            change.touch(published.guards());
            if let Some(revision) = self.commit(change).await? {
                let is_known = |registry: &Registry| registry.versions_revision >= revision;
                self.wait_until_applied(revision, is_known).await;
                return Ok(());
            }
        })
    }

    /// Whether any running workflow has this key prefix. There is no guard for this, so that workflow starts can share
    /// commits.
    pub async fn has_workflows(&self, prefix: &str) -> Result<bool, Error> {
        Ok(!self.store.list_page(prefix, None, 1).await?.is_empty())
    }

    /// Removes any versions left over from a deleted function with the same ID, because numbering restarts.
    pub(crate) async fn require_no_versions(
        &self,
        space: &str,
        id: &str,
        change: &mut Change,
    ) -> Result<(), Error> {
        let key = guards::numbers(space, id);
        if self.store.get(&key).await?.is_some() {
            self.delete_orphaned_versions(space, id).await?;
        }
        change.expect(key, Precondition::Absent);
        Ok(())
    }

    /// Adds deletes for as many of a function's versions and aliases as fit into the change.
    pub(crate) async fn delete_versions_with(
        &self,
        space: &str,
        id: &str,
        change: &mut Change,
    ) -> Result<(), Error> {
        let key = guards::numbers(space, id);
        let numbers = self.store.get(&key).await?;
        change.require_unchanged(key, numbers.as_ref());
        let Some(numbers) = numbers else {
            return Ok(());
        };
        let mut room = BATCH_LEN.saturating_sub(change.transaction.writes.len() + 1);
        for prefix in [
            keys_of::<FunctionUrl>(space, id),
            keys_of::<Alias>(space, id),
            keys_of::<PublishedVersion>(space, id),
        ] {
            let page = self.store.list_page(&prefix, None, room + 1).await?;
            let count = page.len();
            let deleted = page.into_iter().take(room);
            let deleted = deleted.map(|entry| Write::Delete(entry.key));
            change.transaction.writes.extend(deleted);
            if count > room {
                change.has_remaining_deletes = true;
                change.put(numbers.key, numbers.value);
                return Ok(());
            }
            room -= count;
        }
        change.delete(numbers.key);
        Ok(())
    }

    /// Deletes the remaining versions and aliases of a deleted function.
    ///
    /// # Errors
    /// Fails if the store is unavailable. The leftovers are then deleted before the ID is reused.
    pub(crate) async fn delete_orphaned_versions(
        &self,
        space: &str,
        id: &str,
    ) -> Result<(), Error> {
        let function_key = Function::key_of(space, id);
        loop {
            let mut change = Change::default();
            change.expect(function_key.clone(), Precondition::Absent);
            self.delete_versions_with(space, id, &mut change).await?;
            let has_remaining_deletes = change.has_remaining_deletes;
            // A conflict means that another node is deleting them too, or that the function was recreated.
            if self.commit(change).await?.is_none() || !has_remaining_deletes {
                return Ok(());
            }
        }
    }

    /// Waits until this node's registry has all versions as of a revision; false when that takes too long.
    pub(crate) async fn reaches_versions(&self, revision: Revision) -> bool {
        let is_reached = |registry: &Registry| registry.versions_revision >= revision;
        let until = Instant::now() + crate::CATCH_UP;
        !self.is_staged && self.registry.wait_until(until, is_reached).await
    }

    /// Waits until this node can run a version that another node may have just published.
    async fn wait_for_version(&self, stored: &Versioned<PublishedVersion>) {
        let function = &stored.record.function;
        let is_known = |registry: &Registry| {
            let space = &function.space;
            let id = &function.function_id;
            let found = registry.version(space, id, stored.record.version);
            found.is_some_and(|found| found.revision >= stored.revision)
        };
        self.wait_until_applied(stored.revision, is_known).await;
    }

    /// Waits until this node's registry reflects the write at `revision`.
    pub async fn wait_until_applied(
        &self,
        revision: Revision,
        is_known: impl Fn(&Registry) -> bool,
    ) {
        let until = Instant::now() + self.apply_timeout;
        if !self.is_staged && !self.registry.wait_until(until, is_known).await {
            tracing::warn!(
                revision = revision.0,
                "version or alias stored, but not in this node's registry yet"
            );
        }
    }
}

impl Change {
    /// Stores an encoded version as the newest one, if the guard of its function's versions has not changed since it was read.
    fn add_version(
        &mut self,
        published: &PublishedVersion,
        value: Vec<u8>,
        numbers: Option<&Entry>,
    ) {
        let function = &published.function;
        let key = guards::numbers(function.space.as_str(), function.function_id.as_str());
        self.require_unchanged(key.clone(), numbers);
        self.expect(published.key(), Precondition::Absent);
        self.put(published.key(), value);
        let last = published.version.number();
        self.rewrite::<VersionCounter>(key, numbers, encode(&VersionCounter { last }));
        self.touch(published.guards());
    }

    /// Requires that the version counter is unchanged, and bumps its revision but not its value. Creates it if it is
    /// missing: an alias of `$LATEST` can precede the first version, and is only deleted with its function if the
    /// counter exists.
    pub(crate) fn touch_version_counter(&mut self, key: String, numbers: Option<&Entry>) {
        self.require_unchanged(key.clone(), numbers);
        match numbers {
            Some(numbers) => self.put(key, numbers.value.clone()),
            None => self.put(key, encode(&VersionCounter { last: 0 })),
        }
    }
}

/// Builds a version from a function's current record.
fn published(
    function: Function,
    version: Version,
    description: Option<String>,
) -> PublishedVersion {
    let mut function = without_attached(function);
    function.version = Some(version);
    PublishedVersion {
        version,
        description,
        digest: function.code_digest(),
        function,
        published_at_ms: now_ms(),
        release: None,
    }
}

/// Whether a version equals the function's current record.
pub fn is_unchanged(published: &PublishedVersion, current: &Function) -> bool {
    let comparable = |function: &Function| {
        let mut function = without_attached(function.clone());
        function.version = None;
        // The Lambda API also updates this timestamp when only an attached setting changes.
        function
            .metadata
            .get_or_insert_default()
            .remove("aws:lastModified");
        function
    };
    comparable(&published.function) == comparable(current)
}

/// The key prefix of a function's versions, or of its aliases.
pub fn keys_of<R: Record>(space: &str, function_id: &str) -> String {
    R::key_of(space, &format!("{function_id}/"))
}

pub(crate) fn describe_versions(id: &str) -> String {
    format!("the versions and aliases of function {id}")
}

/// Encodes a version, preserving any fields of the stored function that this node does not know.
fn encode_version(published: &PublishedVersion, function: &Entry) -> Vec<u8> {
    let function = protocol::stored::rewrite(&function.value, &published.function);
    let mut version = serde_json::json!(published);
    version["function"] = serde_json::from_slice(&function).expect("it was just encoded");
    encode(&version)
}

fn last_number(entry: &Entry) -> Result<u32, Error> {
    let numbers: VersionCounter = entry
        .decode()
        .map_err(|_| store::Error::damaged(&entry.key))?;
    Ok(numbers.last)
}
