//! Fetches a missing image in a task of its own, which all starts that need the image wait for.

use std::sync::Arc;

use blob_store::LayerCheck;
use images::{Credentials, Image, Registry};
use protocol::Space;
use protocol::image::StoredImage;
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Images, Shared};
use crate::Error;

use crate::containers::reference::Reference;
use crate::containers::registry::{PULL_TIME_MAX, count_pull, login};
use crate::containers::stored;
use crate::containers::stored::unavailable;

type Fetched = Result<Arc<Image>, Error>;

/// The result of a fetch, once it has ended.
pub(super) type Outcome = watch::Receiver<Option<Fetched>>;

impl Images {
    /// Waits for the fetch of an image. The fetch goes on if this future is dropped.
    pub(super) async fn fetch(&self, space: &Space, image: &str, digest: &str) -> Fetched {
        let mut outcome = self.join_or_start(space, image, digest);
        let ended = outcome.wait_for(Option::is_some).await;
        let fetched = ended.ok().and_then(|fetched| fetched.clone());
        fetched.unwrap_or_else(|| Err(unavailable(image, "the fetch was interrupted")))
    }

    fn join_or_start(&self, space: &Space, image: &str, digest: &str) -> Outcome {
        let repository = Reference::parse(image).full_repository();
        let key = format!("{space} {repository}@{digest}");
        let mut fetches = self.0.fetches.lock();
        // A task that panicked leaves a closed channel.
        if let Some(running) = fetches
            .get(&key)
            .filter(|outcome| outcome.has_changed().is_ok())
        {
            return running.clone();
        }
        let (sender, outcome) = watch::channel(None);
        fetches.insert(key.clone(), outcome.clone());
        let images = self.clone();
        let image = image.to_owned();
        let digest = digest.to_owned();
        let space = space.clone();
        let task = async move {
            let fetch = Box::pin(images.try_cluster_first(&space, &image, &digest));
            let fetched = timeout(PULL_TIME_MAX, fetch).await;
            let fetched = fetched.unwrap_or_else(|_| {
                let why = format!("the download took longer than {PULL_TIME_MAX:?}");
                Err(unavailable(&image, why))
            });
            images.0.fetches.lock().remove(&key);
            sender.send_replace(Some(fetched));
            images.collect().await;
        };
        self.0
            .tasks
            .spawn(self.0.stop.clone().run_until_cancelled_owned(task));
        outcome
    }

    pub(super) async fn try_cluster_first(
        &self,
        space: &Space,
        image: &str,
        digest: &str,
    ) -> Fetched {
        let of_cluster = match self.load_stored(space, image, digest).await {
            Ok(Some(loaded)) => return Ok(loaded),
            Ok(None) => None,
            Err(error) => Some(error),
        };
        // A registry may have it too, also for other architectures. If not, the cluster's error counts.
        let fetched = Box::pin(self.try_sources(image, digest)).await;
        fetched.map_err(|error| of_cluster.unwrap_or(error))
    }

    async fn load_stored(
        &self,
        space: &Space,
        image: &str,
        digest: &str,
    ) -> Result<Option<Arc<Image>>, Error> {
        let Some(packages) = &self.0.packages else {
            return Ok(None);
        };
        // The engine of this machine is nearer than any peer.
        if self.0.engine.has(digest).await {
            return Ok(None);
        }
        let Some(located) = stored::locate(packages, &self.0.settings, space, digest).await? else {
            return Ok(None);
        };
        self.load_blobs(image, digest, &located).await.map(Some)
    }

    /// Unpacks an image from the blobs of this node and its peers.
    pub(super) async fn load_blobs(
        &self,
        image: &str,
        digest: &str,
        located: &StoredImage,
    ) -> Fetched {
        let Some(packages) = &self.0.packages else {
            return Err(unavailable(image, "this node stores no blobs"));
        };
        let owner = located.space.as_ref().map(Space::as_str);
        // The store reads only the layers that it lacks, and verifies them while it unpacks them.
        let mut check = LayerCheck::Size;
        loop {
            let (config, layers) = stored::open(packages, digest, located, check).await?;
            let _permit = self.0.transfers.acquire().await;
            match (
                self.0.store.load(owner, digest, config, layers).await,
                check,
            ) {
                // This node's copy may be damaged, while a peer's is intact.
                (Err(images::Error::BrokenLayer { .. }), LayerCheck::Size) => {
                    check = LayerCheck::Digest;
                }
                (loaded, _) => return loaded.map_err(|error| classify(image, &error)),
            }
        }
    }

    async fn try_sources(&self, image: &str, digest: &str) -> Fetched {
        let Shared {
            store,
            engine,
            settings,
            transfers,
            ..
        } = &*self.0;
        let permit = transfers.acquire().await;
        if let Some(present) = store.lease(digest) {
            return Ok(present);
        }
        let limit = settings.pull_timeout;
        let has_engine = engine.answers().await;
        let mut export_error = None;
        if has_engine {
            let exported = timeout(limit, engine.export(store, image, digest)).await;
            let late = |_| {
                let why = format!("the export took longer than {limit:?} (docker.pull_timeout)");
                Err(images::Error::Unavailable(why))
            };
            match exported.unwrap_or_else(late) {
                Ok(Some(exported)) => return Ok(exported),
                Ok(None) => {}
                Err(error) if is_final(&error) => return Err(classify(image, &error)),
                Err(error) => export_error = Some(error),
            }
        }
        let credentials = self.credentials(image).await?;
        let pull = async {
            store
                .pull(&self.connect(image, Some(digest), credentials).await?)
                .await
        };
        let mut pull = Box::pin(pull);
        let pulled = match timeout(limit, &mut pull).await {
            Ok(pulled) => pulled,
            Err(_) => {
                // A slow registry must not hold up the images of other spaces.
                drop(permit);
                pull.await
            }
        };
        count_pull(pulled.is_ok());
        let error = match (pulled, export_error) {
            (Ok(pulled), _) => return Ok(pulled),
            // The engine has the image, and perhaps no registry does.
            (Err(_), Some(export_error)) => export_error,
            (Err(error), None) if !has_engine || is_final(&error) => error,
            (Err(error), None) => match engine.pull(store, settings, image, digest).await {
                Ok(Some(pulled)) => return Ok(pulled),
                Ok(None) => error,
                Err(export_error) => export_error,
            },
        };
        Err(classify(image, &error))
    }

    pub(super) async fn connect(
        &self,
        image: &str,
        digest: Option<&str>,
        credentials: Credentials,
    ) -> Result<Registry, images::Error> {
        if image.starts_with("sha256:") {
            let why = "an image id cannot be pulled; import the image";
            return Err(images::Error::NotFound(why.into()));
        }
        Box::pin(Registry::connect(
            image,
            digest,
            credentials,
            &self.0.registries,
        ))
        .await
    }

    pub(super) async fn credentials(&self, image: &str) -> Result<Credentials, Error> {
        login(&self.0.settings, image).await
    }
}

/// Whether another source would fail in the same way, or must not be tried.
fn is_final(error: &images::Error) -> bool {
    use images::Error::{Disk, Forbidden, Platform, TooLarge};
    matches!(
        error,
        Disk(_) | Forbidden(_) | Platform { .. } | TooLarge { .. }
    )
}

fn classify(image: &str, error: &images::Error) -> Error {
    use images::Error::{
        BrokenLayer, Disk, Forbidden, Invalid, NotFound, Platform, TooLarge, Unavailable,
    };
    match error {
        NotFound(_) | Forbidden(_) | Platform { .. } => Error::ImageNotFound {
            image: image.to_owned(),
            why: error.to_string(),
        },
        Unavailable(_) => unavailable(image, error.to_string()),
        Disk(_) => Error::node_fault(error),
        Invalid(_) | BrokenLayer { .. } | TooLarge { .. } => Error::StartFailed {
            why: format!("image {image}: {error}"),
        },
    }
}
