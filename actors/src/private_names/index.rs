//! Indexes the workers with a port by space. Every container start reads the index, so it is updated incrementally.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use catalog::{Reader, Registry};
use protocol::{FunctionId, Space};

#[derive(Debug, Default)]
pub(crate) struct WorkerIndex {
    seen: Arc<Registry>,
    workers: HashMap<Space, BTreeSet<FunctionId>>,
}

impl WorkerIndex {
    pub(super) fn workers(
        &mut self,
        registry: &Reader<Registry>,
        space: &Space,
    ) -> Vec<FunctionId> {
        let registry = registry.get();
        if !Arc::ptr_eq(&registry, &self.seen) {
            self.update(registry);
        }
        self.workers
            .get(space)
            .into_iter()
            .flatten()
            .cloned()
            .collect()
    }

    fn update(&mut self, registry: Arc<Registry>) {
        let changes = registry.function_changes_since(&self.seen);
        let changed = changes
            .added
            .iter()
            .chain(&changes.removed)
            .map(|record| &record.function);
        for worker in changed.filter(|function| function.private_port().is_some()) {
            let of_space = self.workers.entry(worker.space.clone()).or_default();
            if registry
                .records_of(worker)
                .any(|record| record.function.private_port().is_some())
            {
                of_space.insert(worker.function_id.clone());
            } else if of_space.remove(&worker.function_id) && of_space.is_empty() {
                self.workers.remove(&worker.space);
            }
        }
        self.seen = registry;
    }
}
