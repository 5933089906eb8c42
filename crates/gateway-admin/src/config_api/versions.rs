//! Versions of functions, which never change.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use catalog::VersionError;
use gateway_core::{Error, GatewayState, PathParams};
use http::StatusCode;
use protocol::api::{self, Errors};
use protocol::{Function, FunctionId, PublishedVersion, Space, Version, version};

use super::{JsonLine, etag, no_content_response, read_body, refused};

/// Publish a version of a function, an immutable copy of its record. If nothing has changed since the newest version, that one is returned.
#[utoipa::path(
    post,
    operation_id = "publish_version",
    path = "/v1/spaces/{space}/functions/{id}/versions",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function"), ("if-match" = Option<String>, Header, description = "Only if the function's record has this `ETag`")),
    request_body = Option<api::PublishVersion>,
    responses(
        (status = 200, description = "The newest version, because nothing has changed since", body = PublishedVersion),
        (status = 201, description = "Published", body = PublishedVersion),
        (status = 404, description = "There is no such function", body = Errors),
        (status = 409, description = "The function has the maximum number of versions, or a concurrent request changed it", body = Errors),
        (status = 412, description = "`if-match` does not match the current revision", body = Errors),
    ),
)]
pub(super) async fn publish(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
    request: Request,
) -> Result<Response, Error> {
    let (fields, body) = read_body(&shared, request).await?;
    let description = version::description(&body).map_err(|why| invalid(why, &body))?;
    let expected = etag::expected_revision::<Function>(&shared, &space, &id, &fields).await?;
    let catalog = shared.catalog();
    let written = catalog.publish(&space, &id, description, expected).await?;
    let status = if written.is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok((status, etag::record(&written.stored)).into_response())
}

/// List the versions of a function.
#[utoipa::path(
    get,
    operation_id = "list_versions",
    path = "/v1/spaces/{space}/functions/{id}/versions",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function")),
    responses(
        (status = 200, description = "The versions, oldest first", body = api::Versions),
        (status = 404, description = "There is no such function", body = Errors),
    ),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(String, String)>,
) -> Result<JsonLine<api::Versions>, Error> {
    let stored = shared.catalog().versions(&space, &id).await?;
    let versions = stored
        .into_iter()
        .map(|stored| Arc::unwrap_or_clone(stored.record));
    Ok(JsonLine(api::Versions {
        versions: versions.collect(),
    }))
}

/// Read a version of a function.
#[utoipa::path(
    get,
    operation_id = "read_version",
    path = "/v1/spaces/{space}/functions/{id}/versions/{version}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function"), ("version" = Version, Path, description = "The version's number")),
    responses(
        (status = 200, description = "The version", body = PublishedVersion),
        (status = 404, description = "There is no such version", body = Errors),
    ),
)]
pub(super) async fn read(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id, version)): PathParams<(String, String, String)>,
) -> Result<Response, Error> {
    let version = number(&version)?;
    let catalog = shared.catalog();
    Ok(etag::record(&catalog.version(&space, &id, version).await?))
}

/// Delete a version that no alias names; its instances drain.
#[utoipa::path(
    delete,
    operation_id = "delete_version",
    path = "/v1/spaces/{space}/functions/{id}/versions/{version}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = FunctionId, Path, description = "The function"), ("version" = Version, Path, description = "The version's number")),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "There is no such version", body = Errors),
        (status = 409, description = "An alias uses the version, or a concurrent request changed it", body = Errors),
    ),
)]
pub(super) async fn delete(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id, version)): PathParams<(String, String, String)>,
) -> Result<Response, Error> {
    let version = number(&version)?;
    let catalog = shared.catalog();
    catalog.delete_version(&space, &id, version).await?;
    Ok(no_content_response())
}

fn number(text: &str) -> Result<Version, Error> {
    let parsed = text.parse::<Version>();
    parsed.map_err(|error| Error::invalid(error.to_string()))
}

/// The error for an invalid body.
pub(super) fn invalid(why: version::Invalid, body: &[u8]) -> Error {
    let error = catalog::Error::from(VersionError::Invalid(why));
    refused(error.into(), body)
}
