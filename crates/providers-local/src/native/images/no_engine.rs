//! A stub for `engine.rs` without the `docker` feature: the engine is always unavailable and has no images.

use std::future::Ready;
use std::sync::Arc;
use std::time::SystemTime;

use config::settings::DockerSettings;
use images::{Image, Parts, RegistryOptions, Store};
use protocol::image::ImagePull;

use crate::Error;
use crate::containers::registry;

type Exported = Result<Option<Arc<Image>>, images::Error>;

#[derive(Debug)]
pub(super) struct LocalEngine;

impl LocalEngine {
    pub(super) fn new(_: &DockerSettings) -> Self {
        Self
    }

    pub(super) async fn answers(&self) -> bool {
        false
    }

    pub(super) fn present(&self) -> Arc<Vec<String>> {
        Arc::default()
    }

    pub(super) async fn refresh(&self) {}

    pub(super) async fn resolve(&self, _: &str) -> Result<Option<(String, SystemTime)>, Error> {
        Ok(None)
    }

    pub(super) async fn has(&self, _: &str) -> bool {
        false
    }

    pub(super) async fn volumes(&self, _: ImagePull<'_>) -> Option<Vec<String>> {
        None
    }

    pub(super) async fn size(&self, _: &str) -> Option<u64> {
        None
    }

    pub(super) async fn can_export(&self, _: &DockerSettings, _: &str) -> bool {
        false
    }

    pub(super) async fn save(&self, _: &Store, _: &str) -> Option<Result<Parts, images::Error>> {
        None
    }

    pub(super) async fn resolve_remote(
        &self,
        _: &DockerSettings,
        _: &str,
    ) -> Result<String, Error> {
        let why = "this hearth was built without the feature docker".into();
        Err(Error::EngineUnavailable { why })
    }

    pub(super) async fn resolve_local(
        &self,
        _: &DockerSettings,
        _: &str,
    ) -> Result<Vec<String>, Error> {
        Ok(Vec::new())
    }

    pub(super) async fn resolve_public(
        &self,
        _: &DockerSettings,
        registries: &RegistryOptions,
        image: &str,
    ) -> Result<String, Error> {
        registry::resolve_public(registries, image, None::<Ready<_>>).await
    }

    pub(super) async fn export(&self, _: &Store, _: &str, _: &str) -> Exported {
        Ok(None)
    }

    pub(super) async fn pull(&self, _: &Store, _: &DockerSettings, _: &str, _: &str) -> Exported {
        Ok(None)
    }
}
