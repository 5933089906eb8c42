//! Images stored in the cluster, either imported by an admin or uploaded by a space. See docs/adr/0009.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use blob_store::{FoundImage, ImageUse, Packages, digests_of};
use protocol::image::{
    ImageName, ImagePull, PullMeter, PullRequest, PulledImage, Reference, StoredImage,
    format_digest, parse_digest,
};
use protocol::json::read_exported;
use protocol::package::Digest;
use protocol::{Component, Effect, ErrorCode, Failure, Space};

use crate::{Catalog, Error};

/// A stored image, with the names and functions that prevent its removal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedImage {
    /// The image's blobs.
    pub image: StoredImage,
    /// The image's names.
    pub names: Vec<String>,
    /// The functions and versions that run it, as `SPACE/FUNCTION[:VERSION]`.
    pub users: Vec<String>,
}

/// What a new name means for its image.
#[derive(Debug, Clone, Copy)]
pub struct NameOptions {
    /// Whether the name retains the image even if no function uses it.
    pub keep: bool,
    /// Whether the caller vouches for the code. Privileged functions use only names for which an admin does.
    pub is_trusted: bool,
}

/// Stores, shares and resolves container images.
#[derive(Debug, Clone, Copy)]
pub struct Images<'a> {
    pub(crate) catalog: &'a Catalog,
}

impl<'a> Images<'a> {
    /// Creates an image from a space's uploaded blobs. `sha256` is the digest of its configuration. Unless `keep` is
    /// set, the image is removed once no function uses it.
    ///
    /// # Errors
    /// Fails if the name is invalid, a blob is missing, or the image cannot be stored durably.
    pub async fn put(
        self,
        space: &Space,
        name: &str,
        sha256: Digest,
        options: NameOptions,
    ) -> Result<String, Failure> {
        let Reference::Name(short) = parse_reference(name)? else {
            let why = format!("name is {name:?}, expected [REGISTRY/]NAME[:TAG] without a digest");
            return Err(refused(ErrorCode::InvalidRequest, why));
        };
        let name = ImageName {
            space: Some(space.clone()),
            name: short,
            sha256,
            set_at_ms: support::clock::now_ms(),
            keep: options.keep,
            by_admin: options.is_trusted && self.catalog.has_admin_rights(),
        };
        let published = Box::pin(self.blobs()?.publish_upload(&name)).await;
        published.map_err(failure)?;
        Ok(name.name)
    }

    /// Copies the blobs of an image into a space, from the cluster or else from its registry. The space must be allowed to
    /// run the image. Like uploads, the blobs are removed unless an image uses them within `packages.keep_unused`.
    ///
    /// # Errors
    /// Fails if the image cannot be found or downloaded, or exceeds the space's quota.
    pub async fn pull(
        self,
        space: &Space,
        request: &PullRequest,
        meter: &PullMeter,
    ) -> Result<PulledImage, Error> {
        let image = request.image.as_str();
        parse_reference(image).map_err(Error::Image)?;
        let packages = self.blobs().map_err(Error::Image)?;
        // An admin may give the image privileges, so a member's upload must not stand in for the registry's image.
        let digest = self
            .resolve(space, image, self.catalog.has_admin_rights())
            .await?;
        let stored = match parse_digest(&digest) {
            Some(sha256) => Box::pin(packages.copy_into_space(space, sha256)).await?,
            None => None,
        };
        let sha256 = if let Some(sha256) = stored {
            sha256
        } else {
            let uses_credentials = self.uses_private_images(space).await?
                || self.shared_reference(image).await?.is_some();
            let pull = ImagePull {
                space,
                image,
                digest: &digest,
                uses_credentials,
                meter: Some(meter),
            };
            self.catalog
                .cluster
                .pull_image(pull)
                .await
                .map_err(Error::Image)?
        };
        let is_upload = self.uploaded_digests(space).await?.contains(&digest);
        let names = packages.image_names(Some(space)).await?;
        let has_admin_name = names
            .iter()
            .any(|name| name.sha256 == sha256 && name.by_admin);
        let paths = request.directories.clone();
        let (configuration, directories) =
            Box::pin(packages.inspect_image(space, sha256, paths, request.layers)).await?;
        Ok(PulledImage {
            digest: format_digest(sha256),
            configuration,
            is_trusted: !is_upload || has_admin_name,
            directories,
        })
    }

    /// Lists a space's images, plus the imported images if it may use them. Without `space`, lists only imported
    /// images.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn list(self, space: Option<&Space>) -> Result<Vec<ListedImage>, Failure> {
        let mut listed = self.list_owned(space, space).await?;
        if let Some(own) = space {
            let is_trusted = self.uses_private_images(own).await;
            if is_trusted.map_err(|error| refused(error.code(), error.to_string()))? {
                listed.extend(self.list_owned(None, space).await?);
            }
        }
        Ok(listed)
    }

    /// Deletes one name of an image or, given a digest, all its names. An image that is unused and not kept by a name
    /// is removed after `packages.keep_unused`.
    ///
    /// # Errors
    /// Fails if the image does not exist, or is in use and would have no name left.
    pub async fn delete(self, space: Option<&Space>, image: &str) -> Result<(), Failure> {
        let reference = parse_reference(image)?;
        let is_selected = |name: &str| match &reference {
            Reference::Name(selected) => name == selected,
            Reference::Digest(_) => true,
        };
        let mut all = self.list_owned(space, space).await?.into_iter();
        let found = all.find(|listed| match &reference {
            Reference::Name(name) => listed.names.contains(name),
            Reference::Digest(sha256) => digests_of(&listed.image).any(|own| own == *sha256),
        });
        let not_found = || refused(ErrorCode::NotFound, format!("Image \"{image}\" not found."));
        let found = found.ok_or_else(not_found)?;
        if let Some(user) = found.users.first()
            && found.names.iter().all(|name| is_selected(name))
        {
            let why = format!("Image \"{image}\" cannot be deleted because {user} runs it.");
            return Err(refused(ErrorCode::Conflict, why));
        }
        let packages = self.blobs()?;
        let names = packages.image_names(space).await.map_err(failure)?;
        for name in names {
            if name.sha256 == found.image.sha256 && is_selected(&name.name) {
                packages.delete_image_name(&name).await.map_err(failure)?;
            }
        }
        Ok(())
    }

    /// Deletes the names of all images in a space, and its cached build steps.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn delete_names(self, space: &str) -> Result<(), Error> {
        let (Some(packages), Ok(space)) = (self.catalog.packages(), space.parse::<Space>()) else {
            return Ok(());
        };
        for name in packages.image_names(Some(&space)).await? {
            packages.delete_image_name(&name).await?;
        }
        Ok(packages.delete_cached_steps(&space).await?)
    }

    /// Whether a space has stored images.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn has_names(self, space: &Space) -> Result<bool, Error> {
        match self.catalog.packages() {
            Some(packages) => Ok(!packages.image_names(Some(space)).await?.is_empty()),
            None => Ok(false),
        }
    }

    /// Publishes this node's imported images to the cluster.
    pub(crate) async fn publish_imports(
        self,
        images: &BTreeMap<String, String>,
    ) -> Result<(), Failure> {
        let Some(packages) = self.catalog.packages() else {
            return Ok(());
        };
        let mut names = BTreeMap::<_, Vec<String>>::new();
        for (name, digest) in images {
            if let Some(sha256) = parse_digest(digest) {
                names.entry(sha256).or_default().push(name.clone());
            }
        }
        for (sha256, names) in names {
            let published = packages.publish_import(sha256, &names).await;
            published.map_err(|error| Failure {
                message: format!(
                    "{} is only on this node until you import it again: {error}",
                    names.join(", ")
                ),
                ..Failure::from(&error)
            })?;
            self.catalog.cluster.release_tags(names).await;
        }
        Ok(())
    }

    /// Resolves a reference among the imported images. An image that this node's engine built or tagged later takes
    /// precedence.
    pub(crate) async fn resolve_imported(self, image: &str) -> Result<Option<String>, Error> {
        let Some(found) = self.find_stored(None, image).await? else {
            return Ok(None);
        };
        if let Some(name) = &found.name
            && let Some((digest, tagged_at)) = self.catalog.cluster.resolve_tag_here(image).await
            && tagged_at > SystemTime::UNIX_EPOCH + Duration::from_millis(name.set_at_ms)
        {
            return Ok(Some(digest));
        }
        Ok(Some(format_digest(found.sha256)))
    }

    /// Resolves a reference among a space's uploads. Privileged functions ignore names set by members, who must not
    /// choose their code.
    pub(crate) async fn resolve_uploaded(
        self,
        space: &Space,
        image: &str,
        is_privileged: bool,
    ) -> Result<Option<String>, Error> {
        let found = self.find_stored(Some(space), image).await?;
        let found = found
            .filter(|found| !is_privileged || found.name.as_ref().is_none_or(|name| name.by_admin));
        Ok(found.map(|found| format_digest(found.sha256)))
    }

    /// The digests of the images of a space.
    pub(crate) async fn uploaded_digests(self, space: &Space) -> Result<BTreeSet<String>, Error> {
        let Some(packages) = self.catalog.packages() else {
            return Ok(BTreeSet::new());
        };
        let images = packages.images(Some(space)).await?.into_iter();
        Ok(images.map(|image| format_digest(image.sha256)).collect())
    }

    async fn find_stored(
        self,
        space: Option<&Space>,
        image: &str,
    ) -> Result<Option<FoundImage>, Error> {
        let (Some(packages), Ok(reference)) = (self.catalog.packages(), image.parse::<Reference>())
        else {
            return Ok(None);
        };
        Ok(Box::pin(packages.find_image(space, &reference)).await?)
    }

    /// The images of an owner, with their users in one space or in all.
    async fn list_owned(
        self,
        owner: Option<&Space>,
        users_of: Option<&Space>,
    ) -> Result<Vec<ListedImage>, Failure> {
        let packages = self.blobs()?;
        let images = packages.images(owner).await.map_err(failure)?;
        let names = packages.image_names(owner).await.map_err(failure)?;
        let mut listed = BTreeMap::<Digest, ListedImage>::new();
        for image in images {
            let sha256 = image.sha256;
            let names = Vec::new();
            let users = Vec::new();
            listed.insert(
                sha256,
                ListedImage {
                    image,
                    names,
                    users,
                },
            );
        }
        for name in names {
            if let Some(image) = listed.get_mut(&name.sha256) {
                image.names.push(name.name);
            }
        }
        let registry = self.catalog.registry.get();
        let mut users = BTreeMap::<Digest, Vec<String>>::new();
        for found in registry.iter().chain(registry.published()) {
            let function = &*found.function;
            if users_of.is_none_or(|space| *space == function.space)
                && let Some(used) = ImageUse::of(function)
            {
                let version = function.version.map(|version| format!(":{version}"));
                let id = &function.function_id;
                let version = version.unwrap_or_default();
                let user = format!("{}/{id}{version}", used.space);
                users.entry(used.sha256).or_default().push(user);
            }
        }
        let mut listed: Vec<ListedImage> = listed.into_values().collect();
        for image in &mut listed {
            let all = digests_of(&image.image).filter_map(|sha256| users.get(&sha256));
            image.users = all.flatten().cloned().collect();
            image.users.sort();
            image.users.dedup();
        }
        listed.sort_by(|left, right| left.names.cmp(&right.names));
        Ok(listed)
    }

    fn blobs(self) -> Result<&'a Packages, Failure> {
        let missing = || refused(ErrorCode::InvalidRequest, "this node stores no images");
        self.catalog.packages().ok_or_else(missing)
    }
}

/// Checks an entry about images in an export. Of the other kinds, only the keys are read.
pub(crate) fn check(key: &str, value: &mut serde_json::Value) -> Result<(), String> {
    let expected = if key.starts_with(StoredImage::PREFIX) {
        read_exported::<StoredImage>(value)?.key()
    } else if key.starts_with(ImageName::PREFIX) {
        read_exported::<ImageName>(value)?.key()
    } else {
        return Ok(());
    };
    if expected != key {
        return Err(format!("its fields belong to the key {expected:?}"));
    }
    Ok(())
}

fn parse_reference(text: &str) -> Result<Reference, Failure> {
    let parsed = text.parse::<Reference>();
    parsed.map_err(|why| refused(ErrorCode::InvalidRequest, why.0))
}

fn refused(code: ErrorCode, why: impl Into<String>) -> Failure {
    Failure::new(code, Component::Gateway, Effect::Refused, why)
}

fn failure(error: blob_store::Error) -> Failure {
    Failure::from(&error)
}
