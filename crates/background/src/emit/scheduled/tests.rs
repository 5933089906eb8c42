//! Delivery of the slots of schedules.

use std::sync::Arc;

use catalog::Versioned;
use config::Settings;
use protocol::{ErrorCode, EventTypeRecord, Function, Subscription};
use queue::{Queue, Stats};
use serde_json::Value;
use store::Revision;

use super::*;
use crate::fixtures::{TestNode, until};
use crate::testing::Queues;

fn start(settings: &Settings) -> (Arc<TestNode>, Queues) {
    let node = Arc::new(TestNode::default());
    let queues = Queues::start(settings, Arc::clone(&node) as _, None);
    (node, queues)
}

fn slot(more: &Value) -> Slot {
    let mut record = json!({"scheduleId": "a", "every": "1s"});
    for (name, value) in more.as_object().unwrap() {
        record[name] = value.clone();
    }
    let schedule = ScheduleRecord::parse("default", None, record.to_string().as_bytes()).unwrap();
    Slot {
        schedule: Arc::new(schedule),
        slot_ms: 1_700_000_000_000,
    }
}

fn deliveries(emitter: &Emitter, slot: &Slot) -> Vec<Delivery> {
    let built = emitter.run_deliveries(&slot.schedule, slot.slot_ms, slot.slot_ms);
    built.unwrap()
}

/// Registers the functions f and g, these subscriptions, and the event type `tock`, whose authorizer is f.
fn register(node: &TestNode, subscriptions: &[Value]) {
    let functions = ["f", "g"].map(|id| {
        let provider = json!({ "url": "http://a.example/" });
        let record =
            json!({"space": "default", "functionId": id, "type": "http", "provider": provider});
        serde_json::from_value::<Function>(record).unwrap()
    });
    let subscriptions = subscriptions.iter().map(|record| {
        let record = record.to_string();
        Subscription::parse("default", record.as_bytes()).unwrap()
    });
    let mut registry = catalog::testing::registry(functions, subscriptions);
    let record =
        EventTypeRecord::parse("default", None, br#"{"name":"tock","authorizerId":"f"}"#).unwrap();
    registry.insert::<EventTypeRecord>(Versioned::new(record, Revision(1)));
    *node.registry.lock() = Arc::new(registry);
}

/// Fires a slot, and returns the functions that it called, sorted.
async fn called(node: &TestNode, queues: &Queues, slot: &Slot) -> Vec<String> {
    let before = node.requests.lock().len();
    queues.emitter.fire(slot).await.unwrap();
    until("everything is delivered", || {
        queues.custom.stats() == Stats::default()
    })
    .await;
    let requests = node.requests.lock();
    let ids = requests[before..]
        .iter()
        .map(|request| request.function_id.to_string());
    let mut ids: Vec<_> = ids.collect();
    ids.sort();
    ids
}

/// The function gets one event, whose time is the slot, and whose id is the same for every node that fires it.
#[tokio::test(start_paused = true)]
async fn schedule_slot_calls_its_function_with_event() {
    let (node, queues) = start(&Settings::default());
    register(&node, &[]);
    let with_data = slot(&json!({"functionId": "f", "data": {"n": 1}}));
    assert_eq!(called(&node, &queues, &with_data).await, ["f"]);
    let with_type = slot(&json!({"functionId": "f", "eventType": "wake"}));
    assert_eq!(called(&node, &queues, &with_type).await, ["f"]);
    let requests = node.requests.lock();
    let events: Vec<Value> = requests
        .iter()
        .map(|request| serde_json::from_slice(&request.payload).unwrap())
        .collect();
    assert_eq!(events[0]["id"], events[1]["id"]);
    assert_eq!(
        events[0]["id"],
        with_data.schedule.event_id(with_data.slot_ms).as_str()
    );
    assert_eq!(
        (&events[0]["event"], &events[0]["data"]),
        (&json!("hearth.schedule.fired"), &json!({"n": 1}))
    );
    // The default data.
    let expected = json!({"scheduleId": "a", "time": "2023-11-14T22:13:20.000Z"});
    assert_eq!(
        (&events[1]["event"], &events[1]["data"]),
        (&json!("wake"), &expected)
    );
}

/// Like a client's event on `/`, except that event types with an authorizer get nothing, as there is no request to authorize.
#[tokio::test(start_paused = true)]
async fn schedule_slot_emits_event_to_subscribers() {
    let (node, queues) = start(&Settings::default());
    let typed = |name: &str, function: &str| json!({"type": "async", "eventType": name, "functionId": function, "path": "/", "method": "POST"});
    register(
        &node,
        &[
            json!({"event": "tick", "functionId": "f"}),
            json!({"event": "tick.*", "functionId": "g"}),
            json!({"event": "tick", "functionId": "g", "path": "/elsewhere"}),
            typed("tick", "g"),
            typed("tock", "f"),
        ],
    );
    let cases: [(&str, &[&str]); 4] = [
        ("tick", &["f", "g"]),
        ("tick.tock", &["g"]),
        ("tock", &[]),
        ("silence", &[]),
    ];
    for (event_type, expected) in cases {
        let slot = slot(&json!({"eventType": event_type}));
        assert_eq!(
            called(&node, &queues, &slot).await,
            expected,
            "{event_type}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn results_of_events_are_recorded_from_the_second_attempt_on() {
    use actors::results::{ResultCounts, WorkKind};

    let tick = slot(&json!({"eventType": "tick"}));
    let direct = slot(&json!({"functionId": "f"}));
    let both = ResultCounts {
        failed: 1,
        ..ResultCounts::SUCCESS
    };
    for (slot, failures, expected) in [
        (&tick, 1, ResultCounts::SUCCESS),
        (&tick, 2, both),
        (&direct, 2, ResultCounts::default()),
    ] {
        let (node, queues) = start(&Settings::default());
        register(&node, &[json!({"event": "tick", "functionId": "f"})]);
        let failure = Failure::new(
            ErrorCode::StartFailed,
            protocol::Component::Provider,
            Effect::Refused,
            "exit 3",
        );
        *node.failures.lock() = vec![failure; failures];
        queues.emitter.fire(slot).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_mins(1)).await;
        assert_eq!(node.requests.lock().len(), failures + 1);
        let mut sum = ResultCounts::default();
        for series in node.results.series(|_| true) {
            assert_eq!(series.kind, WorkKind::Event);
            for (_, counts) in series.steps {
                sum.add(counts);
            }
        }
        assert_eq!(sum, expected, "{failures} failures");
    }
}

/// Without loaded subscriptions, or with a full queue, the slot is not fired.
#[tokio::test(start_paused = true)]
async fn slot_refused_by_queue_is_not_fired() {
    let mut settings = Settings::default();
    settings.queue.len_max = 1;
    let (node, queues) = start(&settings);
    let tick = slot(&json!({"eventType": "tick"}));
    let refused = queues.emitter.fire(&tick).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::StoreUnavailable);
    register(
        &node,
        &[
            json!({"event": "tick", "functionId": "f"}),
            json!({"event": "tick", "functionId": "g"}),
        ],
    );
    let refused = queues.emitter.fire(&tick).await.unwrap_err();
    assert_eq!(refused.code, ErrorCode::Overloaded);
    assert!(node.requests.lock().is_empty());
}

/// The slot of this number, of a schedule that skips slots while its last run has not ended.
fn exclusive(number: u64) -> Slot {
    let first = slot(&json!({"functionId": "f", "overlap": "skip"}));
    Slot {
        slot_ms: first.slot_ms + number * 1_000,
        ..first
    }
}

/// Records a slot's run at this time as another node does, without queueing it here.
async fn mark_remote_run(emitter: &Emitter, slot: &Slot, at_ms: u64) -> Delivery {
    let run = deliveries(emitter, slot).remove(0);
    let begun = overlap::begin_run(emitter.jobs(), &slot.schedule, &run, at_ms).await;
    assert!(begun.unwrap(), "slot {} is skipped", slot.slot_ms);
    run
}

#[tokio::test(start_paused = true)]
async fn slots_are_skipped_until_the_last_run_has_ended() {
    let (node, queues) = start(&Settings::default());
    register(&node, &[]);
    let emitter = &queues.emitter;
    let run = mark_remote_run(emitter, &exclusive(0), now_ms()).await;
    assert_eq!(
        emitter.fire(&exclusive(1)).await.unwrap(),
        SlotOutcome::Skipped
    );
    overlap::end_run(emitter.jobs(), &run, overlap::RunEnd::Succeeded).await;
    // The delivery of each of these ends its run.
    for number in [2, 3] {
        assert_eq!(called(&node, &queues, &exclusive(number)).await, ["f"]);
    }
    assert_eq!(node.requests.lock().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn run_blocks_its_schedule_while_the_queue_can_still_deliver_it() {
    const HOUR_MS: u64 = 3_600_000;
    let day = Some(std::time::Duration::from_hours(24));
    for (age_max, pause, hour, is_lost) in [
        (day, None, 23, false),
        (day, None, 25, true),
        (day, Some((true, 1)), 99, false),
        (day, Some((false, 50)), 73, false),
        (day, Some((false, 50)), 75, true),
        (None, None, 2, true),
        (None, Some((true, 1)), 2, false),
    ] {
        let node = Arc::new(TestNode::default());
        let record = br#"{"type":"http","provider":{"url":"http://a.example/"}}"#;
        let mut function = Function::parse("default", Some("f"), record).unwrap();
        if let Some((is_paused, hour)) = pause {
            function.set_paused(is_paused, hour * HOUR_MS);
        }
        *node.registry.lock() = Arc::new(catalog::testing::registry([function], []));
        let emitter = crate::fixtures::emitter(Arc::new(store::MemoryStore::new()), node);
        let emitter = Arc::into_inner(emitter)
            .unwrap()
            .with_durable_age_max(age_max);
        mark_remote_run(&emitter, &exclusive(0), 0).await;

        let next = exclusive(1);
        let run = deliveries(&emitter, &next).remove(0);
        let begun = overlap::begin_run(emitter.jobs(), &next.schedule, &run, hour * HOUR_MS).await;
        assert_eq!(begun.unwrap(), is_lost, "{age_max:?} {pause:?} {hour}");
    }
}

#[tokio::test(start_paused = true)]
async fn failure_is_stored_until_a_later_run_succeeds() {
    use catalog::progress::{FailedRun, RUNS_PREFIX};
    use overlap::RunEnd;

    let (node, queues) = start(&Settings::default());
    register(&node, &[]);
    let emitter = &queues.emitter;
    let stored = async || {
        let listing = emitter.executions().store().list(RUNS_PREFIX).await;
        let entry = listing.unwrap().entries.pop()?;
        Some(FailedRun::read(&entry)?.error)
    };
    let component = protocol::Component::Provider;
    let failure = Failure::new(ErrorCode::Internal, component, Effect::Finished, "exit 3");
    let ends = [RunEnd::Failed(&failure), RunEnd::NotQueued];
    for (number, end) in (0..).zip(ends) {
        let run = mark_remote_run(emitter, &exclusive(number), now_ms()).await;
        overlap::end_run(emitter.jobs(), &run, end).await;
        assert_eq!(stored().await.as_deref(), Some("exit 3"));
    }
    let run = mark_remote_run(emitter, &exclusive(2), now_ms()).await;
    assert_eq!(stored().await.as_deref(), Some("exit 3"));
    overlap::end_run(emitter.jobs(), &run, RunEnd::Succeeded).await;
    assert_eq!(stored().await, None);
}

#[tokio::test(start_paused = true)]
async fn failure_is_stored_with_and_without_overlap() {
    use overlap::RunEnd;

    for overlap in ["allow", "skip"] {
        let (node, queues) = start(&Settings::default());
        register(&node, &[]);
        let slot = slot(&json!({"functionId": "f", "overlap": overlap}));
        let mut registry = catalog::Registry::clone(&node.registry.lock());
        let schedule = catalog::registry::RegisteredSchedule {
            plan: slot.schedule.plan().unwrap(),
            schedule: Arc::clone(&slot.schedule),
            revision: Revision(1),
        };
        registry.insert::<ScheduleRecord>(Arc::new(schedule));
        *node.registry.lock() = Arc::new(registry);
        let emitter = &queues.emitter;
        let jobs = emitter.jobs();
        let stored = async || {
            let key = catalog::progress::run_key("default", "a");
            let entry = emitter.executions().store().get(&key).await.unwrap()?;
            let last = overlap::last_run(jobs, &slot.schedule.space, &entry)
                .await
                .unwrap();
            Some((last.failed?.error, last.running_since_ms.is_some()))
        };
        let run = if overlap == "skip" {
            mark_remote_run(emitter, &slot, now_ms()).await
        } else {
            deliveries(emitter, &slot).remove(0)
        };
        let failure = |text| {
            Failure::new(
                ErrorCode::Internal,
                protocol::Component::Provider,
                Effect::Finished,
                text,
            )
        };
        overlap::end_run(jobs, &run, RunEnd::Retrying(&failure("exit 2"))).await;
        assert_eq!(
            stored().await,
            Some(("exit 2".to_owned(), overlap == "skip"))
        );
        overlap::end_run(jobs, &run, RunEnd::Failed(&failure("exit 3"))).await;
        assert_eq!(stored().await, Some(("exit 3".to_owned(), false)));
        assert_eq!(called(&node, &queues, &slot).await, ["f"]);
        assert_eq!(stored().await, None);
    }
}

#[tokio::test(start_paused = true)]
async fn slot_of_a_node_that_died_before_it_queued_the_run_is_fired() {
    let (node, queues) = start(&Settings::default());
    register(&node, &[]);
    mark_remote_run(&queues.emitter, &exclusive(0), now_ms()).await;
    assert_eq!(called(&node, &queues, &exclusive(0)).await, ["f"]);
}

#[tokio::test(start_paused = true)]
async fn lost_run_is_replaced_and_its_late_end_changes_nothing() {
    let (node, queues) = start(&Settings::default());
    register(&node, &[]);
    let emitter = &queues.emitter;
    let two_hours_ago = now_ms() - 7_200_000;
    let lost = mark_remote_run(emitter, &exclusive(0), two_hours_ago).await;
    mark_remote_run(emitter, &exclusive(1), now_ms()).await;
    overlap::end_run(emitter.jobs(), &lost, overlap::RunEnd::Succeeded).await;
    assert_eq!(
        emitter.fire(&exclusive(2)).await.unwrap(),
        SlotOutcome::Skipped
    );
}

#[tokio::test(start_paused = true)]
async fn delivery_of_a_slot_has_the_alias_of_its_schedule() {
    let (_, queues) = start(&Settings::default());
    let slot = slot(&json!({"functionId": "f", "alias": "live"}));
    let deliveries = deliveries(&queues.emitter, &slot);
    assert_eq!(deliveries[0].alias, Some("live".parse().unwrap()));
}
