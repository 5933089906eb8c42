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
use protocol::image::ImagePull;
use protocol::package::Digest;
use protocol::{Component, Deadline, Effect, ErrorCode, Failure};
use tokio::time::Instant;

use self::base_digests::BaseDigests;
use self::runtime::Runtime;
use crate::instances::{Kind, Launchers};
use crate::router::RouteTable;
use crate::volumes::LocalVolumes;

/// The prefix of the query for a peer's local image, followed by the reference. The response is a JSON list of digests.
const LOCAL_IMAGE_QUERY: &str = "local-image ";

/// The query for the isolation that a peer's containers lack. The response describes it, or is empty.
const ISOLATION_QUERY: &str = "missing-isolation";

/// Resolves image references: with this node's images, then with those of live peers, then with the registry. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Images {
    launchers: Launchers,
    volumes: LocalVolumes,
    routes: Reader<RouteTable>,
    client: Arc<dyn PeerClient>,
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
        client: Arc<dyn PeerClient>,
        timeout: Duration,
        allows_processes: bool,
        has_durable_queue: bool,
    ) -> Self {
        Self {
            launchers,
            volumes,
            routes,
            client,
            timeout,
            allows_processes,
            has_durable_queue,
            base_digests: Arc::default(),
            runtime: None,
            own_capacity: None,
        }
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

    /// Handles a peer's query; `None` if it is not about isolation.
    pub(crate) async fn answer_isolation(&self, query: &[u8]) -> Option<Bytes> {
        if query != ISOLATION_QUERY.as_bytes() {
            return None;
        }
        Some(self.missing_isolation().await.unwrap_or_default().into())
    }

    async fn missing_isolation(&self) -> Option<&'static str> {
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

    /// Handles a peer's query; `None` if it is not about images.
    pub(crate) async fn answer(&self, query: &[u8]) -> Option<Bytes> {
        if let Some(answer) = self.answer_volumes(query).await {
            return Some(answer);
        }
        let image = str::from_utf8(query.strip_prefix(LOCAL_IMAGE_QUERY.as_bytes())?).ok()?;
        let digests = self.resolve_local_image(image).await.unwrap_or_default();
        serde_json::to_vec(&digests).ok().map(Bytes::from)
    }

    async fn resolve_at_peers(&self, image: &str, deadline: Instant) -> Option<String> {
        let routes = self.routes.get();
        let deadline = Deadline::at(deadline.into_std());
        let peers = routes
            .peers
            .values()
            .filter(|route| route.is_usable() && route.state.has_engine);
        let mut answers: FuturesUnordered<_> = peers
            .map(|route| self.client.resolve_image(&route.peer, image, deadline))
            .collect();
        while let Some(answer) = answers.next().await {
            match answer {
                Ok(Some(digest)) => return Some(digest),
                Ok(None) => {}
                Err(error) => tracing::info!(%image, %error, "image lookup on a peer failed"),
            }
        }
        None
    }

    /// Handles a peer's query for the `VOLUME` paths of an image; `None` for any other query.
    async fn answer_volumes(&self, query: &[u8]) -> Option<Bytes> {
        let fields = query.strip_prefix(IMAGE_VOLUMES_QUERY.as_bytes())?;
        let (space, image, digest, uses_credentials): (protocol::Space, String, String, bool) =
            serde_json::from_slice(fields).ok()?;
        let image = ImagePull {
            space: &space,
            image: &image,
            digest: &digest,
            uses_credentials,
        };
        let mut paths = None;
        if self.has_digest(&digest) {
            paths = self.volumes_here(image).await.ok();
        }
        serde_json::to_vec(&paths).ok().map(Bytes::from)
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

    async fn volumes_at_peers(&self, image: ImagePull<'_>) -> Option<Vec<String>> {
        let fields = serde_json::json!([
            image.space,
            image.image,
            image.digest,
            image.uses_credentials
        ]);
        let query = format!("{IMAGE_VOLUMES_QUERY}{fields}");
        self.ask_peers(query, |_, answer| serde_json::from_slice(answer).ok()?)
            .await
    }

    /// Sends a query to all live peers that run containers, and returns the first result that `read` finds in a response.
    /// `read` also gets the peer's name. Peers that are down, or do not know the query, are skipped.
    async fn ask_peers<T>(
        &self,
        query: String,
        read: impl Fn(&str, &[u8]) -> Option<T>,
    ) -> Option<T> {
        let routes = self.routes.get();
        let deadline = Deadline::at((Instant::now() + self.timeout).into_std());
        let body = &Bytes::from(query.clone());
        let peers = routes
            .peers
            .values()
            .filter(|route| route.is_usable() && route.state.has_engine);
        let mut answers: FuturesUnordered<_> = peers
            .map(|route| async move {
                let answer = self.client.query(&route.peer, body.clone(), deadline).await;
                (&route.peer.name, answer)
            })
            .collect();
        while let Some((name, answer)) = answers.next().await {
            match answer.map(|answer| read(name, &answer)) {
                Ok(Some(found)) => return Some(found),
                Ok(None) => {}
                Err(error) => tracing::info!(peer = name, query, %error, "query of a peer failed"),
            }
        }
        None
    }

    async fn resolve_in_cluster(&self, image: &str, deadline: Instant) -> Option<String> {
        match self.resolve_here(image).await {
            Some(digest) => Some(digest),
            None => self.resolve_at_peers(image, deadline).await,
        }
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
        if let Some(digest) = self.resolve_in_cluster(image, deadline).await {
            return Ok(digest);
        }
        self.resolve_at_registry(image, deadline).await
    }

    async fn resolve_base_image(&self, image: &str) -> Result<String, Failure> {
        let deadline = Instant::now() + self.timeout;
        if let Some(digest) = self.resolve_in_cluster(image, deadline).await {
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
        let found = self.ask_peers(format!("{LOCAL_IMAGE_QUERY}{image}"), |_, answer| {
            let digests: Vec<String> = serde_json::from_slice(answer).ok()?;
            (!digests.is_empty()).then_some(digests)
        });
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
        if !self.has_digest(image.digest)
            && let Some(paths) = self.volumes_at_peers(image).await
        {
            return Ok(paths);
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

    async fn volume_nodes(&self) -> Vec<catalog::VolumeNode> {
        self.volumes
            .reports()
            .await
            .into_iter()
            .map(Into::into)
            .collect()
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

    async fn isolation_gap(&self) -> Option<String> {
        if let Some(missing) = self.missing_isolation().await {
            return Some(format!("this node lacks {missing}"));
        }
        let gap = self.ask_peers(ISOLATION_QUERY.to_owned(), |name, answer| {
            let missing = String::from_utf8_lossy(answer);
            (!missing.is_empty()).then(|| format!("node {name} lacks {missing}"))
        });
        gap.await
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

/// The prefix of the query for the `VOLUME` paths of an image that a peer has, followed by the fields of an [`ImagePull`]
/// as a JSON list. The response is a JSON list of paths, or `null`.
const IMAGE_VOLUMES_QUERY: &str = "image-volumes ";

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
