//! Cluster membership over chitchat: publishes the other nodes and their gossiped state as [`Members`].

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use chitchat::transport::Transport;
use chitchat::{
    ChitchatConfig, ChitchatId, FailureDetectorConfig, NodeState, ProtocolVersion, spawn_chitchat,
};
use config::Keyring;
use config::settings::ClusterSettings;
use parking_lot::Mutex;
use protocol::{ClusterVersion, Generation, NodeId};
use store::Store;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::hint::CapacityHint;
use crate::identity::Identity;
use crate::peer::{Fingerprint, Peer};
use crate::v0_2::THROTTLE_KEY;

mod discovery;
mod gossip;
#[cfg(any(test, feature = "test-util"))]
pub mod in_memory;
mod incarnations;
mod keys;
pub mod list;
mod outbox;
mod pace;
#[cfg(any(test, feature = "test-util"))]
pub mod scripted;
mod sealed;
mod seeds;
mod throttle;

use discovery::Discovery;
use gossip::Gossip;
use keys::Bounds;
use outbox::Outbox;
use pace::Pace;
pub use pace::SMALL_CLUSTER_NODES;
use sealed::SealedTransport;
#[cfg(feature = "test-util")]
pub use sealed::test_util;
use seeds::Seeds;
use throttle::{Throttle, ThrottledTransport};

#[cfg(test)]
mod tests;

/// The failure detector's sample window per peer: about one minute of heartbeats in a three-node cluster.
const HEARTBEATS_MAX: usize = 1000;
/// The failure detector ignores longer gaps between heartbeats: the peer or this node was paused.
const HEARTBEAT_GAP_MAX: Duration = Duration::from_secs(3);

/// Capacity of the queue of addresses to contact.
const CONTACTS_MAX: usize = 64;

/// The other nodes as gossip reports them: one entry per node, of its highest generation. This node is not included.
pub type Members = BTreeMap<NodeId, Arc<Member>>;

/// A node as gossip reports it.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    /// The node's persistent ID.
    pub id: NodeId,
    /// The generation of its incarnation.
    pub generation: Generation,
    /// Whether its heartbeats arrive. A dead member is kept for a while.
    pub is_alive: bool,
    /// The state it gossips.
    pub state: LocalState,
    /// The address and certificate fingerprint used to call the node.
    pub peer: Peer,
}

/// The state that a node gossips.
#[derive(Debug, Clone, PartialEq)]
pub struct LocalState {
    /// The `--name` of the node.
    pub name: String,
    /// Hearth's version.
    pub version: String,
    /// The commit that Hearth was built from, if known.
    pub commit: Option<String>,
    /// The peer protocol's version.
    pub protocol_version: u32,
    /// The latest cluster version that it supports.
    pub cluster_version: ClusterVersion,
    /// The address of its functions API.
    pub functions_address: SocketAddr,
    /// The address of its config API.
    pub config_address: SocketAddr,
    /// The URLs of the node's client APIs, or `None` if they are malformed.
    pub urls: Option<Arc<protocol::api::NodeAddresses>>,
    /// Whether the node is draining and accepts no new work.
    pub is_draining: bool,
    /// Whether the node is about to drain. It still accepts calls while its peers start replacement instances.
    pub is_leaving: bool,
    /// Set while an admin has drained the node. The node is then also marked as leaving, but still serves clients.
    pub drain: Option<protocol::api::DrainProgress>,
    /// Why the node currently cannot start instances.
    pub problem: Option<String>,
    /// The `node.zone` setting.
    pub zone: Option<String>,
    /// The `node.labels` setting.
    pub labels: BTreeMap<String, String>,
    /// CPU capacity and usage.
    pub processors: Processors,
    /// Whether `container` functions can run there: its container engine responds.
    pub has_engine: bool,
    /// Whether `process` functions may run there.
    pub allows_processes: bool,
    /// Why the node cannot deliver queued work. `None` if it can.
    pub delivery_problem: Option<String>,
    /// IDs of the cluster secrets that the node can decrypt with. The first is used for encryption.
    pub secrets: Vec<String>,
    /// The node's current load.
    pub load: Load,
    /// The most recently used instance keys, newest first. Only the first `hints_max` are gossiped, and peers see them
    /// unordered.
    pub hints: Vec<CapacityHint>,
    /// Digests of the node's container images, newest first. Only the first `images_max` are gossiped, and peers see
    /// them unordered.
    pub images: Vec<String>,
}

/// The load of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Load {
    /// Invocations running or waiting there.
    pub in_flight: u32,
    /// Instances running or starting there.
    pub instances: u32,
    /// The node's instance limit.
    pub instances_max: u32,
    /// Memory reserved for instances, in MiB.
    pub memory_used_mb: u64,
    /// The most memory all instances may reserve, in MiB.
    pub memory_max_mb: u64,
    /// The `instances` that sleep.
    pub sleeping: u32,
    /// The part of `memory_used_mb` that sleeping instances reserve.
    pub sleeping_mb: u64,
}

/// A node's CPU capacity and usage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Processors {
    /// Available CPU in millicores, or 0 until the node has measured it.
    pub total_millis: u32,
    /// The sum of `limits.cpus` of its busy and starting instances, in the same unit.
    pub asked_millis: u32,
    /// Measured CPU utilization.
    pub pressure_percent: u8,
    /// Whether the node has no spare CPU.
    pub is_saturated: bool,
}

/// Arguments of [`Membership::start`].
#[derive(Debug)]
pub struct Args<'a> {
    /// The cluster's id, seeds, intervals and bounds.
    pub settings: &'a ClusterSettings,
    /// This node.
    pub identity: &'a Identity,
    /// The cluster's secrets.
    pub keyring: watch::Receiver<Keyring>,
    /// The first state this node gossips.
    pub local: LocalState,
    /// The bound UDP socket to gossip on; the peer listener has the same port over TCP.
    pub socket: std::net::UdpSocket,
    /// The address at which peers reach this node, over UDP and TCP. Port 0 means the socket's port.
    pub advertise: SocketAddr,
    /// Stops gossip when cancelled.
    pub shutdown: CancellationToken,
}

/// The transport-independent arguments for starting gossip.
struct Setup<'a> {
    settings: &'a ClusterSettings,
    id: ChitchatId,
    fingerprint: Fingerprint,
    keyring: watch::Receiver<Keyring>,
    local: LocalState,
    shutdown: CancellationToken,
}

/// Why gossip did not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An unspecified address (`0.0.0.0`, `::`) cannot be advertised.
    #[error("{address} cannot be advertised to peers: it names no single host; set --advertise")]
    Unspecified {
        /// The address.
        address: SocketAddr,
    },
    /// The advertised host name could not be resolved.
    #[error("could not resolve the advertised host \"{host}\"")]
    Resolve {
        /// The host.
        host: String,
        /// The resolver's error.
        #[source]
        source: io::Error,
    },
    /// The socket is not usable.
    #[error("the gossip socket is not usable")]
    Socket(#[source] io::Error),
    /// A private loopback socket, or the socket itself, could not be set up.
    #[error("could not start gossip: {why}")]
    Start {
        /// The cause.
        why: String,
    },
}

/// The running gossip. Dropping it stops gossip.
#[derive(Debug)]
pub struct Membership {
    members: watch::Receiver<Arc<Members>>,
    /// The members, and the nodes that are shut out because they are older than the cluster version.
    heard: watch::Receiver<Arc<Members>>,
    /// The cluster version, which the [`list::MemberList`] sets.
    version: watch::Sender<Option<ClusterVersion>>,
    local: watch::Sender<LocalState>,
    /// Queues addresses for an immediate gossip exchange.
    contact: mpsc::Sender<SocketAddr>,
    has_seeds: bool,
    tasks: TaskTracker,
    stop: CancellationToken,
    failed: CancellationToken,
    advertise: SocketAddr,
    keyring: watch::Receiver<Keyring>,
    cluster_id: String,
    delivery_problem: Mutex<Option<String>>,
}

impl Membership {
    /// Starts gossip.
    ///
    /// # Errors
    /// When the address cannot be advertised, or a socket is not usable. Unreachable seeds are no error: they are retried.
    pub async fn start(args: Args<'_>) -> Result<Self, Error> {
        let Args {
            settings,
            identity,
            keyring,
            local,
            socket,
            advertise,
            shutdown,
        } = args;
        let listen_address = socket.local_addr().map_err(Error::Socket)?;
        let advertise = fill_port(advertise, listen_address)?;
        let transport = SealedTransport::new(socket, keyring.clone(), &settings.id);
        let node_id = identity.node_id();
        let generation = identity.generation();
        let setup = Setup {
            settings,
            id: ChitchatId::new(node_id.as_str(), generation.0, advertise),
            fingerprint: identity.fingerprint(),
            keyring,
            local,
            shutdown,
        };
        let membership = Self::start_on(transport, setup).await?;
        let seeds = Seeds {
            names: settings.seeds.clone(),
            listen: listen_address,
            advertise,
        };
        if membership.has_seeds {
            let watch = seeds.watch(membership.heard.clone(), membership.contact.clone());
            let stop = membership.stop.clone();
            membership
                .tasks
                .spawn(stop.run_until_cancelled_owned(watch));
        }
        Ok(membership)
    }

    async fn start_on(transport: impl Transport, setup: Setup<'_>) -> Result<Self, Error> {
        let Setup {
            settings,
            id,
            fingerprint,
            keyring,
            mut local,
            shutdown,
        } = setup;
        let advertise = id.gossip_advertise_addr;
        let bounds = Bounds {
            hints_max: settings.hints_max,
            images_max: settings.images_max,
        };
        let mut gossip_keyring = keyring.clone();
        local.secrets = gossip_keyring.borrow_and_update().ids(&settings.id);
        let entries = keys::write(&local, fingerprint, bounds);
        let mut initial = Vec::from_iter(entries.clone());
        initial.push((THROTTLE_KEY.to_owned(), String::new()));
        let (members_sender, members) = watch::channel(Arc::default());
        let (heard_sender, heard) = watch::channel(Arc::default());
        let version = watch::Sender::new(None);
        let (share_sender, share) = watch::channel(1.0);
        let transport = ThrottledTransport {
            inner: transport,
            throttle: Throttle::new(share, heard.clone()),
        };
        let handle = spawn_chitchat(chitchat_config(settings, id), initial, &transport)
            .await
            .map_err(|error| Error::Start {
                why: format!("{error:#}"),
            })?;
        let (contact, contacts) = mpsc::channel(CONTACTS_MAX);
        let (local_sender, local) = watch::channel(local);
        let stop = shutdown.child_token();
        let failed = CancellationToken::new();
        let tasks = TaskTracker::new();
        let gossip = Gossip {
            handle,
            contacts,
            fingerprint,
            bounds,
            pace: Pace {
                interval: settings.gossip_interval,
                nodes: 1,
            },
            phi_threshold: settings.phi_threshold,
            outbox: Outbox::new(entries, Instant::now()),
            share: share_sender,
            read_from: Instant::now(),
            local,
            keyring: gossip_keyring,
            cluster_id: settings.id.clone(),
            version: version.subscribe(),
            heard: heard_sender,
            members: members_sender,
            stop: stop.clone(),
            failed: failed.clone(),
        };
        tasks.spawn(gossip.run());
        tasks.close();
        Ok(Self {
            members,
            heard,
            version,
            local: local_sender,
            contact,
            has_seeds: !settings.seeds.is_empty(),
            tasks,
            stop,
            failed,
            advertise,
            keyring,
            cluster_id: settings.id.clone(),
            delivery_problem: Mutex::default(),
        })
    }

    /// Announces this node in a store that it shares with its peers. Until gossip stops, a node without seeds contacts the nodes that
    /// are announced there, and those that it remembers in the data directory.
    pub fn discover_peers(&self, store: Arc<dyn Store>, node_id: NodeId, data_dir: &Path) {
        let discovery = Discovery {
            history: store.history(),
            store,
            node_id,
            advertise: self.advertise,
            file: data_dir.join(discovery::FILE),
            members: self.heard.clone(),
            contact: self.contact.clone(),
            contacts_peers: !self.has_seeds,
            warns_when_alone: !self.has_seeds,
            known: Mutex::default(),
        };
        let run = Box::pin(discovery.run());
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(run));
    }

    /// Returns the IDs of this node's cluster secrets. The first is used for encryption.
    pub fn secrets(&self) -> Vec<String> {
        self.keyring.borrow().ids(&self.cluster_id)
    }

    /// Returns the last reported reason why this node cannot deliver queued work.
    pub fn delivery_problem(&self) -> Option<String> {
        self.delivery_problem.lock().clone()
    }

    /// Records why this node cannot deliver queued work, truncated to one line. Callers of [`Self::publish`] include it
    /// in the node's state.
    pub fn set_delivery_problem(&self, problem: Option<&str>) {
        *self.delivery_problem.lock() = problem.map(keys::short_line);
    }

    /// Watches the other nodes, except those that are older than the cluster version.
    pub fn members(&self) -> watch::Receiver<Arc<Members>> {
        self.members.clone()
    }

    /// Watches the cluster version, as `MemberList::version` does.
    pub fn version(&self) -> watch::Receiver<Option<ClusterVersion>> {
        self.version.subscribe()
    }

    /// The address at which peers reach this node.
    pub fn advertised(&self) -> SocketAddr {
        self.advertise
    }

    /// Publishes a new state of this node. Cheap at any rate: gossip sends the latest state only, at most once per interval, and
    /// only the keys that changed. In a large cluster, changes of load, hints and images wait for this node's share of the traffic.
    pub fn publish(&self, local: LocalState) {
        self.local.send_if_modified(|current| {
            let is_changed = *current != local;
            *current = local;
            is_changed
        });
    }

    /// Resolves if gossip fails because of a broken socket or a bug. The node should then shut down.
    pub async fn failed(&self) {
        self.failed.cancelled().await;
    }

    /// Stops gossip. Publish the draining state first, because peers will consider this node dead.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.tasks.wait().await;
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Resolves the host name or address to advertise, preferring IPv4.
///
/// # Errors
/// When the host name cannot be resolved.
pub async fn resolve_advertise(host: &str, port: u16) -> Result<SocketAddr, Error> {
    let address_or_name = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    let lookup = tokio::net::lookup_host((address_or_name, port)).await;
    let source = match lookup {
        Ok(addresses) => match addresses.min_by_key(SocketAddr::is_ipv6) {
            Some(address) => return Ok(address),
            None => io::Error::from(io::ErrorKind::NotFound),
        },
        Err(error) => error,
    };
    Err(Error::Resolve {
        host: host.to_owned(),
        source,
    })
}

fn fill_port(mut advertise: SocketAddr, listen_address: SocketAddr) -> Result<SocketAddr, Error> {
    if advertise.ip().is_unspecified() {
        return Err(Error::Unspecified { address: advertise });
    }
    if advertise.port() == 0 {
        advertise.set_port(listen_address.port());
    }
    Ok(advertise)
}

fn chitchat_config(settings: &ClusterSettings, id: ChitchatId) -> ChitchatConfig {
    ChitchatConfig {
        // The sealed transport has its socket already, and ignores this address.
        listen_addr: id.gossip_advertise_addr,
        chitchat_id: id,
        cluster_id: settings.id.clone(),
        gossip_interval: settings.gossip_interval,
        seed_nodes: settings.seeds.clone(),
        failure_detector_config: FailureDetectorConfig {
            phi_threshold: settings.phi_threshold,
            sampling_window_size: HEARTBEATS_MAX,
            max_interval: HEARTBEAT_GAP_MAX.max(settings.gossip_interval * 4),
            // The failure detector starts with a few assumed gaps of this length: longer ones delay detection in a young cluster.
            initial_interval: settings.gossip_interval,
            dead_node_grace_period: settings.dead_node_grace,
        },
        marked_for_deletion_grace_period: settings.dead_node_grace,
        catchup_callback: None,
        // This only keeps chitchat from copying the states of all nodes into its watch at each change. The watch still reports the
        // change, and `live_nodes` ignores the predicate.
        extra_liveness_predicate: Some(Box::new(|_: &NodeState| false)),
        protocol_version: ProtocolVersion::V1,
    }
}
