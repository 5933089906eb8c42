//! Manages the uploaded and imported images that the cluster stores.

use std::sync::Arc;
use std::time::Duration;

use accounts::Caller;
use accounts::audit::AuditOutcome;
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use catalog::{ListedImage, NameOptions};
use futures_util::future::BoxFuture;
use futures_util::{Stream, stream};
use gateway_core::{AuditNote, Error, GatewayState, PathParams, Query, routes};
use http::header;
use protocol::Space;
use protocol::api::Errors;
use protocol::image::{
    PullMeter, PullOutput, PullRequest, PulledImage, format_digest, parse_digest,
};
use protocol::one_off::json_line;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use super::{JsonLine, no_content_response, read_json};

const JSON_LINES: &str = "application/x-ndjson";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

type RunningPull = BoxFuture<'static, Result<PulledImage, Error>>;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct NameQuery {
    /// The image name, as in `provider.image`.
    name: String,
}

/// An image whose blobs are uploaded.
#[derive(Deserialize, ToSchema)]
struct NewImage {
    /// The digest of its configuration: `sha256:` and 64 hexadecimal digits.
    digest: String,
    /// Whether to keep the image while no function or version uses it. Defaults to true.
    keep: Option<bool>,
    /// Whether privileged functions may use an admin's name. Defaults to true; pass the `isTrusted` of a pulled image.
    trusted: Option<bool>,
}

/// An image uploaded by a space.
#[derive(Serialize, ToSchema)]
struct SentImage {
    /// The image name in its shortest form.
    name: String,
    /// The digest that the name resolves to.
    digest: String,
}

/// Images that the cluster stores.
#[derive(Serialize, ToSchema)]
pub(super) struct StoredImages {
    /// The space's images, followed by the imported images.
    images: Vec<StoredImage>,
}

/// An image that the cluster stores.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct StoredImage {
    /// The digest, as in `provider.digest`.
    digest: String,
    /// The space that uploaded the image. Absent for imported images.
    #[serde(skip_serializing_if = "Option::is_none")]
    space: Option<Space>,
    /// The image's names. An unused image without a name is removed after `packages.keep_unused`.
    names: Vec<String>,
    /// The size of the configuration and layers in bytes, including layers shared with other images.
    size: u64,
    /// The functions and versions that run it, as `SPACE/FUNCTION[:VERSION]`.
    used_by: Vec<String>,
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(put, list, delete))
        .routes(routes!(pull))
}

/// Create a named image from uploaded blobs.
///
/// Succeeds once `packages.copies_min` nodes store the image, or all live nodes if there are fewer. Only this space can
/// use it.
#[utoipa::path(
    put,
    operation_id = "put_image",
    path = "/v1/spaces/{space}/images",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), NameQuery),
    request_body = NewImage,
    responses(
        (status = 200, description = "The image is stored", body = SentImage),
    ),
)]
async fn put(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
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
    let options = NameOptions {
        keep: image.keep.unwrap_or(true),
        is_trusted: image.trusted.unwrap_or(true),
    };
    let name = catalog
        .images()
        .put(&space, &query.name, sha256, options)
        .await?;
    let digest = format_digest(sha256);
    tracing::info!(%space, image = name, digest, "image received");
    Ok(JsonLine(SentImage { name, digest }))
}

/// Copy the blobs of an image into a space.
///
/// The image can be in a registry, or one that the cluster stores. The space must be allowed to run it. The blobs count
/// as uploads: create a named image from them, with further layers if you like.
///
/// With `Accept: application/x-ndjson`, a download that takes more than a second responds with JSON Lines. It sends
/// `{"progress": {"bytes": 1, "bytesTotal": 9, "layers": 0, "layersTotal": 2}}` every second, and finally `{"image":
/// IMAGE}` or `{"error": {"code": "CODE", "message": "TEXT"}}`. Closing the connection cancels the pull.
#[utoipa::path(
    post,
    operation_id = "pull_image",
    path = "/v1/spaces/{space}/images/pull",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    request_body = PullRequest,
    responses(
        (status = 200, description = "The space has the blobs", body = PulledImage),
        (status = 404, description = "There is no such image, or the space may not use it", body = Errors),
        (status = 413, description = "The image exceeds the space's quota", body = Errors),
    ),
)]
async fn pull(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    note: AuditNote,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let space = parse_space(&space)?;
    let accepted = request.headers().get(header::ACCEPT);
    let accepted = accepted.and_then(|value| value.to_str().ok());
    let wants_progress = accepted.is_some_and(|types| types.contains(JSON_LINES));
    let request: PullRequest = read_json(&shared, request, r#"{"image": "NAME:TAG"}"#).await?;
    note.target(&request.image);
    let catalog = shared.catalog().on_behalf_of(&caller);
    let meter = Arc::new(PullMeter::default());
    let updated = Arc::clone(&meter);
    let mut running: RunningPull = Box::pin(async move {
        let pulled = Box::pin(catalog.images().pull(&space, &request, &updated)).await?;
        tracing::info!(%space, image = request.image, digest = pulled.digest, "image pulled");
        Ok(pulled)
    });
    // Errors from before the download keep their status.
    while !wants_progress || meter.lock().layers_total == 0 {
        if let Ok(pulled) = timeout(PROGRESS_INTERVAL, &mut running).await {
            return Ok(JsonLine(pulled?).into_response());
        }
    }
    note.outcome(AuditOutcome::Accepted);
    let lines = Body::from_stream(progress_lines(running, meter));
    Ok(([(header::CONTENT_TYPE, JSON_LINES)], lines).into_response())
}

fn progress_lines(
    running: RunningPull,
    meter: Arc<PullMeter>,
) -> impl Stream<Item = Result<Bytes, !>> {
    stream::unfold(Some((running, meter)), |state| async move {
        let (mut running, meter) = state?;
        let output = match timeout(PROGRESS_INTERVAL, &mut running).await {
            Ok(Ok(pulled)) => PullOutput::Image(pulled),
            Ok(Err(error)) => PullOutput::Error(error.into_failure()),
            Err(_) => PullOutput::Progress(*meter.lock()),
        };
        let goes_on = matches!(output, PullOutput::Progress(_));
        Some((Ok(json_line(&output)), goes_on.then_some((running, meter))))
    })
}

/// List the images of a space, and the imported ones if it may use them.
#[utoipa::path(
    get,
    operation_id = "list_images",
    path = "/v1/spaces/{space}/images",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses((status = 200, description = "The images", body = StoredImages)),
)]
async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
) -> Result<JsonLine<StoredImages>, Error> {
    let space = parse_space(&space)?;
    Ok(shown(shared.catalog().images().list(Some(&space)).await?))
}

/// Delete one name of a space's image or, given a digest, all its names.
#[utoipa::path(
    delete,
    operation_id = "delete_image",
    path = "/v1/spaces/{space}/images",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), NameQuery),
    responses(
        (status = 204, description = "The name is deleted"),
        (status = 404, description = "The space has no such image", body = Errors),
        (status = 409, description = "A function or version runs the image, which has no other name", body = Errors),
    ),
)]
async fn delete(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    Query(query): Query<NameQuery>,
) -> Result<Response, Error> {
    let space = parse_space(&space)?;
    let catalog = shared.catalog();
    catalog.images().delete(Some(&space), &query.name).await?;
    tracing::info!(%space, image = query.name, "image deleted");
    Ok(no_content_response())
}

/// List the imported images.
#[utoipa::path(
    get,
    operation_id = "list_imported_images",
    path = "/v1/images",
    tag = "config",
    responses((status = 200, description = "The images", body = StoredImages)),
)]
pub(super) async fn list_imported(
    State(shared): State<Arc<GatewayState>>,
) -> Result<JsonLine<StoredImages>, Error> {
    Ok(shown(shared.catalog().images().list(None).await?))
}

/// Delete one name of an imported image or, given a digest, all its names.
#[utoipa::path(
    delete,
    operation_id = "delete_imported_image",
    path = "/v1/images",
    tag = "config",
    params(NameQuery),
    responses(
        (status = 204, description = "The name is deleted"),
        (status = 404, description = "There is no such image", body = Errors),
        (status = 409, description = "A function or version runs the image, which has no other name", body = Errors),
    ),
)]
pub(super) async fn delete_imported(
    State(shared): State<Arc<GatewayState>>,
    Query(query): Query<NameQuery>,
) -> Result<Response, Error> {
    shared.catalog().images().delete(None, &query.name).await?;
    tracing::info!(image = query.name, "image deleted");
    Ok(no_content_response())
}

fn shown(listed: Vec<ListedImage>) -> JsonLine<StoredImages> {
    let images = listed.into_iter().map(|listed| StoredImage {
        digest: format_digest(listed.image.sha256),
        size: listed.image.blobs().iter().map(|blob| blob.size).sum(),
        space: listed.image.space,
        names: listed.names,
        used_by: listed.users,
    });
    JsonLine(StoredImages {
        images: images.collect(),
    })
}

pub(super) fn parse_space(text: &str) -> Result<Space, Error> {
    text.parse::<Space>()
        .map_err(|error| Error::invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt;
    use serde_json::Value;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pull_reports_its_progress_every_second_and_then_its_error() {
        let meter = Arc::new(PullMeter::default());
        let updated = Arc::clone(&meter);
        let running = Box::pin(async move {
            for _ in 0..3 {
                updated.lock().bytes += 10;
                tokio::time::sleep(Duration::from_millis(900)).await;
            }
            Err(Error::invalid("the layer is broken"))
        });
        let lines: Vec<Bytes> = progress_lines(running, meter).try_collect().await.unwrap();
        let lines = lines
            .iter()
            .map(|line| serde_json::from_slice(line).unwrap());
        let lines: Vec<Value> = lines.collect();
        assert_eq!(lines.len(), 3, "{lines:?}");
        assert_eq!(lines[0]["progress"]["bytes"], 20);
        assert_eq!(lines[1]["progress"]["bytes"], 30);
        assert_eq!(lines[2]["error"]["message"], "the layer is broken");
    }
}
