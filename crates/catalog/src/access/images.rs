//! Access control for images. Only the spaces in `docker.spaces` may use imported images and the node's registry
//! credentials. Every space may use base images, shared images, an engine's local images, public images and its own
//! uploads. Members cannot name an engine's copy of what `hearth up` has built, or a registry at an internal address.

use std::collections::BTreeMap;
use std::io;

use accounts::records::user;
use accounts::{Role, UserId};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use protocol::function::Provider;
use protocol::image::{ImagePull, declared_volumes, is_build_name, parse_digest};
use protocol::{Component, Effect, ErrorCode, Failure, Function, Space};
use serde::Deserialize;

use crate::{Change, Error, Images};

/// The prefix of all entries about images. The values of the two kinds below are empty objects.
pub(crate) const IMAGES_PREFIX: &str = "images/";
/// The key prefix of image references that all spaces may use.
const SHARED_PREFIX: &str = "images/shared/";
/// The key prefix of the digests of imported images. An engine cannot distinguish those from images that it built.
const IMPORTED_PREFIX: &str = "images/imported/";

/// The part of a user record that determines which images the user's personal space may use.
#[derive(Deserialize)]
struct Owner {
    #[serde(default)]
    role: Role,
}

impl Images<'_> {
    /// Imports the images in an archive, replicates them to peers, and returns their digests by tag. `name` adds a tag.
    ///
    /// # Errors
    /// Fails if the archive or name is invalid, this node or too many peers cannot store images, or the store is
    /// unavailable.
    pub async fn import(
        self,
        archive: BoxStream<'static, io::Result<Bytes>>,
        name: Option<&str>,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let images = self.catalog.cluster.import_image(archive, name).await?;
        for (name, digest) in &images {
            let marked = self.mark_imported(name, digest).await;
            marked.map_err(|failure| Failure {
                message: format!(
                    "image {name} is imported, but every space may use it until you import it again: {}",
                    failure.message
                ),
                ..failure
            })?;
        }
        Box::pin(self.publish_imports(&images)).await?;
        Ok(images)
    }

    /// Lists the image references that all spaces may use.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn list_shared(self) -> Result<Vec<String>, Error> {
        let entries = self.catalog.entries(SHARED_PREFIX).await?.entries;
        let keys = entries.iter().map(|entry| &entry.key);
        let names = keys.filter_map(|key| key.strip_prefix(SHARED_PREFIX));
        Ok(names.map(str::to_owned).collect())
    }

    /// Lets all spaces use whatever image a reference resolves to. Returns the normalized reference.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn share(self, image: &str) -> Result<String, Error> {
        let image = with_tag(image);
        self.catalog
            .store
            .put(&shared_key(&image), "{}".into(), None)
            .await?;
        Ok(image)
    }

    /// Stops sharing an image reference. Existing functions keep running.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`] if the image is not shared.
    pub async fn unshare(self, image: &str) -> Result<(), Error> {
        let noun = "Shared image";
        let id = with_tag(image);
        let key = shared_key(&id);
        let mut change = Change::default();
        change.require(key.clone(), Error::NotFound { noun, id });
        change.delete(key);
        self.catalog.commit(change).await.map(drop)
    }

    /// Resolves an image reference to the digest that a function of a space runs.
    pub(crate) async fn resolve(
        self,
        space: &Space,
        image: &str,
        is_privileged: bool,
    ) -> Result<String, Error> {
        if !self.catalog.has_admin_rights()
            && let Err(denial) = self.check_name(image).await
            && self.shared_reference(image).await?.is_none()
        {
            let digest = Box::pin(self.resolve_denied(space, image, is_privileged)).await?;
            return digest.ok_or(Error::Image(denial));
        }
        let is_base = self.catalog.access.base_images.contains(image);
        if !is_base && let Some(digest) = self.resolve_uploaded(space, image, is_privileged).await?
        {
            return Ok(digest);
        }
        let name = if is_base || self.uses_private_images(space).await? {
            image.to_owned()
        } else if let Some(name) = self.shared_reference(image).await? {
            name
        } else {
            return self.resolve_unrestricted(space, image).await;
        };
        if let Some(digest) = self.resolve_imported(&name).await? {
            return Ok(digest);
        }
        let resolved = if is_base {
            self.catalog.cluster.resolve_base_image(&name).await
        } else {
            self.catalog.cluster.resolve_image(&name).await
        };
        resolved.map_err(Error::Image)
    }

    /// Checks that engines and registries may be asked for a reference that a member has chosen.
    async fn check_name(self, image: &str) -> Result<(), Failure> {
        if !is_build_name(image) {
            return self.catalog.cluster.check_registry(image).await;
        }
        Err(Failure::new(
            ErrorCode::ImageNotFound,
            Component::Provider,
            Effect::Refused,
            format!(
                "image {image} was not uploaded to this space, and only admins can use a build in a node's engine: deploy with `hearth up`, or ask an admin to run `hearth image share`"
            ),
        ))
    }

    /// Resolves a reference that has failed [`Self::check_name`], if the space may use it nevertheless.
    async fn resolve_denied(
        self,
        space: &Space,
        image: &str,
        is_privileged: bool,
    ) -> Result<Option<String>, Error> {
        // A node that cannot load a stored image tries its registry. Podman's prefix for local images is allowed anyway.
        let is_build = is_build_name(image);
        if !is_build && !image.starts_with("localhost/") {
            return Ok(None);
        }
        if let Some(digest) = self.resolve_uploaded(space, image, is_privileged).await? {
            return Ok(Some(digest));
        }
        if self.uses_private_images(space).await?
            && let Some(digest) = self.resolve_imported(image).await?
        {
            return Ok(Some(digest));
        }
        if !is_build {
            let here = self.catalog.cluster.resolve_local_image(image).await;
            return self.resolve_in_engines(image, here.ok()).await;
        }
        // Members can still update a function whose build an admin has deployed.
        let mut deployed = self.catalog.known_functions(space);
        deployed.retain(|function| image_name(function) == Some(image));
        if deployed.is_empty() {
            return Ok(None);
        }
        let digest = self.catalog.cluster.resolve_image(image).await.ok();
        Ok(digest.filter(|digest| {
            let mut deployed = deployed.iter();
            deployed.any(|function| function.image_digest() == Some(digest.as_str()))
        }))
    }

    /// Reads the `VOLUME` paths of an image that a reference has resolved to.
    ///
    /// # Errors
    /// Fails if neither the cluster nor the image's registry can provide its configuration.
    pub async fn volumes(
        self,
        space: &Space,
        image: &str,
        digest: &str,
    ) -> Result<Vec<String>, Error> {
        if let Some((packages, sha256)) = self.catalog.packages().zip(parse_digest(digest))
            && let Some(json) = Box::pin(packages.image_configuration(space, sha256)).await?
        {
            return declared_volumes(json.as_bytes()).map_err(|why| {
                let why = format!("the configuration of image {image} is invalid: {why}");
                crate::staging::refused(ErrorCode::InvalidRequest, why)
            });
        }
        let uses_credentials =
            self.uses_private_images(space).await? || self.shared_reference(image).await?.is_some();
        let image = ImagePull {
            space,
            image,
            digest,
            uses_credentials,
            meter: None,
        };
        let paths = self.catalog.cluster.image_volumes(image).await;
        paths.map_err(Error::Image)
    }

    /// Checks that a space may use an image reference.
    pub(crate) async fn check_access(self, space: &Space, image: &str) -> Result<(), Error> {
        if self.uses_private_images(space).await? || self.shared_reference(image).await?.is_some() {
            return Ok(());
        }
        self.resolve_unrestricted(space, image).await.map(drop)
    }

    /// Whether a space may use imported images and the node's credentials.
    pub(crate) async fn uses_private_images(self, space: &Space) -> Result<bool, Error> {
        let named = &self.catalog.access.image_spaces;
        if self.catalog.access.is_open || !named.is_empty() {
            let is_named = |name: &String| name == "*" || name == space.as_str();
            return Ok(self.catalog.access.is_open || named.iter().any(is_named));
        }
        let Some(owner) = UserId::of_own_space(space) else {
            return Ok(true);
        };
        let entry = self
            .catalog
            .entry(&format!("{}{owner}", user::PREFIX))
            .await?;
        let owner = entry.and_then(|entry| entry.decode::<Owner>().ok());
        Ok(owner.is_some_and(|owner| owner.role == Role::Admin))
    }

    /// Returns the reference to resolve if `image` is a base image or is shared. The whole reference must match,
    /// because adding a digest to a shared name could select any local image.
    pub(crate) async fn shared_reference(self, image: &str) -> Result<Option<String>, Error> {
        if self.catalog.access.base_images.contains(image) {
            return Ok(Some(image.to_owned()));
        }
        let image = with_tag(image);
        Ok(self
            .catalog
            .entry(&shared_key(&image))
            .await?
            .map(|_| image))
    }

    /// Resolves a reference to a local image of an engine, or else to a public one. The error is the same for a private image and
    /// for a missing one.
    pub(super) async fn resolve_unrestricted(
        self,
        space: &Space,
        image: &str,
    ) -> Result<String, Error> {
        let here = self.catalog.cluster.resolve_local_image(image).await;
        if let Some(digest) = self
            .resolve_in_engines(image, here.as_ref().ok().cloned())
            .await?
        {
            return Ok(digest);
        }
        let mut failure = match self.catalog.cluster.resolve_public_image(image).await {
            Ok(digest) => {
                Box::pin(self.require_served(space, image, &digest)).await?;
                return Ok(digest);
            }
            // Report the engine's error first, since an unavailable engine may have the image.
            Err(failure) => here.err().unwrap_or(failure),
        };
        // Also add the hint if the registry is unreachable: an offline node never gets `ImageNotFound`.
        if matches!(
            failure.code,
            ErrorCode::ImageNotFound | ErrorCode::EngineUnavailable
        ) {
            failure.message.push_str(&format!(
                "; space {space} may not use imported images or the node's registry credentials (docker.spaces), but an admin can share an image with `hearth image share`"
            ));
        }
        Err(Error::Image(failure))
    }

    /// Resolves a reference to an image that an engine has, and that was not imported. `here` is the result for this node.
    async fn resolve_in_engines(
        self,
        image: &str,
        here: Option<Vec<String>>,
    ) -> Result<Option<String>, Error> {
        let digests = match here {
            Some(digests) if !digests.is_empty() => digests,
            _ => {
                self.catalog
                    .cluster
                    .resolve_local_image_at_peers(image)
                    .await
            }
        };
        let is_imported = self.is_imported(&digests).await?;
        Ok(digests.into_iter().next().filter(|_| !is_imported))
    }

    /// Nodes find images by digest, and anybody who knows a private image's manifest can serve it. So if the cluster has
    /// the digest from another source, the registry must prove that it has the layers, by sending them to the space.
    async fn require_served(self, space: &Space, image: &str, digest: &str) -> Result<(), Error> {
        // Docker Hub accepts no manifest without its layers.
        let Some(host) = registry_of(image) else {
            return Ok(());
        };
        let mut is_foreign = self.resolve_imported(digest).await?.is_some();
        let registry = self.catalog.registry.get();
        for found in registry.iter().chain(registry.published()) {
            let function = &*found.function;
            if function.image_digest() == Some(digest) {
                if function.space == *space {
                    return Ok(());
                }
                is_foreign |= image_name(function).and_then(registry_of) != Some(host);
            }
        }
        if is_foreign {
            let pull = ImagePull {
                space,
                image,
                digest,
                uses_credentials: false,
                meter: None,
            };
            self.catalog
                .cluster
                .pull_image(pull)
                .await
                .map_err(Error::Image)?;
        }
        Ok(())
    }

    async fn is_imported(self, digests: &[String]) -> Result<bool, Error> {
        for digest in digests {
            if self.catalog.entry(&imported_key(digest)).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Marks an imported image, if it would otherwise count as a local image of the engine.
    async fn mark_imported(self, name: &str, digest: &str) -> Result<(), Failure> {
        let digests = self.catalog.cluster.resolve_local_image(name).await?;
        if digests.iter().any(|local| local == digest) {
            let key = imported_key(digest);
            let stored = self.catalog.store.put(&key, "{}".into(), None).await;
            stored.map_err(|error| Failure::from(&error))?;
        }
        Ok(())
    }
}

fn image_name(function: &Function) -> Option<&str> {
    match &function.provider {
        Provider::Container(container) => Some(&container.image),
        _ => None,
    }
}

/// The host of a reference's registry; `None` for Docker Hub.
fn registry_of(image: &str) -> Option<&str> {
    let (host, _) = image.split_once('/')?;
    let is_host = host.contains(['.', ':']) || host == "localhost";
    (is_host && !matches!(host, "docker.io" | "index.docker.io")).then_some(host)
}

/// Appends `:latest` to a reference without a tag or digest.
fn with_tag(image: &str) -> String {
    let name = image.rsplit('/').next().unwrap_or(image);
    if name.contains(':') {
        image.to_owned()
    } else {
        format!("{image}:latest")
    }
}

fn shared_key(image: &str) -> String {
    format!("{SHARED_PREFIX}{image}")
}

fn imported_key(digest: &str) -> String {
    format!("{IMPORTED_PREFIX}{digest}")
}
