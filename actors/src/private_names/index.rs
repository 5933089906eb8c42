//! Indexes the functions with a private name by space. Every container start reads the index, so it is updated incrementally.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use catalog::registry::RegisteredFunction;
use catalog::{Reader, Registry};
use protocol::{FunctionId, Space};

#[derive(Debug, Default)]
pub(crate) struct NameIndex {
    seen: Arc<Registry>,
    /// The functions with a private name, each with its aliases in any version.
    functions: HashMap<Space, BTreeMap<FunctionId, BTreeSet<FunctionId>>>,
}

impl NameIndex {
    /// The IDs and aliases of the functions with a private name.
    pub(super) fn names(&mut self, registry: &Reader<Registry>, space: &Space) -> Vec<FunctionId> {
        self.update(registry.get());
        let functions = self.functions.get(space).into_iter().flatten();
        let names = functions.flat_map(|(id, aliases)| [id].into_iter().chain(aliases));
        names
            .collect::<BTreeSet<_>>()
            .into_iter()
            .cloned()
            .collect()
    }

    /// The function that a name stands for. A release can move a name, so functions in service come first.
    pub(super) fn resolve(
        &mut self,
        registry: &Reader<Registry>,
        space: &Space,
        name: &FunctionId,
    ) -> FunctionId {
        self.update(registry.get());
        let functions = self.functions.get(space).into_iter().flatten();
        let candidates = functions.filter(|(id, aliases)| *id == name || aliases.contains(name));
        let has_name = |record: &Arc<RegisteredFunction>| {
            record.function.function_id == *name || record.function.aliases().contains(name)
        };
        let best = candidates
            .map(|(id, _)| id)
            .min_by_key(|id| !self.seen.in_service(space, id).is_some_and(has_name));
        best.unwrap_or(name).clone()
    }

    fn update(&mut self, registry: Arc<Registry>) {
        if Arc::ptr_eq(&registry, &self.seen) {
            return;
        }
        let changes = registry.function_changes_since(&self.seen);
        let changed = changes
            .added
            .iter()
            .chain(&changes.removed)
            .map(|record| &record.function);
        for named in changed.filter(|function| function.has_private_name()) {
            let of_space = self.functions.entry(named.space.clone()).or_default();
            let records = registry.records_of(named).map(|record| &record.function);
            let records: Vec<_> = records
                .filter(|function| function.has_private_name())
                .collect();
            if !records.is_empty() {
                let aliases = records.iter().flat_map(|function| function.aliases());
                of_space.insert(named.function_id.clone(), aliases.cloned().collect());
            } else if of_space.remove(&named.function_id).is_some() && of_space.is_empty() {
                self.functions.remove(&named.space);
            }
        }
        self.seen = registry;
    }
}
