//! The engine's names for images loaded from the cluster's blobs. No user-supplied reference resolves to them.

use protocol::Space;
use protocol::image::owner;
use sha2::{Digest, Sha256};

/// No host has this name (RFC 2606).
const REGISTRY: &str = "hearth.invalid/";

/// Returns the private name of an image. The owner is hashed, because not every space name is a valid repository name.
pub(super) fn name(space: Option<&Space>, digest: &str) -> String {
    let repository = hex::encode(Sha256::digest(owner(space)));
    let tag = digest.trim_start_matches("sha256:");
    format!("{REGISTRY}{}:{tag}", &repository[..32])
}

/// Returns whitespace to append to an image's configuration, so that each private name yields a distinct image ID. This
/// is needed because:
/// - An engine that already has an ID skips the pull for any manifest that names it, from any registry.
/// - An engine refuses to remove an image by ID if it has two names.
pub(super) fn config_suffix(name: &str) -> Vec<u8> {
    let mut suffix = Vec::new();
    for byte in Sha256::digest(name).iter().copied() {
        suffix.extend((0..8_u8).map(|bit| if (byte >> bit) & 1 == 0 { b' ' } else { b'\t' }));
    }
    suffix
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

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn each_name_gives_a_configuration_another_id() {
        let team: Space = "team".parse().unwrap();
        let names = [
            name(Some(&team), "sha256:1"),
            name(None, "sha256:1"),
            name(None, "sha256:2"),
        ];
        let mut configs = HashSet::from([b"{}".to_vec()]);
        for name in names {
            let config = [b"{}".to_vec(), config_suffix(&name)].concat();
            serde_json::from_slice::<serde_json::Value>(&config).unwrap();
            assert!(configs.insert(config), "{name}");
        }
    }
}
