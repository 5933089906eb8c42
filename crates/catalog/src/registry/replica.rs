//! The records as the store last had them, and the registry built from them.

use std::collections::BTreeSet;
use std::sync::Arc;

use config::store::{Listing, WatchEvent};
use protocol::{
    Alias, CorsRecord, Function, PublishedVersion, Record, SecretRecord, Space, Subscription,
};
use tokio::time::Instant;

use super::disk::Snapshot;
use super::records::{AnyRecords, Records};
use super::subscriptions::{GroupKey, Subscribed, read_subscription};
use super::table::{Table, read};
use super::tables::TableKind;
use super::versions::read_version;
use super::{Registered, Registry};
use crate::Versioned;
use crate::kinds::table_kinds;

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
    functions: Records<Arc<Registered>>,
    subscriptions: Records<Arc<Subscribed>>,
    cors: Records<Versioned<CorsRecord>>,
    pub(super) versions: Records<Arc<Registered>>,
    pub(super) aliases: Records<Versioned<Alias>>,
    /// All other kinds.
    tables: Vec<Box<dyn TableKind>>,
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
        match prefix {
            Function::PREFIX => {
                let changed = self.functions.apply(events);
                let spaces = spaces_of(Function::PREFIX, &changed);
                self.set_functions(&mut registry, &spaces);
                self.rescale_versions(&mut registry, &changed);
            }
            Subscription::PREFIX => {
                let changed = self.subscriptions.apply(events);
                self.set_subscriptions(&mut registry, &changed);
            }
            CorsRecord::PREFIX => {
                let changed = self.cors.apply(events);
                registry.cors.update(&self.cors, &changed);
            }
            PublishedVersion::PREFIX => {
                let changed = self.versions.apply(events);
                self.set_versions(&mut registry, &changed);
            }
            Alias::PREFIX => {
                let changed = self.aliases.apply(events);
                self.set_versions(&mut registry, &changed);
            }
            _ => self.update_table(prefix, events, &mut registry),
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

    fn update_table(&mut self, prefix: &str, events: Vec<WatchEvent>, registry: &mut Registry) {
        let mut kinds = self.tables.iter_mut();
        let Some(kind) = kinds.find(|kind| kind.prefix() == prefix) else {
            return;
        };
        let changed = kind.apply(events);
        kind.publish(&mut registry.tables, &changed);
        // The instance keys of functions and of their versions follow from the versions of their secrets.
        if prefix == SecretRecord::PREFIX {
            let spaces = spaces_of(prefix, &changed);
            self.set_functions(registry, &spaces);
            self.set_versions_of(registry, &spaces);
        }
    }

    pub(super) fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.registry)
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        let entries = self.all_records().flat_map(AnyRecords::entries);
        Snapshot {
            revision: self.registry.revision,
            entries: entries.collect(),
        }
    }

    /// Replaces the functions of these spaces, each with its known secrets.
    fn set_functions(&self, registry: &mut Registry, spaces: &BTreeSet<Space>) {
        let mut functions = std::mem::take(&mut registry.functions);
        for space in spaces {
            let prefix = Function::prefix_of(space.as_str());
            let registered = self.functions.under(&prefix);
            let registered: Vec<_> = registered
                .map(|registered| {
                    let id = registered.function.function_id.as_str();
                    let before = functions.get(space.as_str(), id);
                    with_secrets(registered, registry.table(), before)
                })
                .collect();
            functions.set_space(space.clone(), registered.into_iter());
        }
        functions.revision = self.functions.revision;
        registry.functions = functions;
    }

    /// Replaces each group of subscriptions that has a changed one.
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
            let count = registry.subscriptions.of_space(space).count();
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

/// A function with those of its secrets that are known. An unchanged one is shared with the previous registry.
pub(super) fn with_secrets(
    registered: &Arc<Registered>,
    secrets: &Table<SecretRecord>,
    before: Option<&Arc<Registered>>,
) -> Arc<Registered> {
    let function = &registered.function;
    if function.secrets().is_empty() {
        return Arc::clone(registered);
    }
    let known = |name: &str| secrets.get(function.space.as_str(), name);
    let names = function.secrets().iter().map(|secret| secret.name.as_str());
    let names: BTreeSet<&str> = names.collect();
    let named: Vec<_> = names.into_iter().filter_map(known).cloned().collect();
    match before {
        Some(before)
            if Arc::ptr_eq(&before.function, function)
                && before.revision == registered.revision
                && before.secrets == named =>
        {
            Arc::clone(before)
        }
        _ => Arc::new(Registered {
            function: Arc::clone(function),
            key: function.instance_key(|name| Some(known(name.as_str())?.record.version.as_str())),
            secrets: named,
            revision: registered.revision,
        }),
    }
}

#[cfg(test)]
mod tests {
    use config::Revision;
    use config::store::{Change, Entry};

    use super::*;

    fn entry(id: &str, revision: u64) -> Entry {
        let value = format!(
            r#"{{"space":"default","functionId":"{id}","type":"http","provider":{{"url":"http://a"}}}}"#
        );
        Entry {
            key: format!("functions/default/{id}"),
            value: value.into(),
            revision: Revision(revision),
        }
    }

    fn ids(state: &Replica) -> Vec<String> {
        state
            .registry()
            .iter()
            .map(|registered| registered.function.function_id.to_string())
            .collect()
    }

    #[test]
    fn changes_and_resets_are_applied() {
        let mut state = Replica::default();
        assert!(!state.registry().is_loaded);
        state.on_listing(
            Function::PREFIX,
            Listing {
                entries: vec![entry("a", 1), entry("b", 2)],
                revision: Revision(2),
            },
        );
        let changes = vec![
            Change::Deleted("functions/default/a".into()),
            Change::Put(entry("c", 3)),
        ];
        state.on_events(
            Function::PREFIX,
            vec![WatchEvent::Changes {
                revision: Revision(3),
                changes,
            }],
        );
        assert_eq!(ids(&state), ["b", "c"]);
        assert_eq!(state.registry().revision, Revision(3));
        state.on_listing(
            Function::PREFIX,
            Listing {
                entries: vec![entry("d", 9)],
                revision: Revision(9),
            },
        );
        assert_eq!(
            ids(&state),
            ["d"],
            "a reset removes records that were deleted in between"
        );
    }

    #[test]
    fn unreadable_record_does_not_hide_others() {
        let mut state = Replica::default();
        let broken = Entry {
            key: "functions/default/x".into(),
            value: "{".into(),
            revision: Revision(1),
        };
        let moved = Entry {
            key: "functions/default/y".into(),
            ..entry("z", 1)
        };
        state.on_listing(
            Function::PREFIX,
            Listing {
                entries: vec![broken, moved, entry("a", 1)],
                revision: Revision(1),
            },
        );
        assert_eq!(ids(&state), ["a"]);
    }
}
