//! Clusters of alert services in one process, with a paused clock.

use std::assert_matches;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use config::Keyring;
use peer_requests::Node;
use protocol::alert::AlertFilter;
use serde_json::Value;
use store::FaultyStore;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};
use url::Url;

use super::*;
use crate::message::mock;
use crate::transport::SEND_TIMEOUT;
use crate::{Body, SendError};

mod delivery;
mod groups;
mod muting;

const NOTHING: [&str; 0] = [];
const MINUTE: Duration = Duration::from_mins(1);

/// The nodes, their network and the receiving servers.
#[derive(Debug, Default)]
struct World {
    nodes: BTreeMap<&'static str, Arc<Alerts>>,
    /// The node that cannot reach its peers.
    partitioned: Option<&'static str>,
    /// The node that cannot reach any target.
    offline: Option<&'static str>,
    /// The host that never responds.
    hanging: Option<&'static str>,
    /// The hosts whose webhook was revoked.
    revoked: Vec<&'static str>,
    /// A text that makes every host reject a message.
    forbidden: Option<&'static str>,
    /// When each host last received a request.
    requested_at: BTreeMap<String, Instant>,
    requests: usize,
    findings: Vec<Finding>,
    check_runs: usize,
    /// What each host has received, as `STATUS SUBJECT`, `heartbeat` or the text of a chat message.
    received: BTreeMap<String, Vec<String>>,
}

/// One node's view of the world.
#[derive(Clone)]
struct Link {
    name: &'static str,
    world: Arc<Mutex<World>>,
}

impl std::fmt::Debug for Link {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

#[boxed_async]
impl peer_requests::Transport for Link {
    fn nodes(&self) -> Vec<Node> {
        let world = self.world.lock();
        let others = world.nodes.keys().filter(|name| **name != self.name);
        let peers = others.map(|&name| Node {
            id: name.parse().unwrap(),
            name: name.to_owned(),
            is_alive: ![Some(name), Some(self.name)].contains(&world.partitioned),
        });
        peers.collect()
    }

    async fn send(
        &self,
        peer: &NodeId,
        message: Bytes,
        _: Duration,
    ) -> Result<Bytes, peer_requests::Error> {
        sleep(Duration::from_millis(5)).await;
        let node = peer.to_string();
        let Some(alerts) = self.world.lock().nodes.get(peer.as_str()).cloned() else {
            return Err(peer_requests::Error::Down { node });
        };
        let handlers = Handlers::default();
        alerts.add_handlers(&handlers);
        let response = handlers.dispatch(message).await;
        response.map_err(|rejection| peer_requests::Error::Rejected { node, rejection })
    }
}

#[boxed_async]
impl Transport for Link {
    async fn send(&self, url: Url, body: Option<Body>) -> Result<(), SendError> {
        if self.world.lock().offline == Some(self.name) {
            return Err(SendError::NotSent("no route".to_owned()));
        }
        if self.world.lock().hanging == url.host_str() {
            sleep(SEND_TIMEOUT).await;
            return Err(SendError::Failed("no response".to_owned()));
        }
        self.world.lock().receive(&url, body)
    }
}

impl World {
    /// Responds like the service after which the host is named. Other hosts expect JSON.
    fn receive(&mut self, url: &Url, body: Option<Body>) -> Result<(), SendError> {
        let host = url.host_str().unwrap();
        self.requests += 1;
        let previous = self.requested_at.insert(host.to_owned(), Instant::now());
        if host == "google-chat" && previous.is_some_and(|at| at.elapsed() < MINUTE / 60) {
            return Err(SendError::Failed("429".to_owned()));
        }
        if self.revoked.contains(&host) {
            return Err(SendError::Failed("404".to_owned()));
        }
        let lines = match body {
            None => vec!["heartbeat".to_owned()],
            Some(Body::Json(body) | Body::Text(body)) => {
                if self.forbidden.is_some_and(|text| body.contains(text)) {
                    return Err(SendError::Rejected("forbidden".to_owned()));
                }
                match serde_json::from_value(host.into()) {
                    Ok(format) => vec![mock::receive(format, &body).map_err(SendError::Rejected)?],
                    Err(_) if host == "discord-slack" => {
                        let body: Value = serde_json::from_str(&body).unwrap();
                        vec![mock::text(&body["text"], 2_000).map_err(SendError::Rejected)?]
                    }
                    Err(_) => describe(&body),
                }
            }
        };
        self.received
            .entry(host.to_owned())
            .or_default()
            .extend(lines);
        Ok(())
    }
}

#[boxed_async]
impl Checks for Link {
    async fn run(&self) -> Findings {
        let mut world = self.world.lock();
        world.check_runs += 1;
        let mut report = Findings {
            checks: [
                "drains",
                "etcd_members",
                "nodes",
                "volume_nodes",
                "workloads",
            ]
            .map(str::to_owned)
            .into(),
            findings: world.findings.clone(),
        };
        world.nodes[self.name].add_findings(&mut report);
        report
    }
}

/// An error whose subject is also its text.
fn error(subject: &str) -> Finding {
    own_finding(subject.to_owned(), subject.to_owned(), String::new())
}

fn warning(subject: &str) -> Finding {
    Finding {
        severity: Severity::Warning,
        ..error(subject)
    }
}

fn describe(body: &str) -> Vec<String> {
    let body: Value = serde_json::from_str(body).unwrap();
    let alerts = body["alerts"].as_array().unwrap().iter();
    let lines = alerts.map(|alert| {
        let [status, subject] = ["status", "subject"].map(|field| alert[field].as_str());
        format!("{} {}", status.unwrap(), subject.unwrap_or("-"))
    });
    lines.collect()
}

fn paused_clock_ms() -> u64 {
    thread_local!(static START: Instant = Instant::now());
    1_800_000_000_000 + u64::try_from(START.with(Instant::elapsed).as_millis()).unwrap()
}

struct Cluster {
    world: Arc<Mutex<World>>,
    store: Arc<FaultyStore>,
    keyring: watch::Sender<Keyring>,
    dir: TempDir,
    tasks: BTreeMap<&'static str, AbortOnDropHandle<()>>,
    is_drill: bool,
}

impl Cluster {
    fn start(names: &[&'static str]) -> Self {
        let mut cluster = Self {
            world: Arc::default(),
            store: Arc::default(),
            keyring: watch::Sender::new(Keyring::with(&["a secret of these tests, long enough"])),
            dir: tempfile::tempdir().unwrap(),
            tasks: BTreeMap::new(),
            is_drill: false,
        };
        for name in names {
            cluster.restart(name);
        }
        cluster
    }

    /// A healthy node that has warmed up, with one target.
    async fn with_target(host: &str, format: AlertFormat) -> Self {
        let cluster = Self::start(&["n1"]);
        cluster.add(host, format).await;
        sleep(2 * MINUTE + MINUTE / 60).await;
        cluster
    }

    /// A cluster that has posted the problem `a` to the host `ops`.
    async fn firing(names: &[&'static str]) -> Self {
        let cluster = Self::start(names);
        cluster.add("ops", AlertFormat::Json).await;
        sleep(2 * MINUTE).await;
        cluster.set_problems(&["a"]);
        assert_eq!(cluster.receive("ops", MINUTE).await, ["firing a"]);
        cluster
    }

    fn restart(&mut self, name: &'static str) {
        let data_dir = self.dir.path().join(name);
        std::fs::create_dir_all(&data_dir).unwrap();
        let store: Arc<dyn Store> = Arc::clone(&self.store) as _;
        let vault = Vault::with_copy(
            Arc::clone(&store),
            "test",
            self.keyring.subscribe(),
            &data_dir,
        );
        let world = Arc::clone(&self.world);
        let link = Link { name, world };
        let alerts = Arc::new(Alerts::new(Args {
            cluster_id: "test".to_owned(),
            display_name: None,
            node_id: name.parse().unwrap(),
            node_name: name.to_owned(),
            data_dir,
            is_drill: self.is_drill,
            store,
            vault: vault.clone(),
            peers: Peers::new(Arc::new(link.clone())),
            transport: Arc::new(link.clone()),
            clock: paused_clock_ms,
        }));
        self.world.lock().nodes.insert(name, Arc::clone(&alerts));
        let task = TaskTracker::new().spawn(async move {
            tokio::join!(alerts.run(&link), vault.follow(CancellationToken::new()));
        });
        self.tasks.insert(name, AbortOnDropHandle::new(task));
    }

    fn kill(&mut self, name: &str) {
        self.tasks.remove(name);
        self.world.lock().nodes.remove(name);
    }

    fn node(&self, name: &str) -> Arc<Alerts> {
        Arc::clone(&self.world.lock().nodes[name])
    }

    /// The only node that has the sender's role.
    fn sender(&self) -> &'static str {
        let mut nodes = self.world.lock().nodes.clone();
        nodes.retain(|_, node| node.election.lock().role() == Role::Sender);
        assert_eq!(nodes.len(), 1);
        nodes.into_keys().next().unwrap()
    }

    async fn add(&self, host: &str, format: AlertFormat) {
        self.add_filtered(host, format, AlertFilter::default())
            .await;
    }

    async fn add_filtered(&self, host: &str, format: AlertFormat, filter: AlertFilter) {
        let new = NewAlertTarget {
            url: format!("https://{host}/"),
            name: Some(host.parse().unwrap()),
            format: Some(format),
            filter,
        };
        self.node("n1").add(new).await.unwrap();
    }

    async fn silence(&self, selector: Value, duration: Duration) -> SilenceId {
        let new = NewSilence {
            selector: serde_json::from_value(selector).unwrap(),
            duration_seconds: duration.as_secs(),
            reason: None,
        };
        let report = Findings {
            checks: Vec::new(),
            findings: self.world.lock().findings.clone(),
        };
        let added = self
            .node("n1")
            .add_silence(new, String::new(), &report)
            .await;
        added.unwrap().silence.id
    }

    fn set_findings(&self, findings: impl IntoIterator<Item = Finding>) {
        self.world.lock().findings = findings.into_iter().collect();
    }

    fn set_problems(&self, problems: &[&'static str]) {
        self.set_findings(problems.iter().copied().map(error));
    }

    /// Lets time pass, and then takes what a host has received.
    async fn receive(&self, host: &str, time: Duration) -> Vec<String> {
        sleep(time).await;
        self.world.lock().received.remove(host).unwrap_or_default()
    }
}

#[tokio::test(start_paused = true)]
async fn cluster_posts_each_change_once_within_a_minute() {
    let cluster = Cluster::firing(&["n1", "n2", "n3"]).await;
    cluster.world.lock().check_runs = 0;
    assert_eq!(cluster.receive("ops", 30 * MINUTE).await, NOTHING);
    assert!((89..=91).contains(&cluster.world.lock().check_runs));
    cluster.set_problems(&[]);
    assert_eq!(cluster.receive("ops", MINUTE).await, ["resolved a"]);
    assert_eq!(cluster.receive("ops", 120 * MINUTE).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn next_sender_neither_repeats_alerts_nor_loses_resolutions() {
    let mut cluster = Cluster::firing(&["n1", "n2", "n3"]).await;
    let first = cluster.sender();
    cluster.kill(first);
    cluster.set_problems(&["a", "b"]);
    assert_eq!(cluster.receive("ops", MINUTE).await, ["firing b"]);
    let second = cluster.sender();
    cluster.set_problems(&["b"]);
    assert_eq!(cluster.receive("ops", MINUTE).await, ["resolved a"]);
    cluster.restart(first);
    assert_eq!(cluster.receive("ops", 5 * MINUTE).await, NOTHING);
    assert_eq!(cluster.sender(), second);
}

#[tokio::test(start_paused = true)]
async fn restarted_node_sends_without_the_store() {
    let mut cluster = Cluster::firing(&["n1"]).await;
    cluster.store.is_down.store(true, Ordering::SeqCst);
    cluster.restart("n1");
    // The checks need a minute to notice the old problem again.
    cluster.set_problems(&["etcd"]);
    assert_eq!(cluster.receive("ops", MINUTE).await, ["firing etcd"]);
    cluster.set_problems(&["a", "etcd"]);
    assert_eq!(cluster.receive("ops", 5 * MINUTE).await, NOTHING);
    assert_eq!(cluster.node("n1").list().await.unwrap().len(), 1);
    cluster.restart("n1");
    cluster.set_problems(&["etcd"]);
    assert_eq!(cluster.receive("ops", 2 * MINUTE).await, ["resolved a"]);
}

#[tokio::test(start_paused = true)]
async fn peers_replace_a_partitioned_sender() {
    let cluster = Cluster::firing(&["n1", "n2", "n3"]).await;
    let isolated = Some(cluster.sender());
    cluster.world.lock().partitioned = isolated;
    cluster.world.lock().offline = isolated;
    cluster.set_problems(&["a", "b"]);
    assert_eq!(cluster.receive("ops", MINUTE).await, ["firing b"]);
    cluster.world.lock().partitioned = None;
    sleep(5 * MINUTE).await;
    cluster.sender();
    cluster.set_problems(&[]);
    let mut received = cluster.receive("ops", 5 * MINUTE).await;
    // The isolated node may also report that its own requests failed.
    received.retain(|line| line.ends_with(" a") || line.ends_with(" b"));
    received.sort();
    assert_eq!(received, ["resolved a", "resolved b"]);
}

#[tokio::test(start_paused = true)]
async fn peer_relays_for_a_sender_without_internet_access() {
    let cluster = Cluster::firing(&["n1", "n2", "n3"]).await;
    let sender = cluster.sender();
    cluster.world.lock().offline = Some(sender);
    cluster.set_problems(&[]);
    assert_eq!(cluster.receive("ops", MINUTE).await, ["resolved a"]);
}

#[tokio::test(start_paused = true)]
async fn hanging_target_is_a_finding_and_delays_no_other() {
    let cluster = Cluster::firing(&["n1", "n2"]).await;
    cluster.world.lock().hanging = Some("slow");
    cluster.add("slow", AlertFormat::Json).await;
    let received = cluster.receive("ops", 2 * MINUTE).await;
    assert_eq!(received, ["firing target/slow"]);
    for node in ["n1", "n2"] {
        let mut report = Findings::default();
        cluster.node(node).add_findings(&mut report);
        assert!(report.findings[0].problem.ends_with("no response"));
    }
    cluster.set_problems(&["a", "b"]);
    let received = cluster
        .receive("ops", 2 * ROUND_INTERVAL + MINUTE / 60)
        .await;
    assert_eq!(received, ["firing b"]);

    cluster.world.lock().hanging = None;
    let received = cluster.receive("slow", 2 * MINUTE).await;
    let expected = [
        "firing a",
        "firing target/slow",
        "firing b",
        "resolved target/slow",
    ];
    assert_eq!(received, expected);
}

#[tokio::test(start_paused = true)]
async fn failed_test_is_retried_until_the_target_recovers() {
    let cluster = Cluster::firing(&["n1"]).await;
    let node = cluster.node("n1");
    cluster.world.lock().offline = Some("n1");
    let status = node.test(&"ops".parse().unwrap()).await.unwrap();
    assert_eq!(status.error.as_deref(), Some("no route"));
    cluster.world.lock().offline = None;
    assert_eq!(cluster.receive("ops", 5 * MINUTE).await, ["test -"]);
    assert_eq!(node.list().await.unwrap()[0].error, None);
}

#[tokio::test(start_paused = true)]
async fn heartbeat_is_sent_every_minute_and_carries_no_alerts() {
    let cluster = Cluster::firing(&["n1", "n2", "n3"]).await;
    cluster.add("beat", AlertFormat::Heartbeat).await;
    cluster.receive("beat", MINUTE / 2).await;
    assert_eq!(
        cluster.receive("beat", 10 * MINUTE).await,
        ["heartbeat"; 10]
    );
}

#[tokio::test(start_paused = true)]
async fn drill_sends_nothing() {
    let mut cluster = Cluster::firing(&["n1"]).await;
    cluster.is_drill = true;
    cluster.restart("n1");
    cluster.add("beat", AlertFormat::Heartbeat).await;
    cluster.set_problems(&["b"]);
    let test = cluster.node("n1").test(&"ops".parse().unwrap()).await;
    assert_matches!(test, Err(Error::Drill));
    sleep(10 * MINUTE).await;
    assert_eq!(cluster.world.lock().received, BTreeMap::new());
}

#[tokio::test(start_paused = true)]
async fn node_without_targets_runs_no_checks_and_keeps_no_file() {
    let cluster = Cluster::firing(&["n1"]).await;
    let file = cluster.dir.path().join("n1/alerts.snapshot");
    assert!(!std::fs::read_to_string(&file).unwrap().contains("https"));
    let name = "ops".parse().unwrap();
    cluster.node("n1").remove(&name).await.unwrap();
    sleep(MINUTE / 60).await;
    cluster.world.lock().check_runs = 0;
    sleep(10 * MINUTE).await;
    assert_eq!(cluster.world.lock().check_runs, 0);
    assert!(!file.exists());
}
