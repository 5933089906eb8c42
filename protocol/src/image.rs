//! Container images that the cluster stores as blobs, and their names. Each belongs to a space or to the whole cluster.

use std::collections::BTreeMap;
use std::str::FromStr;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::function::Invalid;
use crate::package::Digest;
use crate::{Failure, Space};

/// Docker's limit on the layers of an image.
pub const LAYERS_MAX: usize = 128;
/// Fits a repository of 255 characters and a tag of 128.
const NAME_LEN_MAX: usize = 384;

/// The configuration of an image, or one of its layers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Blob {
    /// The blob's SHA-256, in hexadecimal.
    #[schema(value_type = String)]
    pub sha256: Digest,
    /// The blob's size in bytes.
    pub size: u64,
}

/// The blobs of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredImage {
    /// The only space that may use the image; `None` for a cluster-wide image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<Space>,
    /// The digest that functions use as `provider.digest`, usually the configuration's.
    pub sha256: Digest,
    /// The image configuration.
    pub config: Blob,
    /// The layers, lowest first. Layers of cluster-wide images may be compressed.
    pub layers: Vec<Blob>,
    /// Other digests that resolve to this image, such as its manifest's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<Digest>,
}

/// A name of a stored image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImageName {
    /// The space of the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub space: Option<Space>,
    /// The text of a [`Reference::Name`], or the digest of an image that was imported without a tag.
    pub name: String,
    /// The image.
    pub sha256: Digest,
    /// When the name was assigned, in milliseconds since 1970.
    pub set_at_ms: u64,
    /// Whether this name retains the image even if no function uses it.
    pub keep: bool,
    /// Whether an admin assigned the name.
    pub by_admin: bool,
}

/// A request to copy the blobs of an image into a space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PullRequest {
    /// The image reference, as in `provider.image`.
    pub image: String,
    /// The absolute paths of the directories to which the client will add files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub directories: Vec<String>,
    /// Describes the directories as the lowest layers leave them, if the client will replace all but this many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layers: Option<usize>,
}

/// Reads the `VOLUME` paths from the configuration of an image.
///
/// # Errors
/// When the configuration is not JSON.
pub fn declared_volumes(configuration: &[u8]) -> serde_json::Result<Vec<String>> {
    let configuration: serde_json::Value = serde_json::from_slice(configuration)?;
    let volumes = configuration["config"]["Volumes"].as_object().into_iter();
    Ok(volumes.flat_map(serde_json::Map::keys).cloned().collect())
}

/// A download from a registry into a space, which the space is allowed to make.
#[derive(Debug, Clone, Copy)]
pub struct ImagePull<'a> {
    /// The space that gets the blobs.
    pub space: &'a Space,
    /// The image reference.
    pub image: &'a str,
    /// The digest that the reference resolved to.
    pub digest: &'a str,
    /// Whether the node may log in to the registry.
    pub uses_credentials: bool,
    /// Receives the progress of the download.
    pub meter: Option<&'a PullMeter>,
}

/// The current progress of a pull, which its download updates.
pub type PullMeter = Mutex<PullProgress>;

/// How far a pull has come. Only the layers that the space lacks count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PullProgress {
    /// The bytes that have arrived from the registry.
    pub bytes: u64,
    /// The compressed size of all layers.
    pub bytes_total: u64,
    /// The layers that have arrived.
    pub layers: usize,
    /// The number of layers.
    pub layers_total: usize,
}

/// A line of the streamed response to a [`PullRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PullOutput {
    /// The pull goes on.
    Progress(PullProgress),
    /// The pull has succeeded. This is the last line.
    Image(PulledImage),
    /// The pull has failed. This is the last line.
    Error(Failure),
}

/// An image whose blobs a space has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PulledImage {
    /// The digest of its configuration.
    pub digest: String,
    /// The JSON text of its configuration.
    pub configuration: String,
    /// False if only members have uploaded the image, so that it must not become the code of a privileged function.
    pub is_trusted: bool,
    /// For each requested path, the directories from the root down to it, after following the image's symbolic links.
    pub directories: BTreeMap<String, Vec<ImageDirectory>>,
}

/// A directory of an image. A layer that adds files below it must repeat these attributes to keep them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImageDirectory {
    /// The path, relative to the image's root.
    pub path: String,
    /// The permission bits.
    pub mode: u32,
    /// The owner.
    pub uid: u64,
    /// The group.
    pub gid: u64,
}

/// What an image reference selects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reference {
    /// A repository and tag in their shortest equivalent spelling, except that `latest` is explicit.
    Name(String),
    /// A digest. Any name before it is ignored.
    Digest(Digest),
}

impl StoredImage {
    /// The prefix of the keys of all images.
    pub const PREFIX: &'static str = "images/stored/";

    /// The key of an image.
    pub fn key_for(space: Option<&Space>, sha256: Digest) -> String {
        format!("{}{}/{sha256}", Self::PREFIX, owner(space))
    }

    /// The image's store key.
    pub fn key(&self) -> String {
        Self::key_for(self.space.as_ref(), self.sha256)
    }

    /// The configuration, then the layers.
    pub fn blobs(&self) -> Vec<Blob> {
        [&[self.config][..], &self.layers[..]].concat()
    }
}

impl ImageName {
    /// The prefix of the keys of all names.
    pub const PREFIX: &'static str = "images/names/";

    /// The key of a name.
    pub fn key_for(space: Option<&Space>, name: &str) -> String {
        format!("{}{}/{name}", Self::PREFIX, owner(space))
    }

    /// The name's store key.
    pub fn key(&self) -> String {
        Self::key_for(self.space.as_ref(), &self.name)
    }
}

impl FromStr for Reference {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let last = text.split_once('@').map_or(text, |(_, digest)| digest);
        let digest = parse_digest(last).map(Self::Digest);
        let parsed = digest.or_else(|| short_name(text).map(Self::Name));
        parsed.ok_or_else(|| {
            Invalid(format!(
                "name is {text:?}, expected [REGISTRY/]NAME[:TAG] with a name in lower case"
            ))
        })
    }
}

/// The owner of an image in keys and in names of files. No space is named `*`.
pub fn owner(space: Option<&Space>) -> &str {
    space.map_or("*", Space::as_str)
}

/// Parses `sha256:` and 64 hexadecimal digits.
pub fn parse_digest(text: &str) -> Option<Digest> {
    text.strip_prefix("sha256:")?.parse().ok()
}

/// The inverse of [`parse_digest`].
pub fn format_digest(sha256: Digest) -> String {
    format!("sha256:{sha256}")
}

/// Whether a reference is in the repositories in which `hearth up` and `hearth build` name their images by default.
pub fn is_build_name(reference: &str) -> bool {
    // Podman puts local images under `localhost`.
    let hosts = ["docker.io/", "index.docker.io/", "localhost/"];
    let path = hosts.iter().find_map(|host| reference.strip_prefix(host));
    path.unwrap_or(reference).starts_with("hearth/")
}

fn short_name(text: &str) -> Option<String> {
    let (repository, tag) = match text.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => (repository, tag),
        _ => (text, "latest"),
    };
    let (host, path) = match repository.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
        _ => ("docker.io", repository),
    };
    let is_part = |part: &str| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        !part.is_empty() && !part.starts_with(['.', '-']) && part.chars().all(is_allowed)
    };
    let mut parts = host.split(':').chain(path.split('/')).chain([tag]);
    if text.len() > NAME_LEN_MAX
        || !parts.all(is_part)
        || path.contains(char::is_uppercase)
        || repository == "sha256"
    {
        return None;
    }
    // Without its host, a path whose first part looks like a host would name another registry.
    let first = path.split_once('/').map_or("", |(first, _)| first);
    let is_docker_hub = matches!(host, "docker.io" | "index.docker.io");
    if !is_docker_hub || first.contains('.') || first == "localhost" {
        return Some(format!("{host}/{path}:{tag}"));
    }
    let official = path.strip_prefix("library/");
    let path = official.filter(|name| !name.contains('/')).unwrap_or(path);
    Some(format!("{path}:{tag}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_name_are_equal() {
        for (text, expected) in [
            ("app", "app:latest"),
            ("docker.io/library/app:V1", "app:V1"),
            ("index.docker.io/team/app", "team/app:latest"),
            ("docker.io/a.test/app", "docker.io/a.test/app:latest"),
            ("localhost:5000/app", "localhost:5000/app:latest"),
            ("localhost/library/app:1", "localhost/library/app:1"),
        ] {
            let expected = Reference::Name(expected.to_owned());
            assert_eq!(text.parse::<Reference>(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn digest_counts_instead_of_the_name() {
        let sha256 = Digest([7; 32]);
        let digest = format_digest(sha256);
        for text in [format!("app:1@{digest}"), digest] {
            assert_eq!(text.parse::<Reference>(), Ok(Reference::Digest(sha256)));
        }
    }

    #[test]
    fn malformed_names_are_refused() {
        let malformed = ["", "A", "a:", "a b", "a//b", "../a", "a:1:2", "a@b"];
        for text in malformed.into_iter().chain(["sha256:12"]) {
            assert!(text.parse::<Reference>().is_err(), "{text}");
        }
    }
}
