//! Remembers which functions have waited for which others on this node, so that parents leave memory for their children.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use protocol::{FunctionId, Space};
use tokio::time::Instant;

use crate::calls::FunctionKey;

/// Long enough for a weekly job. After that, the function's code has probably changed.
const REMEMBERED_FOR: Duration = Duration::from_hours(8 * 24);

/// The children of a function beyond this number are ignored.
const CHILDREN_MAX: usize = 32;

/// When each function last called each of its children; cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct NestedCalls(Arc<Mutex<HashMap<FunctionKey, BTreeMap<FunctionId, Instant>>>>);

impl NestedCalls {
    /// Records that `parent` waits for a call of `child`.
    pub(crate) fn record(&self, space: &Space, parent: &FunctionId, child: &FunctionId) {
        let mut parents = self.0.lock();
        let children = parents.entry((space.clone(), parent.clone())).or_default();
        if children.len() < CHILDREN_MAX || children.contains_key(child) {
            children.insert(child.clone(), Instant::now());
        }
    }

    /// The functions that `parent` has called.
    pub(crate) fn children(&self, space: &Space, parent: &FunctionId) -> Vec<FunctionId> {
        let mut parents = self.0.lock();
        let Some(children) = parents.get_mut(&(space.clone(), parent.clone())) else {
            return Vec::new();
        };
        children.retain(|_, called_at| called_at.elapsed() < REMEMBERED_FOR);
        children.keys().cloned().collect()
    }

    /// Forgets the calls of a deleted function.
    pub(crate) fn forget(&self, parent: &FunctionKey) {
        self.0.lock().remove(parent);
    }
}
