//! The process that the fault tests kill. It runs a queue, a delivery loop, and callers that exercise every operation.
//! Observations are appended to a file unbuffered, because the process can die at any point.

use std::collections::HashSet;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use boxed_async::boxed_async;
use config::settings::JetStreamSettings;
use parking_lot::Mutex;
use protocol::{Component, Effect, ErrorCode, Failure, Generation, NodeId};
use serde::{Deserialize, Serialize};
use store::etcd::testing::settings;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::armed;
use crate::backend::{
    Delivery, DeliveryId, Error, FailureDetector, LeasedDelivery, Limits, Queue, conformance,
    embedded, etcd, jetstream,
};
use crate::delivery::{Args, Completion, Deliver, DeliveryLoop, Meters, Retry};
use crate::{EmbeddedQueue, EtcdQueue, JetStreamQueue};

/// The environment variable with the [`Order`] for the process.
pub(super) const ORDER: &str = "QUEUE_FAULT_ORDER";
/// The test that runs as this process.
pub(super) const VICTIM: &str = "faults::process::a_process_uses_its_queue";

/// The time limit of a process.
const PATIENCE: Duration = Duration::from_secs(50);
/// The pause between two checks of a condition.
const PAUSE: Duration = Duration::from_millis(2);
const CALLERS: usize = 3;
const ROUNDS: usize = 10;

/// The instructions for one process.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) place: Place,
    /// The generation of its node.
    pub(super) generation: u64,
    /// The fault point at which it is killed, and on which visit.
    pub(super) ends_at: Option<(String, i64)>,
    /// Whether it has callers, or only finishes what is left.
    pub(super) has_callers: bool,
    /// The file that receives the observations.
    pub(super) history: PathBuf,
}

/// Where a queue is.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Place {
    Directory(PathBuf),
    Etcd { url: String, cluster: String },
    JetStream { url: String, cluster: String },
}

/// The log of a process's observations.
#[derive(Debug)]
struct History(Mutex<File>);

/// Functions that succeed, fail, or fail once.
#[derive(Debug)]
struct Functions {
    history: Arc<History>,
    failed_once: Mutex<HashSet<DeliveryId>>,
}

#[derive(Debug)]
struct NoFailures;

impl FailureDetector for NoFailures {
    fn is_dead(&self, _node: &NodeId, _generation: Generation) -> bool {
        false
    }
}

impl History {
    fn record(&self, event: &str, subject: impl std::fmt::Display) {
        let line = format!("{event} {subject}\n");
        let mut file = self.0.lock();
        file.write_all(line.as_bytes()).unwrap();
    }
}

#[boxed_async]
impl Deliver for Functions {
    async fn deliver(&self, attempt: &crate::Attempt<'_>) -> Result<Completion, Failure> {
        attempt.start().await?;
        let LeasedDelivery { delivery, .. } = attempt.leased;
        let id = delivery.id;
        self.history.record("call", id);
        fault_point!("loop.called");
        let failed = |code| Failure::new(code, Component::Function, Effect::Finished, "it fails");
        match delivery.function_id.as_str() {
            "bad" => return Err(failed(ErrorCode::InvalidRequest)),
            "again" if self.failed_once.lock().insert(id) => {
                return Err(failed(ErrorCode::FunctionFailed));
            }
            _ => {}
        }
        self.history.record("done", id);
        fault_point!("loop.taken");
        Ok(Completion::Delivered)
    }
}

/// Does nothing without an order: it is a test only so that another test can start it as a process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_uses_its_queue() {
    let Ok(order) = std::env::var(ORDER) else {
        return;
    };
    let order: Order = serde_json::from_str(&order).unwrap();
    if let Some((point, nth)) = &order.ends_at {
        armed::arm(point, *nth);
    }
    let finished = timeout(PATIENCE, use_queue(&order)).await;
    finished.expect("the process finishes in time");
}

async fn use_queue(order: &Order) {
    let file = OpenOptions::new().append(true).open(&order.history);
    let history = Arc::new(History(Mutex::new(file.unwrap())));
    let queue = open(order).await;
    let running = deliver(&queue, &history);
    if order.has_callers {
        let mut callers = JoinSet::new();
        for _ in 0..CALLERS {
            callers.spawn(call(queue.clone(), history.clone()));
        }
        callers.join_all().await;
        handle_dead(&*queue, &history).await;
    }
    // While the deliveries of a killed process are taken over, the queue cannot say that an id is unknown.
    let unknown = DeliveryId::random();
    until(async || queue.cancel(unknown).await == Ok(false)).await;
    let text = std::fs::read_to_string(&order.history).unwrap();
    let late = ids_of(&text, "late");
    let cancelled = ids_of(&text, "cancelled");
    for id in late.difference(&cancelled) {
        cancel(&*queue, &history, *id).await;
    }
    until(async || queue.stats().waiting + queue.stats().leased == 0).await;
    history.record("lists", "dead letters");
    for letter in queue.list_dlq(0, 1_000).await.unwrap() {
        history.record("dead", letter.delivery.id);
    }
    history.record("drift", queue.audit().await.unwrap().drift());
    running.drain(Instant::now() + PATIENCE).await;
}

async fn open(order: &Order) -> Arc<dyn Queue> {
    let limits = conformance::limits();
    let node = "n1".parse().unwrap();
    let generation = Generation(order.generation);
    let dead_len_max = 1_000;
    let dead_bytes_max = 1 << 20;
    let dead_age_max = Duration::from_hours(1);
    match &order.place {
        Place::Directory(directory) => Arc::new(on_disk(directory, limits)),
        Place::Etcd { url, cluster } => {
            let options = etcd::Options {
                limits,
                node,
                generation,
                session_timeout: Duration::from_secs(10),
                operation_timeout: Duration::from_secs(10),
                cluster_bytes_max: 1 << 30,
                storage_max: 2 << 30,
                compact_after: Duration::ZERO,
                dead_len_max,
                dead_bytes_max,
                dead_age_max,
            };
            let settings = settings([url.clone()]);
            let meters = etcd::Meters::none();
            let opened =
                EtcdQueue::open(&settings, cluster, options, Arc::new(NoFailures), meters).await;
            Arc::new(opened.unwrap())
        }
        Place::JetStream { url, cluster } => {
            let options = jetstream::Options {
                limits,
                settings: JetStreamSettings {
                    servers: vec![url.clone()],
                    operation_timeout: Duration::from_secs(10),
                    // The server reserves this much for each test.
                    bytes_max: "1MiB".parse().unwrap(),
                    ..JetStreamSettings::default()
                },
                cluster: cluster.clone(),
                node,
                generation,
                dead_len_max,
                dead_bytes_max,
                dead_age_max,
            };
            let meters = jetstream::Meters::none();
            let opened = JetStreamQueue::open(options, Arc::new(NoFailures), meters).await;
            Arc::new(opened.unwrap())
        }
    }
}

fn on_disk(directory: &Path, limits: Limits) -> EmbeddedQueue {
    let options = embedded::Options {
        limits,
        ..embedded::Options::for_tests()
    };
    EmbeddedQueue::open(directory, options, embedded::Meters::none()).unwrap()
}

fn deliver(queue: &Arc<dyn Queue>, history: &Arc<History>) -> DeliveryLoop {
    let functions = Functions {
        history: Arc::clone(history),
        failed_once: Mutex::default(),
    };
    DeliveryLoop::start(Args {
        queue: Arc::clone(queue),
        deliver: Arc::new(functions),
        permits: 8,
        lease_timeout: Duration::from_mins(10),
        retry: Retry {
            backoff: Duration::from_millis(5),
            backoff_max: Duration::from_millis(50),
            until_age: Duration::from_hours(1),
            attempts_max: 20,
        },
        meters: Meters::custom(),
    })
}

/// Enqueues events of one and of several deliveries, and cancels some that are not due.
async fn call(queue: Arc<dyn Queue>, history: Arc<History>) {
    for round in 0..ROUNDS {
        let mut batch = conformance::deliveries("good", 1);
        if round % 2 == 1 {
            batch.extend(conformance::deliveries("again", 1));
            batch.extend(conformance::deliveries("bad", 1));
        }
        enqueue(&*queue, &history, batch).await;
        if round % 5 == 2 {
            let mut late = conformance::deliveries("late", 1);
            late[0].not_before = Some(SystemTime::now() + Duration::from_hours(1));
            let id = late[0].id;
            history.record("late", id);
            enqueue(&*queue, &history, late).await;
            cancel(&*queue, &history, id).await;
        }
    }
}

async fn enqueue(queue: &dyn Queue, history: &History, batch: Vec<Delivery>) {
    let ids: Vec<_> = batch.iter().map(|delivery| delivery.id).collect();
    ids.iter().for_each(|id| history.record("offer", id));
    queue.enqueue(batch).await.unwrap();
    ids.iter().for_each(|id| history.record("took", id));
}

async fn cancel(queue: &dyn Queue, history: &History, id: DeliveryId) {
    history.record("cancels", id);
    loop {
        match queue.cancel(id).await {
            Ok(true) => return history.record("cancelled", id),
            Ok(false) => return history.record("none", id),
            // The deliveries of a killed process are still being taken over.
            Err(Error::Unavailable(_)) => sleep(PAUSE).await,
            Err(error) => panic!("{error}"),
        }
    }
}

/// Redrives one dead letter, which fails again, and purges another one.
async fn handle_dead(queue: &dyn Queue, history: &History) {
    let mut letters = Vec::new();
    until(async || {
        letters = queue.list_dlq(0, 10).await.unwrap();
        letters.len() >= 2
    })
    .await;
    let redriven = letters[0].delivery.id;
    let purged = letters[1].delivery.id;
    assert!(queue.redrive(redriven).await.unwrap());
    history.record("purges", purged);
    assert!(queue.purge(purged).await.unwrap());
    history.record("purged", purged);
}

/// The deliveries with this event in the history.
fn ids_of(history: &str, event: &str) -> HashSet<DeliveryId> {
    let lines = history.lines().filter_map(|line| line.split_once(' '));
    let matching = lines.filter(|(name, _)| *name == event);
    matching.map(|(_, id)| id.parse().unwrap()).collect()
}

async fn until(mut holds: impl AsyncFnMut() -> bool) {
    while !holds().await {
        sleep(PAUSE).await;
    }
}
