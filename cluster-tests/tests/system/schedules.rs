//! Schedules on real nodes: the cluster fires each slot once, despite killed nodes and wrong clocks, and none without the store.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cluster_tests::{
    Node, NodeOptions, Reaction, Record, Sandbox, Webhook, clock, eventually, outage, until,
};
use reqwest::Method;
use serde_json::{Value, json};

/// The timeout of every wait, for a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(30);

fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(since.as_millis()).unwrap()
}

/// Registers the webhook, and schedules for it: id, interval in seconds, and the policy for missed slots.
async fn schedule(sandbox: &Sandbox, hook: &Webhook, schedules: &[(&str, u64, &str)]) {
    sandbox.register(&Record::http("hook", hook.url())).await;
    let node = sandbox.node(0);
    for (id, seconds, missed) in schedules {
        let every = format!("{seconds}s");
        let record =
            json!({ "scheduleId": id, "every": every, "functionId": "hook", "missed": missed });
        let path = "/v1/spaces/default/schedules";
        let answer = node.config(Method::POST, path, Some(&record)).await;
        assert_eq!(answer.status, 201, "{answer:?}");
    }
}

/// How often each slot of a schedule was delivered, by its time.
fn slots(hook: &Webhook, id: &str) -> BTreeMap<i64, usize> {
    let mut slots = BTreeMap::new();
    for envelope in hook.envelopes() {
        let data = &envelope["data"];
        if data["scheduleId"] == id {
            let time = humantime::parse_rfc3339(data["time"].as_str().unwrap()).unwrap();
            let ms = time.duration_since(UNIX_EPOCH).unwrap().as_millis();
            *slots.entry(i64::try_from(ms).unwrap()).or_default() += 1;
        }
    }
    slots
}

/// Waits until this many slots were delivered, and checks that none came before its time.
async fn wait_slots(hook: &Webhook, id: &str, count: usize) {
    let what = format!("{count} slots of {id} came");
    until(&what, WAIT_MAX, || async {
        let slots = slots(hook, id);
        let early: Vec<_> = slots.keys().filter(|slot| **slot > now_ms()).collect();
        assert!(early.is_empty(), "before their time: {early:?}");
        slots.len() >= count
    })
    .await;
}

/// Checks that each second has exactly one slot.
fn once_a_second(slots: &BTreeMap<i64, usize>) {
    let first = slots.keys().next().unwrap();
    let last = slots.keys().last().unwrap();
    let expected: BTreeMap<i64, usize> = (*first..=*last)
        .step_by(1000)
        .map(|slot| (slot, 1))
        .collect();
    assert_eq!(*slots, expected);
}

/// The last fired slot according to a node: its time, and the name of the node that fired it.
async fn last(node: &Node, id: &str) -> Option<(i64, String)> {
    let path = format!("/v1/spaces/default/schedules/{id}");
    let record = node.config(Method::GET, &path, None).await.json();
    let slot = humantime::parse_rfc3339(record["last"]["slot"].as_str()?).unwrap();
    let ms = slot.duration_since(UNIX_EPOCH).unwrap().as_millis();
    let name = record["last"]["node"].as_str()?.to_owned();
    Some((i64::try_from(ms).unwrap(), name))
}

/// Whether etcd has no deliveries left.
async fn holds_nothing(sandbox: &Sandbox) -> bool {
    let all = sandbox.etcd().get_all("").await;
    !all.iter().any(|(key, _)| key.contains("/queue/held/"))
}

async fn is_settled(node: &Node) -> bool {
    let delivered = node.metric("hearth_deliveries_total", "outcome=\"delivered\"");
    let fired = node.metric("hearth_schedule_slots_total", "outcome=\"fired\"");
    delivered.await >= fired.await
}

#[tokio::test(flavor = "multi_thread")]
async fn timing_each_slot_is_fired_once_while_nodes_are_killed() {
    let sandbox = Sandbox::processes(3).await;
    let hook = Webhook::start(Reaction::Answer("")).await;
    schedule(&sandbox, &hook, &[("tick", 1, "skip")]).await;
    let mut alive = sandbox.nodes();
    // The slots that came between the last one that was settled and a kill. Only a busy machine has any, and may deliver them twice.
    let mut interrupted = Vec::new();
    for kills in 0..2 {
        wait_slots(&hook, "tick", slots(&hook, "tick").len() + 3).await;
        let (settled, name) = eventually("the last slot is settled", WAIT_MAX, || async {
            let (slot, name) = last(&alive[0], "tick").await.ok_or("none was fired")?;
            let is_known = is_settled(&sandbox.named(&name)).await && holds_nothing(&sandbox).await;
            is_known.then_some((slot, name)).ok_or("it is queued")
        })
        .await;
        let place = alive.iter().position(|node| node.name() == name);
        let killed = alive.remove(place.unwrap());
        killed.kill9();
        interrupted.extend((settled + 1000..=now_ms()).step_by(1000));
        wait_slots(&hook, "tick", slots(&hook, "tick").len() + 5).await;
        until("the interrupted slots came", WAIT_MAX, || async {
            let slots = slots(&hook, "tick");
            interrupted.iter().all(|slot| slots.contains_key(slot))
        })
        .await;
        let mut delivered = slots(&hook, "tick");
        delivered.extend(interrupted.iter().map(|slot| (*slot, 1)));
        once_a_second(&delivered);
        let (_, by) = last(&alive[0], "tick").await.unwrap();
        assert_ne!(by, killed.name(), "{kills}");
    }
}

/// A node dies while it claims or delivers a slot: no slot is lost, and repeated deliveries have the same id. After its restart
/// the node delivers the slots in its queue.
#[tokio::test(flavor = "multi_thread")]
async fn light_no_slot_is_lost_whenever_a_node_is_killed() {
    let sandbox = Sandbox::processes(3).await;
    let hook = Webhook::start(Reaction::Answer("")).await;
    let ids: Vec<String> = (0..6).map(|number| format!("tick{number}")).collect();
    let schedules: Vec<_> = ids.iter().map(|id| (id.as_str(), 1, "skip")).collect();
    schedule(&sandbox, &hook, &schedules).await;
    let rounds = if cluster_tests::full_length() { 6 } else { 3 };
    for round in 0..rounds {
        // All are due at the same time, so the first delivery shows that the nodes are processing them.
        wait_slots(&hook, &ids[0], slots(&hook, &ids[0]).len() + 1).await;
        let delivered = hook.envelopes().len();
        until("the next second begins", WAIT_MAX, || async {
            hook.envelopes().len() > delivered
        })
        .await;
        let killed = sandbox.node(round % 3);
        killed.kill9();
        let count = slots(&hook, &ids[0]).len() + 3;
        wait_slots(&hook, &ids[0], count).await;
        killed.restart();
        killed.wait_ready(WAIT_MAX).await;
    }
    for id in &ids {
        let first = *slots(&hook, id).keys().next().unwrap();
        let last = *slots(&hook, id).keys().last().unwrap();
        let what = format!("each second from {first} to {last} has its slot of {id}");
        until(&what, WAIT_MAX, || async {
            let slots = slots(&hook, id);
            (first..=last)
                .step_by(1000)
                .all(|slot| slots.contains_key(&slot))
        })
        .await;
    }
    let twice = hook.ids().values().filter(|times| **times > 1).count();
    let all = hook.ids().len();
    println!("{all} slots, {twice} of them more than once");
    assert!(twice < all / 4, "{twice} of {all} came more than once");
}

/// Without the store a node does not know what others fire, so it fires nothing, and reports that.
#[tokio::test(flavor = "multi_thread")]
async fn light_missed_slots_follow_schedule_after_store_outage() {
    let mut sandbox = Sandbox::builder()
        .nodes(2)
        .env("HEARTH_SCHEDULES__LATE_MAX", "2s")
        .start()
        .await;
    let hook = Webhook::start(Reaction::Answer("")).await;
    schedule(
        &sandbox,
        &hook,
        &[
            ("tick", 1, "skip"),
            ("skips", 10, "skip"),
            ("once", 10, "once"),
        ],
    )
    .await;
    let before = begin(&hook).await;
    let killed = now_ms();
    sandbox.etcd().kill9();
    for node in sandbox.nodes() {
        until("the node reports it", WAIT_MAX, || async {
            node.metric("hearth_schedule_failures_total", "reason=\"store\"")
                .await
                > 0.0
        })
        .await;
        until("fired slots are delivered", WAIT_MAX, || async {
            node.metric("gateway_events_backlog", "").await == 0.0
        })
        .await;
        let warning = "schedules do not fire on this node: the config store";
        until(warning, WAIT_MAX, || async { node.log().contains(warning) }).await;
    }
    let delivered = hook.envelopes().len();
    let missed = before + 10_000;
    last_until(missed + 2_500).await;
    assert_eq!(hook.envelopes().len(), delivered, "fired without the store");
    sandbox.etcd_mut().restart().await;
    check_missed(&hook, missed).await;
    // The end of a delivery around the kill of etcd may not have been stored, so that it is repeated: see promise 3.
    let repeated = killed - 2_000..killed + 1_000;
    for id in ["tick", "skips", "once"] {
        let slots = slots(&hook, id);
        let mut once = slots.iter().filter(|(slot, _)| !repeated.contains(slot));
        assert!(once.all(|(_, times)| *times == 1), "{id}: {slots:?}");
    }
}

/// The same for a single node that was killed itself.
#[tokio::test(flavor = "multi_thread")]
async fn light_missed_slots_follow_schedule_after_node_outage() {
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .env("HEARTH_SCHEDULES__LATE_MAX", "2s")
        .start()
        .await;
    let hook = Webhook::start(Reaction::Answer("")).await;
    schedule(
        &sandbox,
        &hook,
        &[("skips", 10, "skip"), ("once", 10, "once")],
    )
    .await;
    let before = begin(&hook).await;
    let node = sandbox.node(0);
    until("all is settled", WAIT_MAX, || is_settled(&node)).await;
    node.kill9();
    let missed = before + 10_000;
    last_until(missed + 2_500).await;
    node.restart();
    check_missed(&hook, missed).await;
    until("the missed one is counted", WAIT_MAX, || async {
        node.metric("hearth_schedule_slots_total", "outcome=\"missed\"")
            .await
            == 1.0
    })
    .await;
    for id in ["skips", "once"] {
        let slots = slots(&hook, id);
        assert!(slots.values().all(|times| *times == 1), "{id}: {slots:?}");
    }
}

/// Waits until both slow schedules have fired a slot, and returns its time.
async fn begin(hook: &Webhook) -> i64 {
    until("both have fired a slot", WAIT_MAX, || async {
        !slots(hook, "skips").is_empty() && !slots(hook, "once").is_empty()
    })
    .await;
    *slots(hook, "skips").keys().last().unwrap()
}

/// Continues an outage until this time.
async fn last_until(moment_ms: i64) {
    let left = u64::try_from(moment_ms - now_ms()).unwrap_or_default();
    outage(Duration::from_millis(left)).await;
}

/// Checks that only the schedule with the policy `once` fires the missed slot late, and that both continue with the next one.
async fn check_missed(hook: &Webhook, missed: i64) {
    until("the missed slot came late", WAIT_MAX, || async {
        slots(hook, "once").contains_key(&missed)
    })
    .await;
    let next = missed + 10_000;
    until("both continue", WAIT_MAX, || async {
        ["skips", "once"]
            .iter()
            .all(|id| slots(hook, id).contains_key(&next))
    })
    .await;
    assert!(!slots(hook, "skips").contains_key(&missed));
}

/// A node whose clock is an hour off follows the clocks of the others, and reports the skew.
#[tokio::test(flavor = "multi_thread")]
async fn timing_node_clock_skew_fires_nothing_early_or_twice() {
    for (offset, how) in [("+1h", "ahead of"), ("-1h", "behind")] {
        let wrong = NodeOptions {
            env: clock::offset_env(offset),
            ..NodeOptions::default()
        };
        let sandbox = Sandbox::builder()
            .env("HEARTH_SCHEDULES__CLOCK_INTERVAL", "1s")
            .node(wrong)
            .nodes(2)
            .start()
            .await;
        let hook = Webhook::start(Reaction::Answer("")).await;
        // With so many schedules each node is the first to fire some: about a third of them, by hashes of its random id. With 8
        // it would be the first for none in 4 runs of 100, with 32 in 2 runs of a million.
        let ids: Vec<String> = (0..32).map(|number| format!("tick{number}")).collect();
        let schedules: Vec<_> = ids.iter().map(|id| (id.as_str(), 1, "skip")).collect();
        schedule(&sandbox, &hook, &schedules).await;
        for id in &ids {
            wait_slots(&hook, id, 5).await;
            let slots = slots(&hook, id);
            once_a_second(&slots);
            let late = now_ms() - slots.keys().last().unwrap();
            assert!(late < 20_000, "{offset}: {id} is {late} ms late");
        }
        let node = sandbox.node(0);
        until("it reports the skew", WAIT_MAX, || async {
            let skew = node.metric("hearth_clock_skew_seconds", "").await;
            (3590.0..3610.0).contains(&skew.abs())
        })
        .await;
        let warning = format!("this node's clock is {how} the clocks of the other nodes");
        until(&warning, WAIT_MAX, || async {
            node.log().contains(&warning)
        })
        .await;
        let fired = node
            .metric("hearth_schedule_slots_total", "outcome=\"fired\"")
            .await;
        assert!(fired > 0.0, "{offset}: it fires as well");
    }
}

/// All nodes fire and show a schedule that one of them created.
#[tokio::test(flavor = "multi_thread")]
async fn schedule_created_on_one_node_is_visible_on_another() {
    let sandbox = Sandbox::processes(2).await;
    let hook = Webhook::start(Reaction::Answer("")).await;
    schedule(&sandbox, &hook, &[("tick", 1, "skip")]).await;
    wait_slots(&hook, "tick", 2).await;
    let path = "/v1/spaces/default/schedules/tick";
    let other = sandbox.node(1);
    until("the other node shows it", WAIT_MAX, || async {
        last(&other, "tick").await.is_some()
    })
    .await;
    let deleted = sandbox.node(0).config(Method::DELETE, path, None).await;
    assert_eq!(deleted.status, 204);
    let gone = other.config(Method::GET, path, None).await;
    assert_eq!(gone.status, 404, "{gone:?}");
    let left: Value = json!(sandbox.etcd().get_all("").await);
    assert!(!left.to_string().contains("scheduler/progress"), "{left}");
}
