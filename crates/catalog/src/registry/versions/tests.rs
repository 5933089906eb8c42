use proptest::prelude::*;
use serde_json::{Value, json};
use store::{Change, Listing, Revision, WatchEvent};

use super::*;

/// A record of type `process`, with `more` fields.
fn function(id: &str, more: &Value) -> Function {
    let mut record = json!({"space": "default", "functionId": id, "type": "process", "provider": {"command": ["run"]}});
    for (name, value) in more.as_object().unwrap() {
        record[name] = value.clone();
    }
    serde_json::from_value(record).unwrap()
}

fn version(number: u32) -> Version {
    Version::new(number).unwrap()
}

fn version_key(version: Version) -> String {
    PublishedVersion::key_of("default", &PublishedVersion::id_of("f", version))
}

fn entry(key: String, value: &Value, revision: u64) -> Entry {
    Entry {
        key,
        value: value.to_string().into_bytes().into(),
        revision: Revision(revision),
    }
}

fn published(number: u32, revision: u64) -> Entry {
    let function = Function {
        version: Some(version(number)),
        ..function("f", &json!({"scaling": {"min": 2}}))
    };
    let value = json!({"version": number, "function": function, "publishedAtMs": 1, "digest": "x"});
    entry(version_key(version(number)), &value, revision)
}

fn alias(target: Value, revision: u64) -> Entry {
    let mut value = target;
    for (field, text) in [("space", "default"), ("functionId", "f"), ("name", "prod")] {
        value[field] = text.into();
    }
    entry(
        Alias::key_of("default", &Alias::id_of("f", "prod")),
        &value,
        revision,
    )
}

struct Cache(Replica);

impl Cache {
    /// A function with these versions and an alias.
    fn new(numbers: &[u32], target: Value) -> Self {
        let mut cache = Self(Replica::default());
        let record = serde_json::to_value(function("f", &json!({}))).unwrap();
        cache.put(
            Function::PREFIX,
            entry("functions/default/f".into(), &record, 1),
        );
        for number in numbers {
            cache.put(PublishedVersion::PREFIX, published(*number, 1));
        }
        cache.put(Alias::PREFIX, alias(target, 1));
        cache
    }

    fn put(&mut self, prefix: &str, entry: Entry) {
        self.change(prefix, entry.revision, Change::Put(entry));
    }

    fn change(&mut self, prefix: &str, revision: Revision, change: Change) {
        let changes = vec![change];
        self.0
            .on_events(prefix, vec![WatchEvent::Changes { revision, changes }]);
    }

    fn delete(&mut self, prefix: &str, key: &str, revision: u64) {
        self.change(prefix, Revision(revision), Change::Deleted(key.to_owned()));
    }

    fn resolve(&self, qualifier: &str, dice: f64) -> Result<Option<u32>, QualifierError> {
        let space = "default".parse().unwrap();
        let id = "f".parse().unwrap();
        let registry = self.0.registry();
        let qualifier = qualifier.parse().unwrap();
        let version = registry.resolve(&space, &id, &qualifier, |_| None, dice)?;
        if let Some(version) = version {
            assert!(
                registry.version(&space, &id, version).is_some(),
                "{version} is there"
            );
        }
        Ok(version.map(Version::number))
    }

    fn min(&self, number: u32) -> u32 {
        let space = "default".parse().unwrap();
        let id = "f".parse().unwrap();
        let registry = self.0.registry();
        let registered = registry.version(&space, &id, version(number)).unwrap();
        registered.function.scaling().min
    }
}

#[test]
fn qualifier_resolves_to_version() {
    let cache = Cache::new(&[1, 2], json!({"version": 1, "weights": {"2": 0.25}}));
    assert_eq!(cache.resolve("$LATEST", 0.0), Ok(None));
    assert_eq!(cache.resolve("2", 0.9), Ok(Some(2)));
    assert_eq!(cache.resolve("prod", 0.2), Ok(Some(2)));
    assert_eq!(cache.resolve("prod", 0.3), Ok(Some(1)));
    let refused = |qualifier: &str| cache.resolve(qualifier, 0.0).unwrap_err().to_string();
    assert_eq!(refused("3"), "function f in space default has no version 3");
    assert_eq!(
        refused("test"),
        "function f in space default has no alias test"
    );
}

#[test]
fn alias_resolves_to_known_version_whichever_update_arrives_first() {
    let mut cache = Cache::new(&[1], json!({"version": 1}));
    cache.put(Alias::PREFIX, alias(json!({"version": 2}), 3));
    assert_eq!(
        cache.resolve("prod", 0.0),
        Ok(Some(1)),
        "2 is not known yet"
    );
    cache.put(PublishedVersion::PREFIX, published(2, 2));
    assert_eq!(cache.resolve("prod", 0.0), Ok(Some(2)));
    // The alias was moved from 2 to 3, and 2 was deleted, but only the deletion is known here yet.
    cache.put(PublishedVersion::PREFIX, published(3, 4));
    cache.delete(PublishedVersion::PREFIX, &version_key(version(2)), 6);
    assert_eq!(cache.resolve("prod", 0.0), Ok(Some(2)));
    cache.put(Alias::PREFIX, alias(json!({"version": 3}), 5));
    assert_eq!(cache.resolve("prod", 0.0), Ok(Some(3)));
    assert!(cache.resolve("2", 0.0).is_err());
}

#[test]
fn version_keeps_min_instances_only_while_alias_names_it() {
    let mut cache = Cache::new(&[1, 2], json!({"version": 1}));
    assert_eq!((cache.min(1), cache.min(2)), (2, 0));
    cache.put(
        Alias::PREFIX,
        alias(json!({"version": 1, "weights": {"2": 0.5}}), 2),
    );
    assert_eq!((cache.min(1), cache.min(2)), (2, 2));
    cache.put(Alias::PREFIX, alias(json!({"version": 2}), 3));
    assert_eq!((cache.min(1), cache.min(2)), (0, 2));
    cache.delete(
        Alias::PREFIX,
        &Alias::key_of("default", &Alias::id_of("f", "prod")),
        4,
    );
    assert_eq!((cache.min(1), cache.min(2)), (0, 0));
}

#[test]
fn versions_of_deleted_function_are_not_resolved() {
    let mut cache = Cache::new(&[1], json!({"version": 1}));
    assert_eq!(cache.0.registry().published().count(), 1);
    cache.delete(Function::PREFIX, "functions/default/f", 2);
    assert_eq!(cache.0.registry().published().count(), 0);
    let refused = cache.resolve("prod", 0.0).unwrap_err().to_string();
    assert_eq!(refused, "function f is not registered in space default");
    cache.0.on_listing(
        PublishedVersion::PREFIX,
        Listing {
            entries: Vec::new(),
            revision: Revision(3),
        },
    );
    cache.0.on_listing(
        Alias::PREFIX,
        Listing {
            entries: Vec::new(),
            revision: Revision(3),
        },
    );
    let registry = cache.0.registry();
    assert_eq!(registry.versions.functions.spaces().count(), 0);
    assert!(registry.versions.counts.is_empty());
}

proptest! {
    /// In whatever order the events of two watches arrive, each call finds a version that exists, and in the end both agree.
    #[test]
    fn alias_always_resolves_whatever_order_watches_deliver(order in Just((0..12u32).collect::<Vec<_>>()).prop_shuffle()) {
        let mut cache = Cache::new(&[1], json!({"version": 1}));
        // The alias goes from each version to the next one, which was published before, and the one before is deleted.
        let mut versions = (2..8u32).flat_map(|number| {
            let before = version_key(version(number - 1));
            let revision = u64::from(number) * 10;
            let deleted = (number > 2).then_some((revision + 2, Change::Deleted(before)));
            [Some((revision, Change::Put(published(number, revision)))), deleted].into_iter().flatten()
        });
        let mut aliases = (2..8u32).map(|number| {
            let revision = u64::from(number) * 10 + 1;
            (revision, Change::Put(alias(json!({"version": number}), revision)))
        });
        let mut applied = 0;
        for step in order {
            let (prefix, next) = match step % 2 {
                0 => (PublishedVersion::PREFIX, versions.next()),
                _ => (Alias::PREFIX, aliases.next()),
            };
            if let Some((revision, change)) = next {
                cache.change(prefix, Revision(revision), change);
                applied += 1;
            }
            let found = cache.resolve("prod", 0.0);
            prop_assert!(found.is_ok(), "{found:?} after {applied}");
        }
        for (prefix, (revision, change)) in versions.map(|one| (PublishedVersion::PREFIX, one)).chain(aliases.map(|one| (Alias::PREFIX, one))) {
            cache.change(prefix, Revision(revision), change);
            prop_assert!(cache.resolve("prod", 0.0).is_ok());
        }
        prop_assert_eq!(cache.resolve("prod", 0.0), Ok(Some(7)));
    }
}
