//! Persistent maps by space and id.

use std::sync::Arc;

use protocol::Space;

use crate::persistent_map::PersistentMap;

/// Values by space and id, in no order. A space without values is not kept.
#[derive(Debug, Clone)]
pub(super) struct SpaceMap<V>(PersistentMap<Space, PersistentMap<Arc<str>, V>>);

/// A reverse index from an ID to the records that refer to it.
#[derive(Debug, Clone, Default)]
pub(super) struct References(SpaceMap<PersistentMap<Arc<str>, ()>>);

impl<V> Default for SpaceMap<V> {
    fn default() -> Self {
        Self(PersistentMap::default())
    }
}

impl<V: Clone> SpaceMap<V> {
    #[inline]
    pub(super) fn get(&self, space: &str, id: &str) -> Option<&V> {
        self.0.get(space)?.get(id)
    }

    /// The number of values of a space.
    pub(super) fn len_of(&self, space: &str) -> usize {
        self.0.get(space).map_or(0, PersistentMap::len)
    }

    pub(super) fn spaces(&self) -> impl Iterator<Item = &Space> {
        self.0.keys()
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &V> {
        self.0.values().flat_map(PersistentMap::values)
    }

    /// The values of a space, sorted by id.
    pub(super) fn sorted(&self, space: &str) -> Vec<&V> {
        let of_space = self.0.get(space).into_iter();
        let mut entries: Vec<_> = of_space.flat_map(PersistentMap::iter).collect();
        entries.sort_unstable_by_key(|(id, _)| *id);
        entries.into_iter().map(|(_, value)| value).collect()
    }

    pub(super) fn insert(&mut self, space: &Space, id: &str, value: V) {
        let mut of_space = self.0.remove(space.as_str()).unwrap_or_default();
        of_space.insert(id.into(), value);
        self.0.insert(space.clone(), of_space);
    }

    pub(super) fn remove(&mut self, space: &Space, id: &str) -> Option<V> {
        let mut of_space = self.0.remove(space.as_str())?;
        let removed = of_space.remove(id);
        if !of_space.is_empty() {
            self.0.insert(space.clone(), of_space);
        }
        removed
    }

    /// The spaces and ids of the values that were inserted or removed since an earlier clone.
    pub(super) fn changes_since<'a>(&'a self, earlier: &'a Self) -> Vec<(&'a Space, &'a str)> {
        let mut changes = Vec::new();
        for space in self.0.changes_since(&earlier.0) {
            let ids: Vec<&'a Arc<str>> = match (space.before, space.after) {
                (Some(before), Some(after)) => {
                    let changed = after.changes_since(before).into_iter();
                    changed.map(|change| change.key).collect()
                }
                (Some(all), None) | (None, Some(all)) => all.keys().collect(),
                (None, None) => Vec::new(),
            };
            changes.extend(ids.into_iter().map(|id| (space.key, &**id)));
        }
        changes
    }
}

impl References {
    /// Records that `id` refers to `target`.
    pub(super) fn add(&mut self, space: &Space, target: &str, id: &str) {
        let mut ids = self.0.remove(space, target).unwrap_or_default();
        ids.insert(id.into(), ());
        self.0.insert(space, target, ids);
    }

    pub(super) fn remove(&mut self, space: &Space, target: &str, id: &str) {
        let mut ids = self.0.remove(space, target).unwrap_or_default();
        ids.remove(id);
        if !ids.is_empty() {
            self.0.insert(space, target, ids);
        }
    }

    /// The ids of the records that name `target`, sorted.
    pub(super) fn to(&self, space: &str, target: &str) -> Vec<&str> {
        let ids = self.0.get(space, target).into_iter();
        let mut ids: Vec<&str> = ids.flat_map(PersistentMap::keys).map(|id| &**id).collect();
        ids.sort_unstable();
        ids
    }
}
