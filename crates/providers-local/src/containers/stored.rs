//! Moves images between a runtime and the blobs that the cluster stores.

use std::fmt::Display;

use images::Parts;
use packages::Packages;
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

pub(crate) fn unavailable(image: &str, why: impl Display) -> Error {
    Error::ImageUnavailable {
        image: image.to_owned(),
        why: why.to_string(),
    }
}
