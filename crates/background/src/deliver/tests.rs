use catalog::AliasPrecondition;
use catalog::testing::TestCatalog;
use config::Settings;
use protocol::{Alias, Space, Subscription};
use queue::Capacity::{Instances, Remote, Unknown};
use serde_json::{Value, json};
use store::MemoryStore;

use super::*;
use crate::fixtures::TestNode;
use crate::testing::Queues;

/// Each setting is resolved separately: the subscription's, else the function's, else none, which means the node's.
#[tokio::test(start_paused = true)]
async fn subscription_retry_settings_override_those_of_function() {
    let node = Arc::new(TestNode::default());
    let queues = Queues::start(&Settings::default(), Arc::clone(&node) as _, None);
    let deliver = DeliveryInvoker::new(Arc::clone(&queues.emitter), DeliveryGuarantee::AtLeastOnce);
    let check = |subscribed: Value, functions: Value, expected: (Option<u32>, Option<u64>)| {
        let provider = json!({ "url": "http://a.example/" });
        let function = json!({ "space": "default", "functionId": "f", "type": "http", "provider": provider, "delivery": functions });
        let record = json!({ "event": "a", "functionId": "f", "delivery": subscribed }).to_string();
        let subscription = Subscription::parse("default", record.as_bytes()).unwrap();
        let delivery = Delivery {
            id: queue::DeliveryId::random(),
            event: bytes::Bytes::new(),
            space: subscription.space.clone(),
            function_id: subscription.function_id.clone(),
            alias: None,
            origin: Origin::Subscription(subscription.subscription_id.clone()),
            ordinal: 0,
            accepted_at: std::time::SystemTime::now(),
            not_before: None,
            priority: queue::Priority::Normal,
            group_ticket: None,
            may_overflow: false,
            is_redriven: false,
        };
        let function: Function = serde_json::from_value(function).unwrap();
        let registry = catalog::testing::registry([function], [subscription]);
        *node.registry.lock() = Arc::new(registry);
        let retry = deliver.retry_override(&delivery);
        let (attempts, seconds) = expected;
        assert_eq!(retry.attempts_max, attempts, "{subscribed} {functions}");
        let age = seconds.map(Duration::from_secs);
        assert_eq!(retry.until_age, age, "{subscribed} {functions}");
        let initial = json!(retry.backoff.initial_seconds);
        assert_eq!(initial, functions["backoff"]["initialSeconds"]);
    };
    check(json!(null), json!(null), (None, None));
    let backoff = json!({"backoff": {"initialSeconds": 30}});
    check(json!({"attempts": 2}), backoff, (Some(2), None));
    check(json!({"attempts": 2}), json!(null), (Some(2), None));
    check(json!(null), json!({"attempts": 5}), (Some(5), None));
    check(
        json!({"attempts": 2}),
        json!({"attempts": 5, "maxAgeSeconds": 50}),
        (Some(2), Some(50)),
    );
    check(
        json!({"maxAgeSeconds": 20}),
        json!({"attempts": 5, "maxAgeSeconds": 50}),
        (Some(5), Some(20)),
    );
}

#[tokio::test(start_paused = true)]
async fn delivery_waits_until_the_node_has_loaded_its_functions() {
    let function = json!({ "space": "default", "functionId": "f", "type": "http", "provider": { "url": "http://a.example/" } });
    let function: Function = serde_json::from_value(function).unwrap();
    let subscription =
        Subscription::parse("default", br#"{"event":"a","functionId":"f"}"#).unwrap();
    let loaded = Arc::new(catalog::testing::registry([function], [subscription]));
    let node = Arc::new(TestNode::default());
    let load = |registry| *node.registry.lock() = registry;
    load(Arc::clone(&loaded));
    let queues = Queues::start(&Settings::default(), Arc::clone(&node) as _, None);
    let deliver = DeliveryInvoker::new(Arc::clone(&queues.emitter), DeliveryGuarantee::AtLeastOnce);

    load(Arc::default());
    let refused = deliver.ready().await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::StoreUnavailable);

    let (ready, ()) = tokio::join!(deliver.ready(), async {
        tokio::time::sleep(LOAD_WAIT_MAX / 2).await;
        load(loaded);
    });
    assert_eq!(ready, Ok(()));
}

#[tokio::test]
async fn delivery_to_an_alias_has_the_retry_settings_of_its_version() {
    let function = |attempts: u32| {
        let record = json!({ "type": "http", "provider": { "url": "http://a.example/" }, "delivery": { "attempts": attempts } });
        Function::parse("default", Some("f"), record.to_string().as_bytes()).unwrap()
    };
    let records = TestCatalog::start(Arc::new(MemoryStore::new()));
    let catalog = &records.catalog;
    catalog.create(function(2)).await.unwrap();
    catalog.publish("default", "f", None, None).await.unwrap();
    catalog.update(function(7), None).await.unwrap();
    let id = "f".parse().unwrap();
    let name = "live".parse().unwrap();
    let live = Alias::parse(Space::default_space(), id, name, br#"{"version":1}"#).unwrap();
    catalog
        .set_alias(live, AliasPrecondition::Any)
        .await
        .unwrap();

    let node = Arc::new(TestNode::default());
    *node.registry.lock() = records.registry.get();
    let queues = Queues::start(&Settings::default(), Arc::clone(&node) as _, None);
    let deliver = DeliveryInvoker::new(Arc::clone(&queues.emitter), DeliveryGuarantee::AtLeastOnce);
    for (alias, expected) in [(Some("live"), 2), (None, 7), (Some("gone"), 7)] {
        let delivery = Delivery {
            id: queue::DeliveryId::random(),
            event: bytes::Bytes::new(),
            space: Space::default_space(),
            function_id: "f".parse().unwrap(),
            alias: alias.map(|name| name.parse().unwrap()),
            origin: Origin::Subscription(protocol::SubscriptionId::from_url("a,f,%2F")),
            ordinal: 0,
            accepted_at: std::time::SystemTime::now(),
            not_before: None,
            priority: queue::Priority::Normal,
            group_ticket: None,
            may_overflow: false,
            is_redriven: false,
        };
        let attempts = deliver.retry_override(&delivery).attempts_max;
        assert_eq!(attempts, Some(expected), "{alias:?}");
        assert_eq!(deliver.callee(&delivery).is_err(), alias == Some("gone"));
    }
}

#[tokio::test(start_paused = true)]
async fn slots_follow_the_scaling_and_limits_of_the_function() {
    let node = Arc::new(TestNode::default());
    let queues = Queues::start(&Settings::default(), Arc::clone(&node) as _, None);
    let deliver = DeliveryInvoker::new(Arc::clone(&queues.emitter), DeliveryGuarantee::AtLeastOnce);
    let system = DeliveryInvoker::new(Arc::clone(&queues.emitter), DeliveryGuarantee::AtMostOnce);
    let deliver = deliver.with_memory_budget(1 << 20);
    let id = "f".parse().unwrap();
    let slots = || deliver.slots(&Space::default_space(), &id);
    assert_eq!(slots(), Unknown);

    let server = json!({"type": "process", "provider": {"command": ["run"]}});
    let stdio = json!({"type": "process", "provider": {"command": ["run"], "contract": "stdio"}});
    let webhook = json!({"type": "http", "provider": {"url": "http://a.example/"}});
    for (record, limits, expected) in [
        (&server, json!({}), Instances(10)),
        (&server, json!({"concurrency": 16}), Instances(160)),
        (
            &server,
            json!({"concurrency": 16, "concurrent": 40}),
            Instances(40),
        ),
        (&server, json!({"concurrent": 40}), Instances(10)),
        (&stdio, json!({"concurrency": 16}), Instances(10)),
        (&webhook, json!({}), Unknown),
        (&webhook, json!({"concurrency": 60}), Unknown),
        (&webhook, json!({"concurrent": 60}), Remote(60)),
        (
            &webhook,
            json!({"concurrency": 40, "concurrent": 60}),
            Remote(40),
        ),
    ] {
        let mut record = record.clone();
        record["space"] = json!("default");
        record["functionId"] = json!("f");
        record["limits"] = limits;
        let function: Function = serde_json::from_value(record.clone()).unwrap();
        *node.registry.lock() = Arc::new(catalog::testing::registry([function], []));
        assert_eq!(slots(), expected, "{record}");
        let of_system = system.slots(&Space::default_space(), &id);
        assert!(!matches!(of_system, Instances(_)), "{record}");
    }
}
