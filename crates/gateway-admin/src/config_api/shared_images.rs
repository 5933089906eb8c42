//! The images that an admin shares with all spaces.

use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use gateway_core::{Error, GatewayState, Query, routes};
use protocol::api::Errors;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use super::{JsonLine, no_content_response};

/// Long enough for a 255-character repository, a tag and a digest.
const NAME_LEN_MAX: usize = 512;

/// An image that all spaces may use.
#[derive(Serialize, Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct SharedImage {
    /// The image reference, as in `provider.image`. The tag defaults to `latest`.
    name: String,
}

/// The images that all spaces may use.
#[derive(Serialize, ToSchema)]
struct SharedImages {
    /// The images, by name.
    images: Vec<SharedImage>,
}

impl SharedImage {
    fn checked_name(&self) -> Result<&str, Error> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-/:@".contains(c);
        let name = &self.name;
        if (1..=NAME_LEN_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
            Ok(name)
        } else {
            Err(Error::invalid(format!(
                "name is {name:?}, expected one image reference, such as registry.example.com/app:1"
            )))
        }
    }
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new().routes(routes!(list, share, unshare))
}

/// List the images that are shared with all spaces.
#[utoipa::path(
    get,
    path = "/v1/images/shared",
    operation_id = "list_shared_images",
    tag = "config",
    responses((status = 200, description = "The images", body = SharedImages)),
)]
async fn list(State(shared): State<Arc<GatewayState>>) -> Result<JsonLine<SharedImages>, Error> {
    let names = shared.catalog().images().list_shared().await?.into_iter();
    let images = names.map(|name| SharedImage { name }).collect();
    Ok(JsonLine(SharedImages { images }))
}

/// Share an image with all spaces.
///
/// Spaces that are not in `docker.spaces` may then use it, even if it is imported or needs the node's registry credentials.
#[utoipa::path(
    put,
    path = "/v1/images/shared",
    operation_id = "share_image",
    tag = "config",
    params(SharedImage),
    responses(
        (status = 200, description = "The image is shared", body = SharedImage),
        (status = 400, description = "The name is invalid", body = Errors),
    ),
)]
async fn share(
    State(shared): State<Arc<GatewayState>>,
    Query(image): Query<SharedImage>,
) -> Result<JsonLine<SharedImage>, Error> {
    let name = shared
        .catalog()
        .images()
        .share(image.checked_name()?)
        .await?;
    tracing::info!(image = name, "image shared with all spaces");
    Ok(JsonLine(SharedImage { name }))
}

/// Stop sharing an image.
///
/// Functions that use it keep running.
#[utoipa::path(
    delete,
    path = "/v1/images/shared",
    operation_id = "unshare_image",
    tag = "config",
    params(SharedImage),
    responses(
        (status = 204, description = "The image is no longer shared"),
        (status = 400, description = "The name is invalid", body = Errors),
        (status = 404, description = "The image is not shared", body = Errors),
    ),
)]
async fn unshare(
    State(shared): State<Arc<GatewayState>>,
    Query(image): Query<SharedImage>,
) -> Result<Response, Error> {
    let name = image.checked_name()?;
    shared.catalog().images().unshare(name).await?;
    tracing::info!(image = name, "image no longer shared");
    Ok(no_content_response())
}
