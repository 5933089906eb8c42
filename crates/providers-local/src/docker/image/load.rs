//! Loads an image from the cluster's blobs into the engine, under a [`private`] name.

use std::fs::File;
use std::io::{self, BufReader, Seek};

use blob_store::LayerCheck;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use protocol::image::{StoredImage, format_digest};
use protocol::{ErrorCode, Space};
use serde::Deserialize;

use super::{lookup, private};
use crate::Error;
use crate::containers::Setup;
use crate::containers::stored::{self, unavailable};
use crate::docker::Docker;

type Pieces = BoxStream<'static, io::Result<Bytes>>;

const BLOCK_BYTES: usize = 512;
static ZEROS: [u8; 2 * BLOCK_BYTES] = [0; 2 * BLOCK_BYTES];

#[derive(Deserialize)]
struct Configuration {
    architecture: String,
}

/// Returns the id of the image that a function of a space runs; `None` if only a registry can deliver it. The work goes on if this
/// future is dropped.
pub(super) async fn load(
    docker: &Docker,
    space: &Space,
    digest: &str,
) -> Result<Option<String>, Error> {
    let Setup { tasks, stop, .. } = &docker.shared.setup;
    let work = Box::pin(find_or_load(
        docker.clone(),
        space.clone(),
        digest.to_owned(),
    ));
    let task = tasks.spawn(stop.clone().run_until_cancelled_owned(work));
    let loaded = task.await.ok().flatten();
    loaded.unwrap_or_else(|| Err(unavailable(digest, "the load was interrupted")))
}

async fn find_or_load(
    docker: Docker,
    space: Space,
    digest: String,
) -> Result<Option<String>, Error> {
    let Some(packages) = &docker.shared.setup.packages else {
        return Ok(None);
    };
    let settings = &docker.shared.setup.settings;
    let Some(image) = stored::locate(packages, settings, &space, &digest).await? else {
        return Ok(None);
    };
    let images = &docker.shared.images;
    let name = private::name(image.space.as_ref(), &digest);
    let waiting = tokio::time::timeout(settings.pull_timeout, images.loading.lock());
    let _loading = waiting
        .await
        .map_err(|_| unavailable(&digest, "timed out waiting for other images to load"))?;
    if let Some(id) = find(&docker, &name).await? {
        return Ok(Some(id));
    }
    // An engine can keep an image whose layer it could not unpack, so it must not get a damaged one.
    let (config, layers) = stored::open(packages, &digest, &image, LayerCheck::Digest).await?;
    // A different digest may identify an index, in which a registry offers an image for this engine.
    if digest != format_digest(image.config.sha256) {
        let version = docker
            .shared
            .engine
            .call("reading the version", |client| client.version());
        let architecture = Box::pin(version).await?.arch;
        check_architecture(&digest, &config, architecture.as_deref())?;
    }
    let archive = archive(&name, &image, config, layers);
    let archive = archive.map_err(|error| unavailable(&digest, error))?;
    let loaded = Box::pin(super::import::load(&docker, archive)).await;
    loaded.map_err(|failure| match failure.code {
        ErrorCode::InvalidRequest | ErrorCode::PayloadTooLarge => Error::StartFailed {
            why: format!("image {digest}: {}", failure.message),
        },
        _ => unavailable(&digest, failure.message),
    })?;
    let id = find(&docker, &name).await?;
    let id =
        id.ok_or_else(|| unavailable(&digest, "the engine loaded it, but does not have it"))?;
    images.pulled.lock().add(&id);
    images.changed();
    Ok(Some(id))
}

/// An engine loads an image of any architecture. Reads from the page cache, since the file was just hashed.
fn check_architecture(digest: &str, mut config: &File, engine: Option<&str>) -> Result<(), Error> {
    let parsed = serde_json::from_reader::<_, Configuration>(BufReader::new(config));
    config
        .rewind()
        .map_err(|error| unavailable(digest, error))?;
    match (parsed, engine) {
        (Ok(Configuration { architecture }), Some(expected)) if architecture != expected => {
            Err(Error::ImageNotFound {
                image: digest.to_owned(),
                why: format!(
                    "the cluster's image was built for {architecture}, expected {expected}"
                ),
            })
        }
        _ => Ok(()),
    }
}

/// Looks up a private name in the engine, and adds it to the index.
async fn find(docker: &Docker, name: &str) -> Result<Option<String>, Error> {
    let inspected = lookup::inspect_any(&docker.shared.engine, name).await?;
    let id = inspected.and_then(|image| image.id);
    Ok(id.inspect(|id| docker.shared.images.index.lock().add_private(name, id)))
}

/// An archive as `docker save` writes it.
fn archive(name: &str, image: &StoredImage, config: File, layers: Vec<File>) -> io::Result<Pieces> {
    let paths: Vec<String> = (0..layers.len()).map(|at| format!("{at}.tar")).collect();
    let manifest =
        serde_json::json!([{"Config": "config.json", "RepoTags": [name], "Layers": paths}]);
    let manifest = Bytes::from(manifest.to_string());
    let suffix = Bytes::from(private::config_suffix(name));
    let config_size = image.config.size + suffix.len() as u64;
    let config = blob_store::stream_file(config).chain(piece(suffix)).boxed();
    let mut members = vec![
        member("manifest.json", manifest.len() as u64, piece(manifest))?,
        member("config.json", config_size, config)?,
    ];
    for ((path, blob), file) in paths.iter().zip(&image.layers).zip(layers) {
        members.push(member(path, blob.size, blob_store::stream_file(file))?);
    }
    members.push(piece(Bytes::from_static(&ZEROS)));
    Ok(stream::iter(members).flatten().boxed())
}

fn member(path: &str, size: u64, content: Pieces) -> io::Result<Pieces> {
    let mut header = tar::Header::new_gnu();
    header.set_path(path)?;
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o644);
    header.set_size(size);
    header.set_cksum();
    let padding = size.next_multiple_of(BLOCK_BYTES as u64) - size;
    let padding = usize::try_from(padding).map_err(io::Error::other)?;
    let header = piece(Bytes::copy_from_slice(header.as_bytes()));
    let padding = piece(Bytes::from_static(&ZEROS[..padding]));
    Ok(header.chain(content).chain(padding).boxed())
}

/// Wraps a chunk in a stream. Skips an empty chunk, which would terminate a chunked body.
fn piece(bytes: Bytes) -> Pieces {
    stream::iter((!bytes.is_empty()).then_some(Ok(bytes))).boxed()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn image_of_another_architecture_is_not_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let json = r#"{"architecture": "arm64"}"#;
        let path = dir.path().join("config.json");
        std::fs::write(&path, json).unwrap();
        let config = File::open(path).unwrap();
        let refused = check_architecture("sha256:1", &config, Some("amd64"));
        assert_matches!(refused, Err(Error::ImageNotFound { .. }));
        check_architecture("sha256:1", &config, Some("arm64")).unwrap();
        assert_eq!(io::read_to_string(config).unwrap(), json);
    }
}
