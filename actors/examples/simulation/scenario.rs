//! One simulation run: the nodes join, idle and serve a load, and then one of them is killed.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Context;
use cluster::Members;
use cluster::membership::in_memory::InMemoryGossip;
use parking_lot::Mutex;
use protocol::NodeId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::TaskTracker;

use crate::load::{Calls, Clients, Functions};
use crate::node::{Environment, Node};
use crate::processors::utilization;
use crate::stopwatch::Stopwatch;

/// A cluster has this many functions, and one more for each node.
const FUNCTIONS_MIN: u32 = 100;

/// The mean time from the start of the first node to that of the last.
const START_SPREAD_MS: u32 = 1000;

/// How long the nodes are idle after they have joined, and then again while their gossip is measured.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(1);

/// How long a membership change may take to reach all nodes, in simulated time.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(30);

/// What to simulate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Scenario {
    pub(crate) nodes: u32,
    /// Seeds the simulation. Hearth's own random choices, such as the peers of a gossip round, are not seeded.
    pub(crate) seed: u32,
    /// The duration of the warm-up, and also of the measurement.
    pub(crate) length: Duration,
}

/// The results of a run. Only `routing_us` and `real_s` are real time.
#[derive(Debug, Serialize)]
pub(crate) struct Results {
    pub(crate) nodes: u32,
    pub(crate) seed: u32,
    /// The time from a node's death until all other nodes report it.
    pub(crate) death_known_s: f64,
    /// Nodes that at some time reported a live peer as dead.
    pub(crate) false_deaths: u32,
    /// The mean gossip traffic per node while idle.
    pub(crate) idle_gossip_kb_s: f64,
    /// The mean gossip traffic per node under load.
    pub(crate) gossip_kb_s: f64,
    /// The CPU utilization of the cluster.
    pub(crate) utilization: f64,
    /// The CPU time of the busiest node, divided by the mean.
    pub(crate) busiest_over_mean: f64,
    /// The median time that an entry node takes to route a call to a peer.
    pub(crate) routing_us: f64,
    /// Calls that finished during the measurement, including failed ones.
    pub(crate) calls: usize,
    pub(crate) failed_calls: usize,
    pub(crate) call_p99_ms: f64,
    pub(crate) real_s: f64,
}

/// What was measured under the load.
struct Window {
    gossip_kb_s: f64,
    /// The CPU utilization of each node.
    utilizations: Vec<f64>,
    calls: Calls,
}

impl Scenario {
    /// Runs on a runtime of its own.
    pub(crate) fn run(self) -> anyhow::Result<Results> {
        let dir = tempfile::tempdir().context("create a directory for the nodes")?;
        let runtime = paused_runtime()?;
        runtime.block_on(Box::pin(self.simulate(dir.path())))
    }

    async fn simulate(self, dir: &Path) -> anyhow::Result<Results> {
        let stopwatch = Stopwatch::start();
        let progress = |step: &str| {
            let nodes = self.nodes;
            let seconds = stopwatch.elapsed().as_secs();
            let _ = writeln!(std::io::stderr(), "{nodes} nodes: {step} after {seconds} s");
        };
        let mut rng = StdRng::seed_from_u64(u64::from(self.seed));
        let environment = Environment::new(dir);
        let gossip = &environment.gossip;
        let functions =
            Functions::register(FUNCTIONS_MIN + self.nodes, &*environment.store).await?;
        let mut nodes = self.start_nodes(&environment, &mut rng).await?;
        progress("joined");
        let victim_at = rng.random_range(0..nodes.len());
        let false_deaths = count_false_deaths(&nodes, &nodes[victim_at].peer.id);
        sleep(IDLE_TIME).await;
        let idle_gossip_kb_s = gossip_kb_s(gossip, &nodes, IDLE_TIME).await;

        let calls: Arc<Mutex<Calls>> = Arc::default();
        let clients = Clients {
            nodes: nodes.iter().map(|node| node.invoker.clone()).collect(),
            functions,
            calls: Arc::clone(&calls),
            rng,
        };
        let measure = async {
            sleep(self.length).await;
            progress("warmed up");
            self.measure(gossip, &nodes, &calls).await
        };
        let mut window = tokio::select! {
            window = measure => window,
            () = clients.run(self.length / 2) => unreachable!("the clients never stop"),
        };
        progress("measured");

        let victim = nodes.swap_remove(victim_at);
        let id = victim.peer.id.clone();
        let killed = Instant::now();
        victim.kill().await;
        let is_dead = |members: &Members| members.get(&id).is_some_and(|member| !member.is_alive);
        wait_for_all(&nodes, "the death", is_dead).await?;

        let utilizations = &window.utilizations;
        let mean = utilizations.iter().sum::<f64>() / f64::from(self.nodes);
        Ok(Results {
            nodes: self.nodes,
            seed: self.seed,
            death_known_s: killed.elapsed().as_secs_f64(),
            false_deaths: false_deaths.load(Ordering::Relaxed),
            idle_gossip_kb_s,
            gossip_kb_s: window.gossip_kb_s,
            utilization: mean,
            busiest_over_mean: utilizations.iter().copied().fold(0.0, f64::max) / mean,
            routing_us: percentile_s(&mut window.calls.routing_times, 50) * 1e6,
            calls: window.calls.latencies.len() + window.calls.failed,
            failed_calls: window.calls.failed,
            call_p99_ms: percentile_s(&mut window.calls.latencies, 99) * 1e3,
            real_s: stopwatch.elapsed().as_secs_f64(),
        })
    }

    /// Starts the nodes one after the other, so that their timers do not fire together, and waits until each knows all.
    pub(crate) async fn start_nodes(
        self,
        environment: &Environment<'_>,
        rng: &mut StdRng,
    ) -> anyhow::Result<Vec<Node>> {
        let mut nodes = Vec::new();
        for number in 1..=self.nodes {
            nodes.push(Box::pin(Node::start(number, environment, rng)).await?);
            let pause_ms = rng.random_range(0..=2 * START_SPREAD_MS / self.nodes);
            sleep(Duration::from_millis(u64::from(pause_ms))).await;
        }
        let peers = nodes.len() - 1;
        let knows_all = |members: &Members| {
            members.len() == peers && members.values().all(|member| member.is_alive)
        };
        wait_for_all(&nodes, "all its peers", knows_all).await?;
        Ok(nodes)
    }

    async fn measure(
        self,
        gossip: &InMemoryGossip,
        nodes: &[Node],
        calls: &Mutex<Calls>,
    ) -> Window {
        *calls.lock() = Calls::default();
        let before: Vec<_> = nodes.iter().map(|node| node.processors.used()).collect();
        let gossip_kb_s = gossip_kb_s(gossip, nodes, self.length).await;
        let utilizations = (nodes.iter().zip(before))
            .map(|(node, before)| utilization(node.processors.used() - before, self.length))
            .collect();
        Window {
            gossip_kb_s,
            utilizations,
            calls: std::mem::take(&mut *calls.lock()),
        }
    }
}

/// A runtime whose clock advances whenever all tasks wait.
pub(crate) fn paused_runtime() -> std::io::Result<Runtime> {
    Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
}

/// Measures the mean gossip traffic per node for `length`.
async fn gossip_kb_s(gossip: &InMemoryGossip, nodes: &[Node], length: Duration) -> f64 {
    let before = gossip.sent_bytes();
    sleep(length).await;
    let kb = (gossip.sent_bytes() - before) as f64 / 1000.0;
    kb / nodes.len() as f64 / length.as_secs_f64()
}

/// Waits until every node's member list satisfies `test`.
async fn wait_for_all(
    nodes: &[Node],
    what: &str,
    test: impl Fn(&Members) -> bool,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + SPREAD_TIMEOUT;
    for node in nodes {
        let mut members = node.membership.members();
        let name = &node.peer.name;
        timeout_at(deadline, members.wait_for(|members| test(members)))
            .await
            .with_context(|| format!("{name} did not learn of {what} within {SPREAD_TIMEOUT:?}"))?
            .with_context(|| format!("the gossip of {name} has ended"))?;
    }
    Ok(())
}

/// Counts, from now on, the nodes that report a peer other than `victim` as dead.
fn count_false_deaths(nodes: &[Node], victim: &NodeId) -> Arc<AtomicU32> {
    let count = Arc::new(AtomicU32::new(0));
    let tasks = TaskTracker::new();
    for node in nodes {
        let mut members = node.membership.members();
        let count = Arc::clone(&count);
        let victim = victim.clone();
        tasks.spawn(async move {
            let is_wrong = |members: &Arc<Members>| {
                let mut members = members.values();
                members.any(|member| !member.is_alive && member.id != victim)
            };
            if members.wait_for(is_wrong).await.is_ok() {
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    count
}

/// Returns a percentile in seconds, or NaN if `times` is empty.
fn percentile_s(times: &mut [Duration], percent: usize) -> f64 {
    times.sort_unstable();
    let time = times.get(times.len() * percent / 100);
    time.map_or(f64::NAN, Duration::as_secs_f64)
}
