//! Pulls images, and decides whether a failed pull may succeed later.

use bollard::query_parameters::CreateImageOptionsBuilder;
use config::settings::DockerSettings;
use futures_util::StreamExt;
use tokio::time::timeout;

use crate::Error;
use crate::containers::credentials::credentials;
use crate::containers::reference::Reference;
use crate::containers::registry::{PULL_TIME_MAX, count_pull};
use crate::docker::engine::{CallError, Engine};
use crate::docker::fault;

/// Texts in the errors of a missing image or missing access to it: the codes of the OCI Distribution Specification (section
/// "Error Codes") and the engine's wording of them.
const PERMANENT: [&str; 17] = [
    "manifest unknown",
    "manifest_unknown",
    "manifest invalid",
    "name unknown",
    "name_unknown",
    "name invalid",
    "not found",
    "does not exist",
    "denied",
    "forbidden",
    "unauthorized",
    "no basic auth credentials",
    "authentication required",
    "invalid reference",
    "must be lowercase",
    "no matching manifest",
    "unsupported",
];

/// Texts in the errors of a registry that may answer differently later, even if a text of `PERMANENT` is there too.
const TRANSIENT: [&str; 11] = [
    "toomanyrequests",
    "too many requests",
    "rate limit",
    "timeout",
    "timed out",
    "deadline exceeded",
    "temporary failure",
    "500 internal server error",
    "502 bad gateway",
    "503 service unavailable",
    "504 gateway",
];

/// Has the engine pull an image.
///
/// # Errors
/// [`Error::ImageNotFound`] or [`Error::StartFailed`] if another attempt would fail too, [`Error::NodeFault`] if the engine cannot
/// store a layer, else [`Error::EngineUnavailable`].
pub(crate) async fn pull(
    engine: &Engine,
    settings: &DockerSettings,
    image: &str,
    digest: Option<&str>,
) -> Result<(), Error> {
    let reference = Reference::parse(image);
    let (from, tag) = match digest.or(reference.digest) {
        Some(digest) => (reference.repository, digest),
        // An empty tag would pull all tags.
        None if image.len() == reference.repository.len() => (reference.repository, "latest"),
        None => (image, ""),
    };
    let options = CreateImageOptionsBuilder::new()
        .from_image(from)
        .tag(tag)
        .build();
    let credentials = credentials(settings, &reference).await?.map(Into::into);
    let limit = settings.pull_timeout;
    let stalled = move |_| {
        let why = format!("the engine reported no progress for {limit:?} (docker.pull_timeout)");
        std::io::Error::other(why)
    };
    let pulled = engine
        .transfer(PULL_TIME_MAX, "pulling an image", |client| async move {
            let mut progress =
                std::pin::pin!(client.create_image(Some(options), None, credentials));
            while let Some(step) = timeout(limit, progress.next()).await.map_err(stalled)? {
                step?;
            }
            Ok(())
        })
        .await;
    count_pull(pulled.is_ok());
    match pulled {
        Ok(()) => Ok(()),
        Err(CallError::Answered { status, message }) => Err(classify(image, status, message)),
        Err(error) => Err(error.into()),
    }
}

/// Classifies a failed pull. The engine reports most failures within an answer with status 200, and others with status 500, so
/// the text decides.
fn classify(image: &str, status: u16, message: String) -> Error {
    if message.starts_with("failed to register layer")
        || message.starts_with("failed to extract layer")
    {
        // ext4 reports a full disk for an extended attribute that is too large.
        let of_node = fault::of_node(status, &message).filter(|_| !message.contains("xattr"));
        let why = format!("image {image}: {message}");
        return of_node.unwrap_or(Error::StartFailed { why });
    }
    if is_permanent(status, &message) {
        Error::ImageNotFound {
            image: image.to_owned(),
            why: message,
        }
    } else {
        Error::EngineUnavailable {
            why: format!("pulling image {image} failed, and may work later: {message}"),
        }
    }
}

pub(super) fn is_permanent(status: u16, message: &str) -> bool {
    let message = message.to_lowercase();
    let has_any = |texts: &[&str]| texts.iter().any(|text| message.contains(text));
    match status {
        408 | 429 => false,
        400..=499 => !has_any(&["toomanyrequests", "too many requests"]),
        _ => !has_any(&TRANSIENT) && has_any(&PERMANENT),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layer_that_is_not_unpacked_blames_the_disk_or_the_image() {
        use protocol::ErrorCode::{EngineUnavailable, StartFailed};
        for (cause, expected) in [
            ("write /a: no space left on device", EngineUnavailable),
            ("lsetxattr /a: no space left on device", StartFailed),
            ("archive/tar: invalid tar header", StartFailed),
        ] {
            let error = classify("a", 200, format!("failed to register layer: {cause}"));
            assert_eq!(error.code(), expected, "{error}");
        }
    }

    #[test]
    fn only_permanent_pull_failures_are_final() {
        let check = |status, message: &str, expected| {
            assert_eq!(
                is_permanent(status, message),
                expected,
                "{status} {message}"
            );
        };
        for message in [
            "manifest for registry.test/team/app:2 not found: manifest unknown: manifest unknown",
            "pull access denied for app, repository does not exist or may require 'docker login': denied: requested access to the \
             resource is denied",
            "denied: Your authorization token has expired. Reauthenticate and try again.",
            "unauthorized: authentication required",
            "Head \"https://registry.test/v2/app/manifests/1\": no basic auth credentials",
            "no matching manifest for linux/arm64/v8 in the manifest list entries",
            "failed to resolve reference \"registry.test/app:1\": registry.test/app:1: not found",
        ] {
            check(200, message, true);
            check(500, message, true);
        }
        check(404, "whatever it says", true);
        check(400, "invalid reference format", true);
        for message in [
            "toomanyrequests: You have reached your unauthenticated pull rate limit. https://www.docker.com/increase-rate-limit",
            "error pulling image configuration: download failed after attempts=6: unexpected status 503 Service Unavailable",
            "received unexpected HTTP status: 500 Internal Server Error",
            "Get \"https://registry.test/v2/\": net/http: request canceled (Client.Timeout exceeded while awaiting headers)",
            "Get \"https://registry.test/v2/\": dial tcp 192.0.2.1:443: connect: connection refused",
            "Get \"https://registry.test/v2/\": dial tcp: lookup registry.test: Temporary failure in name resolution",
            "unexpected EOF",
            "write /var/lib/docker/tmp/x: no space left on device",
        ] {
            check(200, message, false);
            check(500, message, false);
        }
        check(429, "denied", false);
        check(403, "toomanyrequests: Rate exceeded", false);
    }
}
