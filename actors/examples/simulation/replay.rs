//! Replays a trace through three nodes, and counts its cold starts: with placement by load, and with all instances on their home nodes.

use std::collections::{BTreeSet, HashSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use actors::Invoker;
use actors::invoker::Request;
use anyhow::{Context, bail};
use parking_lot::Mutex;
use protocol::invocation::StartKind;
use protocol::{Function, FunctionId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use scaling::trace::{Call, Trace};
use serde::Serialize;
use serde_json::json;
use store::Store;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::TaskTracker;

use crate::instances::Work;
use crate::load::{UTILIZATION, request, store_function};
use crate::node::{Environment, Node, Placement};
use crate::processors::{PROCESSORS, SLICE, utilization};
use crate::scenario::{IDLE_TIME, Scenario, paused_runtime};
use crate::stopwatch::Stopwatch;
use crate::{USAGE, generated, number};

const NODES: u32 = 3;

/// Large enough that memory pressure never moves an instance off its home node.
const NODE_MEMORY_MB: u64 = 262_144;

/// The lowest `limits.memoryMb`.
const FUNCTION_MEMORY_MB_MIN: u32 = 6;

/// The calls to replay.
#[derive(Debug)]
pub(crate) struct Replay {
    /// All calls begin and finish within `length`.
    trace: Trace,
    length: Duration,
    /// Seeds the node IDs and the entry node of each call.
    seed: u32,
}

/// The results of both placements. Only `real_s` is real time.
#[derive(Debug, Serialize)]
pub(crate) struct Comparison {
    seed: u32,
    calls: usize,
    /// Functions with calls. The first call of each is a cold start with any placement.
    functions: usize,
    by_load: Counts,
    home_only: Counts,
    real_s: f64,
}

/// The results of one placement.
#[derive(Debug, Serialize)]
struct Counts {
    /// Calls that waited for the start of their instance.
    cold_starts: usize,
    /// All instance starts, including prewarming.
    starts: u32,
    failed_calls: usize,
    /// Functions whose calls ran on more than one node.
    spread_functions: usize,
    /// The CPU utilization of the cluster.
    utilization: f64,
}

/// The results of finished calls.
#[derive(Debug, Default)]
struct Outcomes {
    cold_starts: usize,
    failed: usize,
    /// The names of the nodes that ran each function of the trace.
    nodes: Vec<HashSet<Arc<str>>>,
}

impl Replay {
    pub(crate) fn from_arguments(arguments: &[String]) -> anyhow::Result<Self> {
        let mut minutes = None;
        let mut seed = 1;
        let mut path = None;
        for pair in arguments.chunks(2) {
            let [flag, value] = pair else {
                bail!("{} needs a value\n{USAGE}", pair[0]);
            };
            match flag.as_str() {
                "--replay" => minutes = Some(number(flag, value, 1..=1440)?),
                "--seed" => seed = number(flag, value, 0..=u32::MAX)?,
                "--trace" => path = Some(value),
                _ => bail!("unknown flag {flag} for a replay\n{USAGE}"),
            }
        }
        let minutes = minutes.with_context(|| format!("--replay needs a value\n{USAGE}"))?;
        let length = Duration::from_secs(u64::from(minutes) * 60);
        let trace = match path {
            Some(path) => read_trace(path).with_context(|| format!("read --trace {path}"))?,
            None => generated::trace(seed, length.as_secs_f64()),
        };
        Ok(Self::new(trace, length, seed))
    }

    /// Keeps the calls that begin within `length`, and truncates those that outlast it.
    fn new(mut trace: Trace, length: Duration, seed: u32) -> Self {
        let end = length.as_secs_f64();
        trace.calls.retain(|call| call.start < end);
        for call in &mut trace.calls {
            call.duration = call.duration.min(end - call.start);
        }
        Self {
            trace,
            length,
            seed,
        }
    }

    pub(crate) fn run(&self) -> anyhow::Result<Comparison> {
        let stopwatch = Stopwatch::start();
        let count = |placement: Placement| -> anyhow::Result<Counts> {
            let dir = tempfile::tempdir().context("create a directory for the nodes")?;
            let runtime = paused_runtime()?;
            runtime.block_on(Box::pin(self.simulate(placement, dir.path())))
        };
        Ok(Comparison {
            seed: self.seed,
            calls: self.trace.calls.len(),
            functions: self.called_functions().len(),
            by_load: count(Placement::ByLoad)?,
            home_only: count(Placement::HomeOnly)?,
            real_s: stopwatch.elapsed().as_secs_f64(),
        })
    }

    async fn simulate(&self, placement: Placement, dir: &Path) -> anyhow::Result<Counts> {
        let mut rng = StdRng::seed_from_u64(u64::from(self.seed));
        let environment = Environment {
            memory_mb: NODE_MEMORY_MB,
            placement,
            ..Environment::new(dir)
        };
        self.register_functions(&*environment.store).await?;
        let cluster = Scenario {
            nodes: NODES,
            seed: self.seed,
            length: self.length,
        };
        let nodes = cluster.start_nodes(&environment, &mut rng).await?;
        sleep(IDLE_TIME).await;
        let outcomes = self.send_calls(&nodes, &mut rng).await?;
        let used: Duration = nodes.iter().map(|node| node.processors.used()).sum();
        Ok(Counts {
            cold_starts: outcomes.cold_starts,
            starts: nodes.iter().map(|node| node.instances.starts()).sum(),
            failed_calls: outcomes.failed,
            spread_functions: outcomes
                .nodes
                .iter()
                .filter(|nodes| nodes.len() > 1)
                .count(),
            utilization: utilization(used / NODES, self.length),
        })
    }

    fn called_functions(&self) -> BTreeSet<usize> {
        self.trace.calls.iter().map(|call| call.function).collect()
    }

    /// As in `hearth simulate`, an instance has one slot, and no call waits for `scaling.max`.
    async fn register_functions(&self, store: &dyn Store) -> anyhow::Result<()> {
        for index in self.called_functions() {
            let memory_mb = self.trace.memory_mb[index].max(FUNCTION_MEMORY_MB_MIN);
            let function: Function = serde_json::from_value(json!({
                "space": "default",
                "functionId": function_id(index)?,
                "type": "process",
                "provider": { "command": ["run"] },
                "limits": { "memoryMb": memory_mb, "timeoutMs": 3_600_000 },
                "scaling": { "max": 10_000 },
            }))?;
            store_function(&function, store).await?;
        }
        Ok(())
    }

    /// Sends each call to a random node at its scheduled time, and waits until all have finished or timed out.
    async fn send_calls(&self, nodes: &[Node], rng: &mut StdRng) -> anyhow::Result<Outcomes> {
        let outcomes = Arc::new(Mutex::new(Outcomes {
            nodes: vec![HashSet::new(); self.trace.memory_mb.len()],
            ..Outcomes::default()
        }));
        let share = self.computing_share();
        let begun = Instant::now();
        let tasks = TaskTracker::new();
        for call in &self.trace.calls {
            sleep_until(begun + Duration::from_secs_f64(call.start)).await;
            let node = nodes[rng.random_range(0..nodes.len())].invoker.clone();
            let request = request(function_id(call.function)?, work(call, share)?);
            tasks.spawn(invoke(node, request, call.function, Arc::clone(&outcomes)));
        }
        tasks.close();
        tasks.wait().await;
        Ok(std::mem::take(&mut *outcomes.lock()))
    }

    /// The fraction of its duration that each call must spend on a CPU for the cluster to reach `UTILIZATION`.
    fn computing_share(&self) -> f64 {
        let processors = f64::from(NODES) * f64::from(PROCESSORS);
        let durations: f64 = self.trace.calls.iter().map(|call| call.duration).sum();
        (UTILIZATION * processors * self.length.as_secs_f64() / durations).min(1.0)
    }
}

fn read_trace(path: &str) -> anyhow::Result<Trace> {
    Ok(Trace::parse(&std::fs::read_to_string(path)?)?)
}

fn function_id(index: usize) -> anyhow::Result<FunctionId> {
    Ok(format!("f{index}").parse()?)
}

/// A call keeps its duration on a busy node. Otherwise the placements would differ in their concurrent calls too.
fn work(call: &Call, computing_share: f64) -> anyhow::Result<Work> {
    let duration = Duration::from_secs_f64(call.duration);
    let slices = duration.mul_f64(computing_share).as_millis() / SLICE.as_millis();
    Ok(Work {
        slices: u32::try_from(slices)?,
        duration_ms: Some(u32::try_from(duration.as_millis())?),
    })
}

async fn invoke(node: Invoker, request: Request, function: usize, outcomes: Arc<Mutex<Outcomes>>) {
    let outcome = Box::pin(node.invoke(request)).await;
    let mut outcomes = outcomes.lock();
    match outcome {
        Ok(completed) => {
            outcomes.cold_starts += usize::from(completed.start == StartKind::Cold);
            outcomes.nodes[function].insert(completed.node);
        }
        Err(_) => outcomes.failed += 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Eight overlapping calls of one function, which need the CPUs of two nodes, and two short calls of another.
    const TRACE: &str = "func,end_timestamp,duration
wide,10,10\nwide,10,9\nwide,10,8\nwide,10,7\nwide,10,6\nwide,10,5\nwide,10,4\nwide,10,3
light,0.6,0.1\nlight,1.6,0.1
late,100,1
";

    #[test]
    fn replay_spreads_a_function_only_with_placement_by_load() {
        let trace = Trace::parse(TRACE).unwrap();
        let replay = Replay::new(trace, Duration::from_secs(10), 1);
        let result = replay.run().unwrap();
        assert_eq!((result.calls, result.functions), (10, 2));
        assert_eq!(result.by_load.spread_functions, 1, "{result:?}");
        assert_eq!(result.home_only.spread_functions, 0, "{result:?}");
        for counts in [&result.by_load, &result.home_only] {
            assert_eq!(counts.failed_calls, 0, "{result:?}");
            // The first call of each function is cold, and the second short one is warm.
            assert!((2..=9).contains(&counts.cold_starts), "{result:?}");
            assert!(counts.starts >= 9, "{result:?}");
            assert!(counts.utilization > 0.2, "{result:?}");
        }
    }

    #[test]
    fn replay_of_a_generated_trace_answers_all_calls() {
        let replay = Replay::new(generated::trace(1, 15.0), Duration::from_secs(15), 1);
        let result = replay.run().unwrap();
        assert!(result.functions >= 10, "{result:?}");
        assert_eq!(result.home_only.spread_functions, 0, "{result:?}");
        for counts in [&result.by_load, &result.home_only] {
            assert_eq!(counts.failed_calls, 0, "{result:?}");
            assert!(counts.cold_starts >= result.functions, "{result:?}");
        }
    }

    #[test]
    fn invalid_replay_argument_is_named() {
        let error = |arguments: &str| {
            let arguments: Vec<_> = arguments.split(' ').map(str::to_owned).collect();
            Replay::from_arguments(&arguments).unwrap_err().to_string()
        };
        assert_eq!(
            error("--replay 0"),
            "--replay has \"0\", expected a number from 1 to 1440"
        );
        assert_eq!(error("--replay 1 --trace no.csv"), "read --trace no.csv");
        assert!(error("--replay 1 --nodes 3").starts_with("unknown flag --nodes"));
    }
}
