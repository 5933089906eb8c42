//! The images that the cluster stores: those that a space has sent, and the imported ones.

use std::sync::Arc;

use accounts::Caller;
use axum::Extension;
use axum::extract::{Request, State};
use gateway_core::{Error, Query, Segments, Shared};
use protocol::api::Errors;
use protocol::image::{format_digest, parse_digest};
use protocol::{Feature, Space};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{JsonLine, read_json};

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct NameQuery {
    /// The name of the image, as functions have it in `provider.image`.
    name: String,
}

/// An image whose blobs are uploaded.
#[derive(Deserialize, ToSchema)]
struct NewImage {
    /// The digest of its configuration: `sha256:` and 64 hexadecimal digits.
    digest: String,
    /// Whether the image stays while no function or version uses it; true when absent.
    keep: Option<bool>,
}

/// An image that a space has sent.
#[derive(Serialize, ToSchema)]
struct SentImage {
    /// Its name, in the shortest spelling.
    name: String,
    /// The digest that the name resolves to.
    digest: String,
}

pub(super) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::new().routes(routes!(put))
}

/// Make an image of uploaded blobs, and give it a name in a space.
///
/// It succeeds when `packages.copies_min` nodes have the image, or all live nodes if they are fewer. Only this space can use it.
#[utoipa::path(
    put,
    operation_id = "put_image",
    path = "/v1/spaces/{space}/images",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), NameQuery),
    request_body = NewImage,
    responses(
        (status = 200, description = "The image is stored", body = SentImage),
        (status = 409, description = "A node is of a version that stores no images", body = Errors),
    ),
)]
async fn put(
    State(shared): State<Arc<Shared>>,
    Segments(space): Segments<String>,
    Query(query): Query<NameQuery>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<JsonLine<SentImage>, Error> {
    let space = parse_space(&space)?;
    let image: NewImage = read_json(&shared, request, r#"{"digest": "sha256:HEX"}"#).await?;
    let sha256 = parse_digest(&image.digest).ok_or_else(|| {
        Error::invalid(format!(
            "digest is {:?}, expected sha256: and 64 hexadecimal digits",
            image.digest
        ))
    })?;
    let catalog = shared.catalog().on_behalf_of(&caller);
    catalog.require_features([Feature::StoredImages])?;
    let keep = image.keep.unwrap_or(true);
    let name = catalog.put_image(&space, &query.name, sha256, keep).await?;
    let digest = format_digest(sha256);
    tracing::info!(%space, image = name, digest, "image received");
    Ok(JsonLine(SentImage { name, digest }))
}

pub(super) fn parse_space(text: &str) -> Result<Space, Error> {
    text.parse::<Space>()
        .map_err(|error| Error::invalid(error.to_string()))
}
