//! In-process nodes that share an in-memory store, and an HTTP client for them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use config::Settings;
use providers::fake::FakeProvider;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use store::{FaultyStore, MemoryStore};
use tempfile::TempDir;
use test_servers::ports::Ports;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::link::{self, LinkState};
use super::runtime::{FakeRuntime, Instances};
use crate::telemetry::Metrics;
use crate::{Node, NodeHandle};

pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);
pub(super) const NODE_MEMORY_MB: u32 = 1024;

/// Tokio advances a paused clock to the next timer whenever it polls for I/O, even if a socket is ready. A timer with this
/// period bounds each jump, so it acts as the network latency, however busy the machine is.
const CLOCK_STEP: Duration = Duration::from_millis(5);

pub(super) struct Cluster {
    pub(super) instances: Instances,
    machines: [Machine; 3],
    links: watch::Sender<LinkState>,
    http: reqwest::Client,
    _resources: (JoinSet<()>, Ports, TempDir),
}

/// A node and the state that survives its restart.
struct Machine {
    settings: Settings,
    store: Arc<FaultyStore>,
    runtime: FakeRuntime,
    node: Option<NodeHandle>,
}

#[derive(Clone)]
pub(super) struct Client {
    http: reqwest::Client,
    pub(super) addresses: gateway::Addresses,
}

impl Cluster {
    /// Starts two nodes.
    pub(super) async fn start() -> Box<Self> {
        let mut cluster = Self::new(NODE_MEMORY_MB, false);
        cluster.start_node(0).await;
        cluster.start_node(1).await;
        cluster
    }

    /// Prepares three machines, whose nodes are not running. With `has_links`, the first two can lose each other.
    pub(super) fn new(memory_mb: u32, has_links: bool) -> Box<Self> {
        support::tls::install_provider();
        let mut tasks = JoinSet::new();
        tasks.spawn(async {
            loop {
                sleep(CLOCK_STEP).await;
            }
        });
        let dir = tempfile::tempdir().unwrap();
        let secret_file = dir.path().join("secret");
        std::fs::write(&secret_file, "0123456789abcdef".repeat(4)).unwrap();
        let ports = Ports::reserve();
        let address = || format!("127.0.0.1:{}", ports.take());
        let peer_ports = [(); 3].map(|()| ports.take());
        let links = watch::Sender::new(LinkState::Up);
        let mut peer_host = "127.0.0.1".to_owned();
        if has_links {
            peer_host = link::HOST.to_string();
            for port in &peer_ports[..2] {
                tasks.spawn(link::relay(*port, links.subscribe()));
            }
        }
        let seeds = [0, 1].map(|index| format!("{peer_host}:{}", peer_ports[index]));
        let records = Arc::new(MemoryStore::new());
        let instances = Instances::default();
        let machines = [0, 1, 2].map(|index| {
            let name = format!("n{index}");
            let flags = json!({
                "node.name": name,
                "node.labels": {"name": name},
                "node.data_dir": dir.path().join(&name),
                // Unrelated load on the machine must not affect placement.
                "node.processors": 10_000.0,
                "listen.functions": address(),
                "listen.events": address(),
                "listen.config": address(),
                "listen.peer": format!("127.0.0.1:{}", peer_ports[index]),
                "node.advertise": peer_host,
                "listen.inner_port": ports.take(),
                "cluster.seeds": seeds,
                "cluster.secret_file": secret_file,
                // Periodic work accounts for most of the test's CPU time.
                "cluster.gossip_interval": "400ms",
                "cluster.probe_interval": "1s",
                "cluster.secret_reload_interval": "1h",
                "secrets.dir": dir.path(),
                "queue.backend": "memory",
                "executor.memory_max": format!("{memory_mb}MiB"),
            });
            Machine {
                settings: Settings::load(None, &serde_json::from_value(flags).unwrap()).unwrap(),
                store: Arc::new(FaultyStore {
                    records: Arc::clone(&records),
                    ..FaultyStore::default()
                }),
                runtime: FakeRuntime::new(index, instances.clone()),
                node: None,
            }
        });
        let http = reqwest::Client::builder().no_proxy().timeout(TIMEOUT);
        Box::new(Self {
            instances,
            machines,
            links,
            http: http.build().unwrap(),
            _resources: (tasks, ports, dir),
        })
    }

    /// Starts a node, and waits until all running nodes know each other.
    pub(super) async fn start_node(&mut self, node: usize) {
        self.machines[node].start().await.unwrap();
        let nodes: Vec<_> = self
            .machines
            .iter()
            .filter_map(|machine| machine.node.as_ref())
            .collect();
        let has_joined =
            |node: &&NodeHandle| node.has_loaded_records() && node.live_peers() + 1 == nodes.len();
        support::testing::until("the nodes have joined", || nodes.iter().all(has_joined)).await;
    }

    /// Cuts a node off from its peer and the store, and ends its instances. To the others, it is gone.
    pub(super) async fn lose(&self, node: usize, links: LinkState) {
        self.links.send_replace(links);
        let machine = &self.machines[node];
        machine.store.is_down.store(true, Ordering::SeqCst);
        machine.runtime.power_off().await;
    }

    /// Sets `node.drain_timeout`, from the next start of the node.
    pub(super) fn set_drain_timeout(&mut self, node: usize, timeout: Option<Duration>) {
        self.machines[node].settings.node.drain_timeout = timeout;
    }

    /// The settings for the next start of a node.
    pub(super) fn settings_mut(&mut self, node: usize) -> &mut Settings {
        &mut self.machines[node].settings
    }

    /// The store that the nodes share.
    pub(super) fn records(&self) -> &MemoryStore {
        &self.machines[0].store.records
    }

    pub(super) fn set_store_down(&self, is_down: bool) {
        for machine in &self.machines {
            machine.store.is_down.store(is_down, Ordering::SeqCst);
        }
    }

    /// Lets a node run build steps, and returns their script.
    pub(super) fn enable_builds(&self, node: usize) -> FakeProvider {
        self.machines[node].runtime.enable_builds()
    }

    pub(super) fn handlers(&self, node: usize) -> &peer_requests::Handlers {
        &self.machines[node].node().running.control.handlers
    }

    pub(super) fn client(&self, node: usize) -> Client {
        Client {
            http: self.http.clone(),
            addresses: self.machines[node].node().addresses(),
        }
    }

    pub(super) fn invoker(&self, node: usize) -> actors::Invoker {
        self.machines[node].runtime.invoker()
    }

    pub(super) async fn restart(&mut self, node: usize) -> Result<()> {
        let machine = &mut self.machines[node];
        machine.node().keep_volumes_running();
        machine.stop().await;
        machine.start().await
    }

    /// Stops a node that has only this much of its 15 minutes left.
    pub(super) async fn stop_with_time_left(&mut self, node: usize, time_left: Duration) {
        let node = self.machines[node]
            .node
            .take()
            .expect("the node is running");
        node.running.control.output.disk().close().await;
        let work_deadline = tokio::time::Instant::now() + time_left;
        Box::pin(node.stop_after_calls(Some(work_deadline))).await;
    }

    pub(super) async fn stop(&mut self) {
        futures_util::future::join_all(self.machines.iter_mut().map(Machine::stop)).await;
    }
}

impl Machine {
    fn node(&self) -> &NodeHandle {
        self.node.as_ref().expect("the node is running")
    }

    async fn start(&mut self) -> Result<()> {
        let mut node = Node::new(self.settings.clone()).with_store(Arc::clone(&self.store) as _);
        node.container_runtime = Some(Arc::new(self.runtime.clone()));
        let node = Box::pin(node.start(&Metrics::disabled())).await?;
        self.runtime.attach(
            node.identity.generation(),
            node.running.control.invoker.clone(),
        );
        self.node = Some(node);
        Ok(())
    }

    async fn stop(&mut self) {
        if let Some(node) = self.node.take() {
            // The log store closes on its own thread, in real time. Close it first, so that the downtime does not depend on it.
            node.running.control.output.disk().close().await;
            let work_deadline = node.work_deadline();
            if let Some(until) = work_deadline {
                Box::pin(node.finish_jobs(until, |_| {})).await;
            }
            Box::pin(node.stop_after_calls(work_deadline)).await;
        }
    }
}

impl Client {
    /// Sends a request to the config API, and fails unless it succeeds.
    pub(super) async fn admin(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value> {
        let mut request = self.config(method, path);
        if let Some(body) = body {
            request = request.json(&body);
        }
        let response = request.send().await?;
        let status = response.status();
        let body = response.text().await?;
        ensure!(status.is_success(), "{path} returned {status}: {body}");
        Ok(serde_json::from_str(&body).unwrap_or_default())
    }

    pub(super) fn config(&self, method: Method, path: &str) -> RequestBuilder {
        let url = format!("http://{}/v1/{path}", self.addresses.config);
        self.http.request(method, url)
    }

    pub(super) fn visit(&self, host: &str, path: &str) -> RequestBuilder {
        let url = format!("http://{}{path}", self.addresses.events);
        self.http.get(url).header("host", host)
    }

    /// Queues a job for each payload.
    pub(super) async fn submit(
        &self,
        function: &str,
        payloads: &[Value],
    ) -> reqwest::Result<Response> {
        let url = format!("http://{}/invoke/batch", self.addresses.functions);
        let items: Vec<_> = payloads
            .iter()
            .map(|payload| json!({"payload": payload}))
            .collect();
        let body = json!({"function_name": function, "items": items});
        self.http.post(url).json(&body).send().await
    }

    pub(super) async fn get(&self, host: &str) -> reqwest::Result<Response> {
        self.visit(host, "/").send().await
    }

    pub(super) async fn invoke(&self, space: &str, function: &str) -> reqwest::Result<Response> {
        self.invoke_with(space, function, &json!({})).await
    }

    pub(super) async fn invoke_with(
        &self,
        space: &str,
        function: &str,
        payload: &Value,
    ) -> reqwest::Result<Response> {
        let url = format!("http://{}/invoke", self.addresses.functions);
        let body = json!({"space": space, "function_name": function, "payload": payload});
        self.http.post(url).json(&body).send().await
    }

    pub(super) async fn set_drained(&self, node: usize, is_drained: bool) -> Result<()> {
        let method = if is_drained {
            Method::PUT
        } else {
            Method::DELETE
        };
        let path = format!("cluster/nodes/n{node}/drain");
        self.admin(method, &path, None).await.map(drop)
    }

    /// Calls a temporary function that needs this much of a node's memory. Returns whether it ran. If it did not, the
    /// error must say what is missing.
    pub(super) async fn try_take_memory(
        &self,
        node: usize,
        space: &str,
        memory_mb: u32,
    ) -> Result<bool> {
        let function = json!({
            "functionId": "large",
            "type": "container",
            "provider": {"image": "app"},
            "placement": {"name": format!("n{node}")},
            "limits": {"memoryMb": memory_mb, "timeoutMs": 1000, "startTimeoutSeconds": 10},
        });
        let path = format!("spaces/{space}/functions");
        self.admin(Method::POST, &path, Some(function)).await?;
        let response = self.invoke(space, "large").await?;
        self.admin(Method::DELETE, &format!("{path}/large"), None)
            .await?;
        let status = response.status().as_u16();
        let body = response.text().await?;
        match status {
            200 => Ok(true),
            503 if body.contains("MiB of memory is missing") => Ok(false),
            _ => bail!("large function returned {status}: {body}"),
        }
    }
}
