//! Distinguishes engine-only images from images that a registry serves. Used by both runtimes.

use std::collections::HashSet;
use std::time::Duration;

use bollard::models::ImageInspect;
use config::settings::DockerSettings;
use parking_lot::Mutex;

use super::lookup;
use crate::containers::reference::Reference;
use crate::docker::engine::Engine;

/// The repository prefixes of local builds: Podman's for names without a registry, and the one used by `hearth build`.
const LOCAL_REPOSITORIES: [&str; 2] = ["localhost/", "docker.io/hearth/"];
/// Less than the three seconds for which a peer waits for the answer.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(2);

/// The digests of the engine's images that their registry has confirmed, so that it is asked once.
#[derive(Debug, Default)]
pub(crate) struct Origins(Mutex<HashSet<String>>);

#[derive(Debug, PartialEq, Eq)]
enum Origin<'a> {
    Engine,
    Registry,
    /// Only the registry of this reference can tell.
    Unknown(&'a str),
}

impl Origins {
    /// Whether the engine has the image `id`, and no registry is known to serve it under `digest`.
    pub(crate) async fn is_only_here(
        &self,
        engine: &Engine,
        settings: &DockerSettings,
        id: &str,
        digest: &str,
    ) -> bool {
        if self.0.lock().contains(digest) {
            return false;
        }
        let Ok(Some(inspected)) = lookup::inspect(engine, id).await else {
            return false;
        };
        let reference = match classify(&inspected, digest) {
            Origin::Engine => return true,
            Origin::Registry => return false,
            Origin::Unknown(reference) => reference,
        };
        let resolving = Box::pin(lookup::resolve_remote(engine, settings, reference));
        let resolved = tokio::time::timeout(REGISTRY_TIMEOUT, resolving).await;
        let is_served = matches!(resolved, Ok(Ok(_)));
        if is_served {
            self.0.lock().insert(digest.to_owned());
        }
        !is_served
    }
}

/// Podman, and Docker with containerd's store, give built images a repository digest too. With the latter, it is also the id.
fn classify<'a>(inspected: &'a ImageInspect, digest: &str) -> Origin<'a> {
    let references = inspected.repo_digests.as_deref().unwrap_or_default();
    let tags = inspected.repo_tags.as_deref().unwrap_or_default();
    // Nodes pull by digest, which leaves an image without a tag.
    if !references.is_empty() && tags.iter().all(|tag| tag.contains('@')) {
        return Origin::Registry;
    }
    let mut may_be_built = inspected.id.as_deref() == Some(digest);
    let mut remote = None;
    for text in references {
        let reference = Reference::parse(text);
        if reference.digest != Some(digest) {
            continue;
        }
        let repository = reference.full_repository();
        if LOCAL_REPOSITORIES
            .iter()
            .any(|prefix| repository.starts_with(prefix))
        {
            may_be_built = true;
        } else {
            remote = Some(text.as_str());
        }
    }
    if !may_be_built {
        return Origin::Registry;
    }
    remote.map_or(Origin::Engine, Origin::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_images_are_told_from_pulled_ones() {
        // The id of each image is `id`.
        for (tag, reference, digest, expected) in [
            (Some("app:1"), None, "id", Origin::Engine),
            (None, None, "id", Origin::Engine),
            (Some("app:1"), Some("app@m"), "m", Origin::Registry),
            (Some("app:1"), Some("app@m"), "id", Origin::Engine),
            (
                Some("localhost/a:1"),
                Some("localhost/a@m"),
                "m",
                Origin::Engine,
            ),
            (
                Some("a:1"),
                Some("localhost:5000/a@m"),
                "m",
                Origin::Registry,
            ),
            (
                Some("hearth/a:1"),
                Some("hearth/a@id"),
                "id",
                Origin::Engine,
            ),
            (
                Some("app:1"),
                Some("app@id"),
                "id",
                Origin::Unknown("app@id"),
            ),
            (Some("app@id"), Some("app@id"), "id", Origin::Registry),
            (None, Some("app@id"), "id", Origin::Registry),
        ] {
            let inspected = ImageInspect {
                id: Some("id".to_owned()),
                repo_tags: tag.map(|tag| vec![tag.to_owned()]),
                repo_digests: reference.map(|reference| vec![reference.to_owned()]),
                ..ImageInspect::default()
            };
            let origin = classify(&inspected, digest);
            assert_eq!(origin, expected, "{tag:?} {reference:?} {digest}");
        }
    }
}
