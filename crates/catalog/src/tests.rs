use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use futures_util::future::join_all;
use protocol::{
    Effect, ErrorCode, EventTypeRecord, Function, SecretRecord, Space, Subscription, SubscriptionId,
};
use serde_json::{Value, json};
use store::{
    Entry, Error as StoreError, Listing, MemoryStore, Revision, Store, Transaction, Watch,
};
use tokio::time::Instant;

use super::*;
use crate::testing::TestCatalog;

mod alias_targets;
mod cors;
mod domains;
mod event_types;
mod groups;
mod schedules;
mod secrets;
mod unknown_fields;
mod versions;

/// Two nodes on one store.
async fn two_nodes() -> (TestCatalog, TestCatalog, Arc<MemoryStore>) {
    let store = Arc::new(MemoryStore::new());
    let start = || TestCatalog::start(Arc::clone(&store) as Arc<dyn Store>);
    (start(), start(), store)
}

fn function(id: &str) -> Function {
    let body = json!({"functionId": id, "type": "http", "provider": {"url": "http://a.example"}});
    Function::parse("default", None, body.to_string().as_bytes()).unwrap()
}

fn subscription(body: &Value) -> Subscription {
    Subscription::parse("default", body.to_string().as_bytes()).unwrap()
}

fn http(path: &str, function: &str) -> Subscription {
    subscription(&json!({"event": "http", "method": "GET", "path": path, "functionId": function}))
}

fn custom(event: &str, function: &str) -> Subscription {
    subscription(&json!({"event": event, "functionId": function}))
}

async fn ids(node: &TestCatalog) -> Vec<String> {
    let stored = node.catalog.list::<Subscription>("default").await.unwrap();
    stored
        .iter()
        .map(|stored| stored.record.subscription_id.to_string())
        .collect()
}

/// An update of the subscription that has this id.
fn with_id(id: &SubscriptionId, subscription: Subscription) -> Subscription {
    Subscription {
        subscription_id: id.clone(),
        ..subscription
    }
}

fn message<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    result.expect_err("a refusal").to_string()
}

/// docs/internals/event-gateway.md, section 4: the order of a create's checks; one that fails leaves nothing.
#[tokio::test]
async fn failed_subscription_create_reports_first_error_and_stores_nothing() {
    let (node, _, store) = two_nodes().await;
    let create = |subscription| node.catalog.create(subscription);
    node.catalog.create(function("f")).await.unwrap();
    create(http("/:a", "f")).await.unwrap();
    let before = store.list("").await.unwrap();

    let exists = "Subscription \"http,GET,%2F:a\" already exists.";
    assert_eq!(message(create(http("/:a", "nobody")).await), exists);
    let conflict = "Subscription path conflict: parameter with different name (\"a\") already defined: for route: /:b";
    assert_eq!(message(create(http("/:b", "nobody")).await), conflict);
    let unknown = "Function \"nobody\" not found.";
    assert_eq!(message(create(http("/:a/b", "nobody")).await), unknown);
    assert_eq!(message(create(custom("a", "nobody")).await), unknown);
    let other = Subscription {
        space: "other".parse().unwrap(),
        ..custom("a", "f")
    };
    assert_eq!(
        message(create(other).await),
        "Function \"f\" not found.",
        "of another space"
    );
    let wildcard = "Subscription path conflict: wildcard must be the last parameter";
    let post = json!({"event": "http", "method": "POST", "path": "/*a/b", "functionId": "f"});
    assert_eq!(message(create(subscription(&post)).await), wildcard);
    assert_eq!(store.list("").await.unwrap(), before);
}

#[tokio::test]
async fn concurrent_creates_of_conflicting_paths_store_one() {
    let (one, other, _) = two_nodes().await;
    one.catalog.create(function("f")).await.unwrap();
    for round in 0..40 {
        let paths = [format!("/{round}/:a"), format!("/{round}/:b")];
        let (first, second) = tokio::join!(
            one.catalog.create(http(&paths[0], "f")),
            other.catalog.create(http(&paths[1], "f")),
        );
        let outcomes = [first.is_ok(), second.is_ok()];
        let refused = first.and(second);
        assert!(outcomes[0] != outcomes[1], "round {round}: {outcomes:?}");
        assert_matches!(refused, Err(Error::Path { .. }));
    }
    assert_eq!(ids(&one).await.len(), 40);
}

#[tokio::test]
async fn concurrent_creates_of_distinct_paths_all_succeed() {
    let (one, other, _) = two_nodes().await;
    one.catalog.create(function("f")).await.unwrap();
    let creates = (0..60).map(|number| {
        let node = if number % 2 == 0 { &one } else { &other };
        let path = format!("/a/{number}");
        async move { node.catalog.create(http(&path, "f")).await }
    });
    for created in join_all(creates).await {
        created.unwrap();
    }
    assert_eq!(ids(&other).await.len(), 60);
}

#[tokio::test]
async fn concurrent_subscribe_and_function_delete_exclude_each_other() {
    let (one, other, store) = two_nodes().await;
    for round in 0..40 {
        one.catalog.create(function("f")).await.unwrap();
        let subscription = match round % 2 {
            0 => custom("a", "f"),
            _ => http("/a", "f"),
        };
        let id = subscription.subscription_id.clone();
        let (subscribed, deleted) = tokio::join!(
            one.catalog.create(subscription),
            other.catalog.delete::<Function>("default", "f", None),
        );
        match (subscribed, deleted) {
            (Ok(_), Err(Error::InUse { .. })) => {
                one.catalog
                    .delete::<Subscription>("default", id.as_str(), None)
                    .await
                    .unwrap();
                // The other node's registry may not have it yet, but the store decides.
                other
                    .catalog
                    .delete::<Function>("default", "f", None)
                    .await
                    .unwrap();
            }
            (Err(Error::UnknownFunction(_)), Ok(())) => {}
            outcome => panic!("round {round}: {outcome:?}"),
        }
        assert_eq!(ids(&one).await, [""; 0]);
    }
    assert!(store.list("uses/").await.unwrap().entries.is_empty());
}

#[tokio::test]
async fn path_freed_on_one_node_is_free_on_others() {
    let (one, other, _) = two_nodes().await;
    one.catalog.create(function("f")).await.unwrap();
    for _ in 0..20 {
        let stored = one.catalog.create(http("/:a", "f")).await.unwrap();
        let id = &stored.record.subscription_id;
        let refused = other.catalog.create(http("/b", "f")).await;
        assert_matches!(refused, Err(Error::Path { .. }));
        one.catalog
            .delete::<Subscription>("default", id.as_str(), None)
            .await
            .unwrap();
        let stored = other.catalog.create(http("/b", "f")).await.unwrap();
        let id = &stored.record.subscription_id;
        other
            .catalog
            .delete::<Subscription>("default", id.as_str(), None)
            .await
            .unwrap();
    }
}

/// docs/internals/event-gateway.md, section 12: what an update may change.
#[tokio::test]
async fn subscription_update_keeps_id_and_creation_order() {
    let (node, _, _) = two_nodes().await;
    let catalog = &node.catalog;
    catalog.create(function("f")).await.unwrap();
    catalog.create(function("g")).await.unwrap();
    let first = catalog.create(custom("a", "f")).await.unwrap();
    let id = first.record.subscription_id.clone();
    catalog.create(custom("a", "g")).await.unwrap();

    let refused = |field: &str, body: Value| {
        let id = id.clone();
        let expected =
            format!("Invalid update. '{field}' of existing subscription cannot be updated.");
        async move {
            let updated = catalog
                .update(with_id(&id, subscription(&body)), None)
                .await;
            assert_eq!(message(updated), expected);
        }
    };
    refused("Event", json!({"event": "b", "functionId": "f"})).await;
    refused(
        "FunctionID",
        json!({"event": "a", "functionId": "g", "path": "/x"}),
    )
    .await;
    refused(
        "Path",
        json!({"event": "a", "functionId": "f", "path": "/x", "method": "GET"}),
    )
    .await;
    refused(
        "Method",
        json!({"event": "a", "functionId": "f", "method": "GET"}),
    )
    .await;
    let unknown = SubscriptionId::from_url("a,x,%2F");
    let updated = catalog
        .update(with_id(&unknown, custom("a", "x")), None)
        .await;
    assert_eq!(message(updated), "Subscription \"a,x,%2F\" not found.");

    let body = json!({"event": "a", "functionId": "f", "metadata": {"k": "v"}});
    for _ in 0..2 {
        let updated = catalog
            .update(with_id(&id, subscription(&body)), None)
            .await
            .unwrap();
        assert!(updated.revision > first.revision);
        assert_eq!(
            catalog
                .get::<Subscription>("default", id.as_str())
                .await
                .unwrap(),
            updated
        );
    }
    let changed = catalog
        .update(with_id(&id, custom("a", "f")), Some(first.revision))
        .await;
    assert_eq!(
        message(changed),
        "Subscription \"a,f,%2F\" changed meanwhile."
    );
    let registry = node.registry.get();
    let subscribers = registry.subscriptions.subscribers(None, "a", "/");
    let order: Vec<_> = subscribers
        .map(|subscription| subscription.function_id.to_string())
        .collect();
    assert_eq!(order, ["f", "g"], "in the order of creation");
}

#[tokio::test]
async fn unreadable_record_can_be_deleted() {
    let (node, _, store) = two_nodes().await;
    store
        .put("subscriptions/default/http,GET,%2Fa", "{".into(), None)
        .await
        .unwrap();
    let id = SubscriptionId::from_url("http,GET,%2Fa");
    node.catalog
        .delete::<Subscription>("default", id.as_str(), None)
        .await
        .unwrap();
    let again = node
        .catalog
        .delete::<Subscription>("default", id.as_str(), None)
        .await;
    assert_eq!(message(again), "Subscription \"http,GET,%2Fa\" not found.");
}

#[tokio::test]
async fn spaces_without_records_are_not_listed() {
    let (one, other, _) = two_nodes().await;
    assert!(one.catalog.spaces().is_empty());
    let elsewhere = Function {
        space: "shop".parse().unwrap(),
        ..function("f")
    };
    one.catalog.create(elsewhere).await.unwrap();
    other.catalog.create(function("f")).await.unwrap();
    let names: Vec<_> = other
        .catalog
        .spaces()
        .iter()
        .map(Space::to_string)
        .collect();
    assert!(names.contains(&"default".to_owned()), "{names:?}");
    other
        .catalog
        .delete::<Function>("default", "f", None)
        .await
        .unwrap();
    let names: Vec<_> = other
        .catalog
        .spaces()
        .iter()
        .map(Space::to_string)
        .collect();
    assert_eq!(names, ["shop"]);
}

/// An unreachable store.
#[derive(Debug)]
struct UnreachableStore(MemoryStore);

fn unreachable() -> StoreError {
    StoreError::Unavailable {
        why: "connection refused".into(),
        effect: Effect::Refused,
    }
}

#[boxed_async]
impl Store for UnreachableStore {
    async fn get(&self, _: &str) -> Result<Option<Entry>, StoreError> {
        Err(unreachable())
    }

    async fn list(&self, _: &str) -> Result<Listing, StoreError> {
        tokio::time::sleep(Duration::from_millis(300)).await;
        Err(unreachable())
    }

    async fn list_page(
        &self,
        _: &str,
        _: Option<&str>,
        _: usize,
    ) -> Result<Vec<Entry>, StoreError> {
        Err(unreachable())
    }

    async fn commit(&self, _: Transaction) -> Result<Revision, StoreError> {
        Err(unreachable())
    }

    fn watch(&self, prefix: &str, after: Revision) -> Watch {
        self.0.watch(prefix, after)
    }

    fn staleness(&self) -> Duration {
        Duration::from_secs(1)
    }
}

#[tokio::test]
async fn node_started_without_store_loads_subscriptions_from_snapshot() {
    let (node, _, _) = two_nodes().await;
    node.catalog.create(function("f")).await.unwrap();
    let http = node.catalog.create(http("/:a", "f")).await.unwrap();
    node.catalog.create(custom("a", "f")).await.unwrap();
    let until = Instant::now() + Duration::from_secs(20);
    let again = loop {
        // The snapshot is written in the background.
        let store = Arc::new(UnreachableStore(MemoryStore::new()));
        let again = TestCatalog::start_in(store, Arc::clone(&node.dir));
        let within = Instant::now() + Duration::from_secs(2);
        let has_all = |registry: &Registry| registry.subscriptions.iter().count() == 2;
        if again.registry.wait_until(within, has_all).await {
            break again;
        }
        assert!(Instant::now() < until, "the snapshot has no subscriptions");
    };
    let registry = again.registry.get();
    assert!(
        registry
            .subscriptions
            .http_route(None, "GET", "/x")
            .is_some()
    );
    let id = &http.record.subscription_id;
    assert_eq!(
        again
            .catalog
            .get::<Subscription>("default", id.as_str())
            .await
            .unwrap(),
        http
    );
    assert_eq!(ids(&again).await, ["a,f,%2F", "http,GET,%2F:a"]);
    let refused = again
        .catalog
        .delete::<Subscription>("default", id.as_str(), None)
        .await;
    assert_matches!(refused, Err(Error::Store(_)));
}

/// The authorizer is named by a new subscription, or by an update of one. In the end, no guard may be left.
#[tokio::test]
async fn concurrent_authorizer_use_and_function_delete_exclude_each_other() {
    let (one, other, store) = two_nodes().await;
    let secured = |authorizer: &str| {
        let body = json!({"event": "http", "method": "GET", "path": "/", "functionId": "f", "authorizerId": authorizer});
        subscription(&body)
    };
    for id in ["f", "kept"] {
        one.catalog.create(function(id)).await.unwrap();
    }
    let id = secured("who").subscription_id;
    for round in 0..40 {
        one.catalog.create(function("who")).await.unwrap();
        let is_update = round % 2 == 1;
        if is_update {
            let created = one.catalog.create(secured("kept")).await;
            created.unwrap();
        }
        let subscribed = async {
            if is_update {
                one.catalog.update(with_id(&id, secured("who")), None).await
            } else {
                one.catalog.create(secured("who")).await
            }
        };
        let (subscribed, deleted) = tokio::join!(
            subscribed,
            other.catalog.delete::<Function>("default", "who", None)
        );
        match (subscribed, deleted) {
            (Ok(_), Err(Error::InUse { .. })) => {
                // The other node's registry may not have it yet, but the store decides.
                match round % 4 {
                    0 | 1 => drop(
                        one.catalog
                            .delete::<Subscription>("default", id.as_str(), None)
                            .await,
                    ),
                    _ => {
                        let updated = one.catalog.update(with_id(&id, secured("f")), None);
                        updated.await.unwrap();
                    }
                }
                other
                    .catalog
                    .delete::<Function>("default", "who", None)
                    .await
                    .unwrap();
            }
            (Err(Error::UnknownSubscriptionAuthorizer(_)), Ok(())) => {}
            outcome => panic!("round {round}: {outcome:?}"),
        }
        let _ = one
            .catalog
            .delete::<Subscription>("default", id.as_str(), None)
            .await;
    }
    for id in ["f", "kept"] {
        other
            .catalog
            .delete::<Function>("default", id, None)
            .await
            .unwrap();
    }
    assert!(store.list("uses/").await.unwrap().entries.is_empty());
}
