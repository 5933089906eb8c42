//! Finds an instance for each connection to `NAME.internal`, on this node or a peer. See docs/adr/0017.

use std::future::pending;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use boxed_async::boxed_async;
use catalog::registry::RegisteredFunction;
use catalog::{Reader, Registry};
use cluster::PeerClient;
use cluster::peer::relay::{RelayRejection, Request, Upstream, WorkerConnection};
use futures_util::FutureExt;
use parking_lot::Mutex;
use protocol::{Function, FunctionId, NodeId, Space, Volume, Workload};
use providers::PrivateNames;
use rand::seq::SliceRandom;
use support::Backoff;
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::index::NameIndex;
use self::limit::{ConnectionCounts, Permit};
use crate::instances::{Pool, PoolKind, Pools};
use crate::invoker::ServerWaker;
use crate::router::{PeerRoute, RouteTable};

mod index;
mod limit;
mod targets;
#[cfg(test)]
mod tests;

const PAUSES: Backoff = Backoff::capped(Duration::from_millis(20), Duration::from_millis(500));
/// How long connecting to a container on this machine may take. The kernel repeats a dropped SYN after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a connection waits for the node of a volume, which may only be paused or restarting.
const VOLUME_NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Connects users outside the cluster to private ports; cheap to clone.
#[derive(Debug, Clone)]
pub struct Tunnels(pub(crate) Arc<Relay>);

/// A user's connection to a private port. It counts toward the space's limit until it is dropped.
#[derive(Debug)]
pub struct Tunnel {
    upstream: Upstream,
    _permit: Permit,
}

impl Tunnels {
    /// Connects to an instance of the function's version in service, on any node.
    ///
    /// # Errors
    /// Why no instance accepted the connection.
    pub async fn open(&self, function: &Function, port: u16) -> Result<Tunnel, String> {
        let relay = &self.0;
        let permit = relay
            .connections
            .admit(&function.space, relay.connections_max);
        let permit = permit.map_err(|refusal| describe(&refusal, &relay.node_name))?;
        let upstream = Box::pin(relay.connect(function, &function.function_id, port)).await?;
        metrics::counter!("hearth_private_connections_opened_total").increment(1);
        Ok(Tunnel {
            upstream,
            _permit: permit,
        })
    }
}

impl Tunnel {
    /// Copies bytes in both directions until both reach EOF.
    ///
    /// # Errors
    /// Fails if either side breaks.
    pub async fn relay(self, client: &mut DuplexStream) -> std::io::Result<()> {
        self.upstream.relay_stream(client).await
    }
}

/// Relays connections to workers and servers.
#[derive(Debug)]
pub(crate) struct Relay {
    pub(crate) node_id: NodeId,
    pub(crate) node_name: Arc<str>,
    pub(crate) registry: Reader<Registry>,
    pub(crate) pools: Reader<Pools>,
    pub(crate) routes: Reader<RouteTable>,
    pub(crate) client: Arc<dyn PeerClient>,
    pub(crate) start_timeout: Duration,
    pub(crate) connections_max: usize,
    pub(crate) connections: Arc<ConnectionCounts>,
    pub(crate) index: Mutex<NameIndex>,
    /// Weak, because the invoker owns the container runtime, which owns this relay.
    pub(crate) waker: OnceLock<Weak<ServerWaker>>,
}

#[boxed_async]
impl PrivateNames for Relay {
    fn functions(&self, space: &Space) -> Vec<FunctionId> {
        self.index.lock().names(&self.registry, space)
    }

    fn changes(&self) -> watch::Receiver<Instant> {
        self.registry.changes()
    }

    async fn relay(
        &self,
        client: &mut TcpStream,
        caller: &Function,
        id: &FunctionId,
        port: u16,
    ) -> Result<(), String> {
        let space = &caller.space;
        let permit = self.connections.admit(space, self.connections_max);
        let _permit = permit.map_err(|refusal| describe(&refusal, &self.node_name))?;
        let id = &self.index.lock().resolve(&self.registry, space, id);
        let upstream = Box::pin(self.connect(caller, id, port)).await?;
        metrics::counter!("hearth_private_connections_opened_total").increment(1);
        if let Err(error) = upstream.relay(client).await {
            tracing::debug!(%space, function = %id, %error, "private connection broke off");
        }
        Ok(())
    }
}

impl Relay {
    /// Makes one local connection attempt for a peer. The peer retries, and the connection is never relayed a second
    /// time.
    pub(crate) async fn connect_for_peer(
        &self,
        request: &Request,
    ) -> Result<WorkerConnection, RelayRejection> {
        let permit = self
            .connections
            .admit(&request.space, self.connections_max)?;
        let WorkerConnection { stream, lease } = self.connect_here(request).await?;
        let lease = lease.map(move |()| drop(permit)).boxed();
        Ok(WorkerConnection { stream, lease })
    }

    /// Retries for up to the function's start timeout.
    async fn connect(
        &self,
        caller: &Function,
        id: &FunctionId,
        port: u16,
    ) -> Result<Upstream, String> {
        let began = Instant::now();
        let mut pauses = PAUSES;
        let mut failed_nodes = Vec::new();
        loop {
            let registry = self.registry.get();
            let routes = self.routes.get();
            let is_running = |record: &RegisteredFunction| {
                !targets::known_nodes(&routes, record, self.instances_here(record)).is_empty()
            };
            let server = targets::server(&registry, caller, id, port, is_running);
            let records = match server {
                Some(server) => vec![server],
                None => targets::workers(&registry, &caller.space, id, port)?,
            };
            let volume = records[0].placed_volume();
            let request = Request {
                space: caller.space.clone(),
                function_id: id.clone(),
                versions: records
                    .iter()
                    .map(|record| record.function.version)
                    .collect(),
                port,
                may_wake: server.is_some() && volume.is_some(),
            };
            let outcome = match (volume, server) {
                (Some(volume), _) => self.connect_to_volume_node(volume, &routes, &request).await,
                (None, Some(server)) => {
                    self.connect_to_server(server, &routes, request, &mut failed_nodes)
                        .await
                }
                (None, None) => self.connect_to_any_node(&records, &routes, request).await,
            };
            let (refusal, node) = match outcome {
                Ok(upstream) => return Ok(upstream),
                Err(failure) => failure,
            };
            let patience = match refusal {
                RelayRejection::Full(_) | RelayRejection::StartFailed(_) => Duration::ZERO,
                RelayRejection::Unreachable(_) if volume.is_some() => VOLUME_NODE_TIMEOUT,
                _ => records[0].start_timeout(self.start_timeout),
            };
            if began.elapsed() >= patience {
                return Err(describe(&refusal, node));
            }
            pauses.sleep().await;
        }
    }

    /// Connects to a running instance of a server, or else wakes one on a node that has not `failed` to do so.
    async fn connect_to_server<'a>(
        &'a self,
        server: &RegisteredFunction,
        routes: &'a RouteTable,
        mut request: Request,
        failed: &mut Vec<Option<NodeId>>,
    ) -> Result<Upstream, (RelayRejection, &'a str)> {
        for node in targets::known_nodes(routes, server, self.instances_here(server)) {
            if let Ok(upstream) = self.connect_to(node, &request).await {
                return Ok(upstream);
            }
        }
        let here = |refusal| (refusal, &*self.node_name);
        let waker = self.waker().map_err(here)?;
        let chosen = waker.choose_node(server, failed).await.map_err(here)?;
        let route = chosen
            .as_ref()
            .map(|id| routes.peers.get(id).ok_or(RelayRejection::NotReady));
        let route = route.transpose().map_err(here)?.map(|route| &**route);
        request.may_wake = true;
        self.connect_to(route, &request).await.map_err(|refusal| {
            if matches!(refusal, RelayRejection::Unreachable(_)) {
                failed.push(chosen);
            }
            match route {
                Some(route) => (refusal, &*route.peer.name),
                None => here(refusal),
            }
        })
    }

    async fn connect_to_volume_node<'a>(
        &self,
        volume: &'a Volume,
        routes: &RouteTable,
        request: &Request,
    ) -> Result<Upstream, (RelayRejection, &'a str)> {
        let unavailable = |state| {
            RelayRejection::Unreachable(format!(
                "it has the volume {}, and is {state}",
                volume.name
            ))
        };
        let outcome = match routes.peers.get(&volume.node_id) {
            _ if volume.node_id == self.node_id => self.connect_to(None, request).await,
            None => Err(unavailable("down")),
            Some(route) => match self.connect_to(Some(route), request).await {
                Err(RelayRejection::NotReady) if route.state.drain.is_some() => {
                    Err(unavailable("drained"))
                }
                outcome => outcome,
            },
        };
        outcome.map_err(|refusal| (refusal, &*volume.node_name))
    }

    async fn connect_to_any_node<'a>(
        &self,
        records: &[&Arc<RegisteredFunction>],
        routes: &'a RouteTable,
        mut request: Request,
    ) -> Result<Upstream, (RelayRejection, &'a str)> {
        let mut failure = (RelayRejection::NotReady, "");
        for (rank, record) in records.iter().enumerate() {
            request.versions = vec![record.function.version];
            let mut nodes = targets::known_nodes(routes, record, self.instances_here(record));
            if rank == 0 {
                nodes.extend(targets::guessed_nodes(routes, record).into_iter().map(Some));
            }
            for node in nodes {
                match (self.connect_to(node, &request).await, node) {
                    (Ok(upstream), _) => return Ok(upstream),
                    (Err(RelayRejection::NotReady), _) | (_, None) => {}
                    (Err(refusal), Some(route)) => failure = (refusal, &route.peer.name),
                }
            }
        }
        Err(failure)
    }

    async fn connect_to(
        &self,
        node: Option<&PeerRoute>,
        request: &Request,
    ) -> Result<Upstream, RelayRejection> {
        match node {
            Some(route) => self.client.relay(&route.peer, request).await,
            None => self.connect_here(request).await.map(Upstream::Local),
        }
    }

    async fn connect_here(&self, request: &Request) -> Result<WorkerConnection, RelayRejection> {
        let registry = self.registry.get();
        for version in &request.versions {
            let record = registry.at(&request.space, &request.function_id, *version);
            let Some(record) =
                record.filter(|record| record.function.has_private_port(request.port))
            else {
                continue;
            };
            let _slot = if request.may_wake && self.instances_here(record) == 0 {
                Some(self.waker()?.wake(record).await?)
            } else {
                None
            };
            if let Some(connection) = self.connect_to_instance(record, request.port).await {
                return Ok(connection);
            }
        }
        Err(RelayRejection::NotReady)
    }

    /// Tries the running instances of a record on this node, in a random order.
    async fn connect_to_instance(
        &self,
        record: &Arc<RegisteredFunction>,
        port: u16,
    ) -> Option<WorkerConnection> {
        let pool = self.pool(record)?;
        let mut instances = pool.private_addresses();
        instances.shuffle(&mut rand::rng());
        for (id, address) in instances {
            let address = targets::port_address(&record.function, address, port)?;
            // A worker is never idle, and does not wait for its clients when it stops.
            let lease = if Workload::of(&record.function).takes_calls() {
                let Some(hold) = pool.hold(&id) else {
                    continue;
                };
                self.waker().ok()?.lease(hold, Arc::clone(record)).boxed()
            } else {
                pending().boxed()
            };
            if let Ok(Ok(stream)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
                return Some(WorkerConnection { stream, lease });
            }
        }
        None
    }

    /// Counts the instances of a record on this node that can accept a connection now.
    fn instances_here(&self, record: &RegisteredFunction) -> usize {
        let pool = self.pool(record);
        pool.map_or(0, |pool| pool.private_addresses().len())
    }

    fn pool(&self, record: &RegisteredFunction) -> Option<Arc<Pool>> {
        let pools = self.pools.load();
        pools.get(record.key).and_then(PoolKind::pool).cloned()
    }

    /// Fails while the node starts or stops.
    fn waker(&self) -> Result<Arc<ServerWaker>, RelayRejection> {
        let waker = self.waker.get().and_then(Weak::upgrade);
        waker.ok_or(RelayRejection::NotReady)
    }
}

fn describe(refusal: &RelayRejection, node: &str) -> String {
    match refusal {
        RelayRejection::NotReady => {
            "no instance accepted it within the function's start timeout; see that function's log"
                .to_owned()
        }
        RelayRejection::Full(max) => format!(
            "the space has {max} connections on node {node}, its limit (containers.private_connections_max)"
        ),
        RelayRejection::Unreachable(why) => format!("node {node} is unavailable: {why}"),
        RelayRejection::StartFailed(why) => why.clone(),
    }
}
