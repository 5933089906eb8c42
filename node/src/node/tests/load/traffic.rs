//! The clients of the workloads. They never retry, and record what a user would see.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Workload;
use super::deployment::{Deployment, NEIGHBOUR, host};
use crate::node::tests::cluster::{Client, POLL_INTERVAL};
use crate::node::tests::program::CHUNK;
use crate::node::tests::runtime::Instances;

/// The error of a WebSocket that the node has closed with a close frame.
pub(super) const CLOSED: &str = "the WebSocket was closed";

/// The error of a call whose client has reached [`OVERLOAD_TIMEOUT`].
pub(super) const GAVE_UP: &str = "the client gave up";

const CALL_TIMEOUT: Duration = Duration::from_mins(5);

/// The length of a call of the overloaded function. Each path begins one in that time, which together is twice the capacity.
pub(super) const OVERLOAD_CALL: Duration = Duration::from_secs(2);
const OVERLOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The overload lasts long enough to be measured after a lost instance has been replaced.
const OVERLOAD_LENGTH_MIN: Duration = Duration::from_secs(70);

const BURST_CALLS: usize = 40;

/// With two paths, this is twelve calls for the eight instances that fit on two nodes.
const PARALLEL_CALLS: usize = 6;

/// One call, download, WebSocket or job.
#[derive(Debug)]
pub(super) struct Observation {
    pub(super) began: Instant,
    pub(super) ended: Instant,
    /// How long it took beyond its own work.
    pub(super) waited: Duration,
    pub(super) error: Option<String>,
}

/// The node to which clients send their calls.
#[derive(Clone)]
pub(super) struct Entry {
    first: Client,
    /// Used while the first node is not ready, as by a load balancer.
    fallback: Option<Client>,
    is_first_removed: Arc<AtomicBool>,
}

/// The running clients of one test.
pub(super) struct Traffic<'a> {
    instances: Instances,
    deployment: &'a Deployment,
    stop: CancellationToken,
    tasks: JoinSet<(Workload, &'static str, Vec<Observation>)>,
}

/// The clients of one workload on one path.
#[derive(Clone)]
struct Caller {
    entry: Entry,
    stop: CancellationToken,
}

impl Entry {
    pub(super) fn new(first: Client) -> Self {
        Self {
            first,
            fallback: None,
            is_first_removed: Arc::default(),
        }
    }

    pub(super) fn with_fallback(first: Client, fallback: Client) -> Self {
        Self {
            fallback: Some(fallback),
            ..Self::new(first)
        }
    }

    pub(super) fn remove_first(&self) {
        self.is_first_removed.store(true, Ordering::SeqCst);
    }

    async fn client(&self) -> &Client {
        let Some(fallback) = &self.fallback else {
            return &self.first;
        };
        if self.is_first_removed.load(Ordering::SeqCst) {
            return fallback;
        }
        let response = self.first.config(Method::GET, "ready").send().await;
        if response.is_ok_and(|response| response.status() == 200) {
            &self.first
        } else {
            fallback
        }
    }
}

impl<'a> Traffic<'a> {
    pub(super) fn new(instances: &Instances, deployment: &'a Deployment) -> Self {
        Self {
            instances: instances.clone(),
            deployment,
            stop: CancellationToken::new(),
            tasks: JoinSet::new(),
        }
    }

    pub(super) fn start(&mut self, workload: Workload, path: &'static str, entry: &Entry) {
        let caller = Caller {
            entry: entry.clone(),
            stop: self.stop.clone(),
        };
        let instances = self.instances.clone();
        let job_target = self.deployment.job_target(workload);
        self.tasks.spawn(async move {
            let observations = Box::pin(caller.run(workload, &instances, &job_target)).await;
            (workload, path, observations)
        });
    }

    /// Begins no more calls, and waits for the running ones.
    pub(super) async fn finish(self) -> Vec<(Workload, &'static str, Vec<Observation>)> {
        self.stop.cancel();
        self.tasks.join_all().await
    }
}

impl Caller {
    async fn run(
        &self,
        workload: Workload,
        instances: &Instances,
        job_target: &str,
    ) -> Vec<Observation> {
        let id = workload.function();
        let short_calls =
            |id, interval_ms| self.every(interval_ms, move || self.calls(1, id, "/sleep/1", 0));
        let (first, second) = match workload {
            Workload::LongCall => tokio::join!(
                self.calls(1, id, "/sleep/120000", 120),
                short_calls(id, 2_000)
            ),
            Workload::SlowStart => (short_calls(id, 1_000).await, Vec::new()),
            Workload::Burst => (
                self.every(12_000, || self.calls(BURST_CALLS, id, "/sleep/200", 0))
                    .await,
                Vec::new(),
            ),
            Workload::Download => tokio::join!(
                self.calls(1, id, "/download/90", 90),
                self.every(10_000, || self.calls(1, id, "/download/2", 2))
            ),
            Workload::WebSocket => (self.in_parallel(1, || self.socket(id)).await, Vec::new()),
            Workload::Backlog => tokio::join!(
                self.in_parallel(PARALLEL_CALLS, || self.calls(1, id, "/sleep/3000", 3)),
                short_calls(NEIGHBOUR, 10_000)
            ),
            Workload::FanOut => (
                self.in_parallel(PARALLEL_CALLS, || self.calls(1, id, "/fan-out/3", 0))
                    .await,
                Vec::new(),
            ),
            Workload::Crashes => (
                self.every(20_000, || self.jobs(instances, job_target))
                    .await,
                Vec::new(),
            ),
            Workload::Overload => (self.overload(id).await, Vec::new()),
        };
        first.into_iter().chain(second).collect()
    }

    /// Begins calls at the rate that the function can serve, from clients that give up.
    async fn overload(&self, function: &str) -> Vec<Observation> {
        let call_ms = u64::try_from(OVERLOAD_CALL.as_millis()).unwrap();
        let path = format!("/sleep/{call_ms}");
        let call = || async {
            let began = Instant::now();
            let calls = self.calls(1, function, &path, OVERLOAD_CALL.as_secs());
            timeout(OVERLOAD_TIMEOUT, calls).await.unwrap_or_else(|_| {
                vec![Observation {
                    began,
                    ended: Instant::now(),
                    waited: Duration::ZERO,
                    error: Some(GAVE_UP.to_owned()),
                }]
            })
        };
        let longer = Self {
            entry: self.entry.clone(),
            stop: CancellationToken::new(),
        };
        let stop = async {
            sleep(OVERLOAD_LENGTH_MIN).await;
            self.stop.cancelled().await;
            longer.stop.cancel();
        };
        tokio::join!(longer.every(call_ms, call), stop).0
    }

    /// Begins calls at a fixed rate, whether or not the earlier ones have finished.
    async fn every<F: Future<Output = Vec<Observation>>>(
        &self,
        interval_ms: u64,
        call: impl Fn() -> F,
    ) -> Vec<Observation> {
        use futures_util::{StreamExt, stream};
        let ticks = stream::unfold(
            tokio::time::interval(Duration::from_millis(interval_ms)),
            |mut interval| async {
                interval.tick().await;
                Some(((), interval))
            },
        );
        let calls = ticks.take_until(self.stop.cancelled()).map(|()| call());
        calls.buffer_unordered(usize::MAX).concat().await
    }

    /// Runs clients that each begin a call shortly after their previous one has finished.
    async fn in_parallel<F: Future<Output = Vec<Observation>>>(
        &self,
        clients: usize,
        call: impl Fn() -> F,
    ) -> Vec<Observation> {
        let client = |_| async {
            let mut observations = Vec::new();
            while !self.stop.is_cancelled() {
                observations.extend(call().await);
                sleep(POLL_INTERVAL).await;
            }
            observations
        };
        join_all((0..clients).map(client))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Sends `count` requests at once, each of which works for `work_seconds`.
    async fn calls(
        &self,
        count: usize,
        function: &str,
        path: &str,
        work_seconds: u64,
    ) -> Vec<Observation> {
        let client = self.entry.client().await;
        let call = |_| {
            observe(async {
                let began = Instant::now();
                let response = client
                    .visit(&host(function), path)
                    .timeout(CALL_TIMEOUT)
                    .send()
                    .await?;
                let status = response.status();
                // This fails if a download is shorter than its declared length.
                let body = response.text().await?;
                ensure!(status == 200, "{status}: {body}");
                Ok(began
                    .elapsed()
                    .saturating_sub(Duration::from_secs(work_seconds)))
            })
        };
        join_all((0..count).map(call)).await
    }

    /// Opens a WebSocket, and reads it until it is closed or the test ends.
    async fn socket(&self, function: &str) -> Vec<Observation> {
        let mut socket = None;
        let opened = observe(async {
            let began = Instant::now();
            socket = Some(open_socket(self.entry.client().await, function).await?);
            Ok(began.elapsed())
        });
        let mut observations = vec![opened.await];
        if let Some(socket) = socket {
            let read = async {
                self.stop
                    .run_until_cancelled(read_frames(socket))
                    .await
                    .unwrap_or(Ok(Duration::ZERO))
            };
            observations.push(observe(read).await);
        }
        observations
    }

    /// Queues four healthy jobs and one that crashes, and waits until the healthy ones have finished.
    async fn jobs(&self, instances: &Instances, target: &str) -> Vec<Observation> {
        let ids = [(); 4].map(|()| protocol::InvocationId::random().to_string());
        let mut payloads = Vec::from(ids.each_ref().map(|id| json!({"id": id, "ms": 2000})));
        payloads.push(json!({"id": ids[0], "ms": 500, "crashes": true}));
        let batch = observe(async {
            let began = Instant::now();
            let response = self.entry.client().await.submit(target, &payloads).await?;
            let status = response.status();
            ensure!(status == 202, "{status}: {}", response.text().await?);
            while !ids.iter().all(|id| instances.has_finished_job(id)) {
                ensure!(
                    began.elapsed() < Workload::Crashes.wait_max(),
                    "a healthy job did not finish"
                );
                sleep(POLL_INTERVAL).await;
            }
            Ok(began.elapsed())
        });
        vec![batch.await]
    }
}

/// Records a call, which returns how long it waited.
async fn observe(call: impl Future<Output = Result<Duration>>) -> Observation {
    let began = Instant::now();
    let outcome = call.await;
    Observation {
        began,
        ended: Instant::now(),
        waited: outcome.as_ref().copied().unwrap_or_default(),
        error: outcome.err().map(|error| format!("{error:#}")),
    }
}

async fn open_socket(client: &Client, function: &str) -> Result<TcpStream> {
    let mut socket = TcpStream::connect(client.addresses.events).await?;
    let request = format!(
        "GET /socket HTTP/1.1\r\nhost: {}\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n",
        host(function)
    );
    socket.write_all(request.as_bytes()).await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head);
    ensure!(head.starts_with("HTTP/1.1 101"), "{head}");
    Ok(socket)
}

/// Reads until the connection fails or is closed.
async fn read_frames(mut socket: TcpStream) -> Result<Duration> {
    let mut frame = [0; CHUNK.len()];
    loop {
        socket.read_exact(&mut frame).await?;
        if frame[0] == 0x88 {
            bail!(CLOSED);
        }
        ensure!(frame == CHUNK, "the WebSocket delivered {frame:?}");
    }
}
