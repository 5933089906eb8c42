//! Starts a cluster, and runs operations on it.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use actors::executor::{Journal, Launchers};
use actors::processors::{CpuMeter, CpuSample};
use actors::router::announce::StateAnnouncer;
use actors::supervisor::{self, SupervisorArgs};
use backups::Backups;
use boxed_async::boxed_async;
use bytes::Bytes;
use cluster::membership::scripted::{local_state, member, members};
use cluster::{LocalState, Members, Peer, PeerClient, ScriptedPeer, peer};
use config::Settings;
use config::settings::AuthMode;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use protocol::api::{BackupSchedule, NodeScaling, VolumeBackup, VolumeOperation, VolumeRestore};
use protocol::invocation::Body;
use protocol::peer::{InvokeHead, ReplyHead};
use protocol::stored::encode;
use protocol::{Deadline, DiskId, Function, FunctionId, Generation, NodeId, Record, Space, Volume};
use providers::Outputs;
use providers::fake::FakeProvider;
use serde_json::{Value, json};
use store::Store;
use support::testing::until;
use tempfile::TempDir;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::destination::{EmptyCluster, FakeDestination};
use super::runtime::{DiskTable, FakeDisks, FakeRuntime};
use super::store::ScriptedStore;
use crate::records::Records;
use crate::{Args, Volumes};

/// The volumes that the function `db` mounts.
pub(super) const GROUP: [&str; 2] = ["data", "wal"];
const TICK: Duration = Duration::from_millis(100);

/// The nodes `n1` and `n2`. The function `db` starts on `n1`, which also holds `dropped`, a volume that `db` no longer mounts.
pub(crate) struct Cluster {
    pub(super) nodes: Vec<Arc<Volumes>>,
    pub(super) store: Arc<ScriptedStore>,
    pub(super) table: Arc<Mutex<DiskTable>>,
    pub(super) destination: Arc<FakeDestination>,
    network: Arc<Network>,
    gossip: Vec<watch::Sender<Arc<Members>>>,
    dir: TempDir,
}

impl Cluster {
    pub(crate) async fn start() -> Self {
        let dir = TempDir::new().unwrap();
        let mut cluster = Self {
            nodes: Vec::new(),
            store: Arc::default(),
            table: Arc::default(),
            destination: Arc::new(FakeDestination {
                root: dir.path().to_owned(),
                unwritable: Mutex::default(),
                is_down: false.into(),
            }),
            network: Arc::default(),
            gossip: Vec::new(),
            dir,
        };
        for name in ["data", "wal", "dropped"] {
            cluster.add_volume(name, &["db"]).await;
        }
        cluster.put_function(json!({})).await;
        Box::pin(cluster.start_node("n1", "n2")).await;
        Box::pin(cluster.start_node("n2", "n1")).await;
        cluster.schedule(360, 7).await;
        cluster.assert_in_service().await;
        cluster
    }

    /// Makes a node miss all requests, although gossip reports it as alive.
    pub(super) fn pause(&self, name: &str) {
        self.network
            .nodes
            .lock()
            .remove(&name.parse::<NodeId>().unwrap());
        self.network.scripted.hang_queries();
    }

    /// Makes a node reject all requests, as it does while it starts.
    pub(super) fn stop_handling(&self, name: &str) {
        self.network
            .nodes
            .lock()
            .remove(&name.parse::<NodeId>().unwrap());
    }

    /// Stores a volume of these functions, with a disk on `n1`.
    pub(super) async fn add_volume(&self, name: &str, users: &[&str]) {
        let record = json!({
            "space": "default", "name": name, "sizeMb": 16, "nodeId": "n1", "nodeName": "n1", "disk": DiskId::random(),
            "generation": 1, "isInitialized": true, "createdAtMs": 0,
        });
        let mut volume: Volume = serde_json::from_value(record).unwrap();
        volume.set_users(users.iter().map(|id| id.parse().unwrap()).collect());
        self.table.lock().insert(&volume, format!("{name}\n"));
        self.put(&volume).await;
    }

    pub(super) async fn put(&self, record: &impl Record) {
        self.store
            .put(&record.key(), encode(record).into(), None)
            .await
            .unwrap();
    }

    pub(super) async fn put_function(&self, sandbox: Value) {
        let record = json!({
            "type": "container",
            "provider": {"image": "db"},
            "scaling": {"min": 1, "max": 1},
            "sandbox": sandbox,
            "volumes": {"data": {"path": "/data", "sizeMb": 16}, "wal": {"path": "/wal", "sizeMb": 16}},
        });
        self.put(&Function::parse("default", Some("db"), &encode(&record)).unwrap())
            .await;
    }

    pub(super) async fn schedule(&self, every_minutes: u64, keep: u32) {
        self.set_schedule(
            json!({"destination": "s3://bucket", "everyMs": every_minutes * 60_000, "keep": keep}),
        )
        .await;
    }

    pub(crate) async fn set_schedule(&self, schedule: Value) {
        let schedule: BackupSchedule = serde_json::from_value(schedule).unwrap();
        let backups = self.nodes[0].backups().unwrap();
        backups.set_recovery_key("for the store").await.unwrap();
        backups.schedule(&schedule).await.unwrap();
    }

    pub(crate) async fn backups(&self, name: &str) -> Vec<VolumeBackup> {
        self.nodes[0]
            .list_backups(Space::default_space(), name.parse().unwrap(), None)
            .await
            .unwrap()
    }

    pub(super) async fn backup_numbers(&self, name: &str) -> Vec<u64> {
        let backups = self.backups(name).await;
        backups.iter().map(|backup| backup.number).collect()
    }

    /// Returns the directory of the repository with a volume's newest backup.
    pub(crate) async fn repository(&self, name: &str) -> PathBuf {
        let location = self.backups(name).await.remove(0).repository;
        self.dir.path().join(location.trim_start_matches("s3://"))
    }

    /// Returns the last part of the subject of each finding about a volume.
    pub(crate) async fn problems(&self, name: &str) -> Vec<String> {
        let views = self.nodes[0].list(None).await.unwrap();
        let findings = views.into_iter().flat_map(|view| view.problems);
        let prefix = format!("volume/{name}/");
        findings
            .filter_map(|finding| Some(finding.subject?.strip_prefix(&prefix)?.to_owned()))
            .collect()
    }

    pub(super) async fn records(&self) -> Records {
        Records::read(&*self.store).await.unwrap()
    }

    pub(super) async fn volume(&self, name: &str) -> Volume {
        self.records()
            .await
            .require(&Space::default_space(), &name.parse().unwrap())
            .unwrap()
            .clone()
    }

    pub(crate) async fn content(&self, name: &str) -> String {
        let volume = self.volume(name).await;
        self.table.lock().disks[&volume.disk].content.clone()
    }

    /// Runs a scheduled backup, whether or not it is due.
    pub(crate) async fn back_up(&self, name: &str) -> Result<(), String> {
        let node = &self.nodes[0];
        let operation = node
            .operations
            .begin(
                &node.args.node_id,
                &Space::default_space(),
                &name.parse().unwrap(),
            )
            .unwrap();
        let run = operation.run(Box::pin(node.run_backup(&operation, false)));
        tokio::join!(run, self.wait_for(operation.view())).1
    }

    pub(super) async fn begin_restore(
        &self,
        name: &str,
        options: Value,
        is_admin: bool,
    ) -> VolumeOperation {
        let options: VolumeRestore = serde_json::from_value(options).unwrap();
        self.nodes[1]
            .begin_restore(
                Space::default_space(),
                name.parse().unwrap(),
                options,
                is_admin,
            )
            .await
            .unwrap()
    }

    pub(crate) async fn restore(
        &self,
        name: &str,
        options: Value,
        is_admin: bool,
    ) -> Result<(), String> {
        self.wait_for(self.begin_restore(name, options, is_admin).await)
            .await
    }

    pub(super) async fn wait_for(&self, mut operation: VolumeOperation) -> Result<(), String> {
        let deadline = Instant::now() + Duration::from_mins(10);
        while !operation.has_ended {
            assert!(Instant::now() < deadline, "{operation:?}");
            if self.store.is_down() || self.destination.is_down.load(Ordering::SeqCst) {
                sleep(TICK).await;
            } else {
                tick().await;
            }
            operation = self.nodes[0]
                .operation(Space::default_space(), operation.id)
                .await
                .unwrap();
        }
        operation.error.map_or(Ok(()), Err)
    }

    /// Asserts that exactly one disk of each volume in [`GROUP`] is mounted, and that no two instances ever ran at once.
    pub(super) async fn assert_in_service(&self) {
        let expected = BTreeSet::from([
            self.volume("data").await.disk,
            self.volume("wal").await.disk,
        ]);
        until("exactly the recorded disks are mounted", || {
            let table = self.table.lock();
            table
                .disks
                .iter()
                .filter(|(_, disk)| disk.is_in_use())
                .map(|(id, _)| id)
                .eq(&expected)
        })
        .await;
        assert!(!self.table.lock().had_two_writers);
    }

    async fn start_node(&mut self, name: &str, peer: &str) {
        let node_id: NodeId = name.parse().unwrap();
        let data_dir = self.dir.path().join(name);
        std::fs::create_dir(&data_dir).unwrap();
        let mut settings = Settings::default();
        settings.node.name = name.into();
        settings.node.data_dir.clone_from(&data_dir);
        settings.auth.mode = AuthMode::Required;
        let settings = Arc::new(settings);
        let store = Arc::clone(&self.store) as Arc<dyn Store>;
        let gossip = watch::Sender::new(members([member(peer, &[])]));
        let runtime = FakeRuntime {
            provider: FakeProvider::new(Generation(1)),
            disks: FakeDisks {
                node: node_id.clone(),
                table: Arc::clone(&self.table),
            },
        };
        let actors = supervisor::start(SupervisorArgs {
            cluster_version: None,
            settings: Arc::clone(&settings),
            node_id: node_id.clone(),
            generation: Generation(1),
            heartbeats: None,
            peer_address: ([127, 0, 0, 1], 1).into(),
            base: local_state(name),
            store: Arc::clone(&store),
            vault: catalog::testing::vault(&store),
            launchers: Launchers {
                container: Some(Arc::new(runtime)),
                process: None,
            },
            remotes: actors::RemoteProviders::default(),
            outputs: Outputs::new(&settings.logs, name),
            members: gossip.subscribe(),
            announce: Arc::clone(&self.network) as _,
            client: Arc::clone(&self.network) as _,
            journal: Journal::open_file(&data_dir.join("busy")).unwrap(),
            memory_max_mb: 10_000,
            processors: Arc::new(IdleCpus),
            snapshot_path: data_dir.join("functions"),
            quotas: None,
            packages: None,
            propagate: None,
            tracker: TaskTracker::new(),
        });
        let backups = Backups::new(backups::Args {
            store: Arc::clone(&store),
            source: Arc::new(EmptyCluster),
            s3: Arc::clone(&self.destination) as _,
            cluster: "test".into(),
            node_id: node_id.clone(),
            node_name: name.into(),
            machines: watch::channel(backups::Machines::default()).1,
            encryption_support: backups::EncryptionSupport(Box::new(|| true)),
        });
        let node = Volumes::new(Args {
            settings,
            node_id: node_id.clone(),
            store,
            control: Box::pin(actors).await.unwrap().control,
            members: gossip.subscribe(),
            backups: Some(backups),
            agent: None,
            tasks: TaskTracker::new(),
            stop: CancellationToken::new(),
        });
        self.network.scripted.script(&node_id, []);
        self.network
            .nodes
            .lock()
            .insert(node_id, Arc::downgrade(&node));
        self.nodes.push(node);
        self.gossip.push(gossip);
    }
}

/// Advances the paused clock slowly. It does not wait for child processes, so restic would otherwise time out.
pub(super) async fn tick() {
    spawn_blocking(|| std::thread::sleep(Duration::from_millis(5)))
        .await
        .unwrap();
    sleep(TICK).await;
}

/// Delivers volume requests directly to the other node.
#[derive(Debug, Default)]
struct Network {
    nodes: Mutex<HashMap<NodeId, Weak<Volumes>>>,
    /// Handles all other requests.
    scripted: ScriptedPeer,
}

#[boxed_async]
impl PeerClient for Network {
    async fn query(
        &self,
        peer: &Peer,
        query: Bytes,
        deadline: Deadline,
    ) -> Result<Bytes, peer::Error> {
        let node = self.nodes.lock().get(&peer.id).and_then(Weak::upgrade);
        if let Some(node) = node
            && let Ok(response) = node.args.control.handlers.dispatch(query.clone()).await
        {
            return Ok(response);
        }
        self.scripted.query(peer, query, deadline).await
    }

    async fn probe(&self, _: &Peer, _: Duration) -> Result<(), peer::Error> {
        Ok(())
    }

    async fn invoke(
        &self,
        peer: &Peer,
        head: InvokeHead,
        payload: Bytes,
        deadline: Deadline,
    ) -> Result<(ReplyHead, Body), peer::Error> {
        self.scripted.invoke(peer, head, payload, deadline).await
    }

    async fn resolve_image(
        &self,
        _: &Peer,
        _: &str,
        _: Deadline,
    ) -> Result<Option<String>, peer::Error> {
        Ok(None)
    }

    async fn scaling(
        &self,
        peer: &Peer,
        space: &Space,
        id: &FunctionId,
        deadline: Deadline,
    ) -> Result<NodeScaling, peer::Error> {
        self.scripted.scaling(peer, space, id, deadline).await
    }

    async fn logs(
        &self,
        peer: &Peer,
        space: &Space,
        id: &FunctionId,
        follow: bool,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, peer::Error> {
        self.scripted.logs(peer, space, id, follow).await
    }
}

impl StateAnnouncer for Network {
    fn publish(&self, _: LocalState) {}

    fn secrets(&self) -> Vec<String> {
        Vec::new()
    }

    fn delivery_problem(&self) -> Option<String> {
        None
    }
}

#[derive(Debug)]
struct IdleCpus;

impl CpuMeter for IdleCpus {
    fn sample(&self) -> CpuSample {
        CpuSample {
            processors: 64.0,
            utilization: 0.0,
        }
    }
}
