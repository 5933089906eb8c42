//! Runs one scenario: starts a cluster, functions and writers, injects faults, and evaluates the record once no delivery is
//! queued.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::callers::{Callers, FUNCTIONS};
use super::faults::{FaultInjector, SESSION};
use super::jobs::SLOTS;
use super::scenario::{Backend, Fault, Scenario};
use super::subscriber::{Behaviour, DEADLINE, Subscriber};
use super::writers::Writers;
use super::{Broken, Findings, Ledger, Line, Size, lost, senders};
use crate::chaos::Rng;
use crate::disk::Disk;
use crate::heavy_load::HeavyLoad;
use crate::namespace::Network;
use crate::node::{Node, NodeOptions};
use crate::ports::Ports;
use crate::record::Record;
use crate::sandbox::Sandbox;
use crate::wait::{eventually, outage};

const NODES: u8 = 3;

/// How long the nodes may take, after the last delivery, until an audit finds that their books balance.
const AUDITED: Duration = Duration::from_secs(30);

/// How long a node may take to list executions after an outage of the store.
const LISTED: Duration = Duration::from_mins(1);

/// The size of the disks that are filled: enough for the queue's reserve, two of its files and the node's other data.
const DISK_MEBIBYTES: u32 = 64;

/// Disks and the limit of dead letters get a further MiB for this many events, of which a tenth become dead letters.
const EVENTS_PER_MEBIBYTE: usize = 4_096;

/// The default timeout of sessions and leases.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The outcome of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The scenario.
    pub name: &'static str,
    /// The seed that reproduces the run's random decisions.
    pub seed: u64,
    /// The results of checking the record.
    pub findings: Findings,
    /// The duration of the run.
    pub took: Duration,
    /// The directory with the record, all logs and data, if a guarantee was violated.
    pub kept: Option<PathBuf>,
}

/// Runs a scenario. The seed determines the reactions of functions and the faults, but not the scheduling of the machine.
///
/// # Panics
/// When the cluster does not start, or does not recover.
pub async fn run(scenario: &Scenario, size: Size, seed: u64) -> Outcome {
    let begun = Instant::now();
    let mut run = Box::pin(Run::start(scenario, size, seed)).await;
    let nodes = run.scene.sandbox.nodes();
    let ledger = Arc::clone(&run.scene.ledger);
    let writers = Writers::new(nodes, ledger, size);
    let mut rng = Rng::new(seed);
    let faults = run
        .scene
        .hurt(scenario.fault, size.rounds, &writers, &mut rng);
    let grouped = Box::pin(senders::send_jobs(&writers, size.grouped_jobs));
    let ((), (), faults) = tokio::join!(writers.write(), grouped, faults);
    if let Some(callers) = run.scene.callers.take() {
        callers.stop().await;
    }
    let heavy_history = match run.scene.heavy_load.take() {
        Some(load) => Some(load.stop(faults).await),
        None => None,
    };
    let mut findings = run.settle(size.settled).await;
    if let Some(history) = heavy_history {
        history.save(run.scene.sandbox.dir());
        findings.add_heavy_load(history.evaluate());
    }
    let drifts = run.drifts().await;
    findings.broken.extend(drifts);
    if scenario.fault == Fault::FullDisk {
        run.assert_writes_failed();
    }
    let kept = (!findings.broken.is_empty()).then(|| run.preserve_logs());
    Outcome {
        name: scenario.name,
        seed,
        findings,
        took: begun.elapsed(),
        kept,
    }
}

/// A running scenario.
struct Run {
    scene: FaultInjector,
    fault: Fault,
    /// The timeout of sessions and leases.
    timeout: Duration,
    has_jobs: bool,
    _subscribers: Vec<Subscriber>,
}

impl Run {
    async fn start(scenario: &Scenario, size: Size, seed: u64) -> Self {
        let has_jobs = size.has_jobs;
        let more_mebibytes =
            u32::try_from(size.events / EVENTS_PER_MEBIBYTE).expect("events fit into memory");
        // The default limits, or more: excess dead letters would make the nodes reject events.
        let dead_len_max = size.events.max(100_000).to_string();
        let dead_bytes_max = format!("{}MiB", 256 + more_mebibytes);
        let mut builder = Sandbox::builder()
            .env("HEARTH_QUEUE__BACKEND", scenario.backend.setting())
            .env("HEARTH_QUEUE__AUDIT_INTERVAL", "1s")
            // The default is five minutes, too long for a test.
            .env("HEARTH_QUEUE__RETRY_BACKOFF_MAX", "2s")
            .env("HEARTH_QUEUE__DEAD_LEN_MAX", &dead_len_max)
            .env("HEARTH_QUEUE__DEAD_BYTES_MAX", &dead_bytes_max)
            .env("HEARTH_HTTP__EJECTION", "1s");
        if size.grouped_jobs > 0 {
            // Their records must not displace those of the failed jobs with one attempt.
            let kept_len_max = (10_000 + size.grouped_jobs).to_string();
            builder = builder.env("HEARTH_EXECUTIONS__KEEP_LEN_MAX", &kept_len_max);
        }
        if scenario.fault == Fault::OneFullDisk {
            // A native container needs the node's disk to start, unless it is a spare.
            builder = builder
                .containers()
                .env("HEARTH_CONTAINERS__RUNTIME", "native")
                .env("HEARTH_CONTAINERS__SPARE_SANDBOXES", "0")
                .env("HEARTH_CONTAINERS__SPARE_CONTAINERS_MAX", "0");
        }
        // Short only in these scenarios: in others a slow machine would end sessions, and repeat deliveries without a fault.
        let mut timeout = DEFAULT_TIMEOUT;
        if matches!(scenario.fault, Fault::Stop | Fault::Cut | Fault::KillStore) {
            timeout = SESSION;
            let session = format!("{}s", SESSION.as_secs());
            builder = builder
                .env("HEARTH_QUEUE__SESSION_TIMEOUT", &session)
                .env("HEARTH_QUEUE__JETSTREAM__SESSION_TIMEOUT", &session)
                .env("HEARTH_QUEUE__LEASE_TIMEOUT", &session);
        }
        if scenario.fault == Fault::Replicas {
            builder = builder.nats_trio();
        } else if scenario.backend == Backend::JetStream {
            builder = builder.nats();
        }
        let mut network = None;
        let mut host = Ipv4Addr::LOCALHOST;
        if matches!(
            scenario.fault,
            Fault::Cut | Fault::OneWay | Fault::LostMachine
        ) {
            let ports = Ports::reserve();
            let created = Network::create(ports.number(), NODES);
            host = created.test_address();
            let etcd_host = created.root_address().to_string();
            builder = builder.auth_required().etcd_on(&etcd_host, ports);
            network = Some(created);
        }
        let mut disks = Vec::new();
        for place in 0..NODES {
            let mut options = NodeOptions {
                place: network.as_ref().map(|network| network.place(place)),
                ..NodeOptions::default()
            };
            if matches!(scenario.fault, Fault::FullDisk | Fault::OneFullDisk) {
                let disk = Disk::mount(DISK_MEBIBYTES + more_mebibytes);
                options.data_dir = Some(disk.dir().join("data"));
                disks.push(disk);
            }
            builder = builder.node(options);
        }
        let sandbox = builder.start().await;
        let ledger = Arc::new(Ledger::open(&sandbox.dir().join("history")));
        let mut subscribers = Vec::new();
        let mut behaviours = vec![Behaviour::Steady, scenario.behaviour];
        behaviours.extend(has_jobs.then_some(Behaviour::Once));
        behaviours.extend((size.grouped_jobs > 0).then_some(Behaviour::Ordered));
        for behaviour in behaviours {
            let subscriber =
                Subscriber::start(host.into(), behaviour, seed, Arc::clone(&ledger)).await;
            subscribe(&sandbox, &subscriber, behaviour).await;
            subscribers.push(subscriber);
        }
        let mut callers = None;
        if size.has_calls || scenario.fault.is_lasting() {
            callers = Some(Box::pin(start_callers(&sandbox, scenario.fault, &ledger)).await);
        }
        let mut heavy_load = None;
        if callers.is_some() || scenario.fault == Fault::Drain {
            let load = HeavyLoad::register_and_start(&sandbox, size.heavy_load);
            heavy_load = Some(Box::pin(load).await);
        }
        let scene = FaultInjector {
            sandbox,
            backend: scenario.backend,
            network,
            disks,
            ledger,
            callers,
            heavy_load,
        };
        Self {
            scene,
            fault: scenario.fault,
            timeout,
            has_jobs,
            _subscribers: subscribers,
        }
    }

    /// Waits until no delivery is queued and no event is missing, or until the timeout, and evaluates the record.
    async fn settle(&self, bound: Duration) -> Findings {
        let nodes = self.remaining_nodes();
        let give_up = Instant::now() + bound;
        loop {
            let begun = Instant::now();
            let waiting = nodes
                .iter()
                .map(|node| node.metric("gateway_events_backlog", ""));
            let waits = join_all(waiting).await.iter().sum::<f64>() > 0.0;
            let is_late = Instant::now() > give_up;
            if !waits || is_late {
                let mut end = dead_letters(&nodes, self.scene.backend).await;
                if self.has_jobs {
                    end.extend(failed_executions(&nodes[0]).await);
                }
                for node in self.scene.sandbox.nodes() {
                    end.extend(lost::troubles(&node.log(), self.timeout));
                }
                let findings = evaluate(Arc::clone(&self.scene.ledger), end.clone()).await;
                if is_late || findings.count(Broken::Lost) == 0 {
                    end.iter().for_each(|line| self.scene.ledger.note(line));
                    return findings;
                }
            }
            // A large record takes seconds, and the nodes need the processor.
            outage(begun.elapsed().max(Duration::from_millis(200))).await;
        }
    }

    /// The nodes without a lost machine. All others must respond.
    fn remaining_nodes(&self) -> Vec<Node> {
        let mut nodes = self.scene.sandbox.nodes();
        if self.fault == Fault::LostMachine {
            nodes.retain(Node::is_running);
        }
        nodes
    }

    /// Finds nodes whose books do not balance after all deliveries.
    async fn drifts(&self) -> Vec<(Broken, String)> {
        let nodes = self.remaining_nodes();
        let drifts = nodes.iter().map(async |node| {
            let done = || node.metric("hearth_queue_audits_total", "done");
            let before = done().await;
            let give_up = Instant::now() + AUDITED;
            loop {
                let is_late = Instant::now() > give_up;
                // Two audits, as the first may have started before the last delivery ended.
                if done().await >= before + 2.0 || is_late {
                    let drift = node.metric("hearth_queue_drift", "").await;
                    if drift == 0.0 && !is_late {
                        return None;
                    }
                    if is_late {
                        let found = format!("{drift} deliveries of node {}", node.name());
                        return Some((Broken::Drift, found));
                    }
                }
                outage(Duration::from_millis(200)).await;
            }
        });
        join_all(drifts).await.into_iter().flatten().collect()
    }

    /// Checks that writes really failed, and the disks were not only nearly full.
    fn assert_writes_failed(&self) {
        let nodes = self.scene.sandbox.nodes();
        let has_failed = |node: &Node| node.log().contains("No space left on device");
        assert!(nodes.iter().any(has_failed), "no write of a node failed");
    }

    /// Keeps the directory with the record and all logs.
    fn preserve_logs(&mut self) -> PathBuf {
        self.scene.sandbox.preserve_logs();
        self.scene.sandbox.dir().to_owned()
    }
}

/// Evaluates the record with further lines, on a thread that serves no function.
async fn evaluate(ledger: Arc<Ledger>, further: Vec<Line>) -> Findings {
    let findings = tokio::task::spawn_blocking(move || {
        let mut history = ledger.read();
        for line in further {
            history.add(line);
        }
        history.evaluate()
    });
    findings.await.expect("the record is valid")
}

/// Starts an instance of each function, and then the clients that call them.
async fn start_callers(sandbox: &Sandbox, fault: Fault, ledger: &Arc<Ledger>) -> Callers {
    for id in FUNCTIONS {
        let record = match fault {
            Fault::OneFullDisk => Record::container(id, "sleep"),
            _ => Record::process(id, "sleep"),
        };
        let record = record.concurrency(64);
        sandbox.register_warm(&record, json!({ "ms": 1 })).await;
    }
    let callers = Callers::start(sandbox.nodes(), Arc::clone(ledger));
    callers.wait_recovered().await;
    callers
}

/// Registers the webhook as a function, and subscribes it to its events.
pub(super) async fn subscribe(sandbox: &Sandbox, subscriber: &Subscriber, behaviour: Behaviour) {
    let url = format!("http://{}/", subscriber.address);
    let record = Record::http(behaviour.name(), &url);
    let record = match behaviour {
        Behaviour::Moody => {
            record.timeout_ms(DEADLINE.as_millis().try_into().expect("a few seconds"))
        }
        Behaviour::Steady | Behaviour::Picky => record,
        // The timeout is longer than any pause of a node.
        Behaviour::Once => record
            .concurrency(u32::from(SLOTS))
            .timeout_ms(30_000)
            .delivery("attempts", json!(1)),
        Behaviour::Ordered => record
            .timeout_ms(30_000)
            .delivery("concurrentPerGroup", json!(1)),
    };
    sandbox.register(&record).await;
    let event = match behaviour {
        Behaviour::Steady | Behaviour::Picky | Behaviour::Moody => "tick",
        Behaviour::Once => "job",
        Behaviour::Ordered => behaviour.name(),
    };
    let subscription = json!({ "event": event, "functionId": behaviour.name() });
    sandbox.subscribe(&subscription).await;
}

/// Reads all dead letters as lines of the record. Only the embedded backend has separate ones on each node.
async fn dead_letters(nodes: &[Node], backend: Backend) -> Vec<Line> {
    let nodes_to_list = match backend {
        Backend::Embedded => nodes,
        Backend::Etcd | Backend::JetStream => &nodes[..1],
    };
    let letters = join_all(nodes_to_list.iter().map(Node::dead_letters)).await;
    let lines = letters.iter().flatten().map(|letter| {
        let subscriber = text(letter, "functionId");
        let id = text(letter, "eventId");
        if subscriber == Behaviour::Once.name() {
            let code = text(letter, "code");
            return Line::Failed { id, code };
        }
        Line::Dead {
            subscriber,
            id,
            delivery: text(letter, "id"),
        }
    });
    lines.collect()
}

/// Reads the executions with one attempt that failed or expired as lines of the record.
async fn failed_executions(node: &Node) -> Vec<Line> {
    let first_page = "/v1/spaces/default/executions?limit=1000";
    let mut path = first_page.to_owned();
    let mut lines = Vec::new();
    loop {
        let page = eventually("executions are listed", LISTED, || async {
            let page = node.config(Method::GET, &path, None).await;
            match page.status {
                200 => Ok(page.json()),
                _ => Err(format!("{page:?}")),
            }
        })
        .await;
        for execution in page["executions"].as_array().expect("a page has a list") {
            if execution["functionId"] == Behaviour::Once.name()
                && let Some(status @ ("failed" | "expired")) = execution["status"].as_str()
            {
                let code = execution["error"]["code"].as_str().unwrap_or(status);
                lines.push(Line::Failed {
                    id: text(execution, "id"),
                    code: code.to_owned(),
                });
            }
        }
        match page["next"].as_str() {
            Some(next) => path = format!("{first_page}&after={next}"),
            None => return lines,
        }
    }
}

fn text(record: &Value, field: &str) -> String {
    let text = record[field].as_str();
    text.unwrap_or_else(|| panic!("no {field} in {record}"))
        .to_owned()
}
