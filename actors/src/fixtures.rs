//! Functions, instances, peers and whole nodes for the tests of this crate.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::registry::{RegisteredFunction, Registry};
use cluster::membership::scripted::{local_state, members};
use cluster::membership::{LocalState, Member};
use cluster::peer::scripted::ScriptedPeer;
use cluster::{Members, PeerClient};
use config::Settings;
use parking_lot::Mutex;
use protocol::invocation::TraceContext;
use protocol::{
    Function, Generation, InstanceId, InstanceKey, Invocation, NodeId, Phases, Reply, Space,
};
use providers::fake::FakeProvider;
use providers::{Error, Invoke, LaunchedInstance, Outputs};
use serde_json::{Value, json};
use store::clock::Heartbeat;
use store::{MemoryStore, Revision, Store};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::instances::{Journal, Launchers};
use crate::invoker::Request;
use crate::processors::{CpuMeter, CpuSample};
use crate::router::announce::StateAnnouncer;
use crate::supervisor::{self, RunningControlPlane};

/// How long a test waits for a condition, on the paused clock.
const BOUND: Duration = Duration::from_secs(30);

/// A record of type `process`, with `more` fields.
pub(crate) fn function(id: &str, more: &Value) -> Function {
    let mut record = json!({"space": "default", "functionId": id, "type": "process", "provider": {"command": ["run"]}});
    for (name, value) in more.as_object().unwrap() {
        record[name] = value.clone();
    }
    serde_json::from_value(record).unwrap()
}

/// The fields of a container for [`function`].
pub(crate) fn container(memory_mb: u32, scaling: &Value) -> Value {
    json!({"type": "container", "provider": {"image": "site"}, "limits": {"memoryMb": memory_mb}, "scaling": scaling})
}

pub(crate) fn registered(id: &str, more: &Value) -> Arc<RegisteredFunction> {
    let function = Arc::new(function(id, more));
    Arc::new(RegisteredFunction {
        key: function.instance_key(|_| None),
        secrets: Vec::new(),
        volumes: Vec::new(),
        release: None,
        function,
        revision: Revision(1),
    })
}

pub(crate) fn registry(functions: &[&Arc<RegisteredFunction>]) -> Registry {
    let mut registry = Registry {
        revision: Revision(1),
        is_loaded: true,
        ..Registry::default()
    };
    for registered in functions {
        registry.functions.insert(Arc::clone(registered));
    }
    registry
}

/// An empty journal, whose file is already deleted from its directory.
pub(crate) fn journal() -> Journal {
    let dir = tempfile::tempdir().unwrap();
    Journal::open_file(&dir.path().join("busy")).unwrap()
}

pub(crate) fn instance_id(text: &str) -> InstanceId {
    text.parse().unwrap()
}

/// An instance that responds with the payload.
#[derive(Debug)]
pub(crate) struct Echo;

#[boxed_async]
impl Invoke for Echo {
    async fn invoke(&self, _: &Function, invocation: &Invocation) -> Result<Reply, Error> {
        Ok(Reply {
            status: 200,
            body: invocation.payload.clone().into(),
            ..Reply::default()
        })
    }
}

pub(crate) fn launched(id: &str) -> LaunchedInstance {
    LaunchedInstance {
        id: instance_id(id),
        invoke: Arc::new(Echo),
        phases: Phases {
            start: Some(7),
            ..Phases::default()
        },
    }
}

pub(crate) fn node_id(name: &str) -> NodeId {
    name.parse().unwrap()
}

/// The heartbeats in the store of the nodes with these names, separated by spaces.
pub(crate) fn heartbeats_of(names: &str) -> BTreeMap<String, Heartbeat> {
    let entry = |name: &str| {
        let heartbeat = Heartbeat {
            name: name.to_owned(),
            secret_ids: Vec::new(),
        };
        (format!("scheduler/clocks/{name}"), heartbeat)
    };
    names.split_whitespace().map(entry).collect()
}

#[derive(Debug, Default)]
struct RecordedState(Mutex<Option<LocalState>>);

impl StateAnnouncer for RecordedState {
    fn publish(&self, state: LocalState) {
        *self.0.lock() = Some(state);
    }

    fn secrets(&self) -> Vec<String> {
        Vec::new()
    }

    fn delivery_problem(&self) -> Option<String> {
        None
    }
}

/// A CPU meter that tests control. By default it reports many idle CPUs.
#[derive(Debug)]
pub(crate) struct FakeMeter(pub(crate) Mutex<CpuSample>);

impl Default for FakeMeter {
    fn default() -> Self {
        Self(Mutex::new(CpuSample {
            processors: 64.0,
            utilization: 0.0,
        }))
    }
}

impl CpuMeter for FakeMeter {
    fn sample(&self) -> CpuSample {
        *self.0.lock()
    }
}

/// A node with a fake provider, a store in memory and scripted peers.
pub(crate) struct TestNode {
    pub(crate) running: RunningControlPlane,
    pub(crate) provider: FakeProvider,
    pub(crate) peers: ScriptedPeer,
    pub(crate) members: watch::Sender<Arc<Members>>,
    pub(crate) heartbeats: watch::Sender<Option<BTreeMap<String, Heartbeat>>>,
    pub(crate) store: Arc<MemoryStore>,
    pub(crate) meter: Arc<FakeMeter>,
    requests: AtomicU32,
    _dir: tempfile::TempDir,
}

impl TestNode {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub(crate) async fn start_with(change: impl FnOnce(&mut Settings)) -> Self {
        let provider = FakeProvider::new(Generation(2));
        Self::start_on(provider, change).await
    }

    /// A node whose provider runs containers instead of processes. They use `sleeping_mb` while they sleep.
    pub(crate) async fn start_with_containers(sleeping_mb: u64) -> Self {
        let node = Self::start_with(|settings| {
            settings.process.allow = false;
            settings.executor.sleep_max = Duration::from_mins(20);
        })
        .await;
        node.provider.set_freezer(providers::fake::FreezerScript {
            sleeping_bytes: Some(sleeping_mb << 20),
            resident_bytes: Some(1 << 20),
            ..Default::default()
        });
        node
    }

    pub(crate) async fn start_on(
        provider: FakeProvider,
        change: impl FnOnce(&mut Settings),
    ) -> Self {
        let cpus = FakeMeter::default().sample().processors;
        Self::start_with_cpus(provider, cpus, change).await
    }

    pub(crate) async fn start_with_cpus(
        provider: FakeProvider,
        cpus: f64,
        change: impl FnOnce(&mut Settings),
    ) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = Settings::default();
        settings.node.name = "n1".into();
        settings.process.allow = true;
        change(&mut settings);
        let store = Arc::new(MemoryStore::new());
        let peers = ScriptedPeer::new();
        let (members, members_receiver) = watch::channel(Arc::default());
        let heartbeats = watch::Sender::default();
        let meter = Arc::new(FakeMeter::default());
        meter.0.lock().processors = cpus;
        let launch: Arc<dyn providers::Launch> = Arc::new(provider.clone());
        let parts = supervisor::SupervisorArgs {
            cluster_version: None,
            node_id: node_id("n1"),
            generation: Generation(2),
            peer_address: SocketAddr::from(([127, 0, 0, 1], 1)),
            base: local_state("n1"),
            store: Arc::clone(&store) as Arc<dyn Store>,
            vault: catalog::testing::vault(&(Arc::clone(&store) as Arc<dyn Store>)),
            launchers: Launchers {
                container: (!settings.process.allow).then(|| Arc::clone(&launch)),
                process: settings.process.allow.then_some(launch),
            },
            remotes: crate::RemoteProviders::default(),
            outputs: Outputs::new(&settings.logs, "n1"),
            members: members_receiver,
            heartbeats: Some(heartbeats.subscribe()),
            announce: Arc::new(RecordedState::default()),
            client: Arc::new(peers.clone()) as Arc<dyn PeerClient>,
            journal: Journal::open_file(&dir.path().join("busy")).unwrap(),
            memory_max_mb: 10_000,
            processors: Arc::clone(&meter) as Arc<dyn CpuMeter>,
            snapshot_path: dir.path().join("functions"),
            quotas: None,
            packages: None,
            propagate: None,
            tracker: TaskTracker::new(),
            settings: Arc::new(settings),
        };
        let running = supervisor::start(parts).await.unwrap();
        Self {
            running,
            provider,
            peers,
            members,
            heartbeats,
            store,
            meter,
            requests: AtomicU32::new(0),
            _dir: dir,
        }
    }

    /// Stores a function, waits until the node's registry has it, and returns its instance key.
    pub(crate) async fn register(&self, id: &str, more: Value) -> InstanceKey {
        let function = function(id, &more);
        let key = function.instance_key(|_| None);
        let value = serde_json::to_vec(&function).unwrap();
        self.store
            .put(&format!("functions/default/{id}"), value.into(), None)
            .await
            .unwrap();
        until("the function is known", || {
            let registry = self.running.control.registry.load();
            registry.iter().any(|registered| registered.key == key)
        })
        .await;
        key
    }

    /// Sets the members that gossip reports, and waits until the route table has them.
    pub(crate) async fn set_members(&self, peers: impl IntoIterator<Item = Member>) {
        let before = self.routes_version().await;
        self.members.send_replace(members(peers));
        let bound = Instant::now() + BOUND;
        while self.routes_version().await <= before {
            assert!(Instant::now() < bound, "the peers are not known");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    async fn routes_version(&self) -> u64 {
        let actors = self.running.control.view.actors().await.actors;
        let router = actors.iter().find(|actor| actor.name == "router");
        router
            .and_then(|router| router.snapshot_revision)
            .unwrap_or(0)
    }

    pub(crate) async fn restarts(&self, name: &str) -> u32 {
        let actors = self.running.control.view.actors().await.actors;
        actors
            .iter()
            .find(|actor| actor.name == name)
            .map_or(0, |actor| actor.restarts)
    }

    pub(crate) fn request(&self, id: &str, payload: &'static str) -> Request {
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        Request {
            id: format!("request-{number}").parse().unwrap(),
            space: Space::default_space(),
            function_id: id.parse().unwrap(),
            version: None,
            payload: Bytes::from_static(payload.as_bytes()),
            content_type: "text/plain".into(),
            call: None,
            trace: TraceContext::default(),
            begun: None,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: false,
        }
    }
}

/// Waits until a condition holds; fails after [`BOUND`].
pub(crate) async fn until(what: &str, is_done: impl FnMut() -> bool) {
    support::testing::until_within(what, BOUND, is_done).await;
}
