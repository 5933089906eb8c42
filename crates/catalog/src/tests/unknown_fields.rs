//! A node keeps the fields that a later version stored.

use protocol::{Alias, Record};

use super::*;

/// Adds a field to a stored record, at each JSON pointer.
async fn add_field(store: &MemoryStore, key: &str, pointers: &[&str]) {
    let mut record = read(store, key).await;
    for pointer in pointers {
        record.pointer_mut(pointer).unwrap()["later"] = json!(pointer);
    }
    let value = record.to_string().into();
    store.put(key, value, None).await.unwrap();
}

async fn read(store: &MemoryStore, key: &str) -> Value {
    let entry = store.get(key).await.unwrap().unwrap();
    serde_json::from_slice(&entry.value).unwrap()
}

#[tokio::test]
async fn function_keeps_unknown_fields_when_updated_and_published() {
    let (node, _, store) = two_nodes().await;
    let key = function("f").key();
    node.catalog.create(function("f")).await.unwrap();
    add_field(&store, &key, &["", "/provider"]).await;
    let changed = Function {
        metadata: Some([("a".to_owned(), "b".to_owned())].into()),
        ..function("f")
    };
    node.catalog.update(changed, None).await.unwrap();
    let published = node.catalog.publish("default", "f", None, None).await;
    let version = read(&store, &published.unwrap().stored.record.key()).await;
    for record in [&read(&store, &key).await, &version["function"]] {
        assert_eq!(record["metadata"]["a"], "b");
        assert_eq!(record["later"], "");
        assert_eq!(record["provider"]["later"], "/provider");
    }
}

#[tokio::test]
async fn subscription_alias_and_secret_keep_unknown_fields() {
    let (node, _, store) = two_nodes().await;
    let catalog = &node.catalog;
    let space = Space::default_space();
    catalog.create(function("f")).await.unwrap();
    catalog.publish("default", "f", None, None).await.unwrap();
    let subscription = catalog.create(custom("a", "f")).await.unwrap().record;
    let id = "f".parse().unwrap();
    let name = "live".parse().unwrap();
    let alias = Alias::parse(space.clone(), id, name, br#"{"version":1}"#).unwrap();
    let name = "s".parse().unwrap();
    let value = b"v".to_vec().into();
    let keys = [
        subscription.key(),
        alias.key(),
        SecretRecord::key_of("default", "s"),
    ];
    let write_all = async || {
        let subscription = Subscription::clone(&subscription);
        catalog.update(subscription, None).await.unwrap();
        let written = catalog
            .set_alias(alias.clone(), AliasPrecondition::Any)
            .await;
        written.unwrap();
        catalog.set_secret(&space, &name, &value).await.unwrap();
    };
    write_all().await;
    for key in &keys {
        add_field(&store, key, &[""]).await;
    }
    let added_at = store.list("").await.unwrap().revision;
    write_all().await;
    for key in &keys {
        assert!(store.get(key).await.unwrap().unwrap().revision > added_at);
        assert_eq!(read(&store, key).await["later"], "", "{key}");
    }
}
