//! The CORS configurations this node knows, by space, method and path.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use protocol::subscription::Method;
use protocol::{CorsRecord, PathTree, Record, Space};
use store::Revision;

use super::records::Records;
use super::replica::{gauge, spaces_of};
use crate::{Index, Versioned};

/// The CORS configurations this node knows, as of a revision of the store.
#[derive(Debug, Clone, Default)]
pub struct CorsIndex {
    /// The store revision that it was built from.
    pub revision: Revision,
    spaces: Arc<BTreeMap<Space, Arc<SpaceCors>>>,
}

#[derive(Debug, Default)]
struct SpaceCors {
    /// Sorted by ID.
    all: Vec<Versioned<CorsRecord>>,
    paths: HashMap<Method, PathTree<Arc<CorsRecord>>>,
}

impl CorsIndex {
    /// Whether no space has a CORS configuration.
    pub fn is_empty(&self) -> bool {
        self.spaces.is_empty()
    }

    /// Finds the configuration for a method and path. Without `space`, searches all spaces in name order.
    pub fn find<'a>(
        &'a self,
        space: Option<&Space>,
        method: &str,
        escaped_path: &'a str,
    ) -> Option<&'a Arc<CorsRecord>> {
        let method = Method::from_name(method)?;
        let mut spaces = self
            .spaces
            .iter()
            .filter(|(name, _)| space.is_none_or(|space| space == *name));
        spaces.find_map(|(_, of_space)| {
            let tree = of_space.paths.get(&method)?;
            tree.resolve(escaped_path).map(|(cors, _)| cors)
        })
    }

    /// The spaces that have CORS configurations.
    pub(crate) fn spaces(&self) -> impl Iterator<Item = &Space> {
        self.spaces.keys()
    }

    /// Replaces the configurations of each space that has a changed one.
    pub(super) fn update(
        &mut self,
        records: &Records<Versioned<CorsRecord>>,
        changed: &BTreeSet<String>,
    ) {
        for space in spaces_of(CorsRecord::PREFIX, changed) {
            let prefix = CorsRecord::prefix_of(space.as_str());
            let all: Vec<_> = records.under(&prefix).cloned().collect();
            gauge("gateway_cors_total", &space, all.len());
            self.set(space, all);
        }
        self.revision = records.revision;
    }

    /// Replaces the configurations of a space. `all` must be sorted by ID.
    pub fn set(&mut self, space: Space, all: Vec<Versioned<CorsRecord>>) {
        if all.is_empty() {
            Arc::make_mut(&mut self.spaces).remove(&space);
            return;
        }
        let mut paths: HashMap<Method, PathTree<_>> = HashMap::new();
        for Versioned { record: cors, .. } in &all {
            let tree = paths.entry(cors.method).or_default();
            // Stored paths should not conflict, as each change is checked.
            if let Err(error) = tree.add(&cors.path, Arc::clone(cors)) {
                tracing::error!(%space, id = %cors.cors_id, %error, "a CORS configuration in the store is ignored");
            }
        }
        Arc::make_mut(&mut self.spaces).insert(space, Arc::new(SpaceCors { all, paths }));
    }
}

impl Index<CorsRecord> for CorsIndex {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn find(&self, space: &str, id: &str) -> Option<Versioned<CorsRecord>> {
        let all = &self.spaces.get(space)?.all;
        let cors = all
            .iter()
            .find(|stored| stored.record.cors_id.as_str() == id);
        cors.cloned()
    }

    fn in_space(&self, space: &str) -> Vec<Versioned<CorsRecord>> {
        let found = self.spaces.get(space);
        found.map_or_default(|of_space| of_space.all.clone())
    }
}
