//! Measures how fast a queue accepts deliveries, compared with plain writes to the same storage.
//!
//! Run `cargo run --release -p queue --example enqueue -- BACKEND LOCATION` with `embedded DIRECTORY`, `etcd URL` or
//! `jetstream URL`. The two measurements alternate, so that other load on the machine slows both equally.

#![expect(clippy::print_stdout, reason = "it prints its results")]

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use config::settings::{EtcdSettings, JetStreamSettings};
use etcd_client::KvClient;
use protocol::{Generation, NodeId, Space, SubscriptionId};
use queue::backend::{FailureDetector, Limits, embedded, etcd, jetstream};
use queue::{
    Delivery, DeliveryId, EmbeddedQueue, EtcdQueue, JetStreamQueue, Origin, Outcome, Permits, Queue,
};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The same allocator as in a node.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const EVENT_BYTES: usize = 1_000;
const CALLERS: usize = 64;
/// Events per caller and round.
const EVENTS: usize = 100;
/// The NATS stream for plain publishes.
const PLAIN: &str = "measured-plain";
const LIMITS: Limits = Limits {
    len_max: 1_000_000,
    bytes_max: 1 << 32,
    function_share: 1.0,
    space_share: 1.0,
    lease_timeout: Duration::from_mins(1),
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Direct access to the storage behind a queue.
enum Baseline {
    Disk(File),
    Etcd(Box<KvClient>),
    Nats(async_nats::Client),
}

#[derive(Debug)]
struct NoPeers;

impl FailureDetector for NoPeers {
    fn is_dead(&self, _node: &NodeId, _generation: Generation) -> bool {
        false
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let usage = "usage: enqueue embedded DIRECTORY | etcd URL | jetstream URL";
    let backend = std::env::args().nth(1).ok_or(usage)?;
    let location = std::env::args().nth(2).ok_or(usage)?;
    match backend.as_str() {
        "embedded" => {
            let directory = Path::new(&location).join("enqueue");
            fs::create_dir_all(&directory)?;
            let measured = measure_embedded(&directory).await;
            fs::remove_dir_all(&directory)?;
            measured
        }
        "etcd" => {
            let client = etcd_client::Client::connect([&location], None).await?;
            let baseline = Baseline::Etcd(Box::new(client.kv_client()));
            measure(&backend, Arc::new(open_etcd(location).await?), baseline, 10).await
        }
        "jetstream" => {
            let client = async_nats::connect(&location).await?;
            make_plain(&client).await?;
            let queue = Arc::new(open_jetstream(location).await?);
            measure(&backend, queue, Baseline::Nats(client), 10).await
        }
        _ => Err(usage.into()),
    }
}

async fn measure_embedded(directory: &Path) -> Result<()> {
    let queue = Arc::new(open_embedded(directory)?);
    let baseline = Baseline::Disk(File::create(directory.join("plain"))?);
    // The queue stays open, so that the backlog cannot reuse its memory.
    measure("embedded", Arc::clone(&queue) as _, baseline, 20).await?;
    backlog(directory).await
}

async fn measure(
    backend: &str,
    queue: Arc<dyn Queue>,
    mut baseline: Baseline,
    rounds: usize,
) -> Result<()> {
    let mut write_times = Vec::new();
    let mut enqueue_times = Vec::new();
    let mut writing = Duration::ZERO;
    let mut enqueueing = Duration::ZERO;
    let mut settling = Duration::ZERO;
    for _ in 0..rounds {
        for _ in 0..EVENTS {
            write_times.push(timed(baseline.write_one()).await?);
            enqueue_times.push(timed(enqueue(Arc::clone(&queue), 1)).await?);
        }
        writing += timed(baseline.write_concurrently()).await?;
        enqueueing += timed(run_callers(|_| enqueue(Arc::clone(&queue), EVENTS))).await?;
        settling += timed(drain(&queue)).await?;
    }
    let total = u32::try_from(rounds * CALLERS * EVENTS)?;
    let rate = |took: Duration| f64::from(total) / took.as_secs_f64();
    let (single, concurrent) = baseline.labels();
    report(single, median(write_times), "us");
    report(
        &format!("enqueue_{backend}_c1_p50"),
        median(enqueue_times),
        "us",
    );
    report(concurrent, rate(writing), "/s");
    report(
        &format!("enqueue_{backend}_c64_rps"),
        rate(enqueueing),
        "/s",
    );
    report("settled deliveries", rate(settling), "/s");
    Ok(())
}

impl Baseline {
    /// The labels for one caller and for all of them. The benchmark looks up the results by these labels.
    fn labels(&self) -> (&'static str, &'static str) {
        match self {
            Self::Disk(_) => ("append and fdatasync, p50", "appends in groups of 64"),
            Self::Etcd(_) => ("put, p50", "puts of 64 callers"),
            Self::Nats(_) => (
                "publish with acknowledgement, p50",
                "publishes of 64 callers",
            ),
        }
    }

    async fn write_one(&mut self) -> Result<()> {
        match self {
            Self::Disk(file) => append(file, 1),
            Self::Etcd(client) => put(KvClient::clone(client), 0, 1).await,
            Self::Nats(client) => publish(client.clone(), 1).await,
        }
    }

    async fn write_concurrently(&mut self) -> Result<()> {
        match self {
            Self::Disk(file) => (0..EVENTS).try_for_each(|_| append(file, CALLERS)),
            Self::Etcd(client) => {
                run_callers(|caller| put(KvClient::clone(client), caller, EVENTS)).await
            }
            Self::Nats(client) => run_callers(|_| publish(client.clone(), EVENTS)).await,
        }
    }
}

/// Measures a backlog of 100,000 deliveries: the memory it takes, and the duration of a restart.
async fn backlog(directory: &Path) -> Result<()> {
    let directory = directory.join("backlog");
    let queue = open_embedded(&directory)?;
    for _ in 0..100 {
        let batch = (0..1_000).map(|_| delivery());
        queue.enqueue(batch.collect()).await?;
    }
    drop(queue);
    let before = resident()?;
    let began = Instant::now();
    let queue = open_embedded(&directory)?;
    let after = resident()?;
    let took = began.elapsed();
    report("reopen with 100,000", took.as_secs_f64() * 1e3, "ms");
    let grown = after.saturating_sub(before) / queue.stats().waiting;
    let grown = f64::from(u32::try_from(grown)?);
    report("memory of each of 100,000", grown, "B");
    Ok(())
}

fn open_embedded(directory: &Path) -> Result<EmbeddedQueue> {
    let options = embedded::Options {
        limits: LIMITS,
        disk_bytes_max: 1 << 32,
        segment_bytes: 16 << 20,
        cache_bytes: 8 << 20,
        dead_len_max: 10_000,
        dead_bytes_max: 64 << 20,
        dead_age_max: Duration::from_hours(7 * 24),
    };
    let path = directory.join("queue");
    Ok(EmbeddedQueue::open(
        &path,
        options,
        embedded::Meters::none(),
    )?)
}

async fn open_etcd(url: String) -> Result<EtcdQueue> {
    let settings = EtcdSettings {
        endpoints: vec![url],
        prefix: "enqueue".into(),
        ..EtcdSettings::default()
    };
    let options = etcd::Options {
        limits: LIMITS,
        node: NodeId::random(),
        generation: Generation(1),
        session_timeout: Duration::from_secs(10),
        operation_timeout: Duration::from_secs(3),
        cluster_bytes_max: 1 << 32,
        storage_max: 2 << 30,
        compact_after: Duration::from_secs(30),
        dead_len_max: 10_000,
        dead_bytes_max: 64 << 20,
        dead_age_max: Duration::from_hours(7 * 24),
    };
    let opened = EtcdQueue::open(
        &settings,
        "measured",
        options,
        Arc::new(NoPeers),
        etcd::Meters::none(),
    );
    Ok(opened.await?)
}

async fn open_jetstream(url: String) -> Result<JetStreamQueue> {
    let options = jetstream::Options {
        limits: LIMITS,
        settings: JetStreamSettings {
            servers: vec![url],
            stream: "measured".into(),
            ..JetStreamSettings::default()
        },
        cluster: "queue".into(),
        node: NodeId::random(),
        generation: Generation(1),
        dead_len_max: 10_000,
        dead_bytes_max: 64 << 20,
        dead_age_max: Duration::from_hours(7 * 24),
    };
    Ok(JetStreamQueue::open(options, Arc::new(NoPeers), jetstream::Meters::none()).await?)
}

/// Creates a plain stream with a limit.
async fn make_plain(client: &async_nats::Client) -> Result<()> {
    let config = json!({
        "name": PLAIN, "subjects": [PLAIN], "retention": "limits", "storage": "file", "num_replicas": 1,
        "discard": "old", "max_msgs": 100_000,
    });
    let subject = format!("$JS.API.STREAM.CREATE.{PLAIN}");
    let answer = client.request(subject, config.to_string().into()).await?;
    let answer: Value = serde_json::from_slice(&answer.payload)?;
    match answer.get("error") {
        Some(error) => Err(error.to_string().into()),
        None => Ok(()),
    }
}

fn append(file: &mut File, events: usize) -> Result<()> {
    file.write_all(&vec![b'x'; events * EVENT_BYTES])?;
    file.sync_data()?;
    Ok(())
}

async fn put(mut client: KvClient, caller: usize, count: usize) -> Result<()> {
    for number in 0..count {
        let key = format!("enqueue/plain/{caller}/{number}");
        client.put(key, vec![b'x'; EVENT_BYTES], None).await?;
    }
    Ok(())
}

async fn publish(client: async_nats::Client, count: usize) -> Result<()> {
    let event = Bytes::from(vec![b'x'; EVENT_BYTES]);
    for _ in 0..count {
        let acknowledged = client.request(PLAIN, event.clone()).await?;
        let acknowledged: Value = serde_json::from_slice(&acknowledged.payload)?;
        if acknowledged["seq"].is_null() {
            return Err(acknowledged.to_string().into());
        }
    }
    Ok(())
}

async fn enqueue(queue: Arc<dyn Queue>, count: usize) -> Result<()> {
    for _ in 0..count {
        queue.enqueue(vec![delivery()]).await?;
    }
    Ok(())
}

/// Settles all waiting deliveries, a hundred at a time: one function gets a quarter of the permits.
async fn drain(queue: &Arc<dyn Queue>) -> Result<()> {
    let permits = Permits {
        free: 400,
        total: 400,
    };
    loop {
        let mut ending = JoinSet::new();
        for leased in queue.lease(permits).await? {
            let queue = Arc::clone(queue);
            ending.spawn(async move { queue.settle(&leased.lease, Outcome::Delivered).await });
        }
        if ending.is_empty() {
            break;
        }
        while let Some(ended) = ending.join_next().await {
            ended??;
        }
    }
    // Settling may not wait for the storage. A cancellation does, and is written after earlier changes.
    let last = delivery();
    let id = last.id;
    queue.enqueue(vec![last]).await?;
    queue.cancel(id).await?;
    Ok(())
}

async fn run_callers<F>(caller: impl Fn(usize) -> F) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let callers: JoinSet<_> = (0..CALLERS).map(caller).collect();
    callers.join_all().await.into_iter().collect()
}

async fn timed(work: impl Future<Output = Result<()>>) -> Result<Duration> {
    let began = Instant::now();
    work.await?;
    Ok(began.elapsed())
}

fn delivery() -> Delivery {
    Delivery {
        id: DeliveryId::random(),
        event: Bytes::from_static(&[b'x'; EVENT_BYTES]),
        space: Space::default_space(),
        function_id: "function".parse().expect("that is an id"),
        alias: None,
        origin: Origin::Subscription(SubscriptionId::from_url("user.created,function,%2F")),
        ordinal: 0,
        accepted_at: SystemTime::now(),
        not_before: None,
        priority: queue::Priority::Normal,
        group_ticket: None,
        may_overflow: false,
        is_redriven: false,
    }
}

/// The median in microseconds.
fn median(mut times: Vec<Duration>) -> f64 {
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1e6
}

fn report(label: &str, value: f64, unit: &str) {
    println!("{label:34} {value:>8.0} {unit}");
}

/// The resident memory of this process, in bytes.
fn resident() -> Result<usize> {
    let pages = fs::read_to_string("/proc/self/statm")?;
    let pages: usize = pages.split(' ').nth(1).ok_or("no statm")?.parse()?;
    Ok(pages * 4_096)
}
