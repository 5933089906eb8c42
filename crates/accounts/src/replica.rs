//! A node's replica of the account records, updated by the store's watch and read by credential checks.
//!
//! The replica contains no passwords or refresh token hashes. Each session and key has a flag that is cleared when its
//! record or user changes. The credential cache shares this flag, so it needs no other invalidation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use foldhash::HashMap;
use protocol::{Space, UserLimits};
use serde::{Deserialize, Serialize};
use store::{Change, Entry, Listing};
use strum::VariantArray;

use crate::records::user::{Role, UserId, UserState};
use crate::records::{Millis, key, login, session, signing, space, user};

/// The kinds of records, each with a watch of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, VariantArray)]
pub(crate) enum Kind {
    Users,
    Sessions,
    Keys,
    Signing,
    Spaces,
    Logins,
}

impl Kind {
    pub(crate) const ALL: &[Self] = Self::VARIANTS;

    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Self::Users => user::PREFIX,
            Self::Sessions => session::PREFIX,
            Self::Keys => key::PREFIX,
            Self::Signing => signing::PREFIX,
            Self::Spaces => space::PREFIX,
            Self::Logins => login::PREFIX,
        }
    }

    /// The kind and the name of the record with this key.
    pub(crate) fn of(key: &str) -> Option<(Self, &str)> {
        let mut kinds = Self::ALL.iter().copied();
        kinds.find_map(|kind| Some((kind, key.strip_prefix(kind.prefix())?)))
    }
}

/// The part of a user that checks need.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) email: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) label: Option<String>,
    pub(crate) role: Role,
    pub(crate) spaces: BTreeSet<Space>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) viewer_spaces: BTreeSet<Space>,
    pub(crate) state: UserState,
    #[serde(default)]
    pub(crate) limits: UserLimits,
}

impl From<user::Record> for Member {
    fn from(record: user::Record) -> Self {
        Self {
            email: record.email,
            label: record.label,
            role: record.role,
            spaces: record.spaces,
            viewer_spaces: record.viewer_spaces,
            state: record.state,
            limits: record.limits,
        }
    }
}

/// The record of a session or a key.
#[derive(Debug, Clone)]
pub(crate) struct CredentialRecord<T> {
    pub(crate) record: T,
    /// Cleared when the record or its user is changed or deleted.
    pub(crate) is_current: Arc<AtomicBool>,
}

impl<T> CredentialRecord<T> {
    fn new(record: T) -> Self {
        Self {
            record,
            is_current: Arc::new(AtomicBool::new(true)),
        }
    }

    fn invalidate(&mut self) {
        self.revoke();
        self.is_current = Arc::new(AtomicBool::new(true));
    }

    fn revoke(&self) {
        self.is_current.store(false, Ordering::Release);
    }
}

/// A session's expiry time, the only field that credential checks need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionEnd(pub(crate) Millis);

type Owned<T> = HashMap<UserId, HashMap<String, CredentialRecord<T>>>;

/// How many deleted users to remember.
const DELETED_USERS_MAX: usize = 1_000;

/// The account records that this node has.
#[derive(Debug, Default)]
pub(crate) struct Replica {
    pub(crate) users: HashMap<UserId, Member>,
    /// The last [`DELETED_USERS_MAX`] users whose deletion this node observed.
    pub(crate) deleted_users: VecDeque<UserId>,
    pub(crate) sessions: Owned<SessionEnd>,
    pub(crate) keys: Owned<key::Record>,
    pub(crate) signing: BTreeMap<u64, signing::Record>,
    pub(crate) spaces: HashMap<Space, space::SpaceSettings>,
    pub(crate) logins: HashMap<String, login::Record>,
}

/// The part that is kept on disk: all but failed logins.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Snapshot {
    users: Vec<(UserId, Member)>,
    sessions: Vec<(UserId, String, SessionEnd)>,
    keys: Vec<(UserId, String, key::Record)>,
    signing: BTreeMap<u64, signing::Record>,
    spaces: Vec<(Space, space::SpaceSettings)>,
}

impl Replica {
    /// Replaces all records of a kind.
    pub(crate) fn on_listing(&mut self, kind: Kind, listing: &Listing) {
        match kind {
            Kind::Users => {
                // The store may have been restored, and these users' records may be imported again.
                self.deleted_users.clear();
                let listed: BTreeSet<_> = keys(listing, kind).collect();
                let gone = self.users.keys().filter(|id| !listed.contains(id.as_str()));
                for id in gone.cloned().collect::<Vec<_>>() {
                    self.forget(kind, id.as_str());
                }
            }
            Kind::Sessions => clear_all(&mut self.sessions),
            Kind::Keys => clear_all(&mut self.keys),
            Kind::Signing => {
                self.signing.clear();
                self.invalidate_tokens();
            }
            Kind::Spaces => self.spaces.clear(),
            Kind::Logins => self.logins.clear(),
        }
        for entry in &listing.entries {
            self.put(kind, entry);
        }
    }

    /// Applies one change.
    pub(crate) fn on_change(&mut self, kind: Kind, change: &Change) {
        match change {
            Change::Put(entry) => self.put(kind, entry),
            Change::Deleted(key) => {
                if let Some(name) = key.strip_prefix(kind.prefix()) {
                    self.forget(kind, name);
                }
            }
        }
    }

    /// Adds a record that was read individually.
    pub(crate) fn on_entry(&mut self, entry: &Entry) {
        if let Some((kind, _)) = Kind::of(&entry.key) {
            self.put(kind, entry);
        }
    }

    /// Whether there is a record of that name.
    pub(crate) fn has(&self, kind: Kind, name: &str) -> bool {
        match kind {
            Kind::Users => name.parse().is_ok_and(|id| self.users.contains_key(&id)),
            Kind::Sessions => has_owned(&self.sessions, name),
            Kind::Keys => has_owned(&self.keys, name),
            Kind::Signing => name
                .parse()
                .is_ok_and(|number| self.signing.contains_key(&number)),
            Kind::Spaces => self.spaces.contains_key(name),
            Kind::Logins => self.logins.contains_key(name),
        }
    }

    fn put(&mut self, kind: Kind, entry: &Entry) {
        let Some(name) = entry.key.strip_prefix(kind.prefix()) else {
            return;
        };
        if self.read(kind, name, entry).is_none() {
            // An unreadable record must not grant access, so it counts as deleted.
            self.forget(kind, name);
        }
    }

    fn read(&mut self, kind: Kind, name: &str, entry: &Entry) -> Option<()> {
        match kind {
            Kind::Users => {
                let member = Member::from(entry.decode::<user::Record>().ok()?);
                self.put_user(name.parse().ok()?, member);
            }
            Kind::Sessions => {
                let (user, id) = split_name(name)?;
                let record: session::Record = entry.decode().ok()?;
                let end = SessionEnd(record.expires_at_ms);
                put_owned(&mut self.sessions, user, id, end);
            }
            Kind::Keys => {
                let (user, id) = split_name(name)?;
                put_owned(&mut self.keys, user, id, entry.decode().ok()?);
            }
            Kind::Signing => {
                self.signing
                    .insert(name.parse().ok()?, entry.decode().ok()?);
            }
            Kind::Spaces => {
                self.spaces.insert(name.parse().ok()?, entry.decode().ok()?);
            }
            Kind::Logins => {
                self.logins.insert(name.to_owned(), entry.decode().ok()?);
            }
        }
        Some(())
    }

    fn put_user(&mut self, id: UserId, member: Member) {
        if self.users.get(&id) == Some(&member) {
            return;
        }
        self.invalidate_credentials(&id);
        self.users.insert(id, member);
    }

    /// Invalidates the cached checks of the user's credentials.
    fn invalidate_credentials(&mut self, id: &UserId) {
        for (_, session) in self.sessions.get_mut(id).into_iter().flatten() {
            session.invalidate();
        }
        for (_, key) in self.keys.get_mut(id).into_iter().flatten() {
            key.invalidate();
        }
    }

    /// Invalidates all cached token checks, because a signing key may have been deleted.
    fn invalidate_tokens(&mut self) {
        let sessions = self
            .sessions
            .values_mut()
            .flat_map(|of_user| of_user.values_mut());
        sessions.for_each(CredentialRecord::invalidate);
    }

    fn forget(&mut self, kind: Kind, name: &str) {
        match kind {
            Kind::Users => {
                if let Ok(id) = name.parse() {
                    self.invalidate_credentials(&id);
                    // If the user was not marked as deleting, the store lost the record.
                    if let Some((id, member)) = self.users.remove_entry(&id)
                        && member.state == UserState::Deleting
                    {
                        self.deleted_users.truncate(DELETED_USERS_MAX - 1);
                        self.deleted_users.push_front(id);
                    }
                }
            }
            Kind::Sessions => forget_owned(&mut self.sessions, name),
            Kind::Keys => forget_owned(&mut self.keys, name),
            Kind::Signing => {
                forget_named(name, |number| self.signing.remove(&number));
                self.invalidate_tokens();
            }
            Kind::Spaces => forget_named(name, |space: Space| self.spaces.remove(&space)),
            Kind::Logins => {
                self.logins.remove(name);
            }
        }
    }

    /// The snapshot for the disk.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let users = self.users.iter();
        let spaces = self.spaces.iter();
        Snapshot {
            users: users
                .map(|(id, member)| (id.clone(), member.clone()))
                .collect(),
            sessions: flat(&self.sessions),
            keys: flat(&self.keys),
            signing: self.signing.clone(),
            spaces: spaces
                .map(|(space, settings)| (space.clone(), settings.clone()))
                .collect(),
        }
    }

    /// Loads a snapshot from the disk.
    pub(crate) fn on_snapshot(&mut self, snapshot: Snapshot) {
        self.users = snapshot.users.into_iter().collect();
        for (user, id, end) in snapshot.sessions {
            put_owned(&mut self.sessions, user, &id, end);
        }
        for (user, id, record) in snapshot.keys {
            put_owned(&mut self.keys, user, &id, record);
        }
        self.signing = snapshot.signing;
        self.spaces = snapshot.spaces.into_iter().collect();
    }
}

/// The parts of `<user>/<id>`.
fn split_name(name: &str) -> Option<(UserId, &str)> {
    let (user, id) = name.split_once('/')?;
    Some((user.parse().ok()?, id))
}

fn keys(listing: &Listing, kind: Kind) -> impl Iterator<Item = &str> {
    let keys = listing.entries.iter().map(|entry| entry.key.as_str());
    keys.filter_map(move |key| key.strip_prefix(kind.prefix()))
}

fn clear_all<T>(all: &mut Owned<T>) {
    for (_, record) in all.drain().flat_map(|(_, records)| records) {
        record.revoke();
    }
}

fn put_owned<T>(all: &mut Owned<T>, user: UserId, id: &str, record: T) {
    let replaced = all
        .entry(user)
        .or_default()
        .insert(id.to_owned(), CredentialRecord::new(record));
    if let Some(record) = replaced {
        record.revoke();
    }
}

fn has_owned<T>(all: &Owned<T>, name: &str) -> bool {
    let found = split_name(name).and_then(|(user, id)| all.get(&user)?.get(id));
    found.is_some()
}

fn forget_owned<T>(all: &mut Owned<T>, name: &str) {
    let Some((user, id)) = split_name(name) else {
        return;
    };
    let Some(of_user) = all.get_mut(&user) else {
        return;
    };
    if let Some(record) = of_user.remove(id) {
        record.revoke();
    }
    if of_user.is_empty() {
        all.remove(&user);
    }
}

fn forget_named<N: FromStr, T>(name: &str, forget: impl FnOnce(N) -> T) {
    if let Ok(name) = name.parse() {
        forget(name);
    }
}

fn flat<T: Clone>(all: &Owned<T>) -> Vec<(UserId, String, T)> {
    let of_users = all.iter();
    of_users
        .flat_map(|(user, records)| {
            records
                .iter()
                .map(|(id, owned)| (user.clone(), id.clone(), owned.record.clone()))
        })
        .collect()
}
