//! Imports an archive of container images. The body is streamed, since it may have gigabytes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use futures_util::future::{BoxFuture, FutureExt, TryFutureExt};
use futures_util::stream::{self, BoxStream, StreamExt};
use gateway_core::{Error, GatewayState, Query, body};
use http_body_util::BodyExt;
use protocol::api::Errors;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::timeout;
use utoipa::{IntoParams, ToSchema};

use super::JsonLine;

type Chunks = mpsc::Sender<io::Result<Bytes>>;

/// Frames are merged into chunks of up to this size. Each chunk costs a thread switch, and HTTP/2 frames are only 16
/// KiB.
const CHUNK_BYTES: usize = 256 * 1024;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ImportQuery {
    /// An additional `NAME[:TAG]` for the archive's only image.
    name: Option<String>,
}

/// The images that an archive added.
#[derive(Serialize, ToSchema)]
pub(super) struct ImportedImages {
    /// The node that received them.
    node: String,
    /// One entry for each name.
    images: Vec<ImportedImage>,
}

/// An imported image.
#[derive(Serialize, ToSchema)]
struct ImportedImage {
    /// The value for a function's `provider.image`: a tag, or the id of an image without one.
    name: String,
    /// The digest that the name resolves to.
    digest: String,
}

/// Import an archive of container images.
///
/// Succeeds once `packages.copies_min` nodes store the images, or all live nodes if there are fewer.
/// `docker.image_disk_max` limits the size, and `docker.pull_timeout` the duration.
#[utoipa::path(
    post,
    path = "/v1/images",
    operation_id = "import_images",
    tag = "config",
    params(ImportQuery),
    request_body(description = "An archive of `docker save`, `podman save` or `buildah push`, which may be compressed", content(("application/octet-stream"))),
    responses(
        (status = 200, description = "The images are stored", body = ImportedImages),
        (status = 400, description = "The archive or the name is invalid", body = Errors),
        (status = 408, description = "The upload stalled for longer than `limits.body_timeout`", body = Errors),
        (status = 413, description = "The images exceed `docker.image_disk_max`", body = Errors),
        (status = 503, description = "The disk is full, too few nodes have a copy, or the node runs no containers", body = Errors),
    ),
)]
pub(super) async fn import(
    State(shared): State<Arc<GatewayState>>,
    Query(query): Query<ImportQuery>,
    request: Request,
) -> Result<JsonLine<ImportedImages>, Error> {
    let (sender, archive) = body_channel();
    let import = shared
        .catalog()
        .images()
        .import(archive, query.name.as_deref());
    let imported = feed(&shared, request, sender, import.err_into::<Error>().boxed()).await?;
    let images = imported.into_iter().map(|(name, digest)| {
        tracing::info!(image = name, digest, "image imported");
        ImportedImage { name, digest }
    });
    Ok(JsonLine(ImportedImages {
        node: shared.node.name().to_string(),
        images: images.collect(),
    }))
}

/// A stream of the chunks that [`feed`] sends.
pub(super) fn body_channel() -> (Chunks, BoxStream<'static, io::Result<Bytes>>) {
    let (sender, mut chunks) = mpsc::channel(1);
    let stream = stream::poll_fn(move |context| chunks.poll_recv(context));
    (sender, stream.boxed())
}

/// Runs a consumer of a [`body_channel`], and sends it the body of a request.
pub(super) async fn feed<T>(
    shared: &GatewayState,
    request: Request,
    sender: Chunks,
    consumer: BoxFuture<'_, Result<T, Error>>,
) -> Result<T, Error> {
    let mut body = request.into_body();
    let consumed = tokio::select! {
        // A failed upload drops the consumer before it sees the stream's end.
        biased;
        Err(error) = forward(&mut body, sender, shared.limits.body_timeout) => return Err(error),
        consumed = consumer => consumed,
    };
    if consumed.is_err() {
        // Omit the request's `Expect` header: the client was already told to continue, and may still be sending.
        body::discard(&http::HeaderMap::new(), &mut body).await;
    }
    consumed
}

/// Passes a body on, until it ends or the receiver is dropped.
async fn forward(body: &mut Body, sender: Chunks, pause_max: Duration) -> Result<(), Error> {
    let slow = |_| Error::body_slow(pause_max);
    while let Some(frame) = timeout(pause_max, body.frame()).await.map_err(slow)? {
        let frame = frame.map_err(|error| Error::body_broken(&error))?;
        let Ok(first) = frame.into_data() else {
            continue;
        };
        let Ok(permit) = sender.reserve().await else {
            break;
        };
        let mut chunk = Vec::from(first);
        let has_ended = append_ready_frames(body, &mut chunk)?;
        permit.send(Ok(chunk.into()));
        if has_ended {
            break;
        }
    }
    Ok(())
}

/// Fills a chunk with the frames that have already arrived. Returns whether the body has ended.
fn append_ready_frames(body: &mut Body, chunk: &mut Vec<u8>) -> Result<bool, Error> {
    while chunk.len() < CHUNK_BYTES {
        let Some(next) = body.frame().now_or_never() else {
            break;
        };
        let Some(frame) = next else {
            return Ok(true);
        };
        let frame = frame.map_err(|error| Error::body_broken(&error))?;
        if let Some(bytes) = frame.data_ref() {
            chunk.extend_from_slice(bytes);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn small_frames_are_passed_on_in_large_chunks() {
        let frames: Vec<Vec<u8>> = (0..20).map(|byte| vec![byte; CHUNK_BYTES / 16]).collect();
        let sent = frames.concat();
        let mut body = Body::from_stream(stream::iter(frames.into_iter().map(io::Result::Ok)));
        let (sender, mut chunks) = body_channel();
        let receiving = async {
            let mut received = Vec::new();
            while let Some(chunk) = chunks.next().await {
                received.push(chunk.unwrap().to_vec());
            }
            received
        };
        let forwarding = forward(&mut body, sender, Duration::from_hours(1));
        let (forwarded, received) = tokio::join!(forwarding, receiving);
        assert!(forwarded.is_ok());
        assert_eq!(received.len(), 2);
        assert_eq!(received.concat(), sent);
    }
}
