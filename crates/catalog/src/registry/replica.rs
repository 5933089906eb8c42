//! A local copy of all stored records, from which the registry is built.

use std::collections::BTreeSet;
use std::sync::Arc;

use protocol::application::Application;
use protocol::{
    Alias, CorsRecord, Domain, Function, PublishedVersion, Record, SecretRecord, Space,
    Subscription, Volume,
};
use store::{Entry, Listing, WatchEvent};
use tokio::time::Instant;

use super::disk::Snapshot;
use super::records::{AnyRecords, Records};
use super::subscriptions::{GroupKey, Subscribed, read_subscription};
use super::table::read;
use super::tables::TableKind;
use super::versions::read_version;
use super::{RegisteredFunction, Registry, Tables, volumes};
use crate::Versioned;
use crate::kinds::table_kinds;
use crate::persistent_map::PersistentMap;

/// The kinds of records that have an index of their own, by the prefix of their keys.
const INDEXED: [&str; 5] = [
    Function::PREFIX,
    Subscription::PREFIX,
    CorsRecord::PREFIX,
    PublishedVersion::PREFIX,
    Alias::PREFIX,
];

/// The stored records, and the registry built from them. What did not change is shared with the previous registry.
#[derive(Debug)]
pub(crate) struct Replica {
    functions: Records<Arc<RegisteredFunction>>,
    subscriptions: Records<Arc<Subscribed>>,
    cors: Records<Versioned<CorsRecord>>,
    pub(super) versions: Records<Arc<RegisteredFunction>>,
    pub(super) aliases: Records<Versioned<Alias>>,
    /// All other kinds.
    tables: Vec<Box<dyn TableKind>>,
    /// The records of all kinds, for the snapshot on disk.
    entries: PersistentMap<String, Arc<Entry>>,
    registry: Arc<Registry>,
}

impl Default for Replica {
    fn default() -> Self {
        Self {
            functions: Records::new(read::<Function>),
            subscriptions: Records::new(read_subscription),
            cors: Records::new(Versioned::read),
            versions: Records::new(read_version),
            aliases: Records::new(Versioned::read),
            tables: table_kinds(),
            entries: PersistentMap::default(),
            registry: Arc::default(),
        }
    }
}

impl Replica {
    /// The key prefix of each kind of record.
    pub(super) fn prefixes() -> Vec<&'static str> {
        let tables = table_kinds();
        let tables = tables.iter().map(|kind| kind.prefix());
        INDEXED.into_iter().chain(tables).collect()
    }

    fn all_records(&self) -> impl Iterator<Item = &dyn AnyRecords> {
        let indexed: [&dyn AnyRecords; INDEXED.len()] = [
            &self.functions,
            &self.subscriptions,
            &self.cors,
            &self.versions,
            &self.aliases,
        ];
        let tables = self.tables.iter().map(|kind| kind.records());
        indexed.into_iter().chain(tables)
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.all_records().all(|records| records.is_listed())
    }

    /// Replaces all records of a kind: those that are not in the listing are gone.
    pub(super) fn on_listing(&mut self, prefix: &str, listing: Listing) {
        self.on_events(prefix, vec![WatchEvent::Reset(listing)]);
    }

    /// Applies the events of the watch of a kind.
    pub(super) fn on_events(&mut self, prefix: &str, events: Vec<WatchEvent>) {
        let begun = Instant::now();
        let mut registry = Registry::clone(&self.registry);
        let changed = match prefix {
            Function::PREFIX => {
                if events
                    .iter()
                    .any(|event| matches!(event, WatchEvent::Reset(_)))
                {
                    registry.functions_listed_at = Some(begun);
                }
                let applied = self.functions.apply(events);
                let tables = &registry.tables;
                let complete =
                    |stored: &Arc<RegisteredFunction>| with_references(stored, tables, None);
                let functions = &mut registry.functions;
                functions.update(&self.functions, &applied, complete);
                self.rescale_versions(&mut registry, &applied.keys);
                applied.keys
            }
            Subscription::PREFIX => {
                let changed = self.subscriptions.apply(events).keys;
                self.set_subscriptions(&mut registry, &changed);
                changed
            }
            CorsRecord::PREFIX => {
                let changed = self.cors.apply(events).keys;
                registry.cors.update(&self.cors, &changed);
                changed
            }
            PublishedVersion::PREFIX => {
                let changed = self.versions.apply(events).keys;
                self.set_versions(&mut registry, &changed);
                changed
            }
            Alias::PREFIX => {
                let changed = self.aliases.apply(events).keys;
                self.set_versions(&mut registry, &changed);
                changed
            }
            _ => self.update_table(prefix, events, &mut registry),
        };
        for key in changed {
            self.update_entry(key);
        }
        registry.versions_revision = self.versions.revision;
        registry.aliases_revision = self.aliases.revision;
        let revisions = self.all_records().map(AnyRecords::revision);
        registry.revision = revisions.max().unwrap_or_default();
        registry.is_loaded = self.is_loaded();
        self.registry = Arc::new(registry);
        let name = prefix.trim_end_matches('/').to_owned();
        metrics::histogram!("hearth_registry_rebuild_seconds", "records" => name)
            .record(begun.elapsed());
    }

    /// Returns the keys that changed.
    fn update_table(
        &mut self,
        prefix: &str,
        events: Vec<WatchEvent>,
        registry: &mut Registry,
    ) -> BTreeSet<String> {
        let mut kinds = self.tables.iter_mut();
        let Some(kind) = kinds.find(|kind| kind.prefix() == prefix) else {
            return BTreeSet::new();
        };
        let changed = kind.apply(events, &mut registry.tables);
        if prefix == Application::PREFIX {
            let before = self.registry.tables.get();
            let after = registry.tables.get();
            registry.switches.update(before, after, &changed);
        }
        if prefix == Domain::PREFIX {
            registry.domains.update(registry.tables.get(), &changed);
        }
        if prefix == SecretRecord::PREFIX {
            for (space, name) in changed.iter().filter_map(|key| split(prefix, key)) {
                self.rebuild_users_of_secret(registry, &space, name);
            }
        }
        if prefix == Volume::PREFIX {
            self.rebuild_users_of_volumes(registry, &changed);
        }
        changed
    }

    /// Rebuilds the previous and current owners of the changed volumes.
    fn rebuild_users_of_volumes(&self, registry: &mut Registry, changed: &BTreeSet<String>) {
        let mut users = BTreeSet::new();
        for (space, name) in changed.iter().filter_map(|key| split(Volume::PREFIX, key)) {
            for state in [&*self.registry, &*registry] {
                let volume = state.table::<Volume>().get(space.as_str(), name);
                let ids = volume.into_iter().flat_map(|volume| volume.record.users());
                users.extend(ids.map(|id| (space.clone(), id.clone())));
            }
        }
        for (space, id) in &users {
            if let Some(before) = registry.function(space, id) {
                let after = with_references(before, &registry.tables, Some(before));
                registry.functions.insert(after);
            }
        }
        self.rebuild_versions(registry, users);
    }

    /// Rebuilds the functions and versions that use a secret, because their instance keys depend on its version.
    fn rebuild_users_of_secret(&self, registry: &mut Registry, space: &Space, name: &str) {
        let users = registry.functions.naming(space.as_str(), name).into_iter();
        let users: Vec<Arc<RegisteredFunction>> = users.cloned().collect();
        for before in users {
            let after = with_references(&before, &registry.tables, Some(&before));
            if !Arc::ptr_eq(&before, &after) {
                registry.functions.insert(after);
            }
        }
        let versions = registry.versions.naming(space.as_str(), name).into_iter();
        let functions =
            versions.map(|version| (space.clone(), version.function.function_id.clone()));
        let functions = functions.collect();
        self.rebuild_versions(registry, functions);
    }

    fn update_entry(&mut self, key: String) {
        let entry = self.all_records().find_map(|records| records.entry(&key));
        let entry = entry.cloned();
        match entry {
            Some(entry) => self.entries.insert(key, entry),
            None => drop(self.entries.remove(key.as_str())),
        }
    }

    pub(super) fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.registry)
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        Snapshot {
            revision: self.registry.revision,
            entries: self.entries.clone(),
        }
    }

    /// Rebuilds each group that contains a changed subscription.
    fn set_subscriptions(&self, registry: &mut Registry, changed: &BTreeSet<String>) {
        let groups: BTreeSet<GroupKey> = changed
            .iter()
            .filter_map(|key| {
                let (space, key) = split(Subscription::PREFIX, key)?;
                GroupKey::of(&space, key)
            })
            .collect();
        for group in &groups {
            let prefix = format!("{}{}", Subscription::PREFIX, group.text());
            let subscribed = self.subscriptions.under(&prefix).cloned().collect();
            registry.subscriptions.set_group(group, subscribed);
        }
        let spaces: BTreeSet<&Space> = groups.iter().map(GroupKey::space).collect();
        for space in spaces {
            let count = registry.subscriptions.len_of(space);
            gauge("gateway_subscriptions_total", space, count);
        }
        registry.subscriptions.revision = self.subscriptions.revision;
    }
}

/// Sets a gauge, with the name and the label that Event Gateway used before its last versions renamed them. A space that has
/// become empty is set to 0.
pub(super) fn gauge(name: &'static str, space: &Space, count: usize) {
    #[expect(clippy::cast_precision_loss, reason = "a count of records is small")]
    metrics::gauge!(name, "space" => space.to_string()).set(count as f64);
}

/// The spaces that have a changed record.
pub(super) fn spaces_of(prefix: &str, changed: &BTreeSet<String>) -> BTreeSet<Space> {
    let spaces = changed.iter();
    spaces
        .filter_map(|key| Some(split(prefix, key)?.0))
        .collect()
}

/// The space and the id in a key.
pub(super) fn split<'a>(prefix: &str, key: &'a str) -> Option<(Space, &'a str)> {
    let (space, id) = key.strip_prefix(prefix)?.split_once('/')?;
    Some((space.parse().ok()?, id))
}

/// Attaches the known secrets and volumes to a function. Reuses `before` if nothing has changed.
pub(super) fn with_references(
    registered: &Arc<RegisteredFunction>,
    tables: &Tables,
    before: Option<&Arc<RegisteredFunction>>,
) -> Arc<RegisteredFunction> {
    let function = &registered.function;
    let names: BTreeSet<&str> = function.instance_secret_names().collect();
    if names.is_empty() && !function.has_volumes() {
        return Arc::clone(registered);
    }
    let secrets = tables.get::<SecretRecord>();
    let volumes = volumes::of_function(function, tables.get());
    let known = |name: &str| secrets.get(function.space.as_str(), name);
    let named: Vec<_> = names.into_iter().filter_map(known).cloned().collect();
    match before {
        Some(before)
            if Arc::ptr_eq(&before.function, function)
                && before.revision == registered.revision
                && before.secrets == named
                && before.volumes == volumes =>
        {
            Arc::clone(before)
        }
        _ => Arc::new(RegisteredFunction {
            function: Arc::clone(function),
            key: volumes::key_with_disks(
                function.instance_key(|name| Some(known(name.as_str())?.record.version.as_str())),
                &volumes,
            ),
            volumes,
            secrets: named,
            release: registered.release,
            revision: registered.revision,
        }),
    }
}

#[cfg(test)]
mod tests;
