//! Kills nodes while clients call, and checks guarantees 1, 2, 4 and 6 from the clients' results.

use std::time::Duration;

use cluster_tests::chaos::{Outage, Report, Rng, WarmWindow};
use cluster_tests::{Load, Node, NodeOptions, Record, Sandbox, Targets, example, outage};
use futures_util::future::join_all;
use serde_json::json;
use tokio::time::Instant;

use crate::print;

/// How long after a restart until only instances are left, and until every node knows the warm ones.
const CLEANED: Duration = Duration::from_secs(30);

/// Nodes that run functions. One, two or all nodes are killed at a time.
const WORKERS: usize = 3;

/// A function under load.
struct Subject {
    id: &'static str,
    is_idempotent: bool,
    load: Load,
}

/// One run.
struct Run {
    sandbox: Sandbox,
    has_engine: bool,
    subjects: Vec<Subject>,
    outages: Vec<Outage>,
    windows: Vec<WarmWindow>,
    report: Report,
    rng: Rng,
}

/// Starts four nodes, and kills and restarts them for `duration`.
pub(crate) async fn run(seed: u64, duration: Duration) -> Report {
    let mut run = Run::start(seed).await;
    let end = Instant::now() + duration;
    while Instant::now() < end {
        run.round().await;
    }
    run.finish().await
}

impl Run {
    async fn start(seed: u64) -> Self {
        let has_engine = std::env::var_os("HEARTH_TEST_DOCKER").is_some();
        // The fourth node runs no functions, so it forwards all its calls, and a kill can interrupt them.
        let front = NodeOptions {
            is_process_denied: true,
            docker_host: Some("unix:///nonexistent/docker.sock".to_owned()),
            ..NodeOptions::default()
        };
        let builder = Sandbox::builder().nodes(WORKERS).node(front);
        let sandbox = if has_engine {
            builder.containers()
        } else {
            builder
        }
        .start()
        .await;
        // More slots than there are clients: while one instance is running, no call needs a cold start.
        let mut records = vec![
            (Record::process("plain", "sleep").concurrency(64), false),
            (
                Record::process("idempotent", "sleep")
                    .concurrency(64)
                    .idempotent(),
                true,
            ),
        ];
        if has_engine {
            // An adopted container accepts calls after this timeout has passed.
            records.push((
                Record::container("contained", "sleep")
                    .concurrency(64)
                    .timeout_ms(1_000),
                false,
            ));
        }
        let mut subjects = Vec::new();
        for (record, is_idempotent) in records {
            sandbox.register_warm(&record, json!({ "ms": 1 })).await;
            let id = ["plain", "idempotent", "contained"][subjects.len()];
            let targets = Targets::Each(sandbox.nodes());
            let load = Load::start(targets, 8, id, |number| json!({ "ms": 5 + number % 40 }));
            subjects.push(Subject {
                id,
                is_idempotent,
                load,
            });
        }
        Self {
            sandbox,
            has_engine,
            subjects,
            outages: Vec::new(),
            windows: Vec::new(),
            report: Report::new(seed),
            rng: Rng::new(seed),
        }
    }

    /// Kills some nodes, restarts them, and checks the cluster.
    async fn round(&mut self) {
        let calm = self
            .rng
            .between(Duration::from_millis(500), Duration::from_secs(3));
        if let Some(warm_since) = self.wait_warm().await {
            outage(calm).await;
            self.windows.push(WarmWindow {
                begun: warm_since,
                ended: Instant::now(),
            });
        }
        let down = self.kill_nodes().await;
        let length = self
            .rng
            .between(Duration::from_millis(100), Duration::from_secs(4));
        outage(length).await;
        for node in &down {
            node.restart();
        }
        let count = self.sandbox.nodes().len();
        let ready = join_all(down.iter().map(|node| is_back(node, count))).await;
        let now = Instant::now();
        for (node, is_ready) in down.iter().zip(ready) {
            if is_ready {
                self.end_outages(node, now);
            } else {
                self.report.breaks(
                    1,
                    format!("{} did not come back:\n{}", node.name(), node.log_tail(30)),
                );
            }
        }
        self.check_all_answer().await;
        self.check_no_orphans().await;
        self.classify_calls();
    }

    async fn kill_nodes(&mut self) -> Vec<Node> {
        let nodes = self.sandbox.nodes();
        let first = self.rng.below(nodes.len());
        let (action, count) = match self.rng.below(20) {
            0..=11 => ("kill -9 of one node", 1),
            12..=14 => ("kill -9 of two nodes", 2),
            15 => ("kill -9 of all nodes", nodes.len()),
            _ => ("SIGTERM to one node", 1),
        };
        self.report.acted(action);
        let down: Vec<_> = (0..count)
            .map(|step| nodes[(first + step) % nodes.len()].clone())
            .collect();
        let begun = Instant::now();
        self.outages.extend(down.iter().map(|node| Outage {
            node: node.name().to_owned(),
            begun,
            ended: None,
        }));
        for node in &down {
            if action.starts_with("SIGTERM") {
                node.term();
                let status = node.exited(Duration::from_secs(40)).await;
                if !status.success() {
                    self.report
                        .breaks(4, format!("{} did not drain well: {status}", node.name()));
                }
            } else {
                node.kill9();
            }
        }
        down
    }

    fn end_outages(&mut self, node: &Node, now: Instant) {
        let open = self
            .outages
            .iter_mut()
            .filter(|outage| outage.node == node.name());
        open.filter(|outage| outage.ended.is_none())
            .for_each(|outage| outage.ended = Some(now));
    }

    /// Waits until every node would route every function to a warm slot; returns that time, or `None` on a timeout.
    async fn wait_warm(&mut self) -> Option<Instant> {
        let give_up = Instant::now() + CLEANED;
        loop {
            let mut missing = Vec::new();
            for node in self.sandbox.nodes() {
                for subject in &self.subjects {
                    let route = node.route(subject.id).await;
                    if !route
                        .as_ref()
                        .is_ok_and(|route| matches!(route.choice.as_str(), "local" | "peer"))
                    {
                        missing.push(format!("{} for {}: {route:?}", node.name(), subject.id));
                    }
                }
            }
            if missing.is_empty() {
                return Some(Instant::now());
            }
            if Instant::now() > give_up {
                self.report.breaks(
                    2,
                    format!("nodes do not know of a free warm slot: {missing:?}"),
                );
                return None;
            }
            outage(Duration::from_millis(100)).await;
        }
    }

    /// Guarantee 1: each node answers calls of each function, whichever node was just killed.
    async fn check_all_answer(&mut self) {
        for node in self.sandbox.nodes() {
            for subject in &self.subjects {
                let answer = node.try_invoke(subject.id, json!({ "ms": 1 })).await;
                if !answer.as_ref().is_ok_and(cluster_tests::Answer::is_ok) {
                    self.report
                        .breaks(1, format!("{} for {}: {answer:?}", node.name(), subject.id));
                }
            }
        }
    }

    /// Guarantee 6: all processes and containers belong to instances.
    async fn check_no_orphans(&mut self) {
        let give_up = Instant::now() + CLEANED;
        loop {
            let instances = join_all(self.sandbox.nodes().iter().map(Node::instance_ids)).await;
            let instances = instances.into_iter().flatten().flatten().count();
            // Excludes guards and processes in containers, which have other command lines.
            let command = format!(" {}", example("sleep"));
            let mut left = self.sandbox.processes_left();
            left.retain(|process| {
                process.ends_with(&command) && !process.contains("instance-guard")
            });
            if self.has_engine {
                let containers = self.sandbox.containers_now().await;
                left.extend(
                    containers
                        .into_iter()
                        .map(|container| format!("{container:?}")),
                );
            }
            if left.len() == instances {
                return;
            }
            if Instant::now() > give_up {
                self.report.orphans += left.len().abs_diff(instances);
                self.report
                    .breaks(6, format!("{instances} instances, but {left:#?}"));
                return;
            }
            outage(Duration::from_millis(200)).await;
        }
    }

    fn classify_calls(&mut self) {
        for subject in &self.subjects {
            let calls = subject.load.take();
            self.report
                .add(&calls, subject.is_idempotent, &self.outages, &self.windows);
        }
        // Calls end within their deadline of one minute, so older outages and windows cannot affect later calls.
        let Some(old) = Instant::now().checked_sub(Duration::from_mins(2)) else {
            return;
        };
        self.outages
            .retain(|outage| outage.ended.is_none_or(|ended| ended > old));
        self.windows.retain(|window| window.ended > old);
    }

    /// Stops the load, stops the nodes with SIGTERM, and checks for leftovers.
    async fn finish(mut self) -> Report {
        for subject in std::mem::take(&mut self.subjects) {
            let calls = subject.load.stop().await;
            self.report
                .add(&calls, subject.is_idempotent, &self.outages, &self.windows);
        }
        for node in self.sandbox.nodes() {
            node.term();
        }
        for node in self.sandbox.nodes() {
            node.exited(Duration::from_secs(40)).await;
        }
        let give_up = Instant::now() + Duration::from_secs(5);
        loop {
            let mut left = self.sandbox.processes_left();
            if self.has_engine {
                let containers = self.sandbox.containers_now().await;
                left.extend(
                    containers
                        .into_iter()
                        .map(|container| format!("{container:?}")),
                );
            }
            if left.is_empty() {
                break;
            }
            if Instant::now() > give_up {
                self.report.orphans += left.len();
                self.report
                    .breaks(6, format!("left after all nodes had stopped: {left:#?}"));
                break;
            }
            outage(Duration::from_millis(100)).await;
        }
        if !self.report.all_promises_held() {
            self.sandbox.preserve_logs();
            let dir = self.sandbox.dir().display();
            print(&format!("all logs and data are kept in {dir}\n"));
        }
        self.report
    }
}

/// Waits until a node is ready and knows all others: a ready node may not know its peers yet, and one that runs no functions
/// could not forward a call.
async fn is_back(node: &Node, count: usize) -> bool {
    let give_up = Instant::now() + Duration::from_secs(30);
    while !node.is_ready().await || node.alive().await.len() < count {
        if Instant::now() > give_up || !node.is_running() {
            return false;
        }
        outage(Duration::from_millis(20)).await;
    }
    true
}
