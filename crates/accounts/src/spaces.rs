//! The settings of spaces.

use std::collections::BTreeSet;

use protocol::{Space, SpaceLimits};
use store::retry::STORE_TIMEOUT;
use store::{self, Precondition, Transaction, Write, retry_on_conflict};

use crate::accounts::{parse, rewritten, value};
use crate::groups::SpaceGroups;
use crate::records::space::{self, Events, SpaceSettings};
use crate::{Accounts, Error, Role};

impl Accounts {
    /// Reads the settings of a space from the store, or from this node's replica while the store is unreachable.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn space(&self, space: &Space) -> Result<SpaceSettings, Error> {
        let key = space::record_key(space);
        match self.inner.store.get_within(&key, STORE_TIMEOUT).await {
            Ok(Some(entry)) => parse(&entry),
            Ok(None) => Ok(SpaceSettings::default()),
            Err(store::Error::Unavailable { .. }) if self.is_loaded() => {
                let settings = self.replica().spaces.get(space).cloned();
                Ok(settings.unwrap_or_default())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Replaces the settings of a space; a space with only defaults has no record.
    ///
    /// # Errors
    /// As [`Accounts::change_space`].
    pub async fn set_space(&self, space: &Space, settings: SpaceSettings) -> Result<(), Error> {
        let changed = self.change_space(space, |current| current.clone_from(&settings));
        changed.await.map(drop)
    }

    /// Updates a space's settings, retrying on conflict, and returns the result. The users of a removed group lose
    /// their access.
    ///
    /// # Errors
    /// [`Error::Contended`], [`Error::Store`].
    pub async fn change_space(
        &self,
        space: &Space,
        change: impl Fn(&mut SpaceSettings),
    ) -> Result<SpaceSettings, Error> {
        self.try_change_space(space, |settings| {
            change(settings);
            Ok(())
        })
        .await
    }

    /// Like [`Self::change_space`], for a change that can fail.
    ///
    /// # Errors
    /// Also the error of `change`.
    pub async fn try_change_space(
        &self,
        space: &Space,
        change: impl Fn(&mut SpaceSettings) -> Result<(), Error>,
    ) -> Result<SpaceSettings, Error> {
        let key = space::record_key(space);
        retry_on_conflict!(format!("space {space}"), {
            let entry = self.read(&key).await?;
            let mut settings = match &entry {
                Some(entry) => parse(entry)?,
                None => SpaceSettings::default(),
            };
            let groups_before = SpaceGroups::of(&settings);
            change(&mut settings)?;
            let groups = SpaceGroups::of(&settings);
            // Revoke first. If this node then fails, the group is still listed, so a retry revokes the rest.
            if groups.grants_less_than(&groups_before) {
                self.revoke_groups(space, &groups).await?;
            }
            let next = rewritten(entry.as_ref(), &settings);
            let write = if next == value(&SpaceSettings::default())? {
                Write::Delete(key.clone())
            } else {
                Write::Put(key.clone(), next)
            };
            let unchanged = entry.map_or(Precondition::Absent, |entry| {
                Precondition::At(entry.revision)
            });
            let transaction = Transaction {
                preconditions: vec![(key.clone(), unchanged)],
                writes: vec![write],
            };
            if self.commit(transaction).await? {
                return Ok(settings);
            }
        })
    }

    /// Reads a space's limits from the replica. Runs on every invocation, so it must be cheap.
    pub fn space_limits(&self, space: &Space) -> SpaceLimits {
        let replica = self.replica();
        let settings = replica.spaces.get(space);
        settings.map_or_else(SpaceLimits::default, |settings| settings.limits)
    }

    /// The spaces that non-admin users, groups or CI jobs are members of, including personal spaces. Reads the replica.
    pub fn member_spaces(&self) -> BTreeSet<Space> {
        let mut spaces = BTreeSet::new();
        for (id, user) in &self.replica().users {
            if user.role != Role::Admin {
                spaces.insert(id.own_space());
                spaces.extend(user.spaces.iter().cloned());
            }
        }
        let replica = self.replica();
        let granted = replica.spaces.iter().filter(|(_, settings)| {
            !settings.restricted_trust_rules.is_empty() || !settings.member_groups.is_empty()
        });
        spaces.extend(granted.map(|(space, _)| space.clone()));
        spaces
    }

    /// The spaces that have settings, members or viewers. Reads the replica.
    pub fn configured_spaces(&self) -> BTreeSet<Space> {
        let replica = self.replica();
        let users = replica.users.values();
        let joined = users.flat_map(|user| user.spaces.iter().chain(&user.viewer_spaces));
        joined.chain(replica.spaces.keys()).cloned().collect()
    }

    /// Whether everybody may emit events in a space. Runs on every event, so it must be cheap.
    pub fn events_are_open(&self, space: &Space) -> bool {
        let replica = self.replica();
        let settings = replica.spaces.get(space);
        settings.is_some_and(|settings| settings.events == Events::Open)
    }
}
