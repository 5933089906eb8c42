//! The URLs at which clients download code and layers. Like AWS's presigned URLs, they need no other credential.

use std::sync::Arc;

use axum::extract::{FromRequestParts, State};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use gateway_core::{AwsKind, Error, GatewayState, PathParams};
use http::request::Parts;
use http::uri::Authority;
use protocol::Space;
use protocol::package::Archive;

pub(crate) const PATH_PREFIX: &str = "/2015-03-31/code/";

/// How long a URL is valid, as on AWS.
const VALID_MS: u64 = 10 * 60 * 1000;

/// The scheme and authority at which the client reached the node.
#[derive(Debug)]
pub(crate) struct Endpoint(String);

impl Endpoint {
    /// The URL of an archive.
    pub(crate) async fn location(
        &self,
        shared: &GatewayState,
        space: &Space,
        archive: Archive,
    ) -> Result<String, Error> {
        let until_ms = support::clock::now_ms() + VALID_MS;
        let token = shared
            .catalog()
            .download_token(space, archive, until_ms)
            .await?;
        Ok(format!(
            "{}{PATH_PREFIX}{}",
            self.0,
            URL_SAFE_NO_PAD.encode(token)
        ))
    }
}

impl FromRequestParts<Arc<GatewayState>> for Endpoint {
    type Rejection = Error;

    /// Untrusted headers are safe here, because the URL is returned only to their sender.
    async fn from_request_parts(
        parts: &mut Parts,
        shared: &Arc<GatewayState>,
    ) -> Result<Self, Error> {
        let header = |name: &str| parts.headers.get(name)?.to_str().ok();
        let [(scheme, port), ..] = shared.places;
        let scheme = header("x-forwarded-proto")
            .filter(|sent| *sent == "https")
            .unwrap_or(scheme);
        Ok(Self(
            match header("host").or_else(|| parts.uri.authority().map(Authority::as_str)) {
                Some(host) => format!("{scheme}://{host}"),
                None => format!("{scheme}://localhost:{port}"),
            },
        ))
    }
}

/// Download the archive of a function or layer.
///
/// `GetFunction` and `GetLayerVersion` return this URL as `Location`. The token in the path is the only credential
/// needed.
#[utoipa::path(
    get,
    path = "/2015-03-31/code/{token}",
    operation_id = "aws_download_code",
    tag = "aws",
    params(("token" = String, Path, description = "Valid for ten minutes")),
    responses((status = 200, description = "The archive", content(("application/zip")))),
)]
pub(crate) async fn get(
    State(shared): State<Arc<GatewayState>>,
    PathParams(token): PathParams<String>,
) -> Result<Response, Error> {
    let denied = || {
        Error::aws(
            AwsKind::AccessDenied,
            "the URL is invalid or has expired: GetFunction and GetLayerVersion return a new one",
        )
    };
    let token = URL_SAFE_NO_PAD.decode(token).map_err(|_| denied())?;
    let (space, archive) = shared
        .catalog()
        .open_download_token(&token)
        .await?
        .ok_or_else(denied)?;
    shared.send_archive(&space, archive).await
}
