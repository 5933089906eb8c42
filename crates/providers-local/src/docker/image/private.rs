//! The names under which an engine has the images that the node loaded from the cluster's blobs. No reference of a user finds them.

use protocol::Space;
use protocol::image::owner;
use sha2::{Digest, Sha256};

/// No host has this name (RFC 2606).
const REGISTRY: &str = "hearth.invalid/";

/// The name of an image of a space or of the cluster. Not every space would be a valid repository.
pub(super) fn name(space: Option<&Space>, digest: &str) -> String {
    let repository = hex::encode(Sha256::digest(owner(space)));
    let tag = digest.trim_start_matches("sha256:");
    format!("{REGISTRY}{}:{tag}", &repository[..32])
}

/// The digest in such a name.
pub(super) fn digest_of(name: &str) -> Option<String> {
    let (_, tag) = name.strip_prefix(REGISTRY)?.split_once(':')?;
    Some(format!("sha256:{tag}"))
}

/// Whether an image with these tags and digests has only such names.
pub(super) fn is_hidden(tags: &[String], digests: &[String]) -> bool {
    let mut names = tags.iter().chain(digests);
    !tags.is_empty() && names.all(|name| name.starts_with(REGISTRY))
}
