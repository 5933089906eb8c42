//! Keeps a function that waits for nested calls from taking the memory that those calls need.

use std::collections::BTreeSet;

use protocol::{InstanceKey, Workload};

use super::Inventory;
use crate::instances::nested_calls::NestedCalls;

/// What the nested calls of one function need on this node.
#[derive(Debug, Default)]
pub(super) struct Children {
    /// The pools of the functions that it calls, directly or through others.
    pub(super) keys: BTreeSet<InstanceKey>,
    /// The memory for one instance at each level of nesting, unless the functions of that level are running.
    pub(super) missing_mb: u64,
}

impl Children {
    pub(super) fn of(inventory: &Inventory, nested_calls: &NestedCalls, key: InstanceKey) -> Self {
        let mut children = Self::default();
        let Some(parent) = inventory.pools.get(key).map(|entry| entry.function()) else {
            return children;
        };
        let space = &parent.space;
        let mut level = nested_calls.children(space, &parent.function_id);
        // A function that calls itself could not use memory that is held back from it.
        let mut seen = BTreeSet::from([&parent.function_id]);
        while !level.is_empty() {
            let mut missing_mb = 0;
            for id in std::mem::take(&mut level) {
                let Some(child) = inventory.registry().in_service(space, &id) else {
                    continue;
                };
                let function = &child.function;
                let can_start_here =
                    function.contract().is_some() && !Workload::of(function).is_pinned();
                if !can_start_here || !seen.insert(&function.function_id) {
                    continue;
                }
                children.keys.insert(child.key);
                if inventory.present_with_memory(child.key) == 0 {
                    missing_mb = missing_mb.max(function.limits().memory_mb);
                }
                level.extend(nested_calls.children(space, &id));
            }
            children.missing_mb += u64::from(missing_mb);
        }
        children
    }
}
