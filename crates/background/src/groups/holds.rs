//! Keeps groups from releasing members while their work is being cancelled. See ADR 0080.
//!
//! A hold is a record at `group-holds/<space>/<function>/<hash>/<owner>`, with `*` for any. Each cancellation has its own,
//! so that none lifts another's. Each node watches these records, so advancing a group needs no further read. A hold
//! expires, in case its client disappears.

use std::collections::HashMap;

use parking_lot::Mutex;
use protocol::FunctionId;
use serde::{Deserialize, Serialize};
use store::{Error as StoreError, Precondition, Transaction, Write};
use support::clock::now_ms;

use super::members::Selection;
use super::{GroupId, Groups, Wakeup, to_json};
use crate::mirror::Mirror;

const HOLDS: &str = "group-holds/";

/// How long a hold lasts unless it is renewed. The API's description names this time.
const HOLD_MS: u64 = 30_000;

/// The holds that this node knows.
#[derive(Debug, Default)]
pub(super) struct Holds(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The unexpired holds in the store.
    stored: Vec<Selection>,
    /// The holds of this node's running requests, which the watch may not have reported yet.
    own: Vec<Selection>,
    /// The held groups that this node must advance later, each with the key of its timer.
    deferred: HashMap<GroupId, String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct HoldRecord {
    groups: Selection,
    until_ms: u64,
}

/// A stored hold. If it is dropped instead of lifted, it lasts until it expires.
#[derive(Debug)]
pub(crate) struct Hold<'a> {
    groups: &'a Groups,
    selection: &'a Selection,
    /// Hash of the cancellation's ID, which is client input after the first request.
    owner: String,
}

impl Groups {
    /// Stores or renews the hold of a cancellation. All requests of one cancellation pass the same ID.
    pub(crate) async fn hold<'a>(
        &'a self,
        selection: &'a Selection,
        cancellation_id: &str,
    ) -> Result<Hold<'a>, StoreError> {
        self.holds.0.lock().own.push(selection.clone());
        let hold = Hold {
            groups: self,
            selection,
            owner: GroupId::hash_of(cancellation_id),
        };
        hold.renew().await?;
        Ok(hold)
    }

    /// Whether the group must not release a member now.
    pub(crate) fn is_held(&self, group: &GroupId) -> bool {
        self.holds.0.lock().covers(group)
    }

    /// If the group is held, replaces its timers with a single one, and advances it when the hold ends.
    pub(super) async fn defer_if_held(
        &self,
        group: &GroupId,
        timers: &mut Vec<String>,
    ) -> Result<bool, StoreError> {
        if !self.is_held(group) {
            return Ok(false);
        }
        let mut transaction = Transaction::default();
        let wakeup = Wakeup::store(group, &mut transaction.writes);
        self.commits.commit(transaction).await?;
        let replaced = (self.holds.0.lock().deferred).insert(wakeup.group, wakeup.timer);
        timers.extend(replaced);
        // The hold may have ended during the commit.
        if !self.is_held(group) {
            self.wake_deferred();
        }
        self.store.delete_in_batches(std::mem::take(timers)).await?;
        Ok(true)
    }

    /// Applies the holds of all nodes to this one, and removes expired ones. Never returns.
    pub(crate) async fn follow_holds(&self) {
        let mut mirror = Mirror::<HoldRecord>::start(&self.store, HOLDS).await;
        loop {
            let mut stored = Vec::new();
            let mut removal = Transaction::default();
            for (entry, hold) in mirror.records() {
                // The upper bound keeps a clock that was set back from prolonging a hold.
                if (1..=2 * HOLD_MS).contains(&hold.until_ms.saturating_sub(now_ms())) {
                    stored.push(hold.groups.clone());
                } else if removal.writes.is_empty() {
                    let unchanged = (entry.key.clone(), Precondition::At(entry.revision));
                    removal.preconditions.push(unchanged);
                    removal.writes.push(Write::Delete(entry.key.clone()));
                }
            }
            self.holds.0.lock().stored = stored;
            self.wake_deferred();
            if !removal.writes.is_empty()
                && let Err(error) = self.store.try_commit(removal).await
            {
                tracing::debug!(%error, "removing an expired hold failed, retrying");
            }
            mirror.refresh().await;
        }
    }

    /// Advances the deferred groups that are no longer held.
    fn wake_deferred(&self) {
        let mut state = self.holds.0.lock();
        for (group, timer) in std::mem::take(&mut state.deferred) {
            if state.covers(&group) {
                state.deferred.insert(group, timer);
            } else {
                self.wake(Wakeup { group, timer });
            }
        }
    }
}

impl State {
    fn covers(&self, group: &GroupId) -> bool {
        let mut all = self.stored.iter().chain(&self.own);
        all.any(|selection| selection.contains(group))
    }
}

impl Hold<'_> {
    /// Restarts the time after which the hold expires.
    pub(crate) async fn renew(&self) -> Result<(), StoreError> {
        let record = to_json(&HoldRecord {
            groups: self.selection.clone(),
            until_ms: now_ms() + HOLD_MS,
        });
        let key = self.key();
        self.groups.store.put(&key, record, None).await.map(drop)
    }

    /// Lets the groups continue on all nodes, unless another cancellation holds them.
    pub(crate) async fn lift(self) -> Result<(), StoreError> {
        self.groups.store.delete_in_batches(vec![self.key()]).await
    }

    fn key(&self) -> String {
        let Selection {
            space,
            function_id,
            hash,
        } = self.selection;
        let function = function_id.as_ref().map_or("*", FunctionId::as_str);
        let hash = hash.as_deref().unwrap_or("*");
        format!("{HOLDS}{space}/{function}/{hash}/{}", self.owner)
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        let mut state = self.groups.holds.0.lock();
        if let Some(index) = state.own.iter().position(|own| own == self.selection) {
            state.own.swap_remove(index);
        }
        drop(state);
        self.groups.wake_deferred();
    }
}
