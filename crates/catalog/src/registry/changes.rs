//! Which functions and versions differ between two registries.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::Space;

use super::{RegisteredFunction, Registry};

/// The functions and versions that differ between two registries. A replaced record appears in both lists. The lists
/// are sorted by function, with the current record before its versions.
#[derive(Debug, Default)]
pub struct FunctionChanges {
    /// Records that are only in the earlier registry.
    pub removed: Vec<Arc<RegisteredFunction>>,
    /// Records that are only in the later registry.
    pub added: Vec<Arc<RegisteredFunction>>,
}

impl Registry {
    /// Compares the functions and their versions with those of an earlier registry. Visits only the functions that have changed.
    pub fn function_changes_since(&self, earlier: &Self) -> FunctionChanges {
        let mut names = BTreeSet::from_iter(self.functions.changes_since(&earlier.functions));
        names.extend(self.versions.changes_since(&earlier.versions));
        let mut changes = FunctionChanges::default();
        for (space, id) in names {
            let removed = &mut changes.removed;
            let added = &mut changes.added;
            removed.extend(earlier.records_not_in(self, space, id));
            added.extend(self.records_not_in(earlier, space, id));
        }
        changes
    }

    /// The current record and the versions of a function, without those that another registry shares.
    fn records_not_in(
        &self,
        other: &Self,
        space: &Space,
        id: &str,
    ) -> Vec<Arc<RegisteredFunction>> {
        let space = space.as_str();
        let Some(current) = self.functions.get(space, id) else {
            return Vec::new();
        };
        let other_current = other.functions.get(space, id);
        // Ignore the versions of a deleted function.
        let other_versions = other_current.and_then(|_| other.versions.get(space, id));
        let versions = self.versions.get(space, id).into_iter();
        let versions = versions.flat_map(|of_function| &of_function.versions);
        let versions = versions.map(|(version, own)| {
            let others = other_versions.and_then(|others| others.versions.get(version));
            (own, others)
        });
        std::iter::once((current, other_current))
            .chain(versions)
            .filter(|&(own, others)| others.is_none_or(|others| !Arc::ptr_eq(own, others)))
            .map(|(own, _)| Arc::clone(own))
            .collect()
    }
}
