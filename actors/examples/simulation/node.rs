//! One simulated node: the product's membership and actors, with default settings.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use actors::executor::{Journal, Launchers};
use actors::processors::CpuMeter;
use actors::router::announce::StateAnnouncer;
use actors::supervisor::{self, SupervisorArgs};
use actors::{Invoker, RemoteProviders};
use anyhow::Context;
use cluster::membership::in_memory::InMemoryGossip;
use cluster::membership::scripted::local_state;
use cluster::peer::Fingerprint;
use cluster::{Membership, Peer, PeerClient};
use config::{Keyring, Settings};
use protocol::{Generation, NodeId};
use providers::{Launch, Outputs};
use rand::RngExt;
use rand::rngs::StdRng;
use store::{MemoryStore, Store};
use tokio_util::task::TaskTracker;

use crate::instances::Instances;
use crate::network::Network;
use crate::processors::{IdleMeter, Processors};

/// The default memory for the instances of a node, in MiB.
const MEMORY_MB: u64 = 16_384;

/// How many of the first nodes act as gossip seeds.
const SEEDS: u32 = 3;

/// Generations are start times. These are spread over a month, since equal ones would make digests smaller than they are.
const GENERATIONS_MS: std::ops::Range<u64> = 1_800_000_000_000..1_802_592_000_000;

/// What the nodes of a cluster share.
#[derive(Debug)]
pub(crate) struct Environment<'a> {
    pub(crate) gossip: InMemoryGossip,
    pub(crate) network: Arc<Network>,
    pub(crate) store: Arc<dyn Store>,
    /// The parent of the nodes' data directories.
    pub(crate) dir: &'a Path,
    /// The memory for the instances of each node, in MiB.
    pub(crate) memory_mb: u64,
    pub(crate) placement: Placement,
}

/// Where instances start.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Placement {
    /// Nodes report their real CPU count and utilization, as in production.
    ByLoad,
    /// Nodes report so many idle CPUs that only a lack of memory moves an instance off its home node.
    HomeOnly,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) peer: Peer,
    pub(crate) membership: Arc<Membership>,
    pub(crate) invoker: Invoker,
    pub(crate) processors: Arc<Processors>,
    pub(crate) instances: Arc<Instances>,
    network: Arc<Network>,
}

impl<'a> Environment<'a> {
    pub(crate) fn new(dir: &'a Path) -> Self {
        Self {
            gossip: InMemoryGossip::new(Keyring::with(&["the secret of a simulated cluster"])),
            network: Arc::default(),
            store: Arc::new(MemoryStore::new()),
            dir,
            memory_mb: MEMORY_MB,
            placement: Placement::ByLoad,
        }
    }
}

impl Node {
    /// Starts the node with this number, which counts from 1.
    pub(crate) async fn start(
        number: u32,
        environment: &Environment<'_>,
        rng: &mut StdRng,
    ) -> anyhow::Result<Self> {
        let peer = Peer {
            id: node_id(rng)?,
            name: format!("n{number}"),
            address: address(number),
            fingerprint: Fingerprint(rng.random()),
        };
        let generation = Generation(rng.random_range(GENERATIONS_MS));
        let settings = settings(&peer.name);
        let mut base = local_state(&peer.name);
        base.functions_address = SocketAddr::new(peer.address.ip(), 3000);
        base.config_address = SocketAddr::new(peer.address.ip(), 4001);
        let gossip = &environment.gossip;
        let joined = gossip.join(&settings.cluster, &peer, generation, base.clone());
        let membership = Arc::new(joined.await?);
        let processors = Arc::new(Processors::new());
        let instances = Arc::new(Instances::new(generation, Arc::clone(&processors)));
        let meter: Arc<dyn CpuMeter> = match environment.placement {
            Placement::ByLoad => Arc::clone(&processors) as Arc<dyn CpuMeter>,
            Placement::HomeOnly => Arc::new(IdleMeter),
        };
        let dir = environment.dir.join(&peer.name);
        std::fs::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
        let network = Arc::clone(&environment.network);
        let parts = SupervisorArgs {
            cluster_version: None,
            node_id: peer.id.clone(),
            generation,
            peer_address: peer.address,
            heartbeats: None,
            base,
            store: Arc::clone(&environment.store),
            vault: catalog::testing::vault(&environment.store),
            launchers: Launchers {
                container: None,
                process: Some(Arc::clone(&instances) as Arc<dyn Launch>),
            },
            processors: meter,
            remotes: RemoteProviders::default(),
            outputs: Outputs::new(&settings.logs, &peer.name),
            members: membership.members(),
            announce: Arc::clone(&membership) as Arc<dyn StateAnnouncer>,
            client: Arc::clone(&network) as Arc<dyn PeerClient>,
            journal: Journal::open_file(&dir.join("busy")).context("open a node's journal")?,
            memory_max_mb: environment.memory_mb,
            snapshot_path: dir.join("records"),
            quotas: None,
            packages: None,
            propagate: None,
            tracker: TaskTracker::new(),
            settings,
        };
        let running = Box::pin(supervisor::start(parts)).await?;
        network.connect(peer.address, running.serving);
        Ok(Self {
            peer,
            membership,
            invoker: running.control.invoker,
            processors,
            instances,
            network,
        })
    }

    /// Simulates `kill -9`: gossip stops without notice, and connections are refused.
    pub(crate) async fn kill(self) {
        self.membership.shutdown().await;
    }
}

/// Breaks the reference cycle between the network and the node's invoker.
impl Drop for Node {
    fn drop(&mut self) {
        self.network.disconnect(self.peer.address);
    }
}

/// An address of the range for benchmarks, 198.18.0.0/15. No socket is opened.
fn address(number: u32) -> SocketAddr {
    let first = Ipv4Addr::new(198, 18, 0, 0).to_bits();
    (Ipv4Addr::from_bits(first + number), 7400).into()
}

/// Generates a UUID-shaped ID like those of real nodes, because IDs make up most of a gossip digest.
fn node_id(rng: &mut StdRng) -> anyhow::Result<NodeId> {
    let mut text = format!("{:032x}", rng.random::<u128>());
    for at in [20, 16, 12, 8] {
        text.insert(at, '-');
    }
    Ok(text.parse()?)
}

fn settings(name: &str) -> Arc<Settings> {
    let mut settings = Settings::default();
    settings.node.name = name.into();
    settings.process.allow = true;
    settings.cluster.seeds = (1..=SEEDS).map(|seed| address(seed).to_string()).collect();
    Arc::new(settings)
}
