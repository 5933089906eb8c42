//! Event types, and the subscriptions that need them: conflicts between two nodes.

use std::assert_matches;

use super::*;

fn event_type(body: &Value) -> EventTypeRecord {
    EventTypeRecord::parse("default", None, body.to_string().as_bytes()).unwrap()
}

fn named(name: &str) -> EventTypeRecord {
    event_type(&json!({"name": name}))
}

fn authorized(name: &str, function: &str) -> EventTypeRecord {
    event_type(&json!({"name": name, "authorizerId": function}))
}

fn typed(mode: &str, name: &str, path: &str) -> Subscription {
    subscription(&json!({"type": mode, "eventType": name, "functionId": "f", "path": path}))
}

#[tokio::test]
async fn concurrent_creates_of_event_type_store_one() {
    let (one, other, _) = two_nodes().await;
    for round in 0..20 {
        let name = format!("a.{round}");
        let (first, second) = tokio::join!(
            one.catalog.create(named(&name)),
            other.catalog.create(named(&name)),
        );
        assert!(first.is_ok() != second.is_ok(), "round {round}");
        let refused = first.and(second);
        assert_matches!(refused, Err(Error::Exists { .. }));
    }
    let all = other
        .catalog
        .list::<EventTypeRecord>("default")
        .await
        .unwrap();
    assert_eq!(all.len(), 20);
}

#[tokio::test]
async fn concurrent_subscribe_and_event_type_delete_exclude_each_other() {
    let (one, other, store) = two_nodes().await;
    one.catalog.create(function("f")).await.unwrap();
    for round in 0..40 {
        one.catalog.create(named("a")).await.unwrap();
        let mode = if round % 2 == 0 { "async" } else { "sync" };
        let subscription = typed(mode, "a", "/");
        let id = subscription.subscription_id.clone();
        let (subscribed, deleted) = tokio::join!(
            one.catalog.create(subscription),
            other
                .catalog
                .delete::<EventTypeRecord>("default", "a", None),
        );
        match (subscribed, deleted) {
            (Ok(_), Err(Error::InUse { .. })) => {
                let catalog = &one.catalog;
                catalog
                    .delete::<Subscription>("default", id.as_str(), None)
                    .await
                    .unwrap();
                // The other node's registry may not have it yet, but the store decides.
                other
                    .catalog
                    .delete::<EventTypeRecord>("default", "a", None)
                    .await
                    .unwrap();
            }
            (Err(Error::UnknownEventType(_)), Ok(())) => {}
            outcome => panic!("round {round}: {outcome:?}"),
        }
        assert_eq!(ids(&one).await, [""; 0]);
    }
    assert!(store.list("types/").await.unwrap().entries.is_empty());
}

#[tokio::test]
async fn concurrent_authorizer_assignment_and_delete_exclude_each_other() {
    let (one, other, store) = two_nodes().await;
    for round in 0..40 {
        one.catalog.create(function("f")).await.unwrap();
        let (created, deleted) = tokio::join!(
            one.catalog.create(authorized("a", "f")),
            other.catalog.delete::<Function>("default", "f", None),
        );
        match (created, deleted) {
            (Ok(_), Err(Error::InUse { .. })) => {
                if round % 2 == 0 {
                    one.catalog
                        .delete::<EventTypeRecord>("default", "a", None)
                        .await
                        .unwrap();
                } else {
                    one.catalog.update(named("a"), None).await.unwrap();
                }
                other
                    .catalog
                    .delete::<Function>("default", "f", None)
                    .await
                    .unwrap();
                let _ = one
                    .catalog
                    .delete::<EventTypeRecord>("default", "a", None)
                    .await;
            }
            (Err(Error::UnknownAuthorizer), Ok(())) => {}
            outcome => panic!("round {round}: {outcome:?}"),
        }
    }
    assert!(store.list("authorizes/").await.unwrap().entries.is_empty());
}

/// docs/internals/event-gateway.md, section 12: paths conflict within a space, method and event type. An `http` subscription and a sync one to
/// `http.request` are for the same requests.
#[tokio::test]
async fn concurrent_creates_of_conflicting_sync_subscriptions_store_one() {
    let (one, other, _) = two_nodes().await;
    one.catalog.create(function("f")).await.unwrap();
    for name in ["a", "http.request"] {
        one.catalog.create(named(name)).await.unwrap();
    }
    for round in 0..40 {
        let paths = [format!("/{round}/:a"), format!("/{round}/:b")];
        let pair = match round % 2 {
            0 => [typed("sync", "a", &paths[0]), typed("sync", "a", &paths[1])],
            _ => {
                let plain =
                    json!({"event": "http", "method": "POST", "path": paths[0], "functionId": "f"});
                [
                    subscription(&plain),
                    typed("sync", "http.request", &paths[round % 4 / 2]),
                ]
            }
        };
        let [first, second] = pair;
        let (first, second) =
            tokio::join!(one.catalog.create(first), other.catalog.create(second),);
        assert!(
            first.is_ok() != second.is_ok(),
            "round {round}: {first:?} {second:?}"
        );
        let refused = first.and(second);
        assert_matches!(refused, Err(Error::Path { .. }));
    }
    assert_eq!(ids(&one).await.len(), 40);
}

#[tokio::test]
async fn node_started_without_store_loads_event_types_from_snapshot() {
    let (node, _, _) = two_nodes().await;
    node.catalog.create(function("f")).await.unwrap();
    let stored = node.catalog.create(authorized("a", "f")).await.unwrap();
    let subscribed = node
        .catalog
        .create(typed("sync", "a", "/:x"))
        .await
        .unwrap();
    let until = Instant::now() + Duration::from_secs(20);
    let again = loop {
        // The snapshot is written in the background.
        let store = Arc::new(UnreachableStore(MemoryStore::new()));
        let again = TestCatalog::start_in(store, Arc::clone(&node.dir));
        let within = Instant::now() + Duration::from_secs(2);
        let has_all = |registry: &Registry| registry.subscriptions.iter().count() == 1;
        if again.registry.wait_until(within, has_all).await {
            break again;
        }
        assert!(Instant::now() < until, "the snapshot has no subscription");
    };
    let registry = again.registry.get();
    let route = registry.subscriptions.sync_route(None, "a", "POST", "/7");
    assert_eq!(route.unwrap().subscription, &subscribed.record);
    let catalog = &again.catalog;
    assert_eq!(
        catalog
            .get::<EventTypeRecord>("default", "a")
            .await
            .unwrap(),
        stored
    );
    assert_eq!(
        catalog.list::<EventTypeRecord>("default").await.unwrap(),
        [stored]
    );
    let id = &subscribed.record.subscription_id;
    assert_eq!(
        catalog
            .get::<Subscription>("default", id.as_str())
            .await
            .unwrap(),
        subscribed
    );
}
