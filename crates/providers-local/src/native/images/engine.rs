//! A container engine as a source of images. Most machines with the native runtime have none, so its absence is not logged.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bollard::query_parameters::{ExportImageOptions, RemoveImageOptions};
use config::settings::DockerSettings;
use futures_util::{StreamExt, TryStreamExt};
use images::{Image, Origin, Parts, RegistryOptions, Store};
use parking_lot::Mutex;
use protocol::image::ImagePull;

use crate::Error;
use crate::containers::reference::Reference;
use crate::docker::engine::Engine;
use crate::docker::image::{Index, Origins, lookup, pull, unrestricted};

/// How long a hung engine delays a lookup. A missing one fails at once.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Attempts to list the images while none is added.
const LISTINGS_MAX: usize = 3;

#[derive(Debug)]
pub(super) struct LocalEngine {
    engine: Engine,
    index: Mutex<Index>,
    origins: Origins,
}

impl LocalEngine {
    pub(super) fn new(settings: &DockerSettings) -> Self {
        Self {
            engine: Engine::new(settings),
            index: Mutex::default(),
            origins: Origins::default(),
        }
    }

    pub(super) async fn answers(&self) -> bool {
        Box::pin(self.engine.probe(PROBE_TIMEOUT)).await.1.is_ok()
    }

    /// The digests of the last listing, and those resolved since.
    pub(super) fn present(&self) -> Arc<Vec<String>> {
        self.index.lock().present()
    }

    pub(super) async fn refresh(&self) {
        for _ in 0..LISTINGS_MAX {
            let before = self.present();
            let listed = if self.answers().await {
                lookup::list(&self.engine).await.unwrap_or_default()
            } else {
                Vec::new()
            };
            let mut index = self.index.lock();
            // Otherwise the listing may lack an image that was resolved meanwhile.
            if index.present().len() == before.len() {
                return index.replace(listed);
            }
        }
    }

    /// The digest of an image that the engine has, and when the image was built or last tagged.
    pub(super) async fn resolve(&self, image: &str) -> Result<Option<(String, SystemTime)>, Error> {
        if !self.answers().await {
            return Ok(None);
        }
        let Some(inspected) = lookup::inspect(&self.engine, image).await? else {
            return Ok(None);
        };
        let (Some(digest), Some(id)) = (lookup::digest(image, &inspected), &inspected.id) else {
            return Ok(None);
        };
        self.index.lock().add(&digest, id);
        Ok(Some((digest, lookup::tagged_at(&inspected))))
    }

    /// Whether the engine has an image with this id or digest.
    pub(super) async fn has(&self, digest: &str) -> bool {
        let id = self.index.lock().id_or_digest(digest);
        self.answers().await && matches!(lookup::inspect(&self.engine, &id).await, Ok(Some(_)))
    }

    /// The `VOLUME` paths of an image, if the engine has it.
    pub(super) async fn volumes(&self, image: ImagePull<'_>) -> Option<Vec<String>> {
        self.answers().await.then_some(())?;
        lookup::volumes(&self.engine, image).await.ok()?
    }

    /// The bytes of an image, if the engine has it.
    pub(super) async fn size(&self, digest: &str) -> Option<u64> {
        let id = self.index.lock().id_or_digest(digest);
        self.answers().await.then_some(())?;
        lookup::size(&self.engine, &id).await
    }

    pub(super) async fn can_export(&self, settings: &DockerSettings, digest: &str) -> bool {
        if !self.answers().await {
            return false;
        }
        let id = self.index.lock().id_or_digest(digest);
        let Self {
            engine, origins, ..
        } = self;
        origins.is_only_here(engine, settings, &id, digest).await
    }

    /// The files of an image; `None` if the engine does not have it.
    pub(super) async fn save(
        &self,
        store: &Store,
        digest: &str,
    ) -> Option<Result<Parts, images::Error>> {
        let id = self.index.lock().id_or_digest(digest);
        if !self.has(&id).await {
            return None;
        }
        let client = self.engine.stream_client().await.ok()?;
        let archive = client
            .export_image(&id, None::<ExportImageOptions>)
            .map_err(io::Error::other)
            .boxed();
        let parts = store
            .receive(archive)
            .await
            .and_then(|archive| archive.parts());
        parts.map(|mut parts| parts.pop()).transpose()
    }

    pub(super) async fn resolve_remote(
        &self,
        settings: &DockerSettings,
        image: &str,
    ) -> Result<String, Error> {
        lookup::resolve_remote(&self.engine, settings, image).await
    }

    pub(super) async fn resolve_local(
        &self,
        settings: &DockerSettings,
        image: &str,
    ) -> Result<Vec<String>, Error> {
        if self.resolve(image).await?.is_none() {
            return Ok(Vec::new());
        }
        unrestricted::resolve_local(&self.engine, settings, image).await
    }

    pub(super) async fn resolve_public(
        &self,
        settings: &DockerSettings,
        registries: &RegistryOptions,
        image: &str,
    ) -> Result<String, Error> {
        unrestricted::resolve_public(&self.engine, settings, registries, image).await
    }

    /// Copies an image into the store; `None` if the engine does not have it.
    pub(super) async fn export(
        &self,
        store: &Store,
        image: &str,
        digest: &str,
    ) -> Result<Option<Arc<Image>>, images::Error> {
        let failed = |error: Error| images::Error::Unavailable(error.to_string());
        // The index also knows the digests of an image's other repositories.
        let known = self.index.lock().use_digest(digest);
        let mut found = lookup::find(&self.engine, image, Some(digest)).await;
        if let (Ok(None), Some(id)) = (&found, known) {
            found = lookup::find(&self.engine, &id, None).await;
        }
        let Some(id) = found.map_err(failed)? else {
            return Ok(None);
        };
        let client = self.engine.stream_client().await;
        let client = client.map_err(|error| failed(error.into()))?;
        let archive = client
            .export_image(&id, None::<ExportImageOptions>)
            .map_err(io::Error::other)
            .boxed();
        let mut imported = store.import(archive, Origin::Engine { digest }).await?;
        Ok(imported.pop().map(|imported| imported.image))
    }

    /// Has the engine pull an image that it lacks, and moves the image into the store; `None` if the pull fails.
    pub(super) async fn pull(
        &self,
        store: &Store,
        settings: &DockerSettings,
        image: &str,
        digest: &str,
    ) -> Result<Option<Arc<Image>>, images::Error> {
        if let Err(error) = pull(&self.engine, settings, image, Some(digest)).await {
            tracing::debug!(image, %error, "pull through the engine failed");
            return Ok(None);
        }
        let exported = self.export(store, image, digest).await;
        let name = format!("{}@{digest}", Reference::parse(image).repository);
        // The engine may have had the same image under another name, which must stay.
        if let Ok(Some(pulled)) = lookup::inspect(&self.engine, &name).await
            && pulled
                .repo_tags
                .iter()
                .flatten()
                .all(|tag| tag.ends_with(digest))
        {
            let removal = self.engine.call("removing an image", |client| {
                client.remove_image(&name, None::<RemoveImageOptions>, None)
            });
            if let Err(error) = removal.await {
                tracing::debug!(image, ?error, "an image could not be removed");
            }
        }
        exported
    }
}
