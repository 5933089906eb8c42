//! Backlogs of events on three nodes: how well they use the limits of their function, and how soon peers take over that of a
//! killed node.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::api::send;
use cluster_tests::node::Node;
use cluster_tests::record::Record;
use cluster_tests::sandbox::{Builder, Sandbox};
use cluster_tests::wait::eventually;
use futures_util::{StreamExt, stream};
use http::Method;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::progress;
use super::report::{Report, Row};
use super::selection::Selection;
use super::webhook::Webhook;

/// A limit of a function over all nodes.
#[derive(Debug, Clone, Copy)]
enum Limit {
    Concurrent(u32),
    /// Calls per second, with a burst of as many.
    Rate(u32),
}

const LIMITS: [(&str, Limit); 3] = [
    ("backlog_concurrent1_rps", Limit::Concurrent(1)),
    ("backlog_concurrent8_rps", Limit::Concurrent(8)),
    ("backlog_rate100_rps", Limit::Rate(100)),
];

/// The rows of a takeover: until the first delivery, and until the peers hold all.
const TAKEOVER_ETCD: [&str; 2] = ["takeover_etcd_first_s", "takeover_etcd_all_s"];
const TAKEOVER_JETSTREAM: [&str; 2] = ["takeover_jetstream_first_s", "takeover_jetstream_all_s"];

/// The rows of this part.
pub(super) const NAMES: [&str; 7] = [
    LIMITS[0].0,
    LIMITS[1].0,
    LIMITS[2].0,
    TAKEOVER_ETCD[0],
    TAKEOVER_ETCD[1],
    TAKEOVER_JETSTREAM[0],
    TAKEOVER_JETSTREAM[1],
];

/// The backlog of a limited function, and the length of each call.
const LIMITED_EVENTS: u32 = 2_000;
const CALL: Duration = Duration::from_millis(50);

/// The runs for each limit. They do not follow `--rounds`, since one takes up to 100 seconds.
const LIMITED_RUNS: usize = 3;

/// The backlog of a killed node, and the size of each event's data.
const HELD_EVENTS: u32 = 100_000;
const HELD_BYTES: usize = 2_000;

/// Deliveries that may be running, and are thus missing from a count of those that wait: `queue.permits`.
const RUNNING_MAX: u32 = 100;

/// The number of concurrent clients that emit events.
const CLIENTS: usize = 64;

/// How long any step may take before its row counts as not measured.
const WAIT_MAX: Duration = Duration::from_secs(400);

/// The calls of a webhook that responds only after a node was killed.
#[derive(Debug, Default)]
struct CallsAfterKill {
    is_killed: AtomicBool,
    first: OnceLock<Instant>,
    count: AtomicU32,
}

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    for (name, limit) in LIMITS {
        if !selection.wants(name) {
            continue;
        }
        progress(&format!("a backlog with the limit {limit:?}"));
        let mut runs = Vec::new();
        for _ in 0..LIMITED_RUNS {
            runs.push(Box::pin(work_off(limit)).await?);
        }
        let (ours, allowed): (Vec<_>, Vec<_>) = runs.into_iter().unzip();
        report.row(Row::paired(name, &ours, &allowed, "events/s"));
    }
    for (names, builder) in [
        (TAKEOVER_ETCD, Sandbox::builder()),
        (TAKEOVER_JETSTREAM, Sandbox::builder().nats()),
    ] {
        if !selection.wants_any(&names) {
            continue;
        }
        progress(&format!("the backlog of a killed node, for {}", names[0]));
        let (first, all) = Box::pin(take_over(
            builder,
            selection.scaled(HELD_EVENTS),
            selection.wants(names[1]),
        ))
        .await?;
        for (name, time) in [(names[0], Some(first)), (names[1], all)] {
            if let Some(time) = time.filter(|_| selection.wants(name)) {
                report.row(Row::alone(name, time.as_secs_f64(), "s", 1));
            }
        }
    }
    Ok(())
}

impl Limit {
    fn apply(self, record: Record) -> Record {
        match self {
            Self::Concurrent(calls) => record.limit("concurrent", json!(calls)),
            Self::Rate(calls) => record.limit("rate", json!({"perSecond": calls, "burst": calls})),
        }
    }

    /// The shortest time in which the limit lets a backlog end, if each call takes `call`.
    fn shortest_time(self, events: u32, call: Duration) -> Duration {
        match self {
            Self::Concurrent(calls) => call * events / calls,
            Self::Rate(calls) => Duration::from_secs(1) * (events - calls) / calls + call,
        }
    }
}

/// Returns the events per second at which a backlog was worked off, and those that the limit allows.
async fn work_off(limit: Limit) -> anyhow::Result<(f64, f64)> {
    let (ended, mut calls) = mpsc::unbounded_channel::<Duration>();
    let webhook = Webhook::start(move || {
        let ended = ended.clone();
        let begun = Instant::now();
        async move {
            sleep(CALL).await;
            // Fails only after the run has ended.
            let _ = ended.send(begun.elapsed());
        }
    })
    .await?;
    let sandbox = Sandbox::processes(3).await;
    subscribe(&sandbox, &limit.apply(Record::http("hook", &webhook.url))).await;
    let begun = Instant::now();
    emit(&sandbox.nodes(), LIMITED_EVENTS, "x").await?;
    let mut busy = Duration::ZERO;
    for _ in 0..LIMITED_EVENTS {
        let call = timeout(WAIT_MAX, calls.recv()).await;
        let call = call.context("wait for the next call")?;
        busy += call.context("the webhook serves")?;
    }
    let rate = |time: Duration| f64::from(LIMITED_EVENTS) / time.as_secs_f64();
    let shortest = limit.shortest_time(LIMITED_EVENTS, busy / LIMITED_EVENTS);
    Ok((rate(begun.elapsed()), rate(shortest)))
}

/// Kills a node with a backlog. Returns the time until its peers deliver the first event, and with `waits_for_all`, until
/// they hold all.
async fn take_over(
    builder: Builder,
    events: u32,
    waits_for_all: bool,
) -> anyhow::Result<(Duration, Option<Duration>)> {
    let calls = Arc::new(CallsAfterKill::default());
    let counted = Arc::clone(&calls);
    let webhook = Webhook::start(move || Arc::clone(&counted).answer()).await?;
    let sandbox = builder
        .nodes(3)
        .env("HEARTH_QUEUE__BYTES_MAX", "256MiB")
        .env("HEARTH_QUEUE__CLUSTER_BYTES_MAX", "256MiB")
        .env("HEARTH_QUEUE__FUNCTION_SHARE", "1.0")
        .env("HEARTH_QUEUE__RETRY_BACKOFF_MAX", "2s")
        .env("HEARTH_QUEUE__ATTEMPTS_MAX", "1000")
        .start()
        .await;
    // No call times out before the kill, so the webhook is not ejected.
    let record = Record::http("hook", &webhook.url).timeout_ms(600_000);
    subscribe(&sandbox, &record).await;
    let nodes = sandbox.nodes();
    let (holder, peers) = nodes.split_at(1);
    emit(holder, events, &"x".repeat(HELD_BYTES)).await?;
    eventually("one node holds all", WAIT_MAX, || {
        calls.check_held(holder, events)
    })
    .await;

    let killed = Instant::now();
    holder[0].kill9();
    calls.is_killed.store(true, Ordering::Relaxed);
    let mut all = None;
    if waits_for_all {
        eventually("its peers hold all", WAIT_MAX, || {
            calls.check_held(peers, events)
        })
        .await;
        all = Some(killed.elapsed());
    }
    let first = eventually("a peer delivers", WAIT_MAX, || {
        std::future::ready(calls.first.get().copied().ok_or("no call"))
    })
    .await;
    Ok((first.duration_since(killed), all))
}

impl CallsAfterKill {
    async fn answer(self: Arc<Self>) {
        if !self.is_killed.load(Ordering::Relaxed) {
            std::future::pending::<()>().await;
        }
        self.first.get_or_init(Instant::now);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Checks that each event waits on one of these nodes, runs, or was delivered. The error is their number.
    async fn check_held(&self, nodes: &[Node], events: u32) -> Result<(), f64> {
        let mut held = 0.0;
        for node in nodes {
            held += node.metric("gateway_events_backlog", "").await;
        }
        held += f64::from(self.count.load(Ordering::Relaxed));
        if held >= f64::from(events - RUNNING_MAX) {
            Ok(())
        } else {
            Err(held)
        }
    }
}

/// Registers a function, and subscribes it to the events of [`emit`].
async fn subscribe(sandbox: &Sandbox, record: &Record) {
    sandbox.register(record).await;
    let subscription = json!({"event": "due", "functionId": record.id()});
    sandbox.subscribe(&subscription).await;
}

/// Emits events through these nodes in turn, one for each request.
async fn emit(nodes: &[Node], count: u32, data: &str) -> anyhow::Result<()> {
    let requests = (0..count).zip(nodes.iter().cycle()).map(|(number, node)| {
        let event = format!(
            r#"{{"specversion":"1.0","type":"due","source":"bench","id":"e-{number}","data":"{data}"}}"#
        );
        let request = node.request(Method::POST, &node.events_url("/"));
        let request = request.header("content-type", "application/cloudevents+json");
        send(request.body(event))
    });
    let mut answers = stream::iter(requests).buffer_unordered(CLIENTS);
    while let Some(answer) = answers.next().await {
        let is_accepted = answer.as_ref().is_ok_and(|answer| answer.status == 202);
        ensure!(is_accepted, "emit: {answer:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortest_time_follows_the_limit() {
        let millis = |limit: Limit| limit.shortest_time(2_000, CALL).as_millis();
        assert_eq!(millis(Limit::Concurrent(1)), 100_000);
        assert_eq!(millis(Limit::Concurrent(8)), 12_500);
        assert_eq!(millis(Limit::Rate(100)), 19_050);
    }
}
