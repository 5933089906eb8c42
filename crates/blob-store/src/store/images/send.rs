//! Receives an image blob by blob. A space owns a blob only after uploading its bytes, so knowing a digest grants no
//! access.

use std::collections::HashMap;
use std::io::{self, Read, Seek};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flate2::read::MultiGzDecoder;
use futures_util::stream::{BoxStream, StreamExt};
use protocol::Space;
use protocol::image::{Blob, ImageName, LAYERS_MAX, StoredImage, owner, parse_digest};
use protocol::package::Digest;
use serde::{Deserialize, Serialize};

use super::encode;
use crate::store::Shared;
use crate::store::blobs::{BlobWriter, SizeLimit, blob_name};
use crate::{Error, Packages};

/// How long one blob may take to arrive.
const UPLOAD_TIMEOUT: Duration = Duration::from_hours(1);
/// The blob limit per space. Bounds the records that every node reads in a sweep.
const BLOBS_MAX: usize = 10_000;
/// The limit per space on images, and separately on image names.
const IMAGES_MAX: usize = 1_000;
/// The largest image configuration that the runtimes accept.
pub(super) const CONFIG_BYTES_MAX: u64 = 4 << 20;

const MAGIC_BYTES_MAX: u64 = 6;

/// Retains a blob for `packages.keep_unused` and counts it against the quota, until an image references it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Upload {
    pub(super) space: Option<Space>,
    pub(super) blob: Blob,
}

impl Upload {
    pub(super) const PREFIX: &'static str = "uploads/";

    pub(super) fn key(&self) -> String {
        let owner = owner(self.space.as_ref());
        format!("{}{owner}/{}", Self::PREFIX, self.blob.sha256)
    }
}

#[derive(Deserialize)]
struct Configuration {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<String>,
}

impl Packages {
    /// The sizes of the blobs of a space or of the cluster, with the unused ones that are not removed yet.
    ///
    /// # Errors
    /// When the config store fails.
    pub async fn blob_sizes(&self, space: Option<&Space>) -> Result<HashMap<Digest, u64>, Error> {
        let uploads = self.read_owned::<Upload>(Upload::PREFIX, space).await?;
        let images = self.read_owned(StoredImage::PREFIX, space).await?;
        let mut steps = Vec::new();
        if space.is_some() {
            steps = self.cached_steps(space).await?;
        }
        let blobs = images.iter().flat_map(StoredImage::blobs);
        let blobs = blobs.chain(uploads.iter().map(|upload| upload.blob));
        let blobs = blobs.chain(steps.iter().flat_map(|(step, _)| step.blobs()));
        Ok(blobs.map(|blob| (blob.sha256, blob.size)).collect())
    }

    /// Returns the blobs that a space must upload, because it never did or no live node stores them.
    ///
    /// # Errors
    /// Fails if there are too many digests for one image, or the config store fails.
    pub async fn missing_blobs(
        &self,
        space: &Space,
        digests: Vec<Digest>,
    ) -> Result<Vec<Digest>, Error> {
        if digests.len() > LAYERS_MAX + 1 {
            return Err(Error::Invalid(format!(
                "blobs has {} items, expected at most {}",
                digests.len(),
                LAYERS_MAX + 1
            )));
        }
        let sizes = self.blob_sizes(Some(space)).await?;
        let mut missing = Vec::new();
        for sha256 in digests {
            let size = sizes.get(&sha256).copied();
            let is_available = match size {
                Some(size) => {
                    self.is_blob_available(Some(space), Blob { sha256, size })
                        .await
                }
                None => false,
            };
            if !is_available {
                missing.push(sha256);
            }
        }
        Ok(missing)
    }

    /// Opens a blob that a space has uploaded.
    ///
    /// # Errors
    /// When the space has no such blob, or no live node stores it.
    pub async fn open_upload(&self, space: &Space, sha256: Digest) -> Result<std::fs::File, Error> {
        let size = self.blob_sizes(Some(space)).await?.remove(&sha256);
        let size =
            size.ok_or_else(|| Error::Invalid(format!("space {space} has no blob {sha256}")))?;
        self.open_blob(Some(space), Blob { sha256, size }).await
    }

    /// Stores a blob on this node. The body is the blob, or the blob compressed with gzip or zstd.
    ///
    /// # Errors
    /// When it has another digest, the space is full, or the disk or the config store fails.
    pub async fn upload_blob(
        &self,
        space: Option<&Space>,
        sha256: Digest,
        body: BoxStream<'_, io::Result<Bytes>>,
    ) -> Result<Blob, Error> {
        // Serialize a space's uploads, because each may use all of the remaining quota.
        let lease = self.0.blobs.lease(&format!("upload-{}", owner(space)));
        let waiting = Arc::clone(&lease.creation).acquire_owned();
        let permit = self
            .within_timeout(async { Ok(waiting.await.ok()) })
            .await?;
        let room = self.room_for_blob(space, sha256).await?;
        let limit = match self.0.args.blob_bytes_max {
            max if max < room => SizeLimit::Image(max),
            _ => SizeLimit::Quota(room),
        };
        let received = tokio::time::timeout(UPLOAD_TIMEOUT, self.receive_blob(body, limit)).await;
        let received = received.map_err(|_| {
            Error::Unavailable(format!("the blob did not arrive within {UPLOAD_TIMEOUT:?}"))
        })??;
        // Move the permit into the thread, which keeps running if the client disconnects.
        let checked = self.blocking(move |shared| {
            Ok((
                check_blob(shared, received, sha256, limit)?,
                (lease, permit),
            ))
        });
        let (writer, _permit) = checked.await?;
        let upload = Upload {
            space: space.cloned(),
            blob: writer.blob(),
        };
        let key = upload.key();
        let value = encode(&upload);
        self.0.args.store.put(&key, value, None).await?;
        self.blocking(move |shared| writer.finish(shared, upload.space.as_ref()))
            .await
    }

    /// Makes an image of uploaded blobs, stores it on `packages.copies_min` nodes, and then gives it a name. The name's digest is
    /// that of the image's configuration.
    ///
    /// # Errors
    /// When a blob is missing, the configuration is invalid, the space is full, or the image is not stored durably.
    pub async fn publish_upload(&self, name: &ImageName) -> Result<(), Error> {
        let space = name.space.as_ref();
        let images: Vec<StoredImage> = self.read_owned(StoredImage::PREFIX, space).await?;
        let names: Vec<ImageName> = self.read_owned(ImageName::PREFIX, space).await?;
        let other_images = images.iter().filter(|image| image.sha256 != name.sha256);
        let other_names = names.iter().filter(|other| other.name != name.name);
        if other_images.count().max(other_names.count()) >= IMAGES_MAX {
            return Err(Error::Invalid(format!(
                "space {} has reached the limit of {IMAGES_MAX} images or image names: delete old images and versions",
                owner(space)
            )));
        }
        let image = self.assemble_image(space, name.sha256).await?;
        self.replicate_image(&image).await?;
        self.put_image(&image, name).await
    }

    /// Builds an image from the blobs whose digests equal the configuration's diff IDs. They must match, because a
    /// runtime trusts any diff ID that it already knows.
    pub(super) async fn assemble_image(
        &self,
        space: Option<&Space>,
        sha256: Digest,
    ) -> Result<StoredImage, Error> {
        let sizes = self.blob_sizes(space).await?;
        let find = |sha256: Digest| match sizes.get(&sha256) {
            Some(&size) => Ok(Blob { sha256, size }),
            None => Err(Error::Invalid(format!(
                "space {0} has no blob {sha256}: upload it first, with PUT /v1/spaces/{0}/blobs/{sha256}",
                owner(space)
            ))),
        };
        let config = find(sha256)?;
        if config.size > CONFIG_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "the image's configuration has {} bytes, expected at most {CONFIG_BYTES_MAX}",
                config.size
            )));
        }
        let file = self.open_blob(space, config).await?;
        let diff_ids = self.blocking(move |_| read_diff_ids(file)).await?;
        let layers: Result<Vec<Blob>, Error> = diff_ids.into_iter().map(find).collect();
        let layers = layers?;
        for layer in &layers {
            Box::pin(self.check_uncompressed(space, *layer)).await?;
        }
        Ok(StoredImage {
            space: space.cloned(),
            sha256,
            config,
            layers,
            aliases: Vec::new(),
        })
    }

    /// Rejects a layer that looks compressed. A runtime would decompress it, and the content would no longer match its
    /// diff ID.
    async fn check_uncompressed(&self, space: Option<&Space>, layer: Blob) -> Result<(), Error> {
        let lease = self.0.blobs.lease(&blob_name(space, layer.sha256));
        self.fetch_blob(space, layer).await?;
        let head = self.blocking(move |_| {
            let mut head = Vec::new();
            let file = std::fs::File::open(&lease.path)?;
            file.take(MAGIC_BYTES_MAX).read_to_end(&mut head)?;
            Ok(head)
        });
        match detect_compression(&head.await?) {
            Some(format) => Err(Error::Invalid(format!(
                "layer {} is compressed with {format}, expected the digests of uncompressed layers in rootfs.diff_ids",
                layer.sha256
            ))),
            None => Ok(()),
        }
    }

    /// The remaining quota for a blob. Cluster-wide blobs are only limited individually.
    async fn room_for_blob(&self, space: Option<&Space>, sha256: Digest) -> Result<u64, Error> {
        let max = self.settings().space_max.as_u64();
        let Some(space) = space else {
            return Ok(max);
        };
        let mut sizes = self.blob_sizes(Some(space)).await?;
        sizes.remove(&sha256);
        if sizes.len() >= BLOBS_MAX {
            return Err(Error::Invalid(format!(
                "space {space} has {BLOBS_MAX} blobs, the maximum: delete old images and versions"
            )));
        }
        let used = self.stored_bytes(space).await? + sizes.values().sum::<u64>();
        Ok(max.saturating_sub(used))
    }

    async fn receive_blob(
        &self,
        mut body: BoxStream<'_, io::Result<Bytes>>,
        limit: SizeLimit,
    ) -> Result<BlobWriter, Error> {
        let new = self.blocking(move |shared| BlobWriter::new(shared, limit));
        let mut writer = new.await?;
        while let Some(piece) = body.next().await {
            writer = self
                .append_piece(writer, piece.map_err(unreadable)?)
                .await?;
        }
        Ok(writer)
    }
}

/// Returns the blob with this digest: what was received, or its decompressed content.
fn check_blob(
    shared: &Shared,
    mut received: BlobWriter,
    sha256: Digest,
    limit: SizeLimit,
) -> Result<BlobWriter, Error> {
    let mut magic = [0; 4];
    let format = received
        .file
        .read_exact_at(&mut magic, 0)
        .ok()
        .and_then(|()| detect_compression(&magic));
    if matches!(format, Some("gzip" | "zstd")) && received.blob().sha256 != sha256 {
        let mut decompressed = BlobWriter::new(shared, limit)?;
        received.file.rewind()?;
        if format == Some("gzip") {
            decompressed.copy(MultiGzDecoder::new(&received.file), unreadable)?;
        } else {
            decompressed.copy(zstd::Decoder::new(&received.file)?, unreadable)?;
        }
        received = decompressed;
    }
    match received.blob().sha256 {
        found if found == sha256 => Ok(received),
        found => Err(Error::Invalid(format!(
            "the body has the SHA-256 {found}, expected {sha256}"
        ))),
    }
}

/// The formats that an engine or the native runtime detects.
fn detect_compression(head: &[u8]) -> Option<&'static str> {
    match head {
        [0x1f, 0x8b, ..] => Some("gzip"),
        // A frame, or a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some("zstd"),
        [b'B', b'Z', b'h', ..] => Some("bzip2"),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some("xz"),
        _ => None,
    }
}

pub(super) fn read_diff_ids(config: impl Read) -> Result<Vec<Digest>, Error> {
    let parsed = serde_json::from_reader::<_, Configuration>(io::BufReader::new(config));
    let parsed = parsed.map_err(|error| {
        Error::Invalid(format!("the image's configuration cannot be read: {error}"))
    })?;
    let texts = parsed.rootfs.diff_ids;
    if !(1..=LAYERS_MAX).contains(&texts.len()) {
        return Err(Error::Invalid(format!(
            "rootfs.diff_ids has {} items, expected 1 to {LAYERS_MAX}",
            texts.len()
        )));
    }
    let digests = texts.iter().map(|text| {
        parse_digest(text).ok_or_else(|| {
            Error::Invalid(format!(
                "rootfs.diff_ids has {text:?}, expected sha256: and 64 hexadecimal digits"
            ))
        })
    });
    digests.collect()
}

fn unreadable(error: io::Error) -> Error {
    Error::Invalid(format!("the body cannot be read: {error}"))
}
