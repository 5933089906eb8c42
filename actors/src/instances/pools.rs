//! The snapshot that the executor publishes.

use std::sync::Arc;

use catalog::persistent_map::PersistentMap;
use catalog::registry::RegisteredFunction;
use protocol::InstanceKey;

use super::pool::{Pool, PoolStatus};
use super::runs::Runs;
use super::wait_queue::WaitLimit;

/// The pools of every pooled function this node knows; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Pools {
    /// The pools and the records they were opened for.
    pub pools: PersistentMap<InstanceKey, (PoolKind, Arc<RegisteredFunction>)>,
    pub(crate) active: PersistentMap<InstanceKey, ()>,
}

/// How a function's instances are used.
#[derive(Debug, Clone)]
pub enum PoolKind {
    /// Instances stay up and are reused.
    Pool(Arc<Pool>),
    /// Each instance serves a single invocation.
    Runs(Arc<Runs>),
}

impl Pools {
    /// The pool of an instance key.
    pub fn get(&self, key: InstanceKey) -> Option<&PoolKind> {
        self.pools.get(&key).map(|(pool, _)| pool)
    }

    /// Iterates, in arbitrary order, over only the pools that may have instances or waiters. An idle pool becomes
    /// active once the executor has handled the check that its first invocation requests.
    pub fn active(
        &self,
    ) -> impl Iterator<Item = (InstanceKey, &PoolKind, &Arc<RegisteredFunction>)> {
        self.active.keys().filter_map(move |key| {
            let (pool, registered) = self.pools.get(key)?;
            Some((*key, pool, registered))
        })
    }
}

impl PoolKind {
    pub(crate) fn pool(&self) -> Option<&Arc<Pool>> {
        match self {
            Self::Pool(pool) => Some(pool),
            Self::Runs(_) => None,
        }
    }

    /// Takes a snapshot of the counters. Runs never have free slots, since each needs a start.
    pub fn status(&self) -> PoolStatus {
        match self {
            Self::Pool(pool) => pool.status(),
            Self::Runs(runs) => runs.status(),
        }
    }

    /// Whether one more call may wait.
    pub(crate) fn may_wait(&self) -> bool {
        !self.is_closed() && self.reached_limit().is_none()
    }

    /// The limit that keeps further calls from waiting, if any does.
    pub(crate) fn reached_limit(&self) -> Option<WaitLimit> {
        match self {
            Self::Pool(pool) => pool.reached_limit(),
            Self::Runs(runs) => runs.reached_limit(),
        }
    }

    /// Counts the open instances or the runs in progress.
    pub fn instances(&self) -> u32 {
        match self {
            Self::Pool(pool) => pool.status().open,
            Self::Runs(runs) => runs.running(),
        }
    }

    pub(crate) fn reopen(&self, max: u32) {
        match self {
            Self::Pool(pool) => pool.reopen(),
            Self::Runs(runs) => {
                runs.set_max(max);
                runs.reopen();
            }
        }
    }

    pub(crate) fn close(&self) {
        match self {
            Self::Pool(pool) => pool.close(),
            Self::Runs(runs) => runs.close(),
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        match self {
            Self::Pool(pool) => pool.is_closed(),
            Self::Runs(runs) => runs.is_closed(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Pool(pool) => pool.status().up == 0 && pool.copies() == 0,
            Self::Runs(runs) => runs.running() == 0,
        }
    }

    pub(crate) fn needs_room(&self) -> bool {
        matches!(self, Self::Runs(runs) if runs.needs_room())
    }
}
