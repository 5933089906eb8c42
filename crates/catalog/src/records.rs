//! Reads and changes records of any kind.

use std::borrow::Borrow;
use std::sync::Arc;

use futures_util::FutureExt;
use protocol::{Record, Space};
use store::{Error as StoreError, Precondition, Revision, retry_on_conflict};

use crate::error::lost_lease;
use crate::registry::{Indexed, Registry, Table};
use crate::rules::{Previous, Rules};
use crate::{CATCH_UP, Catalog, Change, Error, Versioned, guards};

/// Whether a replacement runs [`Rules::prepare`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Preparation {
    Needed,
    /// A preview has run it.
    Done,
    /// The record keeps what was resolved for the stored one.
    Skipped,
}

impl Catalog {
    /// Stores a new record.
    ///
    /// # Errors
    /// Fails without storing anything if the record exists or violates its [`Rules`].
    pub async fn create<R: Rules>(&self, mut record: R) -> Result<Versioned<R>, Error> {
        self.authorize(&record, None)?;
        record.fill_defaults(None);
        let key = record.key();
        let permit = if record.is_exclusive() {
            self.exclusive_changes.acquire().await.ok()
        } else {
            None
        };
        let mut is_unprepared = true;
        retry_on_conflict!(describe::<R>(record.id().borrow()), {
            if let Some(existing) = self.store.get(&key).await? {
                return Err(record.refuse_existing(&existing));
            }
            if std::mem::take(&mut is_unprepared) {
                record.prepare(self).await?;
            }
            let mut change = Change::default();
            change.expect(key.clone(), Precondition::Absent);
            record.check(None, &mut change, self).await?;
            change.put(key.clone(), record.encode(None));
            change.touch(record.guards());
            if let Some(revision) = self.commit(change).await? {
                drop(permit);
                return Ok(self.written(record, revision).await);
            }
        })
    }

    /// Replaces a record.
    ///
    /// # Errors
    /// Fails without storing anything if the record violates its [`Rules`], or if `at` is set and is not the current
    /// revision.
    pub async fn update<R: Rules>(
        &self,
        record: R,
        at: Option<Revision>,
    ) -> Result<Versioned<R>, Error> {
        self.replace(record, at, Preparation::Needed).await
    }

    /// Returns the record that [`Catalog::update`] would store, without storing it.
    ///
    /// # Errors
    /// Fails like [`Catalog::update`].
    pub async fn preview_update<R: Rules>(
        &self,
        mut record: R,
        at: Option<Revision>,
    ) -> Result<R, Error> {
        let id = record.id();
        let previous = self.previous::<R>(&record.key(), id.borrow(), at).await?;
        record.prepare(self).await?;
        let (record, _) = self.plan_replacement(record, &previous, true).await?;
        Ok(record)
    }

    /// Stores a record from [`Catalog::preview_update`]. A function keeps the image of the preview, even if its tag has moved.
    ///
    /// # Errors
    /// Fails like [`Catalog::update`].
    pub async fn update_previewed<R: Rules>(
        &self,
        record: R,
        at: Option<Revision>,
    ) -> Result<Versioned<R>, Error> {
        self.replace(record, at, Preparation::Done).await
    }

    /// Replaces a record without calling [`Rules::prepare`], so a function keeps its resolved image.
    ///
    /// # Errors
    /// Fails like [`Catalog::update`].
    pub async fn adjust<R: Rules>(&self, record: R, at: Revision) -> Result<Versioned<R>, Error> {
        self.replace(record, Some(at), Preparation::Skipped).await
    }

    async fn replace<R: Rules>(
        &self,
        mut record: R,
        at: Option<Revision>,
        preparation: Preparation,
    ) -> Result<Versioned<R>, Error> {
        let key = record.key();
        let id = record.id();
        let mut is_unprepared = preparation == Preparation::Needed;
        retry_on_conflict!(describe::<R>(id.borrow()), {
            let previous = self.previous::<R>(&key, id.borrow(), at).await;
            if matches!(previous, Err(Error::NotFound { .. })) {
                self.authorize(&record, None)?;
            }
            let previous = previous?;
            if std::mem::take(&mut is_unprepared) {
                record.prepare(self).await?;
            }
            // Work on a copy, because a retry may find a different previous record.
            let (record, change) = self
                .plan_replacement(
                    record.clone(),
                    &previous,
                    preparation != Preparation::Skipped,
                )
                .await?;
            if let Some(revision) = self.commit(change).await? {
                return Ok(self.written(record, revision).await);
            }
        })
    }

    /// Checks a prepared record against the one that it replaces. Returns it with its defaults, and the change that stores it.
    async fn plan_replacement<R: Rules>(
        &self,
        mut record: R,
        previous: &Previous<R>,
        is_prepared: bool,
    ) -> Result<(R, Change), Error> {
        let key = record.key();
        // Authorize after `prepare`, which may have resolved a tag to a different image.
        self.authorize(&record, previous.record())?;
        if !is_prepared {
            record.check_adjusted(previous.record(), self).await?;
        }
        if let Some(previous) = previous.record() {
            record.inherit_state(previous);
        }
        // A release has already decided which values its records keep.
        record.fill_defaults(previous.record().filter(|_| !self.is_staged));
        let mut change = Change::default();
        change.require_unchanged(key.clone(), Some(&previous.entry));
        record.check(Some(previous), &mut change, self).await?;
        let value = record.encode(Some(previous));
        change.rewrite::<R>(key, Some(&previous.entry), value);
        let before = previous.record().map(R::guards).unwrap_or_default();
        let after = record.guards();
        let removed = before.iter().filter(|guard| !after.contains(guard));
        let added = after.iter().filter(|guard| !before.contains(guard));
        change.touch(removed.chain(added).cloned());
        Ok((record, change))
    }

    /// Deletes a record.
    ///
    /// # Errors
    /// Fails without deleting anything if another record depends on it, or if `at` is set and is not the current
    /// revision.
    pub async fn delete<R: Rules>(
        &self,
        space: &str,
        id: &str,
        at: Option<Revision>,
    ) -> Result<(), Error> {
        let key = R::key_of(space, id);
        retry_on_conflict!(describe::<R>(id), {
            let previous = self.previous::<R>(&key, id, at).await?;
            let mut change = Change::default();
            change.require_unchanged(key.clone(), Some(&previous.entry));
            change.delete(key.clone());
            // An unreadable record never entered a registry, so it has no guards to touch.
            change.touch(previous.record().map(R::guards).unwrap_or_default());
            R::check_delete((space, id), &mut change, self).await?;
            let has_remaining_deletes = change.has_remaining_deletes;
            if let Some(revision) = self.commit(change).await? {
                self.applied::<R>(revision).await;
                if has_remaining_deletes
                    && let Err(error) = R::delete_remaining((space, id), self).await
                {
                    tracing::warn!(%space, %id, %error, "record deleted, but not its dependent records: they are deleted before the id is reused");
                }
                return Ok(());
            }
        })
    }

    /// Reads a record, falling back to this node's registry if the store is unavailable.
    ///
    /// # Errors
    /// Fails if the record does not exist or is corrupt.
    pub async fn get<R: Rules>(&self, space: &str, id: &str) -> Result<Versioned<R>, Error> {
        let record = match self.entry(&R::key_of(space, id)).await {
            Ok(entry) => entry.as_ref().map(Versioned::expect).transpose()?,
            Err(StoreError::Unavailable { .. }) if self.registry.load().is_loaded => {
                R::index(&self.registry.load()).find(space, id)
            }
            Err(error) => return Err(error.into()),
        };
        record
            .filter(|record| record.is(id))
            .ok_or_else(|| Error::not_found::<R>(id))
    }

    /// Reads one record, and waits until this node's registry has it, so that a record that another node has just stored can be
    /// used here.
    ///
    /// # Errors
    /// As [`Catalog::get`].
    pub async fn get_applied<R: Rules>(
        &self,
        space: &str,
        id: &str,
    ) -> Result<Versioned<R>, Error> {
        let stored = self.get::<R>(space, id).await?;
        self.applied::<R>(stored.revision).await;
        Ok(stored)
    }

    /// Lists a space's records by key, falling back to this node's registry if the store is unavailable. Skips
    /// damaged records, so a change must use [`Catalog::list_stored`] instead.
    ///
    /// # Errors
    /// Fails if the store is unavailable and the registry is not loaded.
    pub async fn list<R: Rules>(&self, space: &str) -> Result<Vec<Versioned<R>>, Error> {
        match self.entries(&R::prefix_of(space)).await {
            Ok(listing) => Ok(Versioned::read_intact(&listing)),
            Err(StoreError::Unavailable { .. }) if self.registry.load().is_loaded => {
                Ok(R::index(&self.registry.load()).in_space(space))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Reads a record from the store, without falling back to the registry.
    pub async fn read<R: Record>(&self, space: &str, id: &str) -> Result<Option<R>, Error> {
        let entry = self.store.get(&R::key_of(space, id)).await?;
        let stored = entry.as_ref().map(Versioned::<R>::expect).transpose()?;
        let stored = stored.filter(|stored| stored.is(id));
        Ok(stored.map(|stored| Arc::unwrap_or_clone(stored.record)))
    }

    /// Deletes a record if it exists.
    pub async fn delete_if_present<R: Rules>(&self, space: &str, id: &str) -> Result<(), Error> {
        match self.delete::<R>(space, id, None).boxed().await {
            Err(Error::NotFound { .. }) => Ok(()),
            result => result,
        }
    }

    /// Lists a space's records without falling back to the registry, for changes that depend on them.
    pub async fn list_stored<R: Record>(&self, space: &str) -> Result<Vec<Versioned<R>>, Error> {
        let listing = self.store.list(&R::prefix_of(space)).await?;
        let records = listing.entries.iter().map(Versioned::expect);
        Ok(records.collect::<Result<_, _>>()?)
    }

    /// The records of a space that have `target` among their [`Indexed::references`], as of the revision of a guard or later.
    pub(crate) async fn naming<R: Rules + Indexed>(
        &self,
        space: &str,
        target: &str,
        guard: Revision,
        table: fn(&Registry) -> &Table<R>,
    ) -> Result<Vec<Versioned<R>>, Error> {
        if self.reaches::<R>(guard, CATCH_UP).await {
            let registry = self.registry.get();
            let found = table(&registry).naming(space, target);
            return Ok(found.into_iter().map(R::stored).collect());
        }
        let mut all = self.list_stored::<R>(space).await?;
        all.retain(|stored| stored.record.references().contains(&target));
        Ok(all)
    }

    /// Reads the entry that a change replaces or deletes.
    pub(crate) async fn previous<R: Rules>(
        &self,
        key: &str,
        id: &str,
        at: Option<Revision>,
    ) -> Result<Previous<R>, Error> {
        let entry = self.store.get(key).await?;
        let entry = entry.ok_or_else(|| Error::not_found::<R>(id))?;
        let stored = Versioned::read(&entry);
        // Typed and untyped subscriptions with different IDs can share a key.
        if stored.as_ref().is_some_and(|stored| !stored.is(id)) {
            return Err(Error::not_found::<R>(id));
        }
        if at.is_some_and(|at| at != entry.revision) {
            return Err(Error::changed::<R>(id));
        }
        Ok(Previous { entry, stored })
    }

    /// Commits a change. Returns `None` on a conflict, in which case the caller must retry.
    pub async fn commit(&self, mut change: Change) -> Result<Option<Revision>, Error> {
        if let Some(lease) = &self.lease {
            change.require(lease.to_string(), lost_lease());
        }
        Box::pin(self.merge_secret_guards(&mut change.transaction)).await?;
        match self.store.commit(change.transaction).await {
            Ok(revision) => Ok(Some(revision)),
            Err(StoreError::Precondition { key }) => {
                let mut refusals = change.refusals.into_iter();
                match refusals.find(|(required, _)| *required == key) {
                    Some((_, error)) => Err(error),
                    None => Ok(None),
                }
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn written<R: Rules>(&self, record: R, revision: Revision) -> Versioned<R> {
        self.applied::<R>(revision).await;
        record.wait_until_usable(self).await;
        Versioned::new(record, revision)
    }

    /// Requires that the space has fewer than `max` records of kind `R` when the change commits.
    pub(crate) async fn require_capacity<R: Record>(
        &self,
        space: &Space,
        (max, setting): (usize, &'static str),
        change: &mut Change,
    ) -> Result<(), Error> {
        let guard = guards::count::<R>(space.as_str());
        let entry = self.store.get(&guard).await?;
        let prefix = R::prefix_of(space.as_str());
        if self.store.count(&prefix).await? >= max {
            return Err(Error::Full {
                space: space.clone(),
                kind: R::PREFIX.trim_end_matches('/'),
                max,
                setting,
            });
        }
        if self.store.checks_counts() {
            change.expect(prefix, Precondition::FewerThan(max));
        } else {
            change.require_unchanged(guard.clone(), entry.as_ref());
            change.touch([guard]);
        }
        Ok(())
    }
}

/// Names a record in an error.
pub fn describe<R: Record>(id: &str) -> String {
    format!("{} {id}", R::NOUN)
}

/// Returns the previous record, or an error if it is unreadable.
pub(crate) fn known_record<R: Record>(previous: &Previous<R>) -> Result<&R, Error> {
    let record = previous.record();
    record.ok_or_else(|| StoreError::damaged(&previous.entry.key).into())
}
