//! Moves images between a runtime and the blobs that the cluster stores.

use std::fmt::Display;
use std::fs::File;

use blob_store::{LayerCheck, Packages};
use config::settings::DockerSettings;
use images::Parts;
use protocol::Space;
use protocol::image::{StoredImage, parse_digest};

use crate::Error;

/// Refuses an export that would bring the disk below its reserve, where the node stops containers.
pub(crate) fn check_room(
    packages: Option<&Packages>,
    digest: &str,
    bytes: u64,
) -> Result<(), Error> {
    let checked = packages.map_or(Ok(()), |packages| {
        packages.check_disk_space_for_image(bytes)
    });
    checked.map_err(|error| unavailable(digest, error))
}

/// Writes the files of an image, which functions know by `digest`, to this node's blobs.
pub(crate) async fn write(
    packages: Option<&Packages>,
    digest: &str,
    parts: Parts,
) -> Result<StoredImage, Error> {
    let (Some(packages), Some(sha256)) = (packages, parse_digest(digest)) else {
        return Err(unavailable(digest, "this node stores no blobs for it"));
    };
    let mut aliases = Vec::new();
    for alias in parts.digests.iter().chain([&parts.id]) {
        aliases.extend(parse_digest(alias).filter(|alias| *alias != sha256));
    }
    let written = packages.write_image(sha256, aliases, parts.config, parts.layers);
    let written = Box::pin(written).await;
    written.map_err(|error| unavailable(digest, error))
}

/// Finds the image that a function of a space runs in the cluster; `None` if only a registry is left. Peers that have pulled it get
/// half of `docker.pull_timeout`, so that the registry has time too.
pub(crate) async fn locate(
    packages: &Packages,
    settings: &DockerSettings,
    space: &Space,
    digest: &str,
) -> Result<Option<StoredImage>, Error> {
    let Some(sha256) = parse_digest(digest) else {
        return Ok(None);
    };
    let located = Box::pin(packages.locate_image(space, sha256, settings.pull_timeout / 2)).await;
    located.map_err(|error| unavailable(digest, error))
}

/// Opens the configuration and the layers of an image, from this node's blobs or those of its peers.
pub(crate) async fn open(
    packages: &Packages,
    digest: &str,
    image: &StoredImage,
    check: LayerCheck,
) -> Result<(File, Vec<File>), Error> {
    let opened = Box::pin(packages.open_image(image, check)).await;
    opened.map_err(|error| unavailable(digest, error))
}

pub(crate) fn unavailable(image: &str, why: impl Display) -> Error {
    Error::ImageUnavailable {
        image: image.to_owned(),
        why: why.to_string(),
    }
}
