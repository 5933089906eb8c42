use std::assert_matches;

use config::settings::VersionsSettings;
use protocol::version::Target;
use protocol::{Alias, PublishedVersion, Record, Version};
use serde_json::{Value, json};
use store::Write;

use super::*;
use crate::guards::NUMBERS_PREFIX;
use crate::{AliasPrecondition, VersionError};

fn version(number: u32) -> Version {
    Version::new(number).unwrap()
}

fn alias(name: &str, target: &Value) -> Alias {
    let space = "default".parse().unwrap();
    let id = "f".parse().unwrap();
    let body = serde_json::to_vec(target).unwrap();
    Alias::parse(space, id, name.parse().unwrap(), &body).unwrap()
}

/// A different record for each number.
fn numbered(number: usize) -> Function {
    Function {
        metadata: Some([("n".to_owned(), number.to_string())].into()),
        ..function("f")
    }
}

/// Creates a function with `count` versions.
async fn with_versions(node: &TestCatalog, count: usize) {
    node.catalog.create(numbered(0)).await.unwrap();
    for number in 0..count {
        if number > 0 {
            node.catalog.update(numbered(number), None).await.unwrap();
        }
        let stored = node
            .catalog
            .publish("default", "f", None, None)
            .await
            .unwrap();
        assert_eq!(stored.stored.record.version.number() as usize, number + 1);
    }
}

fn refused(error: Error) -> VersionError {
    match error {
        Error::Version(error) => error,
        error => panic!("{error}"),
    }
}

/// The number of versions, aliases and their guards in the store.
async fn left(node: &TestCatalog) -> usize {
    let mut count = 0;
    for prefix in [PublishedVersion::PREFIX, Alias::PREFIX, NUMBERS_PREFIX] {
        count += node.catalog.store.list(prefix).await.unwrap().entries.len();
    }
    count
}

#[tokio::test]
async fn unchanged_function_publishes_once_and_version_numbers_are_unique() {
    let (node, other, _) = two_nodes().await;
    let missing = node.catalog.publish("default", "f", None, None).await;
    assert_matches!(missing, Err(Error::NotFound { .. }));
    with_versions(&node, 2).await;
    let again = other
        .catalog
        .publish("default", "f", Some("x".into()), None);
    let again = again.await.unwrap();
    assert_eq!(
        (again.stored.record.version, again.is_new),
        (version(2), false)
    );
    assert_eq!(again.stored.record.function.version, Some(version(2)));
    let first = node
        .catalog
        .version("default", "f", version(1))
        .await
        .unwrap();
    assert_eq!(
        first.record.function.metadata,
        numbered(0).metadata,
        "it never changes"
    );
    node.catalog
        .delete_version("default", "f", version(2))
        .await
        .unwrap();
    let next = node
        .catalog
        .publish("default", "f", Some("third".into()), None);
    let next = next.await.unwrap();
    assert_eq!(
        (next.stored.record.version, next.is_new),
        (version(3), true)
    );
    assert_eq!(next.stored.record.description.as_deref(), Some("third"));
    let all = node.catalog.versions("default", "f").await.unwrap();
    let numbers: Vec<_> = all.iter().map(|one| one.record.version.number()).collect();
    assert_eq!(numbers, [1, 3]);
    let at = node
        .catalog
        .get::<Function>("default", "f")
        .await
        .unwrap()
        .revision;
    let stale = node
        .catalog
        .publish("default", "f", None, Some(Revision(at.0 - 1)));
    assert_matches!(stale.await, Err(Error::Changed { .. }));
}

#[tokio::test]
async fn alias_needs_existing_versions_and_blocks_their_deletion() {
    let (node, other, _) = two_nodes().await;
    with_versions(&node, 2).await;
    let unknown = node.catalog.set_alias(
        alias("prod", &json!({"version": 3})),
        AliasPrecondition::Any,
    );
    assert_eq!(
        refused(unknown.await.unwrap_err()).to_string(),
        "version is 3, expected a version that function \"f\" has"
    );
    let made = node.catalog.set_alias(
        alias("prod", &json!({"version": 1})),
        AliasPrecondition::Absent,
    );
    let made = made.await.unwrap();
    assert!(made.is_new);
    let twice = node.catalog.set_alias(
        alias("prod", &json!({"version": 2})),
        AliasPrecondition::Absent,
    );
    assert_matches!(
        refused(twice.await.unwrap_err()),
        VersionError::AliasExists { .. }
    );
    let nothing = node.catalog.roll_back("default", "f", "prod", None).await;
    assert_matches!(
        refused(nothing.unwrap_err()),
        VersionError::NoPreviousVersion { .. }
    );

    let canary = alias("prod", &json!({"version": 1, "weights": {"2": 0.5}}));
    let set = node
        .catalog
        .set_alias(canary, AliasPrecondition::At(made.stored.revision))
        .await
        .unwrap();
    assert_eq!(set.stored.record.previous, Some(Target::all_to(version(1))));
    let stale = node.catalog.set_alias(
        alias("prod", &json!({"version": 1})),
        AliasPrecondition::At(made.stored.revision),
    );
    assert_matches!(
        refused(stale.await.unwrap_err()),
        VersionError::AliasChanged { .. }
    );
    let held = node
        .catalog
        .delete_version("default", "f", version(2))
        .await
        .unwrap_err();
    assert_eq!(held.code(), ErrorCode::Conflict);
    assert!(
        held.to_string().ends_with("it's used by aliases: prod."),
        "{held}"
    );

    node.catalog
        .set_alias(
            alias("prod", &json!({"version": 2})),
            AliasPrecondition::Any,
        )
        .await
        .unwrap();
    let back = other
        .catalog
        .roll_back("default", "f", "prod", None)
        .await
        .unwrap();
    assert_eq!(back.record.target, Some(Target::all_to(version(1))));
    let registry = other.registry.load();
    let known = registry.alias(
        &"default".parse().unwrap(),
        &"f".parse().unwrap(),
        &back.record.name,
    );
    assert_eq!(
        known.unwrap().record,
        back.record,
        "the node that changed it knows it"
    );
    drop(registry);
    node.catalog
        .delete_version("default", "f", version(2))
        .await
        .unwrap();
    let gone = node
        .catalog
        .roll_back("default", "f", "prod", None)
        .await
        .unwrap_err();
    assert_matches!(refused(gone), VersionError::PreviousVersionDeleted { .. });
    node.catalog
        .delete_alias("default", "f", "prod", None)
        .await
        .unwrap();
    let missing = node
        .catalog
        .alias("default", "f", "prod")
        .await
        .unwrap_err();
    assert_matches!(refused(missing), VersionError::AliasNotFound { .. });
    node.catalog
        .delete_version("default", "f", version(1))
        .await
        .unwrap();
}

#[tokio::test]
async fn limits_of_versions_and_aliases_hold() {
    let (mut node, _, _) = two_nodes().await;
    let few = VersionsSettings {
        per_function_max: 2,
        aliases_per_function_max: 1,
    };
    node.catalog = node.catalog.clone().with_versions(few);
    with_versions(&node, 2).await;
    node.catalog.update(numbered(9), None).await.unwrap();
    let third = node
        .catalog
        .publish("default", "f", None, None)
        .await
        .unwrap_err();
    assert!(
        third
            .to_string()
            .contains("has 2 versions, the maximum (versions.per_function_max)")
    );
    node.catalog
        .set_alias(alias("a", &json!({"version": 1})), AliasPrecondition::Any)
        .await
        .unwrap();
    let second = node
        .catalog
        .set_alias(alias("b", &json!({"version": 1})), AliasPrecondition::Any);
    let second = second.await.unwrap_err();
    assert!(
        second.to_string().contains("has 1 aliases, the maximum"),
        "{second}"
    );
    node.catalog
        .set_alias(alias("a", &json!({"version": 2})), AliasPrecondition::Any)
        .await
        .unwrap();
    node.catalog
        .delete_version("default", "f", version(1))
        .await
        .unwrap();
    node.catalog
        .publish("default", "f", None, None)
        .await
        .unwrap();
}

#[tokio::test]
async fn deleting_function_deletes_its_versions() {
    let (node, _, _) = two_nodes().await;
    with_versions(&node, 120).await;
    node.catalog
        .set_alias(
            alias("prod", &json!({"version": 7})),
            AliasPrecondition::Any,
        )
        .await
        .unwrap();
    node.catalog
        .delete::<Function>("default", "f", None)
        .await
        .unwrap();
    assert_eq!(left(&node).await, 0);
    with_versions(&node, 1).await;
    // The state that a node leaves when it is killed between two transactions.
    let key = "functions/default/f".to_owned();
    let transaction = Transaction {
        writes: vec![Write::Delete(key)],
        ..Transaction::default()
    };
    node.catalog.store.commit(transaction).await.unwrap();
    assert!(left(&node).await > 0);
    node.catalog.create(numbered(0)).await.unwrap();
    assert_eq!(left(&node).await, 0);
    let first = node
        .catalog
        .publish("default", "f", None, None)
        .await
        .unwrap();
    assert_eq!(first.stored.record.version, version(1));
}

#[tokio::test]
async fn concurrent_publishes_of_one_state_create_one_version() {
    let (node, other, _) = two_nodes().await;
    node.catalog.create(numbered(0)).await.unwrap();
    let nodes = [&node, &other].into_iter().cycle().take(8);
    let all = join_all(nodes.map(|node| node.catalog.publish("default", "f", None, None))).await;
    let all: Vec<_> = all.into_iter().map(Result::unwrap).collect();
    assert!(
        all.iter()
            .all(|one| one.stored.record.version == version(1))
    );
    assert_eq!(all.iter().filter(|one| one.is_new).count(), 1);
}

#[tokio::test]
async fn secret_named_by_version_can_not_be_deleted() {
    let (node, other, _) = two_nodes().await;
    let space = Space::default_space();
    let name = "db".parse().unwrap();
    let value = b"x".to_vec().into();
    node.catalog
        .set_secret(&space, &name, &value)
        .await
        .unwrap();
    let provider = json!({"command": ["x"], "secrets": [{"name": "db"}]});
    let body = json!({"functionId": "f", "type": "process", "provider": provider});
    let named = Function::parse("default", None, body.to_string().as_bytes()).unwrap();
    node.catalog.create(named).await.unwrap();
    node.catalog
        .publish("default", "f", None, None)
        .await
        .unwrap();
    node.catalog.update(function("f"), None).await.unwrap();
    let kept = message(
        other
            .catalog
            .delete::<SecretRecord>("default", "db", None)
            .await,
    );
    assert!(kept.contains("used by: f:1."), "{kept}");
    node.catalog
        .delete_version("default", "f", version(1))
        .await
        .unwrap();
    other
        .catalog
        .delete::<SecretRecord>("default", "db", None)
        .await
        .unwrap();
}

#[tokio::test]
async fn backup_restores_versions_aliases_and_next_number() {
    let (node, _, from) = two_nodes().await;
    with_versions(&node, 3).await;
    let target = json!({"version": 1, "weights": {"2": 0.5}});
    let set = node
        .catalog
        .set_alias(alias("prod", &target), AliasPrecondition::Any);
    let set = set.await.unwrap();
    node.catalog
        .delete_version("default", "f", version(3))
        .await
        .unwrap();
    let backup = |store: &Arc<MemoryStore>| {
        let store = Arc::clone(store) as Arc<dyn Store>;
        crate::Backup::new(Arc::clone(&store), crate::testing::vault(&store))
    };
    let records = backup(&from).export().await.unwrap();
    let (node, _, into) = two_nodes().await;
    backup(&into).import(&records, "test", None).await.unwrap();
    let found = node.catalog.alias("default", "f", "prod").await.unwrap();
    assert_eq!(found.record, set.stored.record);
    assert_eq!(
        node.catalog.versions("default", "f").await.unwrap().len(),
        2
    );
    node.catalog.update(numbered(9), None).await.unwrap();
    let next = node.catalog.publish("default", "f", None, None);
    assert_eq!(next.await.unwrap().stored.record.version, version(4));
}

#[tokio::test]
async fn lists_skip_damaged_records_and_a_damaged_alias_keeps_all_versions() {
    let (node, _, store) = two_nodes().await;
    let catalog = &node.catalog;
    with_versions(&node, 3).await;
    for (name, number) in [("damaged", 1), ("intact", 2)] {
        let alias = alias(name, &json!({"version": number}));
        catalog
            .set_alias(alias, AliasPrecondition::Any)
            .await
            .unwrap();
    }
    let alias_key = alias("damaged", &json!({"version": 1})).key();
    for key in [
        &alias_key,
        &Function::key_of("default", "g"),
        &PublishedVersion::key_of("default", &PublishedVersion::id_of("f", version(3))),
    ] {
        store.put(key, "{".into(), None).await.unwrap();
    }
    assert_eq!(catalog.list::<Function>("default").await.unwrap().len(), 1);
    assert_eq!(catalog.aliases("default", "f").await.unwrap().len(), 1);
    assert_eq!(catalog.versions("default", "f").await.unwrap().len(), 2);
    assert_eq!(catalog.versions_in_space("default").await.unwrap().len(), 2);
    assert!(catalog.list_stored::<Function>("default").await.is_err());

    let deleted = catalog.delete_version("default", "f", version(1)).await;
    assert_eq!(
        message(deleted),
        format!("the config store is damaged: record {alias_key}")
    );
    catalog.version("default", "f", version(1)).await.unwrap();
}
