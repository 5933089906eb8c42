//! A cluster of processes for one test.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use reqwest::{Client, Method};
use serde_json::Value;
use tempfile::TempDir;

use crate::api::{Answer, client, function_path};
use crate::engine::{Container, Engine};
use crate::etcd::Etcd;
use crate::nats::{Nats, NatsCluster};
use crate::node::{Launch, Node, NodeOptions, NodePorts};
use crate::ports::Ports;
use crate::process;
use crate::record::Record;
use crate::tap::{self, Tap};
use crate::wait::{eventually, until};

mod builder;

pub use builder::Builder;

/// How long a node may take to be ready on a busy machine.
const READY: Duration = Duration::from_secs(20);

/// How long a change may take to reach every node.
const SPREAD: Duration = Duration::from_secs(10);

/// The token of sandboxes with `auth required`.
const TOKEN: &str = "sandbox-token-0123456789abcdef";

/// The docker host of sandboxes that use no containers.
pub(crate) const NO_ENGINE: &str = "unix:///nonexistent/docker.sock";

/// Whether outages have the full length of the specified scenarios, instead of just exceeding the timeout under test.
pub fn full_length() -> bool {
    std::env::var_os("HEARTH_TEST_FULL").is_some_and(|value| value == "1")
}

/// The seed for a test's random decisions, which is fixed unless `HEARTH_TEST_SEED` overrides it.
///
/// # Panics
/// If the variable is not a number.
#[expect(clippy::print_stdout, reason = "shown when the test fails")]
pub fn seed() -> u64 {
    let given = std::env::var("HEARTH_TEST_SEED");
    let seed = given.map_or(5, |seed| {
        seed.parse().expect("HEARTH_TEST_SEED is a number")
    });
    println!("repeat with HEARTH_TEST_SEED={seed}");
    seed
}

/// A cluster of processes, with its etcd and its directory. Removed when this is dropped.
#[derive(Debug)]
pub struct Sandbox {
    nodes: Mutex<Vec<Node>>,
    etcd: Option<Etcd>,
    nats: Option<Nats>,
    trio: Option<NatsCluster>,
    tap: Option<Tap>,
    engine: Option<Engine>,
    id: String,
    env: Vec<(String, String)>,
    client: Client,
    secret_file: PathBuf,
    token: Option<(String, PathBuf)>,
    ports: Ports,
    dir: Option<TempDir>,
}

impl Sandbox {
    /// Configures a sandbox.
    pub fn builder() -> Builder {
        Builder::default()
    }

    /// Starts nodes that run only local processes.
    pub async fn processes(nodes: usize) -> Self {
        Self::builder().nodes(nodes).start().await
    }

    /// Starts nodes that use the suite's container engine.
    pub async fn containers(nodes: usize) -> Self {
        Self::builder().nodes(nodes).containers().start().await
    }

    /// The cluster's id, unique on this machine.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The directory, which tests can use for files.
    pub fn dir(&self) -> &Path {
        self.dir
            .as_ref()
            .expect("only drop takes the directory")
            .path()
    }

    /// Keeps all logs and data when the sandbox is dropped.
    pub fn preserve_logs(&mut self) {
        let dir = self.dir.as_mut();
        dir.expect("only drop takes the directory")
            .disable_cleanup(true);
    }

    /// An HTTP client without any token.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// All nodes, in the order of their names n1, n2, …
    pub fn nodes(&self) -> Vec<Node> {
        self.nodes.lock().clone()
    }

    /// A node by its index, from 0.
    pub fn node(&self, place: usize) -> Node {
        self.nodes()[place].clone()
    }

    /// A node by its name.
    ///
    /// # Panics
    /// When there is no node with this name.
    pub fn named(&self, name: &str) -> Node {
        let node = self.nodes().into_iter().find(|node| node.name() == name);
        node.unwrap_or_else(|| panic!("the sandbox has no node {name}"))
    }

    /// All nodes but one.
    pub fn others(&self, name: &str) -> Vec<Node> {
        self.nodes()
            .into_iter()
            .filter(|node| node.name() != name)
            .collect()
    }

    /// The etcd.
    ///
    /// # Panics
    /// When the sandbox uses the embedded store.
    pub fn etcd(&self) -> &Etcd {
        self.etcd.as_ref().expect("this sandbox has an etcd")
    }

    /// The etcd, to restart it.
    ///
    /// # Panics
    /// When the sandbox uses the embedded store.
    pub fn etcd_mut(&mut self) -> &mut Etcd {
        self.etcd.as_mut().expect("this sandbox has an etcd")
    }

    /// The NATS, to kill and restart it.
    ///
    /// # Panics
    /// When the sandbox has none.
    pub fn nats_mut(&mut self) -> &mut Nats {
        self.nats.as_mut().expect("this sandbox has a NATS")
    }

    /// The three NATS servers.
    ///
    /// # Panics
    /// When the sandbox has none.
    pub fn trio_mut(&mut self) -> &mut NatsCluster {
        self.trio.as_mut().expect("this sandbox has three NATS")
    }

    /// The tap between the nodes.
    ///
    /// # Panics
    /// When the sandbox has none.
    pub fn tap(&self) -> &Tap {
        self.tap.as_ref().expect("this sandbox has a tap")
    }

    /// The container engine.
    ///
    /// # Panics
    /// When the sandbox has none.
    pub fn engine(&self) -> &Engine {
        self.engine.as_ref().expect("this sandbox has an engine")
    }

    /// Starts one more node, without waiting until it is ready.
    ///
    /// # Panics
    /// When there is a tap between the nodes.
    pub fn add_node(&self, options: NodeOptions) -> Node {
        assert!(self.tap.is_none(), "a tap allows no further nodes");
        let mut nodes = self.nodes.lock();
        let mut launch = self.launch(nodes.len(), options);
        let (running, stopped): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.is_running());
        let seeds = running.into_iter().chain(stopped).take(3);
        launch.seeds = seeds.map(Node::peer_address).collect();
        let node = Node::start(launch, self.client.clone());
        nodes.push(node.clone());
        node
    }

    /// Waits until every running node is ready, considers exactly the running ones alive, and knows their capacity.
    ///
    /// # Panics
    /// When that fails or takes too long.
    pub async fn wait_settled(&self) {
        let running: Vec<_> = self.nodes().into_iter().filter(Node::is_running).collect();
        join_all(running.iter().map(|node| node.wait_ready(READY))).await;
        let mut names: Vec<_> = running.iter().map(|node| node.name().to_owned()).collect();
        // As `Node::alive` has them: n10 comes before n2.
        names.sort();
        for node in &running {
            let what = format!("{} sees {names:?} alive", node.name());
            eventually(&what, READY, || async {
                let alive = node.alive().await;
                if alive == names {
                    Ok(())
                } else {
                    Err(format!("{alive:?}"))
                }
            })
            .await;
            // A node gossips before it can run anything. Until its capacity follows, each peer takes itself for a function's home.
            let what = format!("{} knows the capacity of its peers", node.name());
            until(&what, READY, || async {
                node.cluster().await.is_ok_and(|cluster| {
                    let mut alive = cluster.nodes.iter().filter(|peer| peer.state == "alive");
                    alive.all(|peer| peer.memory_max_mb > 0)
                })
            })
            .await;
        }
    }

    /// Registers a function, calls it once through the first running node, and waits until every other running node would forward
    /// calls to the node that ran it. Returns the response and that node.
    ///
    /// # Panics
    /// When that fails or takes too long.
    pub async fn register_warm(&self, record: &Record, payload: Value) -> (Answer, Node) {
        self.register(record).await;
        let first = self
            .nodes()
            .into_iter()
            .find(Node::is_running)
            .expect("a node runs");
        let answer = first.invoke(record.id(), payload).await;
        assert!(
            answer.is_ok(),
            "the first call of {}: {answer:?}",
            record.id()
        );
        let home = self.named(
            answer
                .node
                .as_deref()
                .expect("a response names the node that ran it"),
        );
        self.wait_warm(record.id(), &home).await;
        (answer, home)
    }

    /// Waits until every running node would route a call of the function to `home`.
    ///
    /// # Panics
    /// When a node would not.
    pub async fn wait_warm(&self, function: &str, home: &Node) {
        for node in self.nodes().into_iter().filter(Node::is_running) {
            let choice = if node.name() == home.name() {
                "local"
            } else {
                "peer"
            };
            let what = format!("{} would send {function} to {}", node.name(), home.name());
            eventually(&what, SPREAD, || async {
                let route = node.route(function).await?;
                let is_home = choice == "local" || route.node.as_deref() == Some(home.name());
                if route.choice == choice && is_home {
                    Ok(())
                } else {
                    Err(format!("{route:?}"))
                }
            })
            .await;
        }
    }

    /// Registers a function on the first running node, and waits until every running node knows it.
    ///
    /// # Panics
    /// When that fails or takes too long.
    pub async fn register(&self, record: &Record) {
        let running: Vec<_> = self.nodes().into_iter().filter(Node::is_running).collect();
        let body = self.record(record);
        let first = running.first().expect("a node runs");
        let answer = first
            .config(Method::POST, "/v1/spaces/default/functions", Some(&body))
            .await;
        assert_eq!(answer.status, 201, "register {body}: {answer:?}");
        self.wait_known(record.id()).await;
    }

    /// Waits until every running node has the function in its registry.
    ///
    /// # Panics
    /// When a node does not.
    pub async fn wait_known(&self, id: &str) {
        for node in self.nodes().into_iter().filter(Node::is_running) {
            until(&format!("{} knows {id}", node.name()), SPREAD, || {
                node.knows(id)
            })
            .await;
        }
    }

    /// Subscribes a function on the first running node, waits until every running node has the subscription, and returns its path
    /// in the config API.
    ///
    /// # Panics
    /// When that fails or takes too long.
    pub async fn subscribe(&self, subscription: &Value) -> String {
        let running: Vec<_> = self.nodes().into_iter().filter(Node::is_running).collect();
        let first = running.first().expect("a node runs");
        let path = first.subscribe(subscription).await;
        for node in &running {
            until(&format!("{} knows {path}", node.name()), SPREAD, || async {
                node.config(Method::GET, &path, None).await.status == 200
            })
            .await;
        }
        path
    }

    /// The record's JSON, with an environment variable by which [`Sandbox::processes_left`] finds its instances.
    pub fn record(&self, record: &Record) -> Value {
        let marked = if record.is_pooled() {
            record.clone().env("SANDBOX", &self.id)
        } else {
            record.clone()
        };
        marked.json().clone()
    }

    /// Reads a function's record from the first running node.
    pub async fn stored(&self, id: &str) -> Value {
        let node = self
            .nodes()
            .into_iter()
            .find(Node::is_running)
            .expect("a node runs");
        node.config(Method::GET, &function_path(id), None)
            .await
            .json()
    }

    /// The running processes of this cluster: nodes, guards and functions.
    pub fn processes_left(&self) -> Vec<String> {
        process::with_environment(&format!("={}\0", self.id))
    }

    /// The containers of this cluster, in any state.
    pub async fn containers_now(&self) -> Vec<Container> {
        self.engine().containers(&self.id).await
    }

    /// The containers of one function, in any state.
    pub async fn containers_of(&self, function: &str) -> Vec<Container> {
        let mut containers = self.containers_now().await;
        containers.retain(|container| container.function.ends_with(function));
        containers
    }

    fn launch(&self, place: usize, options: NodeOptions) -> Launch {
        let name = format!("n{}", place + 1);
        let engine = self.engine.as_ref().map_or(NO_ENGINE, Engine::host);
        let mut env = vec![("HEARTH_CLUSTER__ID".to_owned(), self.id.clone())];
        env.extend(self.env.iter().cloned());
        env.extend(options.env);
        let dir = self.dir().join(&name);
        Launch {
            data_dir: options.data_dir.unwrap_or_else(|| dir.join("data")),
            dir,
            name,
            env,
            secret_file: options
                .secret_file
                .unwrap_or_else(|| self.secret_file.clone()),
            store_url: options
                .store_url
                .or_else(|| self.etcd.as_ref().map(Etcd::url)),
            docker_host: options.docker_host.unwrap_or_else(|| engine.to_owned()),
            is_process_denied: options.is_process_denied,
            seeds: Vec::new(),
            token: self.token.clone(),
            place: options.place,
            wrapper: options.wrapper,
            binary: options.binary,
            advertised: None,
            machine_dir: None,
            ports: NodePorts::take(&self.ports),
        }
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        let nodes = self.nodes();
        for node in &nodes {
            // A node that is trained for profile-guided optimisation writes its profile when it exits.
            if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
                node.process().terminate(READY);
            }
            node.kill9();
        }
        for node in &nodes {
            crate::native::remove_all(&node.data_dir(), &self.id);
        }
        if let Some(engine) = &self.engine {
            engine.remove_all(&self.id);
        }
        if std::thread::panicking() {
            let mut errors = std::io::stderr().lock();
            for node in &nodes {
                let _ = writeln!(
                    errors,
                    "--- log of {}, its end:\n{}",
                    node.name(),
                    node.log_tail(80)
                );
            }
            if let Some(dir) = self.dir.take() {
                let _ = writeln!(
                    errors,
                    "--- all logs and data are kept in {}",
                    dir.keep().display()
                );
            }
        }
    }
}

fn write(dir: &Path, name: &str, text: &str) -> PathBuf {
    let path = dir.join(name);
    std::fs::write(&path, text).expect("write a file of the sandbox");
    path
}
