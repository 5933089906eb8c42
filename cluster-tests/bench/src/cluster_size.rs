//! Simulated clusters of up to 500 nodes, and 24 real nodes against the simulation of 24.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use cluster_tests::node::Node;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::outage;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use super::report::{Report, Row};
use super::selection::Selection;
use super::{loss, median, progress, queues};

const SIZES: [usize; 4] = [10, 24, 100, 500];

/// The figures of each size, with their units.
const FIGURES: [(&str, &str); 4] = [
    ("death_s", "s"),
    ("gossip_kb_s", "kB/s"),
    ("busiest", "of the mean"),
    ("routing_us", "us"),
];

const REAL_NODES: usize = 24;
const REAL_GOSSIP: &str = "real_24_gossip_kb_s";
const REAL_DEATH: &str = "real_24_death_s";
const REAL_RUNS: usize = 3;

/// How long the real nodes are idle before their gossip is counted, and while it is.
const IDLE_TIME: Duration = Duration::from_secs(5);

/// 500 nodes take half an hour on a core of 2 GHz.
const SIMULATION_TIMEOUT: Duration = Duration::from_hours(1);

/// The output of `actors/examples/simulation`.
#[derive(Debug, Deserialize)]
struct Simulated {
    death_known_s: f64,
    gossip_kb_s: f64,
    idle_gossip_kb_s: f64,
    busiest_over_mean: f64,
    routing_us: f64,
}

/// The rows of this part.
pub(super) fn names() -> Vec<String> {
    let simulated = SIZES.into_iter().flat_map(names_of);
    let real = [REAL_GOSSIP, REAL_DEATH].map(str::to_owned);
    simulated.chain(real).collect()
}

fn names_of(nodes: usize) -> [String; 4] {
    FIGURES.map(|(figure, _)| format!("sim_{nodes}_{figure}"))
}

pub(super) async fn measure(selection: &Selection, report: &mut Report) -> anyhow::Result<()> {
    for nodes in SIZES {
        let names = names_of(nodes);
        let has_real = nodes == REAL_NODES && selection.wants_any(&[REAL_GOSSIP, REAL_DEATH]);
        if !has_real && !names.iter().any(|name| selection.wants(name)) {
            continue;
        }
        let simulated = simulate(nodes, report).await?;
        let figures = [
            simulated.death_known_s,
            simulated.gossip_kb_s,
            simulated.busiest_over_mean,
            simulated.routing_us,
        ];
        let mut rows: Vec<_> = (names.iter().zip(figures).zip(FIGURES))
            .map(|((name, ours), (_, unit))| Row::alone(name, ours, unit, 1))
            .collect();
        if has_real {
            rows.extend(real_nodes(&simulated).await?);
        }
        rows.into_iter()
            .filter(|row| selection.wants(&row.name))
            .for_each(|row| report.row(row));
    }
    Ok(())
}

async fn simulate(nodes: usize, report: &mut Report) -> anyhow::Result<Simulated> {
    progress(&format!("a simulation of {nodes} nodes"));
    run_simulation(&["--nodes", &nodes.to_string()], report).await
}

/// Runs the simulation, and adds its whole output to the notes.
pub(super) async fn run_simulation<T: DeserializeOwned>(
    arguments: &[&str],
    report: &mut Report,
) -> anyhow::Result<T> {
    let program = queues::programs()?.join("simulation");
    let child = Command::new(&program)
        .args(arguments)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("{} is built by make bench", program.display()))?;
    let output = timeout(SIMULATION_TIMEOUT, child.wait_with_output())
        .await
        .with_context(|| format!("the simulation took more than {SIMULATION_TIMEOUT:?}"))??;
    ensure!(
        output.status.success(),
        "the simulation with {} failed: {}",
        arguments.join(" "),
        output.status
    );
    let text = String::from_utf8_lossy(&output.stdout);
    report.note(format!("simulation: {}", text.trim()));
    serde_json::from_str(&text).with_context(|| format!("read the simulation's output {text}"))
}

async fn real_nodes(simulated: &Simulated) -> anyhow::Result<[Row; 2]> {
    progress(&format!("gossip of {REAL_NODES} nodes"));
    let sandbox = Sandbox::processes(REAL_NODES).await;
    outage(IDLE_TIME).await;
    let gossip = gossip_kb_s(&sandbox.nodes()).await;
    let mut deaths = Vec::new();
    for run in 1..=REAL_RUNS {
        let victim = sandbox.node(REAL_NODES - run);
        let killed = Instant::now();
        victim.kill9();
        // One node after the other: asking all at once would keep the processors from gossip.
        for survivor in sandbox.others(victim.name()) {
            loss::noticed(&survivor, &victim, killed).await?;
        }
        deaths.push(killed.elapsed().as_secs_f64());
        victim.restart();
        sandbox.wait_settled().await;
    }
    let idle_gossip = simulated.idle_gossip_kb_s;
    let death = simulated.death_known_s;
    Ok([
        Row::compared(REAL_GOSSIP, gossip, idle_gossip, "kB/s", 1),
        Row::compared(REAL_DEATH, median(deaths), death, "s", REAL_RUNS),
    ])
}

/// What the mean node sends.
async fn gossip_kb_s(nodes: &[Node]) -> f64 {
    let sent = async |node: &Node| {
        let bytes = node.metric("hearth_gossip_sent_bytes_total", "").await;
        (bytes, Instant::now())
    };
    let mut before = Vec::new();
    for node in nodes {
        before.push(sent(node).await);
    }
    outage(IDLE_TIME).await;
    let mut bytes_per_second = 0.0;
    for (node, (bytes_then, then)) in nodes.iter().zip(before) {
        let (bytes, now) = sent(node).await;
        bytes_per_second += (bytes - bytes_then) / (now - then).as_secs_f64();
    }
    bytes_per_second / nodes.len() as f64 / 1000.0
}
