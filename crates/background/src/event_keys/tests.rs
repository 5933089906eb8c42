//! Claims and sweeps of the idempotency keys of events.

use config::Settings;
use config::settings::ExecutionsSettings;

use super::*;
use crate::fixtures::TestNode;
use crate::testing::Queues;

fn start() -> Queues {
    let node = TestNode::default();
    *node.registry.lock() = Arc::new(catalog::testing::registry([], []));
    Queues::start(&Settings::default(), Arc::new(node), None)
}

fn key<'a>(text: &'a str, space: Option<&'a Space>) -> EventKey<'a> {
    EventKey {
        text,
        space,
        path: "/",
        event_type: "a",
        body: b"1",
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_request_waits_for_the_claim_and_takes_it_if_nothing_was_queued() {
    let queues = start();
    let emitter = &queues.emitter;
    for (text, is_queued) in [("queued", true), ("refused", false)] {
        let claim = emitter.claim_key(key(text, None)).await.unwrap().unwrap();
        let first = async {
            tokio::task::yield_now().await;
            if is_queued {
                emitter.mark_key_queued(claim).await;
            } else {
                emitter.release_key(claim).await;
            }
        };
        let (second, ()) = tokio::join!(emitter.claim_key(key(text, None)), first);
        assert_eq!(second.unwrap().is_none(), is_queued, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn request_that_queued_nothing_leaves_no_key() {
    let queues = start();
    let tasks = TaskTracker::new();
    let emitter = &queues.emitter;
    emitter
        .emit_once(key("k", None), &[], &tasks)
        .await
        .unwrap();
    assert!(emitter.claim_key(key("k", None)).await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn claim_of_a_dead_node_and_key_past_its_window_suppress_nothing() {
    let queues = start();
    let emitter = &queues.emitter;
    let window = emitter.executions().settings().key_window;
    for (is_queued, age) in [(false, CLAIM_AGE_MAX), (true, window)] {
        let record = KeyRecord {
            digest: "of another body".to_owned(),
            created_at_ms: now_ms() - duration_ms(age),
            is_queued,
            subscribers: Vec::new(),
        };
        let store_key = key("k", None).store_key();
        let value = serde_json::to_vec(&record).unwrap();
        let store = emitter.executions().store();
        store.put(&store_key, value.into(), None).await.unwrap();
        assert!(emitter.claim_key(key("k", None)).await.unwrap().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn sweep_removes_keys_only_after_their_window() {
    let queues = start();
    let emitter = &queues.emitter;
    let space = Space::default_space();
    let keys = [key("1", Some(&space)), key("2", None), key("3", None)];
    for key in keys {
        let claim = emitter.claim_key(key).await.unwrap().unwrap();
        emitter.mark_key_queued(claim).await;
    }
    let settings = ExecutionsSettings {
        keys_max: 2,
        ..ExecutionsSettings::default()
    };
    let store = emitter.executions().store();
    let later = now_ms() + duration_ms(settings.key_window);
    for (now, expected) in [(now_ms(), [true; 3]), (later, [false; 3])] {
        sweep::sweep(store, &settings, now).await.unwrap();
        let left = store.list(PREFIX).await.unwrap().entries;
        let is_left = keys.map(|key| left.iter().any(|entry| entry.key == key.store_key()));
        assert_eq!(is_left, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn full_key_storage_rejects_a_new_key_and_recognizes_a_stored_one() {
    let mut settings = Settings::default();
    settings.executions.keys_max = 1;
    let queues = Queues::start(&settings, Arc::new(TestNode::default()), None);
    let emitter = &queues.emitter;
    let claim = emitter.claim_key(key("1", None)).await.unwrap().unwrap();
    emitter.mark_key_queued(claim).await;
    assert!(emitter.claim_key(key("1", None)).await.unwrap().is_none());
    let error = emitter.claim_key(key("2", None)).await.err().unwrap();
    assert!(error.to_string().contains("executions.keys_max"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn key_outlasts_its_window_until_its_subscriber_has_caught_up() {
    let queues = start();
    let emitter = &queues.emitter;
    let store = emitter.executions().store();
    let settings = emitter.executions().settings();
    let window = settings.key_window;
    let subscriber: Subscriber = (Space::default_space(), "f".parse().unwrap());
    let accepted_at = support::clock::now() - 2 * window;
    let record = KeyRecord {
        digest: hex::encode(Sha256::digest(key("k", None).body)),
        created_at_ms: protocol::time::unix_ms(accepted_at),
        is_queued: true,
        subscribers: vec![subscriber.clone()],
    };
    let value = serde_json::to_vec(&record).unwrap();
    store
        .put(&key("k", None).store_key(), value.into(), None)
        .await
        .unwrap();
    let backlog = queue::backend::Backlog {
        space: subscriber.0,
        function_id: subscriber.1,
        waiting: 1,
        leased: 0,
        oldest: accepted_at,
        is_failing: false,
    };
    for (queued, is_known) in [(vec![backlog], true), (Vec::new(), false)] {
        backlogs::report(store, "n2", queued, window, now_ms())
            .await
            .unwrap();
        sweep::sweep(store, settings, now_ms()).await.unwrap();
        let claim = emitter.claim_key(key("k", None)).await.unwrap();
        assert_eq!(claim.is_none(), is_known);
    }
}

#[tokio::test(start_paused = true)]
async fn sweep_keeps_a_damaged_key() {
    let queues = start();
    let emitter = &queues.emitter;
    let store = emitter.executions().store();
    let claim = emitter.claim_key(key("1", None)).await.unwrap().unwrap();
    emitter.mark_key_queued(claim).await;
    let damaged = key("2", None).store_key();
    store.put(&damaged, "{".into(), None).await.unwrap();
    let settings = ExecutionsSettings::default();
    let later = now_ms() + duration_ms(settings.key_window);
    sweep::sweep(store, &settings, later).await.unwrap();
    let left = store.list(PREFIX).await.unwrap().entries;
    assert_eq!(
        Vec::from_iter(left.into_iter().map(|entry| entry.key)),
        [damaged]
    );
}
