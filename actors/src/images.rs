//! Resolves an image reference once, at registration, to the digest that every node will run.

mod base_digests;
mod runtime;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use blob_store::Packages;
use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::{Capabilities, NodeCapacity, Reader, Registry};
use cluster::PeerClient;
use futures_util::stream::{BoxStream, FuturesUnordered, StreamExt};
use peer_requests::{PeerRequest, Peers, Problem, Rejection};
use protocol::image::ImagePull;
use protocol::package::Digest;
use protocol::{Component, Deadline, Effect, ErrorCode, Failure, NodeId};
use tokio::time::Instant;

use self::base_digests::BaseDigests;
use self::runtime::Runtime;
use crate::instances::{Kind, Launchers};
use crate::requests::{FindMissingIsolation, ReadDisks, ReadImageVolumes, ResolveLocalImage};
use crate::router::{PeerRoute, RouteTable};
use crate::volumes::LocalVolumes;

/// How long a check waits for a node that has just been declared dead. If it stays silent, it is not merely paused.
const PAUSED_NODE_TIMEOUT: Duration = Duration::from_secs(5);

/// Resolves image references: with this node's images, then with those of live peers, then with the registry. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Images {
    launchers: Launchers,
    volumes: LocalVolumes,
    routes: Reader<RouteTable>,
    client: Arc<dyn PeerClient>,
    peers: Peers,
    /// The timeout for a whole resolution.
    timeout: Duration,
    /// Whether this node runs functions of type `process`.
    allows_processes: bool,
    has_durable_queue: bool,
    base_digests: Arc<BaseDigests>,
    /// Keeps the runtime alive, since the blob store holds only a weak reference.
    runtime: Option<Arc<Runtime>>,
    own_capacity: Option<NodeCapacity>,
}

impl Images {
    /// Creates the resolver of a node.
    pub fn new(
        launchers: Launchers,
        volumes: LocalVolumes,
        routes: Reader<RouteTable>,
        (client, peers): (Arc<dyn PeerClient>, &Peers),
        timeout: Duration,
        allows_processes: bool,
        has_durable_queue: bool,
    ) -> Self {
        Self {
            launchers,
            volumes,
            routes,
            client,
            peers: peers.within(timeout),
            timeout,
            allows_processes,
            has_durable_queue,
            base_digests: Arc::default(),
            runtime: None,
            own_capacity: None,
        }
    }

    /// The wanted ones among the peers that died so recently that they may only be paused.
    fn possibly_paused(&self, is_wanted: impl Fn(&PeerRoute) -> bool) -> Vec<NodeId> {
        let routes = self.routes.load();
        let paused = routes.possibly_paused(Instant::now());
        let wanted = paused.filter(|route| is_wanted(route));
        wanted.map(|route| route.peer.id.clone()).collect()
    }

    /// Sets this node's capacity. The peers' capacity comes from gossip.
    #[must_use]
    pub(crate) fn with_capacity(mut self, capacity: NodeCapacity) -> Self {
        self.own_capacity = Some(capacity);
        self
    }

    /// Connects the blob store to this node's runtime for as long as this resolver or a clone exists.
    #[must_use]
    pub(crate) fn with_blobs(
        mut self,
        packages: Option<&Packages>,
        registry: Reader<Registry>,
    ) -> Self {
        let runtime = Runtime {
            launchers: self.launchers.clone(),
            registry,
            known_uses: parking_lot::Mutex::default(),
        };
        let runtime = self.runtime.insert(Arc::new(runtime));
        if let Some(packages) = packages {
            let weak: Weak<Runtime> = Arc::downgrade(runtime);
            packages.set_runtime(weak);
        }
        self
    }

    pub(crate) async fn missing_isolation_here(&self) -> Option<&'static str> {
        let launch = self.launchers.get(Kind::Container)?;
        launch.missing_isolation().await
    }

    /// The digest that this node has for an image reference.
    pub async fn resolve_here(&self, image: &str) -> Option<String> {
        let launch = self.launchers.get(Kind::Container)?;
        match launch.resolve_present(image).await {
            Ok(digest) => digest,
            Err(error) => {
                tracing::warn!(%image, %error, "image lookup on this node failed");
                None
            }
        }
    }

    /// Finds an image on this node or a peer. Otherwise returns the names of the live nodes that may still have it.
    async fn resolve_in_cluster(
        &self,
        image: &str,
        deadline: Instant,
    ) -> Result<String, Vec<String>> {
        if let Some(digest) = self.resolve_here(image).await {
            return Ok(digest);
        }
        let routes = self.routes.get();
        let deadline = Deadline::at(deadline.into_std());
        let mut unheard = Vec::new();
        let mut answers = FuturesUnordered::new();
        for route in routes.peers.values().filter(|route| route.state.has_engine) {
            let peer = &route.peer;
            if route.is_usable() {
                answers.push(async move {
                    (peer, self.client.resolve_image(peer, image, deadline).await)
                });
            } else {
                unheard.push(peer.name.clone());
            }
        }
        while let Some((peer, answer)) = answers.next().await {
            match answer {
                Ok(Some(digest)) => return Ok(digest),
                Ok(None) => {}
                Err(error) => {
                    tracing::info!(%image, %error, "image lookup on a peer failed");
                    unheard.push(peer.name.clone());
                }
            }
        }
        Err(unheard)
    }

    pub(crate) async fn volumes_if_present(
        &self,
        request: ReadImageVolumes,
    ) -> Option<Vec<String>> {
        let ReadImageVolumes(space, image, digest, uses_credentials) = request;
        if !self.has_digest(&digest) {
            return None;
        }
        let image = ImagePull {
            space: &space,
            image: &image,
            digest: &digest,
            uses_credentials,
            meter: None,
        };
        self.volumes_here(image).await.ok()
    }

    fn has_digest(&self, digest: &str) -> bool {
        let launch = self.launchers.get(Kind::Container);
        launch.is_some_and(|launch| launch.images().iter().any(|present| present == digest))
    }

    async fn volumes_here(&self, image: ImagePull<'_>) -> Result<Vec<String>, Failure> {
        let launch = self.launchers.get(Kind::Container);
        let launch = launch.ok_or_else(|| no_containers(image.image))?;
        let paths = launch.image_volumes(image).await;
        paths.map_err(|error| Failure::from(&error))
    }

    /// Asks the usable peers that run containers, and returns the first result that `read` finds in a response. `None`
    /// does not prove that no peer has the image, so callers go on to its registry.
    async fn find_at_peers<R: PeerRequest, T>(
        &self,
        request: R,
        read: fn(R::Response) -> Option<T>,
    ) -> Option<T> {
        let routes = self.routes.get();
        let mut nodes = Vec::new();
        for (id, route) in &routes.peers {
            if route.is_usable() && route.state.has_engine {
                nodes.push(id.clone());
            }
        }
        let mut answers = self.peers.ask_each(nodes, &request);
        while let Some((_, answer)) = answers.next().await {
            match answer.map(read) {
                Ok(Some(found)) => return Some(found),
                Ok(None) => {}
                Err(error) => {
                    tracing::info!(request = ?R::KIND, %error, "image lookup on a peer failed");
                }
            }
        }
        None
    }

    async fn resolve_at_registry(&self, image: &str, deadline: Instant) -> Result<String, Failure> {
        let launch = self.launchers.get(Kind::Container);
        let launch = launch.ok_or_else(|| no_containers(image))?;
        match tokio::time::timeout_at(deadline, launch.resolve_remote(image)).await {
            Ok(result) => result.map_err(|error| Failure::from(&error)),
            Err(_) => {
                let message = format!(
                    "image {image} cannot be looked up now: no live node has it, and its registry did not answer in time"
                );
                Err(Failure::new(
                    ErrorCode::EngineUnavailable,
                    Component::Provider,
                    Effect::Refused,
                    message,
                ))
            }
        }
    }
}

#[boxed_async]
impl Capabilities for Images {
    async fn resolve_image(&self, image: &str) -> Result<String, Failure> {
        let deadline = Instant::now() + self.timeout;
        let unheard = match self.resolve_in_cluster(image, deadline).await {
            Ok(digest) => return Ok(digest),
            Err(unheard) => unheard,
        };
        let resolved = self.resolve_at_registry(image, deadline).await;
        resolved.map_err(|mut failure| {
            if !unheard.is_empty() {
                let names = unheard.join(", ");
                failure.message +=
                    &format!("; these nodes did not respond, and may have it: {names}");
            }
            failure
        })
    }

    async fn resolve_base_image(&self, image: &str) -> Result<String, Failure> {
        let deadline = Instant::now() + self.timeout;
        if let Ok(digest) = self.resolve_in_cluster(image, deadline).await {
            return Ok(digest);
        }
        let lookup = self.resolve_at_registry(image, deadline);
        self.base_digests.resolve(image, lookup).await
    }

    async fn resolve_local_image(&self, image: &str) -> Result<Vec<String>, Failure> {
        let Some(launch) = self.launchers.get(Kind::Container) else {
            return Ok(Vec::new());
        };
        let digests = launch.resolve_local(image).await;
        digests.map_err(|error| Failure::from(&error))
    }

    async fn resolve_local_image_at_peers(&self, image: &str) -> Vec<String> {
        let request = ResolveLocalImage(image.to_owned());
        let found = self.find_at_peers(request, |digests| (!digests.is_empty()).then_some(digests));
        found.await.unwrap_or_default()
    }

    async fn resolve_public_image(&self, image: &str) -> Result<String, Failure> {
        let launch = self.launchers.get(Kind::Container);
        let launch = launch.ok_or_else(|| no_containers(image))?;
        let digest = launch.resolve_public(image).await;
        digest.map_err(|error| Failure::from(&error))
    }

    async fn check_registry(&self, image: &str) -> Result<(), Failure> {
        let Some(launch) = self.launchers.get(Kind::Container) else {
            return Ok(());
        };
        let checked = launch.check_registry(image).await;
        checked.map_err(|error| Failure::from(&error))
    }

    async fn pull_image(&self, pull: ImagePull<'_>) -> Result<Digest, Failure> {
        let launch = self.launchers.get(Kind::Container);
        launch
            .ok_or_else(|| no_containers(pull.image))?
            .pull_into_space(pull)
            .await
    }

    async fn image_volumes(&self, image: ImagePull<'_>) -> Result<Vec<String>, Failure> {
        // An image that a peer has built is in no registry.
        if !self.has_digest(image.digest) {
            let request = ReadImageVolumes(
                image.space.clone(),
                image.image.to_owned(),
                image.digest.to_owned(),
                image.uses_credentials,
            );
            if let Some(paths) = self.find_at_peers(request, |paths| paths).await {
                return Ok(paths);
            }
        }
        self.volumes_here(image).await
    }

    async fn import_image(
        &self,
        archive: BoxStream<'static, io::Result<Bytes>>,
        name: Option<&str>,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let launch = self.launchers.get(Kind::Container).ok_or_else(|| {
            let message = "this node runs no containers; import the archive on a node that does";
            Failure::new(
                ErrorCode::EngineUnavailable,
                Component::Provider,
                Effect::Refused,
                message,
            )
        })?;
        launch.import_image(archive, name).await
    }

    async fn resolve_tag_here(&self, image: &str) -> Option<(String, SystemTime)> {
        self.launchers
            .get(Kind::Container)?
            .resolve_tag(image)
            .await
    }

    async fn release_tags(&self, names: Vec<String>) {
        if let Some(launch) = self.launchers.get(Kind::Container) {
            launch.release_tags(names).await;
        }
    }

    async fn volume_nodes(&self) -> Vec<Result<catalog::VolumeNode, String>> {
        let mut reports = self.volumes.reports().await;
        let paused = self.possibly_paused(|route| {
            !reports.iter().any(|report| match report {
                Ok(node) => node.name == route.peer.name,
                Err(name) => *name == route.peer.name,
            })
        });
        let peers = self.peers.within(PAUSED_NODE_TIMEOUT);
        let mut responses = peers.ask_each(paused, &ReadDisks);
        while let Some((_, response)) = responses.next().await {
            if let Ok(report) = response {
                reports.push(Ok(report.into()));
            }
        }
        reports
    }

    fn node_capacities(&self) -> Vec<NodeCapacity> {
        let routes = self.routes.load();
        let peers = routes.peers.iter().map(|(id, route)| NodeCapacity {
            id: id.clone(),
            memory_mb: route.state.load.memory_max_mb,
            instances: route.state.load.instances_max,
        });
        // A starting peer has not announced its limits yet.
        let announced = peers.filter(|peer| peer.memory_mb > 0);
        announced.chain(self.own_capacity.clone()).collect()
    }

    async fn missing_isolation(&self) -> Option<String> {
        if let Some(missing) = self.missing_isolation_here().await {
            return Some(format!("this node lacks {missing}"));
        }
        let routes = self.routes.get();
        let mut nodes = Vec::new();
        for (id, route) in &routes.peers {
            if route.state.has_engine && !route.state.is_draining {
                nodes.push(id.clone());
            }
        }
        let mut answers = self.peers.ask_each(nodes, &FindMissingIsolation);
        while let Some((id, answer)) = answers.next().await {
            let name = &routes.peers[&id].peer.name;
            match answer {
                Ok(Problem(Some(missing))) => return Some(format!("node {name} lacks {missing}")),
                // Version 0.2 does not know the request, and members must be able to deploy during an upgrade.
                Ok(Problem(None))
                | Err(peer_requests::Error::Rejected {
                    rejection: Rejection::Unknown,
                    ..
                }) => {}
                Err(_) => {
                    return Some(format!(
                        "node {name} did not confirm that it isolates containers"
                    ));
                }
            }
        }
        let paused = self.possibly_paused(|route| route.state.has_engine);
        let peers = self.peers.within(PAUSED_NODE_TIMEOUT);
        let mut responses = peers.ask_each(paused, &FindMissingIsolation);
        while let Some((id, response)) = responses.next().await {
            if let Ok(Problem(Some(missing))) = response {
                return Some(format!("node {} lacks {missing}", peers.name_of(&id)));
            }
        }
        None
    }

    fn peer_hosts(&self) -> Vec<String> {
        let routes = self.routes.load();
        let hosts = routes.peers.values().filter_map(|route| {
            let (_, authority) = route.state.urls.as_ref()?.events_api.split_once("://")?;
            Some(authority.rsplit_once(':')?.0.to_owned())
        });
        hosts.collect()
    }

    fn has_durable_queue(&self) -> bool {
        self.has_durable_queue
    }

    fn allows_processes(&self) -> bool {
        let routes = self.routes.load();
        let mut peers = routes.peers.values();
        self.allows_processes || peers.any(|route| route.state.allows_processes)
    }
}

fn no_containers(image: &str) -> Failure {
    let message = format!(
        "image {image} cannot be looked up: this node runs no containers, and no peer has the image"
    );
    Failure::new(
        ErrorCode::EngineUnavailable,
        Component::Provider,
        Effect::Refused,
        message,
    )
}
