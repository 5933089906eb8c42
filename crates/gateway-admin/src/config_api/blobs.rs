//! Uploads and downloads image configurations and layers by digest, for deploys and backups.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use futures_util::future::{FutureExt, TryFutureExt};
use gateway_core::{Error, GatewayState, PathParams, routes};
use http::header;
use protocol::Space;
use protocol::api::Errors;
use protocol::image::Blob;
use protocol::package::Digest;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::images::{body_channel, feed};
use super::stored_images::parse_space;
use super::{JsonLine, read_json};

/// A list of image configurations and layers.
#[derive(Serialize, Deserialize, ToSchema)]
struct BlobDigests {
    /// The SHA-256 of each blob in hexadecimal. For a layer, this is its diff ID.
    #[schema(value_type = Vec<String>)]
    blobs: Vec<Digest>,
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(find_missing))
        .routes(routes!(upload, download))
        .routes(routes!(upload_imported, download_imported))
}

/// Find the blobs of an image that a space has to upload.
///
/// The blobs of other spaces do not count.
#[utoipa::path(
    post,
    operation_id = "find_missing_blobs",
    path = "/v1/spaces/{space}/missing-blobs",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    request_body = BlobDigests,
    responses(
        (status = 200, description = "The missing blobs", body = BlobDigests),
    ),
)]
async fn find_missing(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    request: Request,
) -> Result<JsonLine<BlobDigests>, Error> {
    let space = parse_space(&space)?;
    let wanted: BlobDigests = read_json(&shared, request, r#"{"blobs": ["SHA256"]}"#).await?;
    let packages = shared.packages()?;
    let blobs = packages.missing_blobs(&space, wanted.blobs).await?;
    Ok(JsonLine(BlobDigests { blobs }))
}

/// Upload an image configuration or layer.
///
/// The blob counts against `packages.space_max`, and is removed unless an image uses it within `packages.keep_unused`.
#[utoipa::path(
    put,
    operation_id = "upload_blob",
    path = "/v1/spaces/{space}/blobs/{sha256}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("sha256" = String, Path, description = "The SHA-256 of the blob, in hexadecimal digits")),
    request_body(description = "The blob, which may be compressed with gzip for the transfer", content(("application/octet-stream"))),
    responses(
        (status = 200, description = "The blob is stored on this node", body = Blob),
        (status = 408, description = "The upload stalled for longer than `limits.body_timeout`", body = Errors),
    ),
)]
async fn upload(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, sha256)): PathParams<(String, String)>,
    request: Request,
) -> Result<JsonLine<Blob>, Error> {
    receive(&shared, Some(parse_space(&space)?), &sha256, request).await
}

/// Download the configuration or a layer of an image of a space.
#[utoipa::path(
    get,
    operation_id = "download_blob",
    path = "/v1/spaces/{space}/blobs/{sha256}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("sha256" = String, Path, description = "The SHA-256 of the blob, in hexadecimal digits")),
    responses(
        (status = 200, description = "The blob", content(("application/octet-stream"))),
        (status = 404, description = "The space has no such blob", body = Errors),
    ),
)]
async fn download(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, sha256)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    send(&shared, Some(parse_space(&space)?), &sha256).await
}

/// Upload the configuration or a layer of an imported image, before the import of a backup.
#[utoipa::path(
    put,
    operation_id = "upload_imported_blob",
    path = "/v1/images/blobs/{sha256}",
    tag = "config",
    params(("sha256" = String, Path, description = "The SHA-256 of the blob, in hexadecimal digits")),
    request_body(description = "The blob", content(("application/octet-stream"))),
    responses(
        (status = 200, description = "The blob is stored on this node", body = Blob),
        (status = 408, description = "The upload stalled for longer than `limits.body_timeout`", body = Errors),
    ),
)]
async fn upload_imported(
    State(shared): State<Arc<GatewayState>>,
    PathParams(sha256): PathParams<String>,
    request: Request,
) -> Result<JsonLine<Blob>, Error> {
    receive(&shared, None, &sha256, request).await
}

/// Download the configuration or a layer of an imported image.
#[utoipa::path(
    get,
    operation_id = "download_imported_blob",
    path = "/v1/images/blobs/{sha256}",
    tag = "config",
    params(("sha256" = String, Path, description = "The SHA-256 of the blob, in hexadecimal digits")),
    responses(
        (status = 200, description = "The blob", content(("application/octet-stream"))),
        (status = 404, description = "No imported image has such a blob", body = Errors),
    ),
)]
async fn download_imported(
    State(shared): State<Arc<GatewayState>>,
    PathParams(sha256): PathParams<String>,
) -> Result<Response, Error> {
    send(&shared, None, &sha256).await
}

async fn send(
    shared: &GatewayState,
    space: Option<Space>,
    sha256: &str,
) -> Result<Response, Error> {
    let packages = shared.packages()?;
    let sha256 = parse_sha256(sha256)?;
    let sizes = packages.blob_sizes(space.as_ref()).await?;
    let not_found = || Error::not_found(format!("Blob \"{sha256}\" not found."));
    let size = sizes.get(&sha256).copied().ok_or_else(not_found)?;
    let pieces = Box::pin(packages.stream_blob(space.as_ref(), Blob { sha256, size })).await?;
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, size.to_string()),
    ];
    Ok((headers, Body::from_stream(pieces)).into_response())
}

async fn receive(
    shared: &GatewayState,
    space: Option<Space>,
    sha256: &str,
    request: Request,
) -> Result<JsonLine<Blob>, Error> {
    let packages = shared.packages()?;
    let sha256 = parse_sha256(sha256)?;
    let (sender, body) = body_channel();
    let upload = packages.upload_blob(space.as_ref(), sha256, body);
    let blob = feed(shared, request, sender, upload.err_into::<Error>().boxed()).await?;
    Ok(JsonLine(blob))
}

fn parse_sha256(text: &str) -> Result<Digest, Error> {
    text.parse::<Digest>()
        .map_err(|error| Error::invalid(error.0))
}
