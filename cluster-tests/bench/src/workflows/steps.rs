//! Workflows of ten steps beside Restate, each system with its own JavaScript SDK, and both syncing to disk.
//!
//! Hearth's function uses AWS's SDK with the direct transport of Hearth's library, as the workflow templates do.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use cluster_tests::etcd::Etcd;
use cluster_tests::ports::Ports;
use cluster_tests::record::Record;
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::restate::Restate;
use super::{FUNCTION, etcd_metric, existing, installed, node_js, register, source};
use crate::durable_node::{DurableNode, data_directory};
use crate::http::Client;
use crate::load::Subject;
use crate::report::{Report, Row};
use crate::selection::Selection;
use crate::{median, processor_time, progress};

/// The rows of one store.
struct Store {
    server_time: &'static str,
    total_time: &'static str,
    rate: &'static str,
    latency: &'static str,
    is_etcd: bool,
}

static STORES: [Store; 2] = [EMBEDDED, ETCD];

const EMBEDDED: Store = Store {
    server_time: "steps_embedded_cpu_us",
    total_time: "steps_embedded_total_cpu_us",
    rate: "steps_embedded_rps",
    latency: "steps_embedded_c1_p50",
    is_etcd: false,
};

const ETCD: Store = Store {
    server_time: "steps_etcd_cpu_us",
    total_time: "steps_etcd_total_cpu_us",
    rate: "steps_etcd_rps",
    latency: "steps_etcd_c1_p50",
    is_etcd: true,
};

/// The rows of this part.
pub(crate) const NAMES: [&str; 8] = [
    EMBEDDED.server_time,
    EMBEDDED.total_time,
    EMBEDDED.rate,
    EMBEDDED.latency,
    ETCD.server_time,
    ETCD.total_time,
    ETCD.rate,
    ETCD.latency,
];

/// The steps and the result of the workflow in `workflows/steps.js`.
const STEPS: u32 = 10;
const RESULT: &str = "10 steps done";

/// The number of callers, and of slots in the one instance of Hearth's function.
const CALLERS: u32 = 16;

/// The measured workflows of each caller for each second of `--seconds`. The warm-up has twice as many.
const WORKFLOWS_PER_SECOND: u32 = 15;

/// How long one workflow may take, with the start of its instance.
const FINISHED_WITHIN: Duration = Duration::from_secs(90);

/// A running system.
struct System<'a> {
    subject: Subject,
    /// The process id of the node or of Restate's server.
    server: i32,
    etcd: Option<&'a Etcd>,
}

/// The result of a run.
#[derive(Debug, Clone, Copy)]
struct Sample {
    /// Processor time of the server and its store for a step.
    server_us: f64,
    /// The same with the processes of the SDK.
    total_us: f64,
    steps_per_second: f64,
    /// Of a whole workflow, with one caller.
    latency_ms: f64,
}

pub(crate) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    progress("workflows of ten steps, beside Restate");
    let workflows = u32::try_from(selection.length.as_millis())? * WORKFLOWS_PER_SECOND / 1000;
    // The first is Restate, which has no store of ours.
    let mut systems: Vec<(Option<&Store>, Vec<Sample>)> = vec![(None, Vec::new())];
    for store in &STORES {
        let names = [
            store.server_time,
            store.total_time,
            store.rate,
            store.latency,
        ];
        if selection.wants_any(&names) {
            systems.push((Some(store), Vec::new()));
        }
    }
    let count = systems.len();
    for round in 0..selection.rounds {
        for turn in 0..count {
            let (store, samples) = &mut systems[(round + turn) % count];
            samples.push(match *store {
                Some(store) => Box::pin(run_hearth(store, workflows)).await?,
                None => Box::pin(run_restate(workflows)).await?,
            });
        }
    }
    for (store, samples) in &systems {
        let Some(store) = store else { continue };
        for row in store.rows(samples, &systems[0].1) {
            if selection.wants(&row.name) {
                report.row(row);
            }
        }
    }
    Ok(())
}

impl Store {
    fn rows(&self, ours: &[Sample], restate: &[Sample]) -> [Row; 4] {
        let row = |name: &str, unit: &'static str, figure: fn(&Sample) -> f64| {
            let figures =
                [ours, restate].map(|samples| samples.iter().map(figure).collect::<Vec<_>>());
            Row::paired(name, &figures[0], &figures[1], unit)
        };
        [
            row(self.server_time, "us", |sample| sample.server_us),
            row(self.total_time, "us", |sample| sample.total_us),
            row(self.rate, "steps/s", |sample| sample.steps_per_second),
            row(self.latency, "ms", |sample| sample.latency_ms),
        ]
    }
}

async fn run_hearth(store: &Store, workflows: u32) -> anyhow::Result<Sample> {
    let program = node_js();
    let script = source("hearth-function.js");
    let libraries = installed("workflow-clients/node_modules");
    let record = Record::command(FUNCTION, [existing(&program)?, existing(&script)?])
        .env("NODE_PATH", existing(&libraries)?)
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .memory_mb(1024)
        .concurrency(CALLERS)
        .min(1)
        .max(1);

    let durable = DurableNode::start(store.is_etcd, None).await?;
    register(&durable.sandbox, record).await?;
    let node = durable.sandbox.node(0);
    let body = json!({ "function_name": FUNCTION, "payload": {} }).to_string();
    let system = System {
        subject: Subject::new(node.functions_address(), "/invoke", Bytes::from(body)),
        server: node.process_id(),
        etcd: durable.etcd.as_ref(),
    };
    system.sample(workflows).await
}

async fn run_restate(workflows: u32) -> anyhow::Result<Sample> {
    let directory = data_directory()?;
    let ports = Ports::reserve();
    let restate = Restate::start(directory.path(), &ports).await?;
    let system = System {
        subject: restate.subject(),
        server: restate.process_id(),
        etcd: None,
    };
    system.sample(workflows).await
}

impl System<'_> {
    /// Only one system has processes meanwhile, so the processor time of all servers is its own.
    async fn sample(&self, workflows: u32) -> anyhow::Result<Sample> {
        let load = |workflows| try_join_all((0..CALLERS).map(move |_| self.call(workflows)));
        // Lets Node.js compile its hot code. Each system has one process, so both are measured at the same age.
        load(2 * workflows).await?;

        let server_before = self.server_seconds().await?;
        let total_before = processor_time::of_servers();
        let begun = Instant::now();
        load(workflows).await?;
        let seconds = begun.elapsed().as_secs_f64();
        let total = processor_time::of_servers().saturating_sub(total_before);
        let server_seconds = self.server_seconds().await? - server_before;

        let steps = f64::from(CALLERS * workflows * STEPS);
        Ok(Sample {
            server_us: server_seconds * 1e6 / steps,
            total_us: total.as_secs_f64() * 1e6 / steps,
            steps_per_second: steps / seconds,
            latency_ms: median(self.call(workflows).await?),
        })
    }

    /// Runs workflows one after the other, checks their results, and returns their latencies in milliseconds.
    async fn call(&self, workflows: u32) -> anyhow::Result<Vec<f64>> {
        let mut client = Client::connect(self.subject.address, None).await?;
        let mut latencies = Vec::new();
        for _ in 0..workflows {
            let begun = Instant::now();
            let response = timeout(FINISHED_WITHIN, client.call(self.subject.request())).await;
            let (head, body) = response.context("wait for the end of a workflow")??;
            latencies.push(begun.elapsed().as_secs_f64() * 1e3);
            let text = String::from_utf8_lossy(&body);
            ensure!(
                head.status.is_success() && text.contains(RESULT),
                "{} answered {}, expected {RESULT:?}: {text}",
                self.subject.path,
                head.status
            );
        }
        Ok(latencies)
    }

    /// The processor time that the server and its store have used so far.
    async fn server_seconds(&self) -> anyhow::Result<f64> {
        let mut seconds = processor_time::with_ended_threads(self.server)?.as_secs_f64();
        if let Some(etcd) = self.etcd {
            seconds += etcd_metric(etcd, "process_cpu_seconds_total").await?;
        }
        Ok(seconds)
    }
}
