//! Moves images between a runtime and the blobs that the cluster stores.

use std::fmt::Display;
use std::fs::File;

use images::Parts;
use packages::Packages;
use protocol::Space;
use protocol::image::{StoredImage, parse_digest};

use crate::Error;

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

/// Finds the stored image that a function of a space runs; `None` if only a registry can have it.
pub(crate) async fn locate(
    packages: &Packages,
    space: &Space,
    digest: &str,
) -> Result<Option<StoredImage>, Error> {
    let Some(sha256) = parse_digest(digest) else {
        return Ok(None);
    };
    let located = Box::pin(packages.locate_image(space, sha256)).await;
    located.map_err(|error| unavailable(digest, error))
}

/// Opens the configuration and the layers of an image, from this node's blobs or those of its peers.
pub(crate) async fn open(
    packages: &Packages,
    digest: &str,
    image: &StoredImage,
) -> Result<(File, Vec<File>), Error> {
    let opened = Box::pin(packages.open_image(image)).await;
    opened.map_err(|error| unavailable(digest, error))
}

pub(crate) fn unavailable(image: &str, why: impl Display) -> Error {
    Error::ImageUnavailable {
        image: image.to_owned(),
        why: why.to_string(),
    }
}
