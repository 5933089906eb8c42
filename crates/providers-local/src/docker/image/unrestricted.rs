//! Finds images that need no credential of the node, for both runtimes: local ones of the engine, and public ones.

use std::collections::BTreeMap;

use bollard::models::ImageInspect;
use config::settings::DockerSettings;
use images::RegistryOptions;

use super::lookup;
use crate::Error;
use crate::containers::credentials::credentials;
use crate::containers::reference::{DEFAULT_REGISTRY, Reference};
use crate::containers::registry;
use crate::docker::engine::Engine;

/// The repositories of images that are built under a name without a registry, by hand or by `hearth build`. Docker Hub has no
/// private images of the operator there.
const BUILD_REPOSITORIES: [&str; 2] = ["docker.io/library/", "docker.io/hearth/"];

/// See [`crate::Launch::resolve_local`].
pub(crate) async fn resolve_local(
    engine: &Engine,
    settings: &DockerSettings,
    image: &str,
) -> Result<Vec<String>, Error> {
    let inspected = match lookup::inspect(engine, image).await? {
        Some(inspected) if is_local(settings, &inspected).await => inspected,
        _ => return Ok(Vec::new()),
    };
    let of_registries = inspected.repo_digests.iter().flatten();
    let of_registries = of_registries.filter_map(|text| Reference::parse(text).digest);
    let stored = lookup::digest(image, &inspected).into_iter();
    Ok(stored
        .chain(inspected.id.clone())
        .chain(of_registries.map(str::to_owned))
        .collect())
}

/// A digest with a repository does not prove a pull: Podman, and Docker with containerd's store, give built images one too.
async fn is_local(settings: &DockerSettings, inspected: &ImageInspect) -> bool {
    // Nodes pull by digest, which leaves an image without a tag.
    let has_tag = inspected
        .repo_tags
        .iter()
        .flatten()
        .any(|tag| !tag.contains('@'));
    for text in inspected.repo_digests.iter().flatten() {
        let reference = Reference::parse(text);
        let repository = reference.full_repository();
        let is_built = BUILD_REPOSITORIES
            .iter()
            .any(|prefix| repository.starts_with(prefix));
        let needs_no_login =
            is_built || matches!(credentials(settings, &reference).await, Ok(None));
        if !has_tag || !needs_no_login {
            return false;
        }
    }
    true
}

/// See [`crate::Launch::resolve_public`].
///
/// The node computes the digest from the manifest. An engine repeats the digest that the registry claims, so a user's registry could
/// name a private image that is present. The engine is asked only about Docker Hub, for which it may have mirrors.
pub(crate) async fn resolve_public(
    engine: &Engine,
    settings: &DockerSettings,
    registries: &RegistryOptions,
    image: &str,
) -> Result<String, Error> {
    let anonymous = DockerSettings {
        registries: BTreeMap::new(),
        credentials_file: None,
        ..settings.clone()
    };
    let asks_engine = is_of_docker_hub(image) && engine.is_available();
    let fallback = asks_engine.then(|| lookup::resolve_remote(engine, &anonymous, image));
    registry::resolve_public(registries, image, fallback).await
}

/// Whether an engine looks a reference up at Docker Hub. It takes a first part with capital letters for a host, and gets the
/// reference in the path of a URL.
fn is_of_docker_hub(image: &str) -> bool {
    let reference = Reference::parse(image);
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/:@".contains(c);
    reference.registry() == DEFAULT_REGISTRY
        && !reference.repository.contains(char::is_uppercase)
        && image.chars().all(is_plain)
        && !image.split('/').any(|part| part.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use config::settings::RegistrySettings;

    use super::*;

    #[test]
    fn engine_is_asked_only_about_docker_hub() {
        for image in ["nginx", "team/app:V1", "docker.io/team/app@sha256:12"] {
            assert!(is_of_docker_hub(image), "{image}");
        }
        for image in ["a.test/app", "Host/app", "a/../a.test/app", "a/%2e%2e/b"] {
            assert!(!is_of_docker_hub(image), "{image}");
        }
    }

    #[tokio::test]
    async fn images_that_a_login_may_have_pulled_are_not_local() {
        let mut settings = DockerSettings::default();
        for registry in ["private.test", "docker.io"] {
            let login = RegistrySettings::default();
            settings.registries.insert(registry.into(), login);
        }
        for (tag, digest, expected) in [
            (Some("app:1"), None, true),
            (None, None, true),
            (Some("app:1"), Some("app@sha256:1"), true),
            (Some("hearth/app:1"), Some("hearth/app@sha256:1"), true),
            (Some("open.test/a:1"), Some("open.test/a@sha256:1"), true),
            (Some("team/app:1"), Some("team/app@sha256:1"), false),
            (Some("app:1"), Some("private.test/a@sha256:1"), false),
            (None, Some("open.test/a@sha256:1"), false),
            (Some("a.test/a@sha256:1"), Some("a.test/a@sha256:1"), false),
        ] {
            let inspected = ImageInspect {
                repo_tags: tag.map(|tag| vec![tag.to_owned()]),
                repo_digests: digest.map(|digest| vec![digest.to_owned()]),
                ..ImageInspect::default()
            };
            let is_local = is_local(&settings, &inspected).await;
            assert_eq!(is_local, expected, "{tag:?} {digest:?}");
        }
    }
}
