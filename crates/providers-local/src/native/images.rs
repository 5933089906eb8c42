//! The images of the native runtime. They come from the node's store, else from a local engine, the cluster or their registry.

#[cfg_attr(not(feature = "docker"), path = "images/no_engine.rs")]
mod engine;
mod export;
mod fetch;
mod prefetch;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use blob_store::Packages;
use bytes::Bytes;
use bytesize::ByteSize;
use config::settings::DockerSettings;
use futures_util::stream::BoxStream;
use images::{Image, Origin, RegistryOptions, Store};
use parking_lot::Mutex;
use protocol::function::ContainerProvider;
use protocol::image::{ImagePull, StoredImage, format_digest};
use protocol::{ErrorCode, Failure, Space};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::engine::LocalEngine;
use crate::Error;
use crate::containers::disk::{self, IDLE_IMAGES_FACTOR, IMAGE_IDLE_TIME};
use crate::containers::reference::Reference;
use crate::containers::registry::{PULL_TIME_MAX, lookup_error, no_answer, registry_options};
use crate::containers::{Setup, micros, stored};
use providers::import_failure;

/// How often the engine's images are listed and unused images are removed.
const MAINTENANCE_INTERVAL: Duration = Duration::from_mins(1);
/// Concurrent fetches and imports; each needs disk space beyond the store's limit.
const TRANSFERS_MAX: usize = 4;
/// While less than a multiple of the disk's reserve is free, images that have been unused for this long are evicted.
const EVICTION_STAGES: [(u64, Duration); 2] =
    [(IDLE_IMAGES_FACTOR, IMAGE_IDLE_TIME), (2, Duration::ZERO)];

/// The images of the native runtime; cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct Images(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    store: Store,
    dir: PathBuf,
    disk_reserve: Option<ByteSize>,
    engine: LocalEngine,
    packages: Option<Packages>,
    settings: DockerSettings,
    registries: RegistryOptions,
    /// The running fetches, by space, repository and digest.
    fetches: Mutex<HashMap<String, fetch::Outcome>>,
    prefetches: Mutex<prefetch::Attempts>,
    transfers: Semaphore,
    present: Mutex<DigestCache>,
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// The digests of store and engine, and the two lists from which they were merged.
#[derive(Debug, Default)]
struct DigestCache {
    sources: [Arc<Vec<String>>; 2],
    merged: Arc<Vec<String>>,
}

impl Images {
    /// Opens the store. Nothing is removed before the first fetch or import, or [`MAINTENANCE_INTERVAL`].
    pub(super) fn open(setup: &Setup, has_user_namespaces: bool) -> io::Result<Self> {
        let Setup {
            settings: docker,
            containers,
            data_dir,
            tasks,
            stop,
            ..
        } = setup;
        let dir = data_dir.join("images");
        let images = Self(Arc::new(Shared {
            store: Store::open_and_repair(&dir, docker.image_disk_max.as_u64())?,
            dir,
            disk_reserve: containers.disk_reserve,
            engine: LocalEngine::new(docker),
            packages: setup.packages.clone(),
            settings: docker.clone(),
            registries: registry_options(setup),
            fetches: Mutex::default(),
            prefetches: Mutex::default(),
            transfers: Semaphore::new(TRANSFERS_MAX),
            present: Mutex::default(),
            tasks: tasks.clone(),
            stop: stop.clone(),
        }));
        if has_user_namespaces {
            images.0.store.set_owner_map(container::id_map::to_machine);
        }
        tasks.spawn(
            stop.clone()
                .run_until_cancelled_owned(images.clone().maintain()),
        );
        Ok(images)
    }

    /// Leases a function's image. Fetches it if it is missing, and then also returns how long that took in microseconds.
    pub(super) async fn ensure(
        &self,
        space: &Space,
        provider: &ContainerProvider,
    ) -> Result<(Arc<Image>, Option<u64>), Error> {
        let began = Instant::now();
        let digest = match &provider.digest {
            Some(digest) => digest,
            None => &Box::pin(self.resolve(&provider.image)).await?,
        };
        if let Some(image) = self.lease_for(space, digest) {
            return Ok((image, None));
        }
        let image = self.fetch(space, &provider.image, digest).await?;
        Ok((image, Some(micros(began))))
    }

    /// Leases an image that needs no record in the store, and unpacks its blobs if it is missing.
    pub(super) async fn ensure_stored(&self, stored: &StoredImage) -> Result<Arc<Image>, Error> {
        let digest = format_digest(stored.sha256);
        let space = stored.space.as_ref();
        if let Some(image) = space.and_then(|space| self.lease_for(space, &digest)) {
            return Ok(image);
        }
        let load = Box::pin(self.load_blobs(&digest, &digest, stored));
        let loaded = timeout(PULL_TIME_MAX, load).await;
        self.collect().await;
        loaded.unwrap_or_else(|_| {
            let why = format!("loading it took longer than {PULL_TIME_MAX:?}");
            Err(stored::unavailable(&digest, why))
        })
    }

    /// The layers of an image for a container with a user namespace; `None` if the node creates none.
    pub(super) async fn shifted_layers(
        &self,
        image: &Image,
    ) -> Result<Option<Vec<PathBuf>>, Error> {
        self.0.store.shifted_layers(image).await.map_err(|error| {
            let why = format!("preparing the image for a user namespace: {error}");
            let by_image = [ErrorKind::InvalidFilename, ErrorKind::ArgumentListTooLong];
            match error {
                images::Error::Disk(cause) if by_image.contains(&cause.kind()) => {
                    Error::StartFailed { why }
                }
                _ => Error::NodeFault { why },
            }
        })
    }

    /// Leases an image of the store.
    pub(super) fn lease(&self, image_id: &str) -> Option<Arc<Image>> {
        self.0.store.lease(image_id)
    }

    /// Leases a public image, or one that belongs to this space.
    fn lease_for(&self, space: &Space, digest: &str) -> Option<Arc<Image>> {
        self.lease(digest)
            .or_else(|| self.lease(&images::private_id(space.as_str(), digest)))
    }

    /// Returns the digests available without a registry: first from the store, then from the engine.
    pub(super) fn present(&self) -> Arc<Vec<String>> {
        let sources = [self.0.store.present(), self.0.engine.present()];
        let mut present = self.0.present.lock();
        if present.sources != sources {
            let mut seen = HashSet::new();
            let all = sources.iter().flat_map(|digests| digests.iter());
            let merged = Arc::new(all.filter(|digest| seen.insert(*digest)).cloned().collect());
            *present = DigestCache { sources, merged };
        }
        Arc::clone(&present.merged)
    }

    /// Resolves a reference with the store and the engine.
    pub(super) async fn resolve_present(&self, image: &str) -> Result<Option<String>, Error> {
        let digest = Reference::parse(image).digest.unwrap_or(image);
        // The prefix check excludes private image IDs, which start with the name of a space.
        if digest.starts_with("sha256:") && self.lease(digest).is_some() {
            return Ok(Some(digest.to_owned()));
        }
        Ok(self.resolve_tag(image).await?.map(|(digest, _)| digest))
    }

    /// See [`crate::Launch::resolve_tag`]. If the store and the engine both have a tag, the one that was set later counts.
    pub(super) async fn resolve_tag(
        &self,
        image: &str,
    ) -> Result<Option<(String, SystemTime)>, Error> {
        let built = self.0.engine.resolve(image).await;
        match (self.0.store.tag(image), built) {
            (Some(tag), Ok(Some(built))) if built.1 > tag.imported_at => Ok(Some(built)),
            // The lease marks it as used, so that it is among the digests that peers learn.
            (Some(tag), _) => Ok(self.lease(&tag.id).map(|_| (tag.id, tag.imported_at))),
            (None, built) => built,
        }
    }

    /// Resolves a reference at its registry, and through the engine if that fails.
    pub(super) async fn resolve_remote(&self, image: &str) -> Result<String, Error> {
        let Shared {
            engine, settings, ..
        } = &*self.0;
        let has_engine = engine.answers().await;
        // A firewall may drop the node's packets while the engine has a proxy, so the engine needs time too.
        let limit = settings.resolve_timeout / if has_engine { 2 } else { 1 };
        let credentials = self.credentials(image).await?;
        let direct = async {
            self.connect(image, None, credentials)
                .await?
                .resolve()
                .await
        };
        let error = match timeout(limit, direct).await {
            Ok(Ok(digest)) => return Ok(digest),
            Ok(Err(error)) => error,
            Err(_) => no_answer(limit),
        };
        if has_engine
            && !matches!(error, images::Error::Forbidden(_))
            && let Ok(Ok(digest)) = timeout(limit, engine.resolve_remote(settings, image)).await
        {
            return Ok(digest);
        }
        Err(lookup_error(image, &error))
    }

    /// See [`crate::Launch::resolve_local`]. The store is not asked: its own images were imported or pulled.
    pub(super) async fn resolve_local(&self, image: &str) -> Result<Vec<String>, Error> {
        self.0.engine.resolve_local(&self.0.settings, image).await
    }

    /// The `VOLUME` paths of an image, if the engine has it. The store does not record them.
    pub(super) async fn volumes_in_engine(&self, image: ImagePull<'_>) -> Option<Vec<String>> {
        self.0.engine.volumes(image).await
    }

    /// See [`crate::Launch::resolve_public`].
    pub(super) async fn resolve_public(&self, image: &str) -> Result<String, Error> {
        let Shared {
            engine,
            settings,
            registries,
            ..
        } = &*self.0;
        engine.resolve_public(settings, registries, image).await
    }

    /// See [`crate::Launch::import_image`].
    pub(super) async fn import(
        &self,
        archive: BoxStream<'static, io::Result<Bytes>>,
        name: Option<&str>,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let limit = self.0.settings.pull_timeout;
        let import = async {
            let _permit = self.0.transfers.acquire().await;
            self.import_with_blobs(archive, name).await
        };
        let imported = timeout(limit, Box::pin(import)).await;
        self.collect().await;
        let imported = imported.map_err(|_| {
            let why = format!("the import took longer than {limit:?} (docker.pull_timeout)");
            import_failure(ErrorCode::DeadlineExceeded, why)
        })?;
        let imported = imported.map_err(|error| import_failure(import_code(&error), error))?;
        let mut digests = BTreeMap::new();
        for images::Imported { image, mut tags } in imported {
            if tags.is_empty() {
                tags.push(image.id.clone());
            }
            digests.extend(tags.into_iter().map(|tag| (tag, image.id.clone())));
        }
        Ok(digests)
    }

    /// See [`crate::Launch::release_tags`].
    pub(super) async fn untag(&self, names: Vec<String>) {
        if let Err(error) = self.0.store.untag(names).await {
            tracing::warn!(%error, "tags of imported images could not be removed");
        }
    }

    /// Imports an archive and also writes its blobs, because the store does not retain the original layers.
    async fn import_with_blobs(
        &self,
        archive: BoxStream<'static, io::Result<Bytes>>,
        name: Option<&str>,
    ) -> Result<Vec<images::Imported>, images::Error> {
        let store = &self.0.store;
        let packages = self.0.packages.as_ref();
        let archive = store.receive(archive).await?;
        let all_parts = archive.parts();
        let origin = Origin::Upload { name };
        let imported = store.import_received(archive, origin).await?;
        if packages.is_none() {
            return Ok(imported);
        }
        for parts in all_parts? {
            let id = parts.id.clone();
            let written = stored::write(packages, &id, parts).await;
            written.map_err(|error| images::Error::Unavailable(error.to_string()))?;
        }
        Ok(imported)
    }

    async fn resolve(&self, image: &str) -> Result<String, Error> {
        match self.resolve_present(image).await? {
            Some(digest) => Ok(digest),
            None => self.resolve_remote(image).await,
        }
    }

    async fn maintain(self) {
        loop {
            self.0.engine.refresh().await;
            sleep(MAINTENANCE_INTERVAL).await;
            self.collect().await;
        }
    }

    async fn collect(&self) {
        let store = &self.0.store;
        let mut outcome = store.collect().await;
        for (factor, unused_for) in EVICTION_STAGES {
            if let Some(bytes) = disk::shortage(&self.0.dir, self.0.disk_reserve, factor) {
                outcome = store.shrink(bytes, unused_for).await;
            }
        }
        if let Err(error) = outcome {
            tracing::warn!(%error, "unused images could not be removed");
        }
    }
}

fn import_code(error: &images::Error) -> ErrorCode {
    match error {
        images::Error::TooLarge { .. } => ErrorCode::PayloadTooLarge,
        images::Error::Disk(_) | images::Error::Unavailable(_) => ErrorCode::EngineUnavailable,
        _ => ErrorCode::InvalidRequest,
    }
}
