//! Carries out the evictions that `capacity` has chosen.

use std::time::Duration;

use protocol::{InstanceId, InstanceKey};

use super::freeze::FreezerTask;
use super::inventory::Inventory;
use super::pools::{PoolEntry, PoolTable};
use super::starts::StartId;
use super::turn::{Action, Turn};
use crate::instances::Kind;
use crate::instances::stop_reason::StopReason;

/// One way to free capacity.
pub(super) enum Eviction {
    /// Put an instance to sleep, or reclaim the memory of a frozen one.
    Shrink(Kind, FreezerTask),
    /// Stop an instance for the given reason, unless it has just received a call.
    DrainIfIdle(InstanceKey, InstanceId, StopReason),
    /// Stop an instance for the given reason, once its calls have finished.
    Drain(InstanceKey, InstanceId, StopReason),
    /// Stop this many instances of a pool for the given reason, whichever finish their calls first.
    DrainNextIdle(InstanceKey, u32, StopReason),
    /// Wait for an instance that is already stopping.
    AwaitStop(InstanceId),
    /// Cancel a slow start for the given reason.
    CancelStart(StartId, StopReason),
}

impl Eviction {
    /// The pool that gives up an instance for a neighbour in its space.
    pub(super) fn yielding_pool(&self) -> Option<InstanceKey> {
        match self {
            Self::Drain(key, _, StopReason::ForNeighbour)
            | Self::DrainNextIdle(key, _, StopReason::ForNeighbour) => Some(*key),
            _ => None,
        }
    }

    /// Frees capacity for the pool `for_key`, or else for a one-off instance.
    pub(super) fn apply(
        self,
        inventory: &mut Inventory,
        for_key: Option<InstanceKey>,
        sweep_interval: Duration,
        turn: &mut Turn<'_>,
    ) {
        let pools = &inventory.pools;
        let (key, id) = match self {
            Self::DrainIfIdle(key, id, reason) => {
                if pools
                    .pool(key)
                    .is_some_and(|pool| pool.drain_if_idle(&id, reason))
                {
                    log(pools, key, Some(&id), for_key, reason);
                }
                (key, id)
            }
            Self::Drain(key, id, reason) => {
                if pools.pool(key).is_some_and(|pool| pool.drain(&id, reason)) {
                    log(pools, key, Some(&id), for_key, reason);
                }
                (key, id)
            }
            Self::DrainNextIdle(key, count, reason) => {
                // Each sweep repeats the request for as long as the capacity is needed.
                let until = turn.now + sweep_interval * 2;
                if pools
                    .pool(key)
                    .is_some_and(|pool| pool.drain_next_idle(count, reason, until))
                {
                    log(pools, key, None, for_key, reason);
                }
                return;
            }
            Self::Shrink(kind, task) => return turn.actions.push(Action::Freezer { kind, task }),
            Self::AwaitStop(id) => return inventory.stops.await_capacity(&id, turn.now),
            Self::CancelStart(id, reason) => {
                if inventory.starts.cancel(id) {
                    log(pools, id.key(), None, for_key, reason);
                }
                return;
            }
        };
        inventory.stop_drained(key, turn);
        inventory.stops.await_capacity(&id, turn.now);
    }
}

/// Logs the eviction of an instance of the pool `key`. One that is still starting, or not chosen yet, has no ID.
fn log(
    pools: &PoolTable,
    key: InstanceKey,
    id: Option<&InstanceId>,
    for_key: Option<InstanceKey>,
    reason: StopReason,
) {
    let Some(function) = pools.get(key).map(PoolEntry::function) else {
        return;
    };
    let needed_by = match for_key
        .and_then(|key| pools.get(key))
        .map(PoolEntry::function)
    {
        Some(other) => format!("{}/{}", other.space, other.function_id),
        None => "a command or secret check".to_owned(),
    };
    tracing::info!(
        space = %function.space,
        function = %function.function_id,
        instance = id.map(tracing::field::display),
        needed_by,
        reason = reason.as_str(),
        "instance evicted"
    );
}
