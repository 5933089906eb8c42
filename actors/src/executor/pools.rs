//! The snapshot that the executor publishes.

use std::sync::Arc;

use catalog::persistent_map::PersistentMap;
use catalog::registry::Registered;
use protocol::InstanceKey;

use super::PoolKind;

/// The pools of every pooled function this node knows; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Pools {
    /// The pools and the records they were opened for.
    pub pools: PersistentMap<InstanceKey, (PoolKind, Arc<Registered>)>,
    pub(super) active: PersistentMap<InstanceKey, ()>,
}

impl Pools {
    /// The pool of an instance key.
    pub fn get(&self, key: InstanceKey) -> Option<&PoolKind> {
        self.pools.get(&key).map(|(pool, _)| pool)
    }

    /// The pools that may have instances or waiting invocations, in no order; visits no others. An idle pool joins them once the
    /// executor has handled the check that its first invocation requests.
    pub fn active(&self) -> impl Iterator<Item = (InstanceKey, &PoolKind, &Arc<Registered>)> {
        self.active.keys().filter_map(move |key| {
            let (pool, registered) = self.pools.get(key)?;
            Some((*key, pool, registered))
        })
    }
}
