//! Indexes the functions with a private name by space. Every container start reads the index, so it is updated incrementally.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use catalog::{Reader, Registry};
use protocol::{FunctionId, Space};

#[derive(Debug, Default)]
pub(crate) struct NameIndex {
    seen: Arc<Registry>,
    functions: HashMap<Space, BTreeSet<FunctionId>>,
}

impl NameIndex {
    pub(super) fn functions(
        &mut self,
        registry: &Reader<Registry>,
        space: &Space,
    ) -> Vec<FunctionId> {
        let registry = registry.get();
        if !Arc::ptr_eq(&registry, &self.seen) {
            self.update(registry);
        }
        self.functions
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
        for named in changed.filter(|function| function.has_private_name()) {
            let of_space = self.functions.entry(named.space.clone()).or_default();
            if registry
                .records_of(named)
                .any(|record| record.function.has_private_name())
            {
                of_space.insert(named.function_id.clone());
            } else if of_space.remove(&named.function_id) && of_space.is_empty() {
                self.functions.remove(&named.space);
            }
        }
        self.seen = registry;
    }
}
