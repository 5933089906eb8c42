//! A node's view of the front of a group, and the cache of these views.
//!
//! etcd visits all keys of a group to return its first ones, so a node reads a page of members and releases from it. A
//! cached page can miss a member whose commit was slow. That member was accepted after all cached ones were stored, so
//! they may run before it. The next page is again read from the start of the group, and finds it.
//!
//! A view may be stale. Every commit that relies on one requires its revisions of the head and of the next members.

use std::collections::{HashMap, VecDeque};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use queue::Delivery;
use serde::{Deserialize, Serialize};
use store::{Entry, Error as StoreError, Precondition, Revision, Transaction, Write};
use support::clock::now_ms;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use super::check::Check;
use super::timers::LEASE_MS;
use super::{GroupId, Groups, MemberRecord, to_json};

/// The name of the record that lists the released members. It sorts before their names.
pub(super) const HEAD: &str = "!";

/// The length of a group's first page. A page this short shares its request with other reads.
const SHORT_PAGE_LEN: usize = 8;

/// The waiting members that are read at once from a group with a backlog.
const LONG_PAGE_LEN: usize = 64;

/// The number of groups whose views are cached.
const CACHED_GROUPS_MAX: usize = 2_048;

/// How long an unused view is cached.
const UNUSED_MAX: Duration = Duration::from_secs(10);

/// A member that was released to a queue.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Released {
    pub(super) name: String,
    pub(super) at_ms: u64,
}

/// The head of a group and its first waiting members.
#[derive(Debug, Default)]
pub(super) struct View {
    /// The revision of the head, if there is one.
    head: Option<Revision>,
    /// The head, if it is damaged. All members then count as waiting.
    pub(super) damaged_head: Option<Entry>,
    /// The members in the head that are still in the group.
    pub(super) released: Vec<Released>,
    /// The members in the head that have left.
    pub(super) departed: Vec<Released>,
    pub(super) waiting: VecDeque<Entry>,
    /// Whether the group had more members than its last page held.
    pub(super) is_long: bool,
    /// When the group was seen to have no waiting member, and the revision of its latest record then.
    pub(super) seen_empty: Option<(Instant, Revision)>,
    /// The parked delivery of the first waiting member, if it was read ahead.
    pub(super) next_delivery: Option<Delivery>,
}

/// What a node holds for one group.
#[derive(Debug, Default)]
pub(super) struct GroupState {
    pub(super) view: Option<View>,
    /// A released member whose delivery the dispatcher must queue. If this is lost, the member's check queues it.
    pub(super) unqueued: Option<(Check, Delivery)>,
    used_at: Option<Instant>,
}

/// The states of the groups that this node has changed recently. Each has a lock, so that this node's changes of a head
/// do not conflict with each other.
#[derive(Debug, Default)]
pub(super) struct GroupStates(Mutex<HashMap<GroupId, Arc<tokio::sync::Mutex<GroupState>>>>);

/// Exclusive access to the state of a group on this node.
pub(super) struct GroupGuard<'a> {
    states: &'a GroupStates,
    group: &'a GroupId,
    state: OwnedMutexGuard<GroupState>,
}

impl View {
    /// Reads the front of a group, with more waiting members than `limit` admits. `is_long` asks for a longer page.
    pub(super) async fn read(
        groups: &Groups,
        group: &GroupId,
        limit: usize,
        is_long: bool,
    ) -> Result<Self, StoreError> {
        let len = if is_long {
            limit + 1 + LONG_PAGE_LEN
        } else {
            SHORT_PAGE_LEN.max(limit + 2)
        };
        let read_at = Instant::now();
        let page = groups.reads.first_page(&group.prefix(), len).await?;
        let newest = page.iter().map(|entry| entry.revision).max();
        let mut view = Self {
            is_long: page.len() == len,
            waiting: page.into(),
            ..Self::default()
        };
        let last = view.waiting.back().filter(|_| view.is_long);
        let last_key = last.map(|entry| entry.key.clone());
        let head_key = group.key(HEAD);
        let has_head = view
            .waiting
            .front()
            .is_some_and(|first| first.key == head_key);
        let head = has_head.then(|| view.waiting.pop_front()).flatten();
        for member in view.set_head(head) {
            let key = group.key(&member.name);
            let is_present = match view.waiting.binary_search_by(|entry| entry.key.cmp(&key)) {
                Ok(index) => view.waiting.remove(index).is_some(),
                Err(_) if last_key.as_ref().is_none_or(|last| key < *last) => false,
                // The member sorts after this page. Look it up only if the group may be below its limit.
                Err(_) => view.released.len() >= limit || groups.store.get(&key).await?.is_some(),
            };
            view.add_listed(member, is_present);
        }
        if view.waiting.len() > LONG_PAGE_LEN {
            view.waiting.truncate(LONG_PAGE_LEN);
            view.is_long = true;
        }
        if view.waiting.is_empty() && !view.is_long {
            view.seen_empty = Some((read_at, newest.unwrap_or_default()));
        }
        Ok(view)
    }

    /// Finds the released members that have left, without reading a range of keys.
    pub(super) async fn refresh(
        &mut self,
        groups: &Groups,
        group: &GroupId,
    ) -> Result<(), StoreError> {
        let head = read_head(groups, group).await?;
        if head.as_ref().map(|head| head.revision) != self.head {
            // Another node may have released some of the waiting members.
            self.forget_waiting();
        }
        let listed = self.set_head(head);
        let keys = Vec::from_iter(listed.iter().map(|member| group.key(&member.name)));
        let records = try_join_all(keys.iter().map(|key| groups.reads.get(key))).await?;
        self.released.clear();
        self.departed.clear();
        for (member, record) in listed.into_iter().zip(records) {
            self.add_listed(member, record.is_some());
        }
        Ok(())
    }

    /// Makes the next change of the group read its members again.
    pub(super) fn forget_waiting(&mut self) {
        self.waiting.clear();
        self.seen_empty = None;
        self.next_delivery = None;
    }

    /// Adds the release of the first waiting member to a transaction. Returns `None` if no member waits.
    pub(super) fn release_first(
        &mut self,
        transaction: &mut Transaction,
    ) -> Result<Option<(MemberRecord, Check)>, StoreError> {
        let Some(entry) = self.waiting.pop_front() else {
            return Ok(None);
        };
        self.next_delivery = None;
        let record: MemberRecord = entry.decode()?;
        let unchanged = (entry.key, Precondition::At(entry.revision));
        transaction.preconditions.push(unchanged);
        let check = self.release(&record.member.group, &record.member.name, transaction);
        Ok(Some((record, check)))
    }

    /// Lists a member as released, and adds its first check to a transaction.
    pub(super) fn release(
        &mut self,
        group: &GroupId,
        name: &str,
        transaction: &mut Transaction,
    ) -> Check {
        let at_ms = now_ms();
        let check = Check {
            group: group.clone(),
            name: name.to_owned(),
            released_at_ms: at_ms,
            is_queued: false,
        };
        transaction.writes.push(check.put(at_ms + LEASE_MS));
        let name = name.to_owned();
        self.released.push(Released { name, at_ms });
        check
    }

    /// Adds the new head to a transaction. Call [`View::committed`] once it is stored.
    pub(super) fn write_head(&self, group: &GroupId, transaction: &mut Transaction) {
        let key = group.key(HEAD);
        let unchanged = self.head.map_or(Precondition::Absent, Precondition::At);
        transaction.preconditions.push((key.clone(), unchanged));
        transaction.writes.push(if self.released.is_empty() {
            Write::Delete(key)
        } else {
            Write::Put(key, to_json(&self.released))
        });
    }

    /// Records the revision at which [`View::write_head`] took effect.
    pub(super) fn committed(&mut self, revision: Revision) {
        self.head = (!self.released.is_empty()).then_some(revision);
        self.departed.clear();
        self.seen_empty = None;
    }

    /// Returns the members that the head lists.
    fn set_head(&mut self, head: Option<Entry>) -> Vec<Released> {
        let listed = head.as_ref().and_then(|head| head.decode().ok());
        self.head = head.as_ref().map(|head| head.revision);
        self.damaged_head = head.filter(|_| listed.is_none());
        listed.unwrap_or_default()
    }

    fn add_listed(&mut self, member: Released, is_present: bool) {
        if is_present {
            self.released.push(member);
        } else {
            self.departed.push(member);
        }
    }
}

impl GroupStates {
    pub(super) async fn lock<'a>(&'a self, group: &'a GroupId) -> GroupGuard<'a> {
        let state = self.shared(group).lock_owned().await;
        GroupGuard {
            states: self,
            group,
            state,
        }
    }

    /// Returns `None` if another task is changing the group.
    pub(super) fn try_lock<'a>(&'a self, group: &'a GroupId) -> Option<GroupGuard<'a>> {
        let state = self.shared(group).try_lock_owned().ok()?;
        Some(GroupGuard {
            states: self,
            group,
            state,
        })
    }

    /// Drops the states that have not been used for a while.
    pub(super) fn evict_unused(&self) {
        self.0.lock().retain(|_, shared| {
            let is_recent = |state: tokio::sync::MutexGuard<'_, GroupState>| {
                state.used_at.is_some_and(|at| at.elapsed() < UNUSED_MAX)
            };
            Arc::strong_count(shared) > 1 || shared.try_lock().is_ok_and(is_recent)
        });
    }

    fn shared(&self, group: &GroupId) -> Arc<tokio::sync::Mutex<GroupState>> {
        let mut states = self.0.lock();
        if let Some(shared) = states.get(group) {
            return Arc::clone(shared);
        }
        Arc::clone(states.entry(group.clone()).or_default())
    }
}

impl Deref for GroupGuard<'_> {
    type Target = GroupState;

    fn deref(&self) -> &GroupState {
        &self.state
    }
}

impl DerefMut for GroupGuard<'_> {
    fn deref_mut(&mut self) -> &mut GroupState {
        &mut self.state
    }
}

impl Drop for GroupGuard<'_> {
    fn drop(&mut self) {
        let mut states = self.states.0.lock();
        let is_full = states.len() > CACHED_GROUPS_MAX;
        self.state
            .view
            .take_if(|view| is_full || view.head.is_none());
        self.state.used_at = Some(Instant::now());
        // The map and this guard hold one reference each.
        let is_awaited = Arc::strong_count(OwnedMutexGuard::mutex(&self.state)) > 2;
        if !is_awaited && self.state.view.is_none() && self.state.unqueued.is_none() {
            states.remove(self.group);
        }
    }
}

/// Reads the head of a group. This takes constant time, however long the group is.
pub(super) async fn read_head(
    groups: &Groups,
    group: &GroupId,
) -> Result<Option<Entry>, StoreError> {
    groups.reads.get(&group.key(HEAD)).await
}

/// The members that a head lists. A damaged head lists none, until the group's next advance rebuilds it.
pub(super) fn released_of(head: Option<&Entry>) -> Vec<Released> {
    head.and_then(|head| head.decode().ok()).unwrap_or_default()
}
