//! The node's own requests to registries, for both runtimes.

use std::io;
use std::sync::OnceLock;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use config::settings::DockerSettings;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use images::{Credentials, Registry, RegistryOptions, RemoteImage};
use protocol::Failure;
use protocol::image::{ImagePull, PullMeter, declared_volumes};
use protocol::package::Digest;
use tokio::time::timeout;

use super::Setup;
use super::credentials::credentials;
use super::reference::Reference;
use super::stored::unavailable;
use crate::Error;

/// Where Docker looks for the certificate authorities of registries.
const CERTIFICATES_DIR: &str = "/etc/docker/certs.d";

/// Bounds even a pull that keeps making progress, because a registry could send one byte at a time.
pub(crate) const PULL_TIME_MAX: Duration = Duration::from_hours(1);

/// How the node's own client reaches registries.
pub(crate) fn registry_options(setup: &Setup) -> RegistryOptions {
    RegistryOptions {
        insecure: setup.containers.insecure_registries.clone(),
        with_credentials: setup.settings.registries.keys().cloned().collect(),
        policy: setup.outbound.clone(),
        certificates_dir: CERTIFICATES_DIR.into(),
        timeout: setup.settings.resolve_timeout,
        stall_timeout: setup.settings.pull_timeout,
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
    let unread = PullMeter::default();
    let meter = pull.meter.unwrap_or(&unread);
    let copy = async {
        let remote = Box::pin(open(setup, pull)).await.map_err(failure)?;
        let download_error = OnceLock::new();
        let layer = |index: usize| {
            let chunks = metered(remote.layer(index), remote.layer_bytes(index), meter);
            let keep_error = |error: images::Error| {
                let why = format!("{error}; another attempt skips the layers that are complete");
                download_error.get_or_init(|| unavailable(image, why));
                io::Error::other(error)
            };
            chunks.map_err(keep_error).boxed()
        };
        let received =
            packages.receive_image(pull.space, remote.configuration.clone().into(), &layer);
        let received = Box::pin(received).await;
        // The blob store would blame the body of an upload.
        received.map_err(|error| {
            download_error
                .get()
                .map_or_else(|| Failure::from(&error), Failure::from)
        })
    };
    let copied = Box::pin(copy).await;
    count_pull(copied.is_ok());
    copied
}

/// Adds a layer to the totals of a pull, and counts its chunks as they arrive.
fn metered<'a>(
    chunks: BoxStream<'a, Result<Bytes, images::Error>>,
    bytes: u64,
    meter: &'a PullMeter,
) -> BoxStream<'a, Result<Bytes, images::Error>> {
    let mut progress = meter.lock();
    progress.layers_total += 1;
    progress.bytes_total = progress.bytes_total.saturating_add(bytes);
    let end = stream::poll_fn(move |_| {
        meter.lock().layers += 1;
        Poll::Ready(None)
    });
    let counted = chunks.inspect_ok(move |chunk| meter.lock().bytes += chunk.len() as u64);
    counted.chain(end).boxed()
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
            stall_timeout: DockerSettings::default().pull_timeout,
        };
        let began = Instant::now();
        let resolved = Box::pin(resolve_public(&options, &image, None::<Ready<_>>)).await;
        assert_matches!(resolved, Err(Error::ImageUnavailable { .. }));
        assert_eq!(began.elapsed().as_secs(), 10);
    }

    #[tokio::test]
    async fn totals_are_known_before_the_first_layer_arrives() {
        let meter = PullMeter::default();
        let counts = || {
            let now = *meter.lock();
            (now.bytes, now.bytes_total, now.layers, now.layers_total)
        };
        let chunks = || stream::iter(["ab", "c"].map(|chunk| Ok(Bytes::from(chunk)))).boxed();
        let first = metered(chunks(), 3, &meter);
        let _second = metered(chunks(), 3, &meter);
        assert_eq!(counts(), (0, 6, 0, 2));
        assert_eq!(first.count().await, 2);
        assert_eq!(counts(), (3, 6, 1, 2));
    }
}
