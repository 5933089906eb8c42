//! Images of the engine: lists them, resolves references, pulls missing images and removes unused ones.

mod collect;
mod export;
mod import;
mod index;
mod load;
pub(crate) mod lookup;
mod origin;
mod private;
mod pull;
pub(crate) mod unrestricted;

use std::collections::HashMap;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use config::settings::DockerSettings;
use parking_lot::Mutex;
use protocol::Function;
use protocol::function::{ContainerProvider, Provider};
use tokio::sync::{Notify, OwnedMutexGuard, oneshot};
use tokio::time::Instant;

use self::collect::PulledImages;
pub(super) use self::export::export;
pub(super) use self::import::import;
pub(crate) use self::index::Index;
pub(crate) use self::origin::Origins;
pub(crate) use self::pull::pull;
use super::Docker;
use super::engine::CallError;
use crate::Error;
use crate::containers::micros;

/// The known images of the engine.
#[derive(Debug)]
pub(super) struct Images {
    index: Mutex<Index>,
    origins: Origins,
    pulled: Mutex<PulledImages>,
    disk_bytes_max: u64,
    /// Signals that images were added or removed.
    changed: Notify,
    /// The lock of each reference that is being pulled, so that simultaneous starts pull it once.
    pulling: Mutex<HashMap<String, Weak<tokio::sync::Mutex<()>>>>,
    /// Held while an image is loaded from the cluster's blobs. A load can outlast the start that triggered it.
    loading: tokio::sync::Mutex<()>,
}

/// How often the engine's images are listed even without an event.
const LIST_INTERVAL: Duration = Duration::from_mins(1);
/// The minimum pause between two listings: one pull causes several events.
const LIST_PAUSE: Duration = Duration::from_millis(200);

impl Images {
    pub(super) fn load(settings: &DockerSettings, data_dir: &Path) -> Self {
        Self {
            index: Mutex::default(),
            origins: Origins::default(),
            pulled: Mutex::new(PulledImages::load(data_dir)),
            disk_bytes_max: settings.image_disk_max.as_u64(),
            changed: Notify::new(),
            pulling: Mutex::default(),
            loading: tokio::sync::Mutex::default(),
        }
    }

    /// The digests that are present, most recently used first.
    pub(super) fn present(&self) -> Arc<Vec<String>> {
        self.index.lock().present()
    }

    /// Triggers a listing after an event about images.
    pub(super) fn changed(&self) {
        self.changed.notify_one();
    }

    /// Waits until no other start pulls this reference.
    async fn lock_pull(&self, reference: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut pulling = self.pulling.lock();
            pulling.retain(|_, lock| lock.strong_count() > 0);
            let lock: Arc<_> = pulling
                .get(reference)
                .and_then(Weak::upgrade)
                .unwrap_or_default();
            pulling.insert(reference.to_owned(), Arc::downgrade(&lock));
            lock
        };
        lock.lock_owned().await
    }
}

/// Updates the index and removes images beyond the disk limit, until it is cancelled.
pub(super) async fn maintain_images(docker: Docker) {
    let images = &docker.shared.images;
    loop {
        docker.shared.engine.wait_until_up().await;
        match list(&docker).await {
            Ok(()) => collect::collect(&docker).await,
            Err(error) => tracing::debug!(?error, "the engine's images could not be listed"),
        }
        tokio::time::sleep(LIST_PAUSE).await;
        let _ = tokio::time::timeout(LIST_INTERVAL, images.changed.notified()).await;
    }
}

async fn list(docker: &Docker) -> Result<(), CallError> {
    let listed = lookup::list(&docker.shared.engine).await?;
    docker.shared.images.index.lock().replace(listed);
    Ok(())
}

/// Returns the id of a function's image. Loads or pulls the image if it is missing, and then also returns how long that took in
/// microseconds.
pub(super) async fn ensure(
    docker: &Docker,
    function: &Function,
) -> Result<(String, Option<u64>), Error> {
    let Provider::Container(container) = &function.provider else {
        return Err(Error::StartFailed {
            why: format!("a function of type {} has no image", function.type_name()),
        });
    };
    let images = &docker.shared.images;
    let reference = container.digest.as_deref().unwrap_or(&container.image);
    if let Some(id) = images.index.lock().use_digest(reference) {
        return Ok((id, None));
    }
    for owner in [Some(&function.space), None] {
        let name = private::name(owner, reference);
        if let Some(id) = images.index.lock().use_digest(&name) {
            return Ok((id, None));
        }
    }
    let began = Instant::now();
    let lock = images.lock_pull(reference).await;
    if let Some(id) = find(docker, &container.image, container.digest.as_deref()).await? {
        return Ok((id, None));
    }
    let id = match load::load(docker, &function.space, reference).await {
        Ok(Some(id)) => id,
        Ok(None) => pull_in_task(docker, container, lock).await?,
        // A registry may have it too, also for other architectures. If not, the cluster's error counts.
        Err(error) => pull_in_task(docker, container, lock)
            .await
            .map_err(|_| error)?,
    };
    Ok((id, Some(micros(began))))
}

/// Waits for a pull that continues if this future is dropped. The engine cancels a pull whose client disconnects, so an
/// image that takes longer than the start timeout might otherwise never arrive.
async fn pull_in_task(
    docker: &Docker,
    container: &ContainerProvider,
    lock: OwnedMutexGuard<()>,
) -> Result<String, Error> {
    let (sender, pulled) = oneshot::channel();
    let owner = docker.clone();
    let container = container.clone();
    docker.spawn(async move {
        // The start may have timed out.
        let _ = sender.send(Box::pin(pull_missing(&owner, &container)).await);
        drop(lock);
    });
    pulled.await.map_err(|_| Error::EngineUnavailable {
        why: "the pull was interrupted".into(),
    })?
}

async fn pull_missing(docker: &Docker, container: &ContainerProvider) -> Result<String, Error> {
    let images = &docker.shared.images;
    let reference = container.digest.as_deref().unwrap_or(&container.image);
    let engine = &docker.shared.engine;
    let settings = &docker.shared.setup.settings;
    pull(
        engine,
        settings,
        &container.image,
        container.digest.as_deref(),
    )
    .await?;
    let pulled = find(docker, &container.image, container.digest.as_deref()).await?;
    let id = pulled.ok_or_else(|| Error::ImageNotFound {
        image: container.image.clone(),
        why: format!("it was pulled, but the engine does not have {reference}"),
    })?;
    images.pulled.lock().add(&id);
    images.changed();
    Ok(id)
}

/// Finds or pulls the image again after the engine reported that it does not have `id`.
pub(super) async fn find_again(
    docker: &Docker,
    function: &Function,
    id: &str,
) -> Result<String, Error> {
    docker.shared.images.index.lock().remove(id);
    Ok(ensure(docker, function).await?.0)
}

/// See [`crate::Launch::can_export_image`].
pub(super) async fn can_export(docker: &Docker, digest: &str) -> bool {
    let engine = &docker.shared.engine;
    let settings = &docker.shared.setup.settings;
    let Images { index, origins, .. } = &docker.shared.images;
    let id = index.lock().id_or_digest(digest);
    origins.is_only_here(engine, settings, &id, digest).await
}

/// The variables that an image sets, as `NAME=VALUE`.
pub(super) async fn variables(docker: &Docker, id: &str) -> Result<Vec<String>, Error> {
    let inspected = lookup::inspect_any(&docker.shared.engine, id).await?;
    let env = inspected.and_then(|image| image.config?.env);
    Ok(env.unwrap_or_default())
}

/// Looks up an image in the engine, and adds it to the index.
async fn find(docker: &Docker, image: &str, digest: Option<&str>) -> Result<Option<String>, Error> {
    let id = lookup::find(&docker.shared.engine, image, digest).await?;
    Ok(id.inspect(|id| {
        docker
            .shared
            .images
            .index
            .lock()
            .add(digest.unwrap_or(image), id);
    }))
}

/// The digest of an image that is present: the registry's where it has one, else the engine's id.
pub(super) async fn resolve_present(docker: &Docker, image: &str) -> Result<Option<String>, Error> {
    Ok(resolve_tag(docker, image).await?.map(|(digest, _)| digest))
}

/// See [`crate::Launch::resolve_tag`].
pub(super) async fn resolve_tag(
    docker: &Docker,
    image: &str,
) -> Result<Option<(String, SystemTime)>, Error> {
    let Some(inspected) = lookup::inspect(&docker.shared.engine, image).await? else {
        return Ok(None);
    };
    let resolved = lookup::digest(image, &inspected);
    if let (Some(digest), Some(id)) = (&resolved, &inspected.id) {
        docker.shared.images.index.lock().add(digest, id);
    }
    Ok(resolved.map(|digest| (digest, lookup::tagged_at(&inspected))))
}

/// Has the engine resolve the digest of an image in its registry.
pub(super) async fn resolve_remote(docker: &Docker, image: &str) -> Result<String, Error> {
    lookup::resolve_remote(&docker.shared.engine, &docker.shared.setup.settings, image).await
}
