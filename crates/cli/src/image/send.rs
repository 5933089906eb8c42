//! Uploads an image to a space, skipping blobs that the space already has.

use std::fs::File;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use bytesize::ByteSize;
use futures_util::{TryFutureExt, stream};
use indicatif::ProgressBar;
use protocol::Space;
use protocol::image::format_digest;
use protocol::package::Digest;
use reqwest::Body;
use reqwest::header::HeaderValue;
use serde_json::json;
use tokio::io::AsyncReadExt;

use super::archive::{self, Part};
use super::export::EngineImage;
use super::name_query;
use super::progress::Progress;
use crate::api::types::MissingBlobs;
use crate::api::{Api, ApiPath, paths};
use crate::console::Console;
use crate::engine::Engine;
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// The node's limit for one blob.
pub(crate) const BLOB_TIMEOUT: Duration = Duration::from_hours(1);
const PIECE_BYTES: usize = 64 << 10;

/// Uploads an image that the engine has. The cluster keeps it while a function or version uses it.
///
/// # Errors
/// When the engine cannot export the image within `limit`, or the node rejects it.
pub(crate) async fn send(
    options: &Options,
    engine: &Engine,
    image: &str,
    limit: Duration,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let space = &options.space;
    let mut exported = None;
    if let Some(inspected) = EngineImage::inspect(engine, image).await {
        let missing = missing_blobs(&api, space, &inspected.layers).await?;
        let exporting = Box::pin(async { Ok(inspected.export(&missing, limit).await) });
        let parts = Progress::new("exporting")
            .track(exporting, console.err)
            .await?;
        exported = parts.map(|parts| (parts, inspected.layers.len()));
    }
    let (mut parts, all) = match exported {
        Some(exported) => exported,
        None => {
            let parts = Box::pin(save(engine, image, limit, console)).await?;
            let layer_count = parts.len() - 1;
            (parts, layer_count)
        }
    };

    let digests: Vec<Digest> = parts.iter().map(|part| part.sha256).collect();
    let missing = missing_blobs(&api, space, &digests).await?;
    parts.retain(|part| missing.contains(&part.sha256));
    let layers = parts.iter().filter(|part| part.sha256 != digests[0]);
    let sent = layers.count();
    let saved_bytes: u64 = parts.iter().map(Part::size).sum();
    if sent > 0 {
        let size = ByteSize(saved_bytes);
        writeln!(console.err, "compressing {sent} of {all} layers, {size}")?;
    }
    let progress = Progress::with_bytes("compressing", saved_bytes, console.is_watched);
    let extracting =
        extract_all(parts, progress.bar.clone()).map_err(|error| unreadable(image, &error));
    let (files, bytes) = progress.track(Box::pin(extracting), console.err).await?;

    let size = ByteSize(bytes);
    if sent > 0 {
        writeln!(console.err, "sending {size} to space {space}")?;
    }
    let progress = Progress::with_bytes("sending", bytes, console.is_watched);
    let uploading = Box::pin(async {
        for (sha256, content) in files {
            upload_blob(&api, Some(space), sha256, content, &progress.bar).await?;
        }
        Ok::<_, Failure>(())
    });
    progress.track(uploading, console.err).await?;

    let body = json!({"digest": format_digest(digests[0]), "keep": false});
    name_image(&api, space, image, &body, console).await?;
    writeln!(
        console.err,
        "sent {image} to space {space}: {sent} of {all} layers, {size}"
    )?;
    Ok(())
}

/// Has the engine write the whole image to a temporary file. Returns its configuration, followed by its layers.
async fn save(
    engine: &Engine,
    image: &str,
    limit: Duration,
    console: &mut Console<'_>,
) -> Result<Vec<Part>, Failure> {
    let dir = tempfile::tempdir().map_err(|error| unreadable(image, &error))?;
    let file = dir.path().join("image.tar");
    writeln!(console.err, "saving {image} to send it")?;
    let saving = Box::pin(engine.save(image, &file, limit));
    Progress::new("saving").track(saving, console.err).await?;
    let parts = File::open(&file).and_then(archive::read);
    parts.map_err(|error| unreadable(image, &error))
}

fn unreadable(image: &str, error: &io::Error) -> Failure {
    let message = format!("cannot read the saved archive of {image}: {error}");
    Failure::new(Exit::Failed, message)
}

/// Returns the blobs among these that the space lacks.
pub(crate) async fn missing_blobs(
    api: &Api,
    space: &Space,
    digests: &[Digest],
) -> Result<Vec<Digest>, Failure> {
    let body = json!({ "blobs": digests });
    let call = paths::missing_blobs(space).post().json(&body);
    let MissingBlobs { blobs } = api.fetch(call).await?;
    Ok(blobs)
}

/// Creates a named image from the space's blobs. `body` has its digest.
///
/// # Errors
/// When a blob is missing, or too few nodes can store the image.
pub(crate) async fn name_image(
    api: &Api,
    space: &Space,
    image: &str,
    body: &serde_json::Value,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let query = name_query(image);
    let call = paths::images(space).put().json(body);
    let call = call.query(&query).timeout(BLOB_TIMEOUT);
    let progress = Progress::new("waiting for the cluster to store the image");
    let response = progress
        .track(Box::pin(api.call(call)), console.err)
        .await?;
    response.accept().map(drop)
}

/// Extracts the parts on another thread, so that this one can report the progress. Returns their files and the total size.
async fn extract_all(parts: Vec<Part>, bar: ProgressBar) -> io::Result<(Vec<(Digest, File)>, u64)> {
    let task = tokio::task::spawn_blocking(move || {
        let mut files = Vec::new();
        let mut bytes = 0_u64;
        for part in parts {
            let content = part.extract(&bar)?;
            bytes += content.metadata()?.len();
            files.push((part.sha256, content));
        }
        Ok::<_, io::Error>((files, bytes))
    });
    task.await.map_err(io::Error::other)?
}

/// Uploads a blob of a space, or of an imported image.
///
/// # Errors
/// When the file cannot be read, or the node rejects it.
pub(crate) async fn upload_blob(
    api: &Api,
    space: Option<&Space>,
    sha256: Digest,
    content: File,
    bar: &ProgressBar,
) -> Result<(), Failure> {
    let metadata = content.metadata().map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot read blob {sha256}: {error}"))
    })?;
    let length = HeaderValue::from(metadata.len());
    let state = (tokio::fs::File::from_std(content), bar.clone());
    let pieces = stream::try_unfold(state, |(mut file, bar)| async move {
        let mut piece = BytesMut::with_capacity(PIECE_BYTES);
        let len = file.read_buf(&mut piece).await?;
        bar.inc(len as u64);
        Ok::<_, io::Error>((len > 0).then_some((piece.freeze(), (file, bar))))
    });
    let path = blob_path(space, sha256);
    let call = path
        .put()
        .body("application/octet-stream", Body::wrap_stream(pieces))
        .header("content-length", &length)
        .timeout(BLOB_TIMEOUT);
    api.call(call).await?.accept().map(drop)
}

/// The path of a blob of a space, or of an imported image.
pub(crate) fn blob_path(space: Option<&Space>, sha256: Digest) -> ApiPath {
    match space {
        Some(space) => paths::blob(space, sha256),
        None => paths::imported_blob(sha256),
    }
}
