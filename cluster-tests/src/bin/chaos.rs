//! Kills nodes for some minutes while clients call, and checks guarantees 1, 2, 4 and 6 from the clients' results. Then runs the
//! scenarios of `cluster_tests::history`, which check guarantee 3, and those of `cluster_tests::workflows` and `cluster_tests::life`.
//!
//! The seed determines the faults, their nodes and their times, but not how the machine schedules processes.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use cluster_tests::chaos::{Outage, Report, Rng, WarmWindow};
use cluster_tests::history::{self, Ledger, Scenario, Size, scenario};
use cluster_tests::life::{self, Plan};
use cluster_tests::workflows;
use cluster_tests::{Load, Node, NodeOptions, Record, Sandbox, Targets, example, outage};
use futures_util::future::join_all;
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

const USAGE: &str = "chaos [--minutes N] [--scenarios all|NAME,...] [--events N] [--parallel N] [--workflows N] [--life N] [--seed N] [--report FILE]
chaos --actions FILE
chaos --judge FILE

--minutes N    starts four nodes on one etcd, kills them for N minutes under load, and reports.
               Uses containers too if HEARTH_TEST_DOCKER names an engine.
--scenarios X  emits 10,000 events in each scenario while nodes, stores, links, disks or functions
               fail, and reports whether each was delivered or is a dead letter, and whether a job with
               one attempt ran twice or failed without having run. Clients call functions meanwhile.
               Needs root, and for etcd-full-disk an engine.
--events N     emits at least N events in all scenarios together, instead of 10,000 in each.
--parallel N   runs N scenarios at a time.
--report FILE  writes the report of the scenarios to this Markdown file, and its plot beside it.
               The default is target/chaos/chaos.md.
--workflows N  runs N workflows while nodes and etcd's leader are killed,
               paused and cut off, and reports whether each has the right
               result and repeated no acknowledged step. Needs root.
--life N       runs an application on three machines for N minutes, while users deploy, operators
               drain, remove and restore, and machines are killed, paused, cut off or get a wrong
               clock. Needs root.
--actions FILE runs that scenario with these actions, as a failed run prints them.
--seed N       repeats the decisions of an earlier run.
--judge FILE   evaluates the record of an earlier run, and starts nothing.

Without options it runs 5 minutes, all scenarios, 2,000 workflows and 3 minutes of life.
Exits with 1 if a guarantee was broken.
";

/// How long after a restart until only instances are left, and until every node knows the warm ones.
const CLEANED: Duration = Duration::from_secs(30);

/// The most events of a run. The checker needs about 1 kB of memory for each event of a scenario.
const EVENTS_MAX: usize = 10_000_000;

/// The most workflows of a run, all of which the store keeps.
const WORKFLOWS_MAX: usize = 10_000;

/// The work that must still wait at the end of the scenario `life` does so for an hour.
const LIFE_MINUTES_MAX: usize = 30;

/// The most scenarios at a time. Each has three nodes and a store.
const PARALLEL_MAX: usize = 16;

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

/// The command line options.
struct Options {
    minutes: Option<u64>,
    scenarios: Vec<Scenario>,
    events: Option<usize>,
    parallel: usize,
    workflows: Option<usize>,
    life: Option<Plan>,
    report: PathBuf,
    record: Option<PathBuf>,
    seed: u64,
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let Some(options) = arguments()? else {
        print(USAGE);
        return Ok(ExitCode::SUCCESS);
    };
    let seed = options.seed;
    if !options.scenarios.is_empty()
        && let Some(dir) = options.report.parent()
    {
        std::fs::create_dir_all(dir)
            .with_context(|| format!("--report: make {}", dir.display()))?;
    }
    let mut all_promises_held = true;
    if let Some(record) = &options.record {
        let report = evaluate(record)?;
        print(&report.to_string());
        all_promises_held &= report.all_promises_held();
    }
    if let Some(minutes) = options.minutes {
        print(&format!(
            "chaos for {minutes} minutes, seed {seed} (repeat with --seed {seed})\n"
        ));
        let mut run = Run::start(seed).await;
        let end = Instant::now() + Duration::from_secs(minutes * 60);
        while Instant::now() < end {
            run.round().await;
        }
        let report = run.finish().await;
        print(&report.to_string());
        all_promises_held &= report.all_promises_held();
    }
    if !options.scenarios.is_empty() {
        let begun = Instant::now();
        let report = run_scenarios(&options).await;
        print(&report.to_string());
        report.save(&options.report, &origin(&options, begun.elapsed()))?;
        print(&format!("the report is in {}\n", options.report.display()));
        all_promises_held &= report.all_promises_held();
    }
    if let Some(count) = options.workflows {
        print(&format!("{count} workflows, seed {seed}\n"));
        let program = std::env::current_exe()?.with_file_name("workflow");
        let program = program.to_str().context("the path is not UTF-8")?;
        let outcome = Box::pin(workflows::scenario::run(program, count, seed)).await;
        print(&outcome.to_string());
        all_promises_held &= outcome.findings.broken.is_empty();
    }
    if let Some(plan) = options.life {
        print(&format!("life, seed {seed}\n"));
        let programs = std::env::current_exe()?.with_file_name("");
        let outcome = Box::pin(life::run(plan, &programs)).await;
        print(&outcome.to_string());
        all_promises_held &= outcome.is_ok();
    }
    Ok(if all_promises_held {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Evaluates the record of an earlier run.
fn evaluate(record: &Path) -> anyhow::Result<history::Report> {
    let exists = record.is_file();
    anyhow::ensure!(exists, "--judge {}: no such file", record.display());
    let findings = Ledger::open(record).read().evaluate();
    let record_path = (!findings.broken.is_empty()).then(|| record.to_owned());
    let outcome = history::Outcome {
        name: "record",
        seed: 0,
        findings,
        took: Duration::ZERO,
        kept: record_path,
    };
    let mut report = history::Report::default();
    report.add("record", 0, Ok(outcome));
    Ok(report)
}

/// Runs the scenarios in their order, some at a time. One that panics is reported, and the next one runs.
async fn run_scenarios(options: &Options) -> history::Report {
    let (tasks, seed) = (TaskTracker::new(), options.seed);
    let permits = Arc::new(Semaphore::new(options.parallel));
    let sizes = Size::full(&options.scenarios, options.events);
    let mut runs = Vec::new();
    for (scenario, size) in options.scenarios.iter().copied().zip(sizes) {
        let permit = Arc::clone(&permits).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let name = scenario.name;
        print(&format!("{name}: {} events, seed {seed}\n", size.events));
        let run = tasks.spawn(async move {
            let outcome = history::run(&scenario, size, seed).await;
            print(&format!("{name}: {}\n", outcome.verdict()));
            drop(permit);
            outcome
        });
        runs.push((name, run));
    }
    let mut report = history::Report::default();
    for (name, run) in runs {
        report.add(name, seed, run.await.map_err(|error| error.to_string()));
    }
    report
}

/// Describes in Markdown where the scenarios ran, and the command that repeats them.
fn origin(options: &Options, took: Duration) -> String {
    let processors = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = processors
        .lines()
        .find(|line| line.starts_with("model name"));
    let model = model.and_then(|line| line.split_once(": "));
    let model = model.map_or("an unknown processor", |(_, model)| model);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let names: Vec<_> = options.scenarios.iter().map(|it| it.name).collect();
    let names = if scenario::ALL
        .iter()
        .map(|it| it.name)
        .eq(names.iter().copied())
    {
        "all".to_owned()
    } else {
        names.join(",")
    };
    let release = if cfg!(debug_assertions) {
        ""
    } else {
        "--release "
    };
    let events = options.events.map(|events| format!(" --events {events}"));
    format!(
        "Nodes, stores and clients shared {cores} cores of {model}. The scenarios ran {parallel} at a time, and took {} s:\n\n\
        ```sh\nmake chaos ARGS=\"{release}--scenarios {names}{} --parallel {parallel} --seed {}\"\n```",
        took.as_secs(),
        events.unwrap_or_default(),
        options.seed,
        parallel = options.parallel,
    )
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
        let Some(old) = Instant::now().checked_sub(Duration::from_secs(120)) else {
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

/// Parses the command line; `None` for `--help`.
fn arguments() -> anyhow::Result<Option<Options>> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH)?;
    let (mut minutes, mut scenarios, mut seed) = (None, None, now.as_secs());
    let (mut record, mut events, mut parallel) = (None, None, 1);
    let (mut workflows, mut life_minutes, mut life) = (None, None, None);
    let mut report = PathBuf::from("target/chaos/chaos.md");
    let mut arguments = std::env::args().skip(1);
    while let Some(flag) = arguments.next() {
        if flag == "--help" {
            return Ok(None);
        }
        let value = arguments
            .next()
            .with_context(|| format!("{flag} needs a value\n{USAGE}"))?;
        let number = || {
            let number = value.parse();
            number.with_context(|| format!("{flag} {value} is not a number"))
        };
        match flag.as_str() {
            "--minutes" => minutes = Some(number()?),
            "--seed" => seed = number()?,
            "--events" => events = Some(count(&flag, &value, EVENTS_MAX)?),
            "--parallel" => parallel = count(&flag, &value, PARALLEL_MAX)?,
            "--workflows" => workflows = Some(count(&flag, &value, WORKFLOWS_MAX)?),
            "--life" => life_minutes = Some(count(&flag, &value, LIFE_MINUTES_MAX)?),
            "--actions" => {
                let text = std::fs::read_to_string(&value)
                    .with_context(|| format!("--actions {value}"))?;
                life = Some(
                    text.parse()
                        .map_err(|why| anyhow::anyhow!("--actions {value}: {why}"))?,
                );
            }
            "--report" => {
                report = PathBuf::from(&value);
                let is_markdown = report.extension().is_some_and(|it| it == "md");
                anyhow::ensure!(
                    is_markdown,
                    "--report {value}: expected a file that ends with .md"
                );
            }
            "--judge" => record = Some(PathBuf::from(&value)),
            "--scenarios" => scenarios = Some(find_scenarios(&value)?),
            _ => bail!("unknown flag {flag}\n{USAGE}"),
        }
    }
    let has_life = life.is_some() || life_minutes.is_some();
    if minutes.is_none()
        && scenarios.is_none()
        && record.is_none()
        && workflows.is_none()
        && !has_life
    {
        life_minutes = Some(3);
        workflows = Some(workflows::scenario::WORKFLOWS);
        (minutes, scenarios) = (Some(5), Some(scenario::ALL.to_vec()));
    }
    let needs_scenarios = events.is_some() && scenarios.is_none();
    anyhow::ensure!(!needs_scenarios, "--events needs --scenarios");
    Ok(Some(Options {
        minutes,
        scenarios: scenarios.unwrap_or_default(),
        events,
        parallel,
        workflows,
        life: life.or_else(|| {
            Some(Plan::draw(
                seed,
                Duration::from_secs(life_minutes? as u64 * 60),
            ))
        }),
        report,
        record,
        seed,
    }))
}

/// Parses the value of a flag as a number from 1 to `max`.
fn count(flag: &str, value: &str, max: usize) -> anyhow::Result<usize> {
    let count = value.parse::<usize>().ok();
    let count = count.filter(|count| (1..=max).contains(count));
    count.with_context(|| format!("{flag} {value}: expected a number from 1 to {max}"))
}

/// Finds the scenarios with these names.
fn find_scenarios(names: &str) -> anyhow::Result<Vec<Scenario>> {
    if names == "all" {
        return Ok(scenario::ALL.to_vec());
    }
    let known = || -> Vec<_> { scenario::ALL.iter().map(|scenario| scenario.name).collect() };
    let find = |name: &str| {
        let scenario = scenario::named(name);
        scenario.with_context(|| format!("no scenario {name}; there are {}", known().join(", ")))
    };
    names.split(',').map(find).collect()
}

fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}
