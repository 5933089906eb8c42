//! The queue of groups that this node must advance. Groups are served round-robin, and wakeups for the same group are
//! coalesced.

use std::collections::{HashMap, HashSet, VecDeque};

use parking_lot::Mutex;
use store::{Transaction, Write};
use support::clock::now_ms;
use tokio::sync::Notify;

use super::GroupId;
use super::timers::{self, LEASE_MS, Timer};

/// Limits on waiting groups and on timers per group. Dropping a wakeup is safe, because its stored timer still fires.
const GROUPS_MAX: usize = 100_000;
const TIMERS_MAX: usize = 10_000;

/// A group that has changed, and the key of the timer that advances it if this node does not.
#[derive(Debug)]
#[must_use]
pub(crate) struct Wakeup {
    pub(super) group: GroupId,
    pub(super) timer: String,
}

#[derive(Debug, Default)]
pub(super) struct Wakeups {
    state: Mutex<State>,
    pub(super) pushed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The groups that wait, with the timers that their advance makes obsolete.
    waiting: HashMap<GroupId, Vec<String>>,
    /// The waiting groups that are not currently being advanced.
    order: VecDeque<GroupId>,
    advancing: HashSet<GroupId>,
}

impl Wakeup {
    /// Creates a wakeup, and appends the write that stores its timer.
    pub(super) fn store(group: &GroupId, writes: &mut Vec<Write>) -> Self {
        let name = format!("{:016x}", rand::random::<u64>());
        let group = group.clone();
        let timer = timers::key(now_ms() + LEASE_MS, &name);
        let value = Timer::Advance(group.clone()).encode();
        writes.push(Write::Put(timer.clone(), value));
        Self { group, timer }
    }

    /// Copies a transaction, but omits the write of this wakeup's timer.
    pub(crate) fn without_timer(&self, transaction: &Transaction) -> Transaction {
        let writes = transaction.writes.iter();
        Transaction {
            preconditions: transaction.preconditions.clone(),
            writes: writes
                .filter(|write| write.key() != self.timer)
                .cloned()
                .collect(),
        }
    }
}

impl Wakeups {
    pub(super) fn push(&self, group: GroupId, timer: Option<String>) {
        let mut state = self.state.lock();
        if !state.waiting.contains_key(&group) {
            if state.waiting.len() >= GROUPS_MAX {
                return;
            }
            if !state.advancing.contains(&group) {
                state.order.push_back(group.clone());
            }
        }
        let timers = state.waiting.entry(group).or_default();
        if timers.len() < TIMERS_MAX {
            timers.extend(timer);
        }
        self.pushed.notify_one();
    }

    /// Takes the next group with its timers. It is not returned again before [`Wakeups::finish`].
    pub(super) fn take(&self) -> Option<(GroupId, Vec<String>)> {
        let mut state = self.state.lock();
        let group = state.order.pop_front()?;
        let timers = state.waiting.remove(&group).unwrap_or_default();
        state.advancing.insert(group.clone());
        Some((group, timers))
    }

    pub(super) fn finish(&self, group: GroupId) {
        let mut state = self.state.lock();
        state.advancing.remove(&group);
        if state.waiting.contains_key(&group) {
            state.order.push_back(group);
        }
    }
}
