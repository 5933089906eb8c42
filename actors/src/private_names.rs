//! Finds an instance for each connection to `NAME.internal`, on this node or a peer. It reads only snapshots. See docs/adr/0088.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use catalog::registry::RegisteredFunction;
use catalog::{Reader, Registry};
use cluster::PeerClient;
use cluster::peer::relay::{RelayRejection, Request, Upstream, WorkerConnection};
use parking_lot::Mutex;
use protocol::{FunctionId, NodeId, Space, Volume};
use providers::PrivateNames;
use rand::seq::SliceRandom;
use support::Backoff;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::index::WorkerIndex;
use self::limit::ConnectionCounts;
use crate::instances::Pools;
use crate::router::{PeerRoute, RouteTable};

mod index;
mod limit;
mod targets;

const PAUSES: Backoff = Backoff::capped(Duration::from_millis(20), Duration::from_millis(500));
/// How long connecting to a container on this machine may take. The kernel repeats a dropped SYN after a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a connection waits for the node of a volume, which may only be paused or restarting.
const VOLUME_NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Relays connections to workers.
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
    pub(crate) index: Mutex<WorkerIndex>,
}

#[boxed_async]
impl PrivateNames for Relay {
    fn workers(&self, space: &Space) -> Vec<FunctionId> {
        self.index.lock().workers(&self.registry, space)
    }

    fn changes(&self) -> watch::Receiver<Instant> {
        self.registry.changes()
    }

    async fn relay(
        &self,
        client: &mut TcpStream,
        space: &Space,
        worker: &FunctionId,
        port: u16,
    ) -> Result<(), String> {
        let permit = self.connections.admit(space, self.connections_max);
        let _permit = permit.map_err(|refusal| describe(&refusal, &self.node_name))?;
        let upstream = Box::pin(self.connect(space, worker, port)).await?;
        metrics::counter!("hearth_private_connections_opened_total").increment(1);
        if let Err(error) = upstream.relay(client).await {
            tracing::debug!(%space, %worker, %error, "private connection broke off");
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
        let permit = Box::new(
            self.connections
                .admit(&request.space, self.connections_max)?,
        );
        let stream = self.connect_here(request).await?;
        Ok(WorkerConnection { stream, permit })
    }

    /// Retries for up to the worker's start timeout.
    async fn connect(&self, space: &Space, id: &FunctionId, port: u16) -> Result<Upstream, String> {
        let began = Instant::now();
        let mut pauses = PAUSES;
        loop {
            let registry = self.registry.get();
            let routes = self.routes.get();
            let records = targets::records(&registry, space, id, port)?;
            let request = Request {
                space: space.clone(),
                function_id: id.clone(),
                versions: records
                    .iter()
                    .map(|record| record.function.version)
                    .collect(),
                port,
            };
            let volume = records[0].placed_volume();
            let outcome = match volume {
                Some(volume) => self.connect_to_volume_node(volume, &routes, &request).await,
                None => self.connect_to_any_node(&records, &routes, request).await,
            };
            let (refusal, node) = match outcome {
                Ok(upstream) => return Ok(upstream),
                Err(failure) => failure,
            };
            let patience = match refusal {
                RelayRejection::Full(_) => Duration::ZERO,
                RelayRejection::Unreachable(_) if volume.is_some() => VOLUME_NODE_TIMEOUT,
                _ => records[0].function.start_timeout(self.start_timeout),
            };
            if began.elapsed() >= patience {
                return Err(describe(&refusal, node));
            }
            pauses.sleep().await;
        }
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
            let mut nodes = targets::known_nodes(routes, record, self.addresses(record).len());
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

    async fn connect_here(&self, request: &Request) -> Result<TcpStream, RelayRejection> {
        let registry = self.registry.get();
        for version in &request.versions {
            let record = registry.at(&request.space, &request.function_id, *version);
            let record =
                record.filter(|record| record.function.private_port() == Some(request.port));
            let mut addresses = record
                .map(|record| self.addresses(record))
                .unwrap_or_default();
            addresses.shuffle(&mut rand::rng());
            for address in addresses {
                if let Ok(Ok(stream)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await
                {
                    return Ok(stream);
                }
            }
        }
        Err(RelayRejection::NotReady)
    }

    fn addresses(&self, record: &RegisteredFunction) -> Vec<SocketAddr> {
        let pools = self.pools.load();
        let pool = pools.get(record.key).and_then(|pool| pool.pool());
        pool.map(|pool| pool.private_addresses())
            .unwrap_or_default()
    }
}

fn describe(refusal: &RelayRejection, node: &str) -> String {
    match refusal {
        RelayRejection::NotReady => {
            "no instance accepted it within the worker's start timeout; see the worker's log"
                .to_owned()
        }
        RelayRejection::Full(max) => format!(
            "the space has {max} connections on node {node}, its limit (containers.private_connections_max)"
        ),
        RelayRejection::Unreachable(why) => format!("node {node} is unavailable: {why}"),
    }
}
