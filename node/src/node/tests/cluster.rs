//! Two in-process nodes that share an in-memory store, and an HTTP client for them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use config::store::MemoryStore;
use config::{Settings, Store};
use reqwest::{Method, Response};
use serde_json::{Value, json};
use tempfile::TempDir;
use test_servers::ports::Ports;
use tokio::task::JoinSet;
use tokio::time::sleep;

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
    machines: [Machine; 2],
    http: reqwest::Client,
    _resources: (JoinSet<()>, Ports, TempDir),
}

/// A node and the state that survives its restart.
struct Machine {
    settings: Settings,
    store: Arc<dyn Store>,
    runtime: FakeRuntime,
    node: Option<NodeHandle>,
}

pub(super) struct Client {
    http: reqwest::Client,
    addresses: gateway::Addresses,
}

impl Cluster {
    pub(super) async fn start() -> Box<Self> {
        let _ = rustls::crypto::ring::default_provider().install_default();
        let mut ticker = JoinSet::new();
        ticker.spawn(async {
            loop {
                sleep(CLOCK_STEP).await;
            }
        });
        let dir = tempfile::tempdir().unwrap();
        let secret_file = dir.path().join("secret");
        std::fs::write(&secret_file, "0123456789abcdef".repeat(4)).unwrap();
        let ports = Ports::reserve();
        let address = || format!("127.0.0.1:{}", ports.take());
        let peers = [address(), address()];
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let instances = Instances::default();
        let machines = [0, 1].map(|index| {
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
                "listen.peer": peers[index],
                "listen.inner_port": ports.take(),
                "cluster.seeds": peers,
                "cluster.secret_file": secret_file,
                // Periodic work accounts for most of the test's CPU time.
                "cluster.gossip_interval": "400ms",
                "cluster.probe_interval": "1s",
                "cluster.secret_reload_interval": "1h",
                "secrets.dir": dir.path(),
                "queue.backend": "memory",
                "executor.memory_max": format!("{NODE_MEMORY_MB}MiB"),
            });
            Machine {
                settings: Settings::load(None, &serde_json::from_value(flags).unwrap()).unwrap(),
                store: Arc::clone(&store),
                runtime: FakeRuntime::new(index, instances.clone()),
                node: None,
            }
        });
        let http = reqwest::Client::builder().no_proxy().timeout(TIMEOUT);
        let mut cluster = Box::new(Self {
            instances,
            machines,
            http: http.build().unwrap(),
            _resources: (ticker, ports, dir),
        });
        for machine in &mut cluster.machines {
            machine.start().await.unwrap();
        }
        let has_joined = |machine: &Machine| {
            machine.node().has_loaded_records() && machine.node().live_peers() == 1
        };
        support::testing::until("the nodes have joined", || {
            cluster.machines.iter().all(has_joined)
        })
        .await;
        cluster
    }

    pub(super) fn client(&self, node: usize) -> Client {
        Client {
            http: self.http.clone(),
            addresses: self.machines[node].node().addresses(),
        }
    }

    pub(super) async fn restart(&mut self, node: usize) -> Result<()> {
        let machine = &mut self.machines[node];
        machine.node().keep_volumes_running();
        machine.stop().await;
        machine.start().await
    }

    pub(super) async fn stop(&mut self) {
        let [first, second] = &mut self.machines;
        tokio::join!(first.stop(), second.stop());
    }
}

impl Machine {
    fn node(&self) -> &NodeHandle {
        self.node.as_ref().expect("the node is running")
    }

    async fn start(&mut self) -> Result<()> {
        let mut node = Node::new(self.settings.clone()).with_store(Arc::clone(&self.store));
        node.container_runtime = Some(Arc::new(self.runtime.clone()));
        let node = Box::pin(node.start(&Metrics::disabled())).await?;
        self.runtime.set_generation(node.identity.generation());
        self.node = Some(node);
        Ok(())
    }

    async fn stop(&mut self) {
        if let Some(node) = self.node.take() {
            // The log store closes on its own thread, in real time. Close it first, so that the downtime does not depend on it.
            node.running.control.output.disk().close().await;
            Box::pin(node.stop()).await;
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
        let url = format!("http://{}/v1/{path}", self.addresses.config);
        let mut request = self.http.request(method, url);
        if let Some(body) = body {
            request = request.json(&body);
        }
        let response = request.send().await?;
        let status = response.status();
        let body = response.text().await?;
        ensure!(status.is_success(), "{path} returned {status}: {body}");
        Ok(serde_json::from_str(&body).unwrap_or_default())
    }

    pub(super) async fn get(&self, host: &str) -> reqwest::Result<Response> {
        let url = format!("http://{}/", self.addresses.events);
        self.http.get(url).header("host", host).send().await
    }

    pub(super) async fn invoke(&self, space: &str, function: &str) -> reqwest::Result<Response> {
        let url = format!("http://{}/invoke", self.addresses.functions);
        let body = json!({"space": space, "function_name": function, "payload": {}});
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
