use serde_json::{Value, json};
use store::{Change, Revision};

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
        .functions
        .of_space("default")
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
    let listed_at = state.registry().functions_listed_at.unwrap();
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
    assert_eq!(state.registry().functions_listed_at, Some(listed_at));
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
    assert_ne!(state.registry().functions_listed_at, Some(listed_at));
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

/// A record at its key, as the store would have it.
fn stored<R: Record>(id: &str, record: &Value, revision: u64) -> Entry {
    Entry {
        key: R::key_of("default", id),
        value: record.to_string().into(),
        revision: Revision(revision),
    }
}

fn process(id: &str, secrets: &[&str]) -> Value {
    let secrets = secrets.iter().map(|name| json!({"name": name, "env": "S"}));
    let provider = json!({"command": ["run"], "secrets": secrets.collect::<Vec<_>>()});
    json!({"space": "default", "functionId": id, "type": "process", "provider": provider})
}

fn version(id: &str, number: u32, secrets: &[&str]) -> Entry {
    let mut function = process(id, secrets);
    function["version"] = number.into();
    let record =
        json!({"version": number, "function": function, "publishedAtMs": 1, "digest": "x"});
    stored::<PublishedVersion>(&format!("{id}/{number:010}"), &record, 1)
}

fn secret(name: &str, revision: u64) -> Entry {
    let record = SecretRecord {
        space: Space::default_space(),
        name: name.parse().unwrap(),
        version: revision.to_string(),
        follows: None,
        previous: None,
        sealed: String::new(),
        created_at_ms: 1,
        updated_at_ms: 1,
    };
    stored::<SecretRecord>(name, &json!(record), revision)
}

fn apply<R: Record>(replica: &mut Replica, changes: Vec<Change>) {
    let revision = Revision(1);
    replica.on_events(R::PREFIX, vec![WatchEvent::Changes { revision, changes }]);
}

/// 500 functions with a version each. `f0` names the secret `a`, and so does the version of `f1`.
fn large_replica() -> Replica {
    let mut replica = Replica::default();
    apply::<SecretRecord>(&mut replica, vec![Change::Put(secret("a", 1))]);
    let mut functions = Vec::new();
    let mut versions = Vec::new();
    for number in 0..500 {
        let id = format!("f{number}");
        let name = |user: i32| if number == user { "a" } else { "b" };
        let record = process(&id, &[name(0)]);
        functions.push(Change::Put(stored::<Function>(&id, &record, 1)));
        versions.push(Change::Put(version(&id, 1, &[name(1)])));
    }
    apply::<Function>(&mut replica, functions);
    apply::<PublishedVersion>(&mut replica, versions);
    replica
}

/// Applies a change, which must touch one record of the snapshot on disk. Returns the functions and versions that the registry
/// has lost by it, and those that it has gained.
fn rebuilt<R: Record>(replica: &mut Replica, change: Change) -> [String; 2] {
    let earlier = replica.registry();
    let snapshot = replica.snapshot();
    apply::<R>(replica, vec![change]);
    assert_eq!(replica.entries.changes_since(&snapshot.entries).len(), 1);
    let registry = replica.registry();
    let tables = registry.functions.changes_since(&earlier.functions).len();
    assert!(tables <= 1, "{tables} functions were inserted");
    let changes = registry.function_changes_since(&earlier);
    [changes.removed, changes.added].map(|records| {
        let names = records.iter().map(|registered| {
            let function = &registered.function;
            let number = function.version.map_or(0, protocol::Version::number);
            format!("{}:{number}", function.function_id)
        });
        names.collect::<Vec<_>>().join(" ")
    })
}

#[test]
fn change_rebuilds_only_the_records_that_depend_on_it() {
    let replica = &mut large_replica();
    let update = Change::Put(stored::<Function>("f7", &process("f7", &[]), 2));
    assert_eq!(rebuilt::<Function>(replica, update), ["f7:0", "f7:0"]);
    let publish = Change::Put(version("f7", 2, &[]));
    assert_eq!(rebuilt::<PublishedVersion>(replica, publish), ["", "f7:2"]);
    let delete = Change::Deleted("functions/default/f7".into());
    assert_eq!(rebuilt::<Function>(replica, delete), ["f7:0 f7:1 f7:2", ""]);
    let rotate = Change::Put(secret("a", 2));
    assert_eq!(rebuilt::<SecretRecord>(replica, rotate), ["f0:0 f1:1"; 2]);
}

#[test]
fn record_that_no_longer_names_a_secret_is_not_among_its_users() {
    let mut replica = large_replica();
    let users = |replica: &Replica| {
        let registry = replica.registry();
        let functions = registry.functions.naming("default", "a").len();
        let versions = registry.versions.naming("default", "a").len();
        (functions, versions)
    };
    assert_eq!(users(&replica), (1, 1));
    let update = stored::<Function>("f0", &process("f0", &["b"]), 2);
    apply::<Function>(&mut replica, vec![Change::Put(update)]);
    let delete = Change::Deleted(version("f1", 1, &[]).key);
    apply::<PublishedVersion>(&mut replica, vec![delete]);
    assert_eq!(users(&replica), (0, 0));
}
