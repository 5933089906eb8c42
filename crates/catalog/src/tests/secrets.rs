use protocol::SecretName;
use vault::Plaintext;

use super::*;

fn name(text: &str) -> SecretName {
    text.parse().unwrap()
}

fn plain(text: &str) -> Plaintext {
    text.as_bytes().to_vec().into()
}

async fn set(
    node: &TestCatalog,
    secret: &str,
    value: &str,
) -> Result<WrittenRecord<SecretRecord>, Error> {
    let space = Space::default_space();
    node.catalog
        .set_secret(&space, &name(secret), &plain(value))
        .await
}

fn with_secrets(id: &str, secrets: &Value) -> Function {
    let provider = json!({"command": ["x"], "secrets": secrets});
    let body = json!({"functionId": id, "type": "process", "provider": provider});
    Function::parse("default", None, body.to_string().as_bytes()).unwrap()
}

#[tokio::test]
async fn each_set_stores_sealed_value_as_new_version() {
    let (node, other, store) = two_nodes().await;
    let made = set(&node, "db", "hunter2").await.unwrap();
    assert!(made.is_new);
    let again = set(&other, "db", "hunter2").await.unwrap();
    assert!(!again.is_new);
    assert_ne!(again.stored.record.version, made.stored.record.version);
    assert_eq!(
        again.stored.record.created_at_ms,
        made.stored.record.created_at_ms
    );
    let listed = node.catalog.list::<SecretRecord>("default").await.unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!(listed[0], again.stored);
    for entry in store.list("").await.unwrap().entries {
        let text = String::from_utf8_lossy(&entry.value).into_owned();
        assert!(!text.contains("hunter2"), "{text}");
    }
    assert!(!format!("{again:?} {:?}", node.registry.load()).contains(&again.stored.record.sealed));

    for (value, bytes) in [("", 0), (&*"x".repeat(65_537), 65_537)] {
        let refused = message(set(&node, "db", value).await);
        let expected = format!("the value has {bytes} bytes, expected 1 to 65536");
        assert!(refused.contains(&expected), "{refused}");
    }
    assert!(set(&node, "db", &"x".repeat(65_536)).await.is_ok());
}

#[tokio::test]
async fn function_needs_existing_secrets_and_blocks_their_deletion() {
    let (node, other, _) = two_nodes().await;
    let named = with_secrets("f", &json!([{"name": "a"}, {"name": "b", "env": "B"}]));
    set(&node, "a", "1").await.unwrap();
    let refused = message(node.catalog.create(named.clone()).await);
    assert_eq!(
        refused,
        "provider.secrets[1].name is \"b\", expected a secret that is set in the space"
    );
    set(&other, "b", "2").await.unwrap();
    node.catalog.create(named).await.unwrap();
    let refused = message(
        other
            .catalog
            .delete::<SecretRecord>("default", "a", None)
            .await,
    );
    assert_eq!(
        refused,
        "Secret \"a\" cannot be deleted because it's used by: f."
    );
    let registered = node.registry.load().iter().next().unwrap().clone();
    assert_eq!(registered.secrets.len(), 2);

    // A secret that the function no longer names can be deleted.
    let fewer = with_secrets("f", &json!([{"name": "b"}]));
    other.catalog.update(fewer, None).await.unwrap();
    node.catalog
        .delete::<SecretRecord>("default", "a", None)
        .await
        .unwrap();
    let refused = message(
        node.catalog
            .delete::<SecretRecord>("default", "a", None)
            .await,
    );
    assert_eq!(refused, "Secret \"a\" not found.");
    node.catalog
        .delete::<Function>("default", "f", None)
        .await
        .unwrap();
    other
        .catalog
        .delete::<SecretRecord>("default", "b", None)
        .await
        .unwrap();
}

#[tokio::test]
async fn concurrent_secret_use_and_delete_exclude_each_other() {
    for round in 0..20 {
        let (node, other, store) = two_nodes().await;
        set(&node, "s", "1").await.unwrap();
        let named = with_secrets("f", &json!([{"name": "s"}]));
        let (made, deleted) = tokio::join!(
            node.catalog.create(named),
            other.catalog.delete::<SecretRecord>("default", "s", None),
        );
        assert!(
            made.is_ok() != deleted.is_ok(),
            "{round}: {made:?} {deleted:?}"
        );
        let is_there = store.get("secrets/default/s").await.unwrap().is_some();
        assert_eq!(is_there, made.is_ok());
    }
}

#[tokio::test]
async fn secret_limit_of_space_holds_across_nodes() {
    let (mut node, mut other, _) = two_nodes().await;
    node.catalog.secrets.per_space_max = 3;
    other.catalog.secrets.per_space_max = 3;
    let nodes = [&node, &other];
    let sets = (0..6).map(|number| async move {
        let name = format!("s{number}");
        set(nodes[number % 2], &name, "1").await
    });
    let made = join_all(sets).await;
    let refused = made.iter().filter_map(|made| made.as_ref().err());
    let refused: Vec<_> = refused.map(ToString::to_string).collect();
    assert_eq!(refused.len(), 3, "{refused:?}");
    assert!(refused[0].contains("has 3 secrets, the maximum"));
    // A new value of an existing secret does not count as another one.
    let listed = node.catalog.list::<SecretRecord>("default").await.unwrap();
    assert!(
        set(&node, listed[0].record.name.as_str(), "2")
            .await
            .is_ok()
    );
}

#[tokio::test]
async fn webhook_needs_the_secrets_of_its_headers_and_blocks_their_deletion() {
    let (node, _, _) = two_nodes().await;
    let provider = json!({"url": "http://a.example/", "headers": {"X-Key": {"secret": "a"}}});
    let body = json!({"functionId": "f", "type": "http", "provider": provider});
    let webhook = Function::parse("default", None, body.to_string().as_bytes()).unwrap();
    assert_eq!(
        message(node.catalog.create(webhook.clone()).await),
        "provider.headers.X-Key.secret is \"a\", expected a secret that is set in the space"
    );
    set(&node, "a", "1").await.unwrap();
    node.catalog.create(webhook).await.unwrap();
    let deleted = node.catalog.delete::<SecretRecord>("default", "a", None);
    assert_eq!(
        message(deleted.await),
        "Secret \"a\" cannot be deleted because it's used by: f."
    );
}

#[tokio::test]
async fn new_value_is_tried_on_functions_with_health_and_servers_with_a_domain() {
    let (node, _other, _) = two_nodes().await;
    let written = set(&node, "db", "1").await.unwrap();
    for (id, contract, health, has_domain) in [
        ("checked", "http", Some("/up"), false),
        ("plain", "http", None, false),
        ("script", "stdio", None, true),
        ("site", "http", None, true),
    ] {
        let provider = json!({"command": ["x"], "contract": contract, "secrets": [{"name": "db"}]});
        let body = json!({"functionId": id, "type": "process", "provider": provider});
        let mut function = Function::parse("default", None, body.to_string().as_bytes()).unwrap();
        function.health = health.map(Into::into);
        node.catalog.create(function).await.unwrap();
        if has_domain {
            let body = json!({"name": format!("{id}.example"), "functionId": id});
            let domain = protocol::Domain::parse("default", None, body.to_string().as_bytes());
            node.catalog.create(domain.unwrap()).await.unwrap();
        }
    }
    let secrets = [SecretRecord::clone(&written.stored.record)];
    let tried = node.catalog.secrets().functions_to_check(&secrets);
    let ids: Vec<_> = tried
        .iter()
        .map(|function| function.function_id.as_str())
        .collect();
    assert_eq!(ids, ["checked", "site"]);
}

async fn previous(node: &TestCatalog) -> Option<Plaintext> {
    let secrets = crate::PreviousSecrets(&node.catalog);
    secrets
        .open(&Space::default_space(), &name("db"))
        .await
        .unwrap()
}

#[tokio::test]
async fn previous_value_survives_a_repeated_set_and_a_key_rotation() {
    let (node, other, _) = two_nodes().await;
    set(&node, "db", "first").await.unwrap();
    assert_eq!(previous(&node).await, None);
    set(&node, "db", "second").await.unwrap();
    node.catalog.vault.rotate().await.unwrap();
    set(&other, "db", "second").await.unwrap();
    assert_eq!(previous(&node).await, Some(plain("first")));

    let deleted = node.catalog.delete::<SecretRecord>("default", "db", None);
    deleted.await.unwrap();
    set(&node, "db", "third").await.unwrap();
    assert_eq!(previous(&node).await, None);
}

#[tokio::test]
async fn previous_value_is_deleted_after_a_week_and_the_version_stays() {
    const DAY_MS: u64 = 86_400_000;
    let (node, _, store) = two_nodes().await;
    set(&node, "db", "first").await.unwrap();
    let secret = set(&node, "db", "second").await.unwrap().stored.record;
    for (days, is_kept) in [(6, true), (8, false)] {
        let secrets = crate::PreviousSecrets(&node.catalog);
        secrets
            .delete_expired(secret.updated_at_ms + days * DAY_MS)
            .await
            .unwrap();
        let entry = store.get("secrets/default/db").await.unwrap().unwrap();
        let stored: SecretRecord = entry.decode().unwrap();
        assert_eq!(stored.previous.is_some(), is_kept, "{days}");
        assert_eq!(
            (&stored.version, &stored.sealed),
            (&secret.version, &secret.sealed)
        );
    }
}

#[tokio::test]
async fn value_that_an_older_node_carried_along_is_not_restored() {
    let (node, _, store) = two_nodes().await;
    set(&node, "db", "first").await.unwrap();
    let secret = set(&node, "db", "second").await.unwrap().stored.record;
    let mut record = json!(*secret);
    record["version"] = json!("set by an older node");
    let value = record.to_string().into();
    store.put("secrets/default/db", value, None).await.unwrap();
    assert_eq!(previous(&node).await, None);
}
