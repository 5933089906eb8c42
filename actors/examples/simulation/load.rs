//! The functions of a simulated cluster, and the calls of its clients.

use std::sync::Arc;
use std::time::Duration;

use actors::Invoker;
use actors::invoker::Request;
use bytes::Bytes;
use futures_util::future::poll_immediate;
use parking_lot::Mutex;
use protocol::invocation::TraceContext;
use protocol::{Function, FunctionId, InvocationId, Space};
use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;
use store::Store;
use tokio::time::{Instant, sleep_until};
use tokio_util::task::TaskTracker;

use crate::instances::Work;
use crate::processors::{PROCESSORS, SLICE};
use crate::stopwatch::Stopwatch;

/// The target CPU utilization of the cluster.
pub(crate) const UTILIZATION: f64 = 0.7;

/// The slices per call are uniformly distributed from 1 to this number.
const SLICES_MAX: u8 = 19;

/// The values of `limits.concurrency`, assigned to the functions in turn.
const CONCURRENCIES: [u32; 2] = [16, 1];

/// Functions whose popularity follows Zipf's law: the second has half the calls of the first, the third a third.
#[derive(Debug)]
pub(crate) struct Functions {
    /// Each function with its cumulative weight.
    ids: Vec<(FunctionId, f64)>,
    total_weight: f64,
}

/// The results of finished calls.
#[derive(Debug, Default)]
pub(crate) struct Calls {
    /// The simulated latency of each successful call.
    pub(crate) latencies: Vec<Duration>,
    /// The real time of each forwarded call on its entry node, until it was handed to the network.
    pub(crate) routing_times: Vec<Duration>,
    pub(crate) failed: usize,
}

/// Open-loop clients, which call random nodes at random times without waiting for responses.
#[derive(Debug)]
pub(crate) struct Clients {
    pub(crate) nodes: Vec<Invoker>,
    pub(crate) functions: Functions,
    pub(crate) calls: Arc<Mutex<Calls>>,
    pub(crate) rng: StdRng,
}

impl Functions {
    pub(crate) async fn register(count: u32, store: &dyn Store) -> anyhow::Result<Self> {
        let mut ids = Vec::new();
        let mut total_weight = 0.0;
        for (rank, concurrency) in (1..=count).zip(CONCURRENCIES.into_iter().cycle()) {
            let function: Function = serde_json::from_value(json!({
                "space": "default",
                "functionId": format!("f{rank}"),
                "type": "process",
                "provider": { "command": ["run"] },
                "limits": { "concurrency": concurrency },
                "scaling": { "max": 10_000 },
            }))?;
            store_function(&function, store).await?;
            total_weight += f64::from(rank).recip();
            ids.push((function.function_id, total_weight));
        }
        Ok(Self { ids, total_weight })
    }

    fn draw(&self, rng: &mut StdRng) -> FunctionId {
        let weight = rng.random_range(0.0..self.total_weight);
        let at = self.ids.partition_point(|(_, up_to)| *up_to < weight);
        self.ids[at].0.clone()
    }
}

impl Clients {
    /// Sends calls until the future is dropped. The rate rises linearly during `ramp`.
    pub(crate) async fn run(mut self, ramp: Duration) {
        let mean_work = SLICE.as_secs_f64() * f64::from(SLICES_MAX + 1) / 2.0;
        let processors = self.nodes.len() as f64 * f64::from(PROCESSORS);
        let mean_gap = mean_work / (processors * UTILIZATION);
        let begun = Instant::now();
        let tasks = TaskTracker::new();
        let mut elapsed = Duration::ZERO;
        loop {
            // Exponential gaps make a Poisson process.
            let gap = mean_gap * (1.0 - self.rng.random::<f64>()).ln().abs();
            elapsed += Duration::from_secs_f64(gap);
            sleep_until(begun + elapsed).await;
            if self.rng.random::<f64>() < elapsed.div_duration_f64(ramp) {
                let node = self.nodes[self.rng.random_range(0..self.nodes.len())].clone();
                tasks.spawn(call(node, self.request(), Arc::clone(&self.calls)));
            }
        }
    }

    fn request(&mut self) -> Request {
        let slices: u8 = self.rng.random_range(1..=SLICES_MAX);
        let work = Work {
            slices: u32::from(slices),
            duration_ms: None,
        };
        request(self.functions.draw(&mut self.rng), work)
    }
}

/// Stores a function of the default space.
pub(crate) async fn store_function(function: &Function, store: &dyn Store) -> anyhow::Result<()> {
    let key = format!("functions/default/{}", function.function_id);
    let value = Bytes::from(serde_json::to_vec(function)?);
    store.put(&key, value, None).await?;
    Ok(())
}

pub(crate) fn request(function_id: FunctionId, work: Work) -> Request {
    Request {
        id: InvocationId::random(),
        space: Space::default_space(),
        function_id,
        version: None,
        payload: work.to_payload(),
        content_type: "application/octet-stream".into(),
        call: None,
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    }
}

async fn call(node: Invoker, request: Request, calls: Arc<Mutex<Calls>>) {
    let begun = Instant::now();
    let stopwatch = Stopwatch::start();
    let mut call = Box::pin(node.invoke(request));
    // The first poll of a forwarded call chooses the peer, and ends at the delay of the network.
    let first = poll_immediate(&mut call).await;
    let routing_time = stopwatch.elapsed();
    let outcome = match first {
        Some(outcome) => outcome,
        None => call.await,
    };
    let mut calls = calls.lock();
    match outcome {
        Ok(completed) => {
            calls.latencies.push(begun.elapsed());
            if completed.is_forwarded {
                calls.routing_times.push(routing_time);
            }
        }
        Err(_) => calls.failed += 1,
    }
}
