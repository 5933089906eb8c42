//! The access that identity provider groups have in a space, and its revocation when a group is removed.
//!
//! A revocation rewrites the affected users, so credential checks and backups need no knowledge of groups.
//! See docs/adr/0084.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use protocol::Space;
use store::Entry;

use crate::accounts::parse;
use crate::follow::SyncProgress;
use crate::records::groups::{self, UserGroups};
use crate::records::user::{self, Record};
use crate::replica::Kind;
use crate::{Accounts, Error, SpaceSettings, UserId};

/// How many users a revocation reads and rewrites at once.
const PAGE_LEN: usize = 128;
/// The pause after a failed revocation.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What a user may do in a space, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    None,
    Viewer,
    Member,
}

/// The groups that have access to a space.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SpaceGroups {
    members: Vec<String>,
    viewers: Vec<String>,
}

impl SpaceGroups {
    pub(crate) fn of(settings: &SpaceSettings) -> Self {
        Self {
            members: settings.member_groups.clone(),
            viewers: settings.viewer_groups.clone(),
        }
    }

    /// The groups of all spaces that have any.
    pub(crate) fn by_space<'a>(
        spaces: impl Iterator<Item = (&'a Space, &'a SpaceSettings)>,
    ) -> BTreeMap<Space, Self> {
        spaces
            .map(|(space, settings)| (space.clone(), Self::of(settings)))
            .filter(|(_, groups)| *groups != Self::default())
            .collect()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.members.iter().chain(&self.viewers)
    }

    pub(crate) fn access_of(&self, groups: &UserGroups) -> Access {
        if groups.is_in_any(&self.members) {
            Access::Member
        } else if groups.is_in_any(&self.viewers) {
            Access::Viewer
        } else {
            Access::None
        }
    }

    /// Whether any group has less access than it had `before`.
    pub(crate) fn grants_less_than(&self, before: &Self) -> bool {
        let is_listed = |group| self.names().any(|name| name == group);
        !(before.members.iter()).all(|group| self.members.contains(group))
            || !before.viewers.iter().all(is_listed)
    }

    /// Lowers a user's access to what these groups grant, and returns whether it changed. A user whose groups are
    /// unknown may have been in the removed group, and so loses the space.
    fn restrict(&self, space: &Space, record: &mut Record, groups: Option<&UserGroups>) -> bool {
        let granted = groups.map_or(Access::None, |groups| self.access_of(groups));
        let is_lower = granted < record.access_to(space);
        if is_lower {
            record.set_access(space, granted);
        }
        is_lower
    }
}

impl Accounts {
    /// Reads the groups of a user's last sign-in. Returns `None` if they were not stored with this version of the user.
    pub(crate) async fn groups_of(
        &self,
        id: &UserId,
        user: &Entry,
    ) -> Result<Option<UserGroups>, Error> {
        let entry = self.read(&groups::record_key(id)).await?;
        let current = entry.filter(|entry| entry.revision >= user.revision);
        Ok(current.and_then(|entry| parse(&entry).ok()))
    }

    /// Takes a space from the identity provider's users whom the `remaining` groups do not admit.
    pub(crate) async fn revoke_groups(
        &self,
        space: &Space,
        remaining: &SpaceGroups,
    ) -> Result<(), Error> {
        let store = &self.inner.store;
        let mut after = None;
        loop {
            let page = store.list_page(user::PREFIX, after.as_deref(), PAGE_LEN);
            let page = page.await?;
            let mut users = Vec::new();
            for entry in &page {
                users.push(self.restrict_user(entry, space, remaining));
            }
            try_join_all(users).await?;
            match page.last() {
                Some(last) => after = Some(last.key.clone()),
                None => return Ok(()),
            }
        }
    }

    async fn restrict_user(
        &self,
        entry: &Entry,
        space: &Space,
        remaining: &SpaceGroups,
    ) -> Result<(), Error> {
        // An unreadable user has no access to revoke.
        let (Some(id), Ok(mut record)) = (user::id_of(&entry.key), parse::<Record>(entry)) else {
            return Ok(());
        };
        if record.identity.is_none() || record.access_to(space) == Access::None {
            return Ok(());
        }
        let groups = self.groups_of(&id, entry).await?;
        if !remaining.restrict(space, &mut record, groups.as_ref()) {
            return Ok(());
        }
        let changed = self.change_user_and_groups(&id, &[], |record, groups| {
            remaining.restrict(space, record, groups.as_ref());
        });
        match changed.await {
            Ok(_) => tracing::info!(user = %id, %space, "access revoked after a group was removed"),
            Err(Error::NoUser { .. } | Error::Deleting) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Revokes access whenever the replica shows that a space has lost a group. The node that removes a group revokes
/// beforehand, so this catches only concurrent sign-ins and imports.
pub(crate) async fn revoke_removed_groups(accounts: Accounts) {
    let mut progress = accounts.inner.sync_progress.subscribe();
    let mut revision = None;
    let mut known = BTreeMap::new();
    loop {
        let is_new = |progress: &SyncProgress| {
            progress.is_listed() && Some(progress.of(Kind::Spaces)) != revision
        };
        revision = match progress.wait_for(is_new).await {
            Ok(progress) => Some(progress.of(Kind::Spaces)),
            Err(_) => return,
        };
        let latest = SpaceGroups::by_space(accounts.replica().spaces.iter());
        for (space, before) in &known {
            if latest.get(space) == Some(before) {
                continue;
            }
            while let Err(error) = revoke_if_removed(&accounts, space, before).await {
                tracing::warn!(%error, %space, "revoking the access of a removed group failed, retrying");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        known = latest;
    }
}

async fn revoke_if_removed(
    accounts: &Accounts,
    space: &Space,
    before: &SpaceGroups,
) -> Result<(), Error> {
    // Read the store, because the group may have been added again since the replica's version.
    let remaining = match accounts.space(space).await {
        Ok(settings) => SpaceGroups::of(&settings),
        // Unreadable settings do not say which groups remain, and retrying cannot change that.
        Err(Error::Internal(_)) => return Ok(()),
        Err(error) => return Err(error),
    };
    if remaining.grants_less_than(before) {
        accounts.revoke_groups(space, &remaining).await?;
    }
    Ok(())
}
