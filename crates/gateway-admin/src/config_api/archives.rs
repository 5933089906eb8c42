//! Uploads and downloads zip archives by digest, for backups and for records with `provider.package`.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use gateway_core::{Error, GatewayState, PathParams, body};
use protocol::Space;
use protocol::api::Errors;
use protocol::package::{Archive, Digest};

use super::JsonLine;

/// Download the zip archive of a function or a layer.
#[utoipa::path(
    get,
    operation_id = "download_archive",
    path = "/v1/spaces/{space}/archives/{sha256}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("sha256" = String, Path, description = "The archive's SHA-256, in hexadecimal digits")),
    responses(
        (status = 200, description = "The archive", content(("application/zip"))),
        (status = 404, description = "The space has no such archive", body = Errors),
    ),
)]
pub(super) async fn download(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, sha256)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    let (space, digest) = parse(&space, &sha256)?;
    let archive = shared.packages()?.find(&space, digest).await?;
    let archive =
        archive.ok_or_else(|| Error::not_found(format!("Archive \"{digest}\" not found.")))?;
    shared.send_archive(&space, archive).await
}

/// Upload a zip archive.
///
/// It is removed unless a function or layer uses it within `packages.keep_unused`.
#[utoipa::path(
    put,
    operation_id = "upload_archive",
    path = "/v1/spaces/{space}/archives/{sha256}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("sha256" = String, Path, description = "The archive's SHA-256, in hexadecimal digits")),
    request_body(description = "The zip archive", content(("application/octet-stream"))),
    responses((status = 200, description = "The archive is stored", body = Archive)),
)]
pub(super) async fn upload(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, sha256)): PathParams<(String, String)>,
    request: Request,
) -> Result<JsonLine<Archive>, Error> {
    let (space, digest) = parse(&space, &sha256)?;
    let packages = shared.packages()?;
    let settings = packages.settings();
    let limits = shared
        .limits
        .for_upload(settings.unpacked_max.as_u64(), settings.transfer_timeout);
    let (parts, mut body) = request.into_parts();
    let checked = packages
        .check(body::read(&parts.headers, &mut body, &limits).await?)
        .await?;
    let archive = checked.archive();
    if archive.sha256 != digest {
        return Err(Error::invalid(format!(
            "the body has the SHA-256 {}, expected {digest}",
            archive.sha256
        )));
    }
    packages.put(&space, checked).await?;
    Ok(JsonLine(archive))
}

fn parse(space: &str, sha256: &str) -> Result<(Space, Digest), Error> {
    let space = space
        .parse::<Space>()
        .map_err(|error| Error::invalid(error.to_string()))?;
    let digest = sha256
        .parse::<Digest>()
        .map_err(|error| Error::invalid(error.0))?;
    Ok((space, digest))
}
