//! The node's own requests to registries, for both runtimes.

use std::io;
use std::time::Duration;

use config::settings::DockerSettings;
use futures_util::{StreamExt, TryStreamExt};
use images::{Credentials, Registry, RegistryOptions, RemoteImage};
use protocol::Failure;
use protocol::image::{ImagePull, declared_volumes};
use protocol::package::Digest;
use tokio::time::timeout;

use super::Setup;
use super::credentials::credentials;
use super::reference::Reference;
use super::stored::unavailable;
use crate::Error;

/// Where Docker looks for the certificate authorities of registries.
const CERTIFICATES_DIR: &str = "/etc/docker/certs.d";

/// How the node's own client reaches registries.
pub(crate) fn registry_options(setup: &Setup) -> RegistryOptions {
    RegistryOptions {
        insecure: setup.containers.insecure_registries.clone(),
        with_credentials: setup.settings.registries.keys().cloned().collect(),
        policy: setup.outbound.clone(),
        certificates_dir: CERTIFICATES_DIR.into(),
        timeout: setup.settings.resolve_timeout,
    }
}

/// See [`crate::Launch::check_registry`].
pub(crate) async fn check_address(setup: &Setup, image: &str) -> Result<(), Error> {
    let Err(error) = Registry::check_address(image, &registry_options(setup)).await else {
        return Ok(());
    };
    // The operator can also configure a registry in `docker.credentials_file`.
    if matches!(error, images::Error::Forbidden(_))
        && !matches!(login(&setup.settings, image).await?, Credentials::Anonymous)
    {
        return Ok(());
    }
    Err(lookup_error(image, &error))
}

/// Resolves a reference without credentials. If its registry cannot be reached, `fallback` gets half of the time.
pub(crate) async fn resolve_public(
    registries: &RegistryOptions,
    image: &str,
    fallback: Option<impl Future<Output = Result<String, Error>>>,
) -> Result<String, Error> {
    let not_found = |why: String| Error::ImageNotFound {
        image: image.to_owned(),
        why,
    };
    if image.starts_with("sha256:") {
        return Err(not_found(
            "an image ID cannot be looked up in a registry".into(),
        ));
    }
    let limit = registries.timeout / if fallback.is_some() { 2 } else { 1 };
    let direct = async {
        let registry = Registry::connect(image, None, Credentials::Anonymous, registries);
        Box::pin(registry).await?.resolve().await
    };
    let error = match timeout(limit, direct).await {
        Ok(Ok(digest)) => return Ok(digest),
        Ok(Err(images::Error::NotFound(_))) => {
            let why = "the registry does not serve it without a login";
            return Err(not_found(why.into()));
        }
        Ok(Err(error)) => error,
        Err(_) => no_answer(limit),
    };
    if let Some(fallback) = fallback
        && let Ok(Ok(digest)) = timeout(limit, fallback).await
    {
        return Ok(digest);
    }
    Err(lookup_error(image, &error))
}

/// The node's credentials for the registry of an image.
pub(crate) async fn login(settings: &DockerSettings, image: &str) -> Result<Credentials, Error> {
    let login = match credentials(settings, &Reference::parse(image)).await {
        Err(Error::EngineUnavailable { why }) => return Err(unavailable(image, why)),
        login => login?.unwrap_or_default(),
    };
    Ok(match (login.identitytoken, login.username) {
        (Some(token), _) => Credentials::IdentityToken(token),
        (None, Some(user)) => Credentials::Password(user, login.password.unwrap_or_default()),
        (None, None) => Credentials::Anonymous,
    })
}

/// Reads the configuration of an image from its registry.
async fn open(setup: &Setup, pull: ImagePull<'_>) -> Result<RemoteImage, Error> {
    let credentials = if pull.uses_credentials {
        login(&setup.settings, pull.image).await?
    } else {
        Credentials::Anonymous
    };
    let options = registry_options(setup);
    let failed = |error: images::Error| lookup_error(pull.image, &error);
    let registry = Registry::connect(pull.image, Some(pull.digest), credentials, &options);
    registry.await.map_err(failed)?.open().await.map_err(failed)
}

/// Reads the `VOLUME` paths of an image from its registry.
pub(crate) async fn image_volumes(
    setup: &Setup,
    pull: ImagePull<'_>,
) -> Result<Vec<String>, Error> {
    let limit = setup.settings.resolve_timeout;
    let opened = timeout(limit, Box::pin(open(setup, pull))).await;
    let remote = opened.map_err(|_| lookup_error(pull.image, &no_answer(limit)))??;
    declared_volumes(&remote.configuration).map_err(|why| unavailable(pull.image, why.to_string()))
}

/// See [`crate::Launch::pull_into_space`].
pub(crate) async fn pull_into_space(setup: &Setup, pull: ImagePull<'_>) -> Result<Digest, Failure> {
    let image = pull.image;
    let failure = |error: Error| Failure::from(&error);
    let packages = setup
        .packages
        .as_ref()
        .ok_or_else(|| failure(unavailable(image, "this node stores no images")))?;
    let copy = async {
        let remote = Box::pin(open(setup, pull)).await.map_err(failure)?;
        let layer = |index: usize| remote.layer(index).map_err(io::Error::other).boxed();
        let received =
            packages.receive_image(pull.space, remote.configuration.clone().into(), &layer);
        Box::pin(received)
            .await
            .map_err(|error| Failure::from(&error))
    };
    let limit = setup.settings.pull_timeout;
    let copied = timeout(limit, Box::pin(copy)).await.unwrap_or_else(|_| {
        Err(failure(unavailable(
            image,
            format!("the download took longer than {limit:?} (docker.pull_timeout)"),
        )))
    });
    count_pull(copied.is_ok());
    copied
}

pub(crate) fn no_answer(limit: Duration) -> images::Error {
    images::Error::Unavailable(format!("the registry did not respond within {limit:?}"))
}

/// Classifies a failed lookup at a registry.
pub(crate) fn lookup_error(image: &str, error: &images::Error) -> Error {
    let image = image.to_owned();
    let why = error.to_string();
    match error {
        images::Error::Unavailable(_) | images::Error::Disk(_) => {
            Error::ImageUnavailable { image, why }
        }
        _ => Error::ImageNotFound { image, why },
    }
}

pub(crate) fn count_pull(is_ok: bool) {
    let outcome = if is_ok { "ok" } else { "failed" };
    metrics::counter!("hearth_image_pulls_total", "outcome" => outcome).increment(1);
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::future::Ready;
    use std::net::{Ipv4Addr, TcpListener};

    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tag_at_a_silent_registry_is_unavailable_after_ten_seconds() {
        // Another test may have installed it already.
        support::tls::install_provider();
        let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let image = format!("{}/app:1", silent.local_addr().unwrap());
        let options = RegistryOptions {
            insecure: Vec::new(),
            with_credentials: Vec::new(),
            policy: None,
            certificates_dir: CERTIFICATES_DIR.into(),
            timeout: DockerSettings::default().resolve_timeout,
        };
        let began = Instant::now();
        let resolved = Box::pin(resolve_public(&options, &image, None::<Ready<_>>)).await;
        assert_matches!(resolved, Err(Error::ImageUnavailable { .. }));
        assert_eq!(began.elapsed().as_secs(), 10);
    }
}
