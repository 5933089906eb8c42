//! Uploads an image to a space, skipping blobs that the space already has.

use std::fs::File;
use std::io;
use std::path::Path;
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
use super::name_query;
use super::progress::Progress;
use crate::api::types::MissingBlobs;
use crate::api::{Api, ApiPath, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// The node's limit for one blob.
pub(crate) const BLOB_TIMEOUT: Duration = Duration::from_hours(1);
const PIECE_BYTES: usize = 64 << 10;

/// Uploads the image in an archive. The cluster keeps it while a function or version uses it.
///
/// # Errors
/// When the archive cannot be read, or the node rejects the image.
pub(crate) async fn send(
    options: &Options,
    image: &str,
    file: &Path,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let unreadable = |error: io::Error| {
        let message = format!("cannot read the saved archive of {image}: {error}");
        Failure::new(Exit::Failed, message)
    };
    let archive = File::open(file).map_err(unreadable)?;
    let parts = archive::read(&archive).map_err(unreadable)?;
    let api = Api::config(options)?;
    let space = &options.space;

    let digests: Vec<Digest> = parts.iter().map(|part| part.sha256).collect();
    let body = json!({ "blobs": digests });
    let path = paths::missing_blobs(space);
    let MissingBlobs { blobs } = api.fetch(path.post().json(&body)).await?;

    let lacked = parts.iter().filter(|part| blobs.contains(&part.sha256));
    let missing: Vec<Part> = lacked.copied().collect();
    let layers = missing.iter().filter(|part| part.sha256 != digests[0]);
    let sent = layers.count();
    let all = parts.len() - 1;
    let saved_bytes: u64 = missing.iter().map(Part::size).sum();
    if sent > 0 {
        let size = ByteSize(saved_bytes);
        writeln!(console.err, "compressing {sent} of {all} layers, {size}")?;
    }
    let progress = Progress::with_bytes("compressing", saved_bytes, console.is_watched);
    let extracting = extract_all(archive, missing, progress.bar.clone()).map_err(unreadable);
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
    name_image(options, image, &body, console).await?;
    writeln!(
        console.err,
        "sent {image} to space {space}: {sent} of {all} layers, {size}"
    )?;
    Ok(())
}

/// Creates a named image from the space's blobs. `body` has its digest.
///
/// # Errors
/// When a blob is missing, or too few nodes can store the image.
pub(crate) async fn name_image(
    options: &Options,
    image: &str,
    body: &serde_json::Value,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let query = name_query(image);
    let call = paths::images(&options.space).put().json(body);
    let call = call.query(&query).timeout(BLOB_TIMEOUT);
    let progress = Progress::new("waiting for the cluster to store the image");
    let response = progress
        .track(Box::pin(api.call(call)), console.err)
        .await?;
    response.accept().map(drop)
}

/// Extracts the parts on another thread, so that this one can report the progress. Returns their files and the total size.
async fn extract_all(
    archive: File,
    parts: Vec<Part>,
    bar: ProgressBar,
) -> io::Result<(Vec<(Digest, File)>, u64)> {
    let task = tokio::task::spawn_blocking(move || {
        let mut files = Vec::new();
        let mut bytes = 0_u64;
        for part in parts {
            let content = part.extract(&archive, &bar)?;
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
