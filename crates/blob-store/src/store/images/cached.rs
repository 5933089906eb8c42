//! Shares pulled images between peers. These images have no record, so the sweep removes their blobs and does not
//! replicate them.

use std::time::Duration;

use protocol::NodeId;
use protocol::image::{StoredImage, format_digest};
use protocol::package::Digest;
use tokio::time::{Instant, timeout_at};

use crate::requests::ExportCachedImage;
use crate::{Error, Packages};

/// How many peers are tried before the registry.
const HOLDERS_MAX: usize = 3;

impl Packages {
    /// Fetches an image from the runtimes of `holders`. Returns `None` if none delivers it within `limit`.
    ///
    /// After a failure, peers are skipped for three times the attempt's duration, so that the next cold start can spend
    /// its whole timeout on the registry.
    pub(super) async fn fetch_cached(
        &self,
        holders: Vec<NodeId>,
        sha256: Digest,
        limit: Duration,
    ) -> Option<StoredImage> {
        let began = Instant::now();
        let retry_at = self.0.cached_retries.lock().get(&sha256).copied();
        if holders.is_empty() || retry_at.is_some_and(|at| at > began) {
            return None;
        }
        let image = self.try_holders(holders, sha256, limit).await;
        if image.is_none() {
            let now = Instant::now();
            let mut retries = self.0.cached_retries.lock();
            retries.retain(|_, at| *at > now);
            retries.insert(sha256, now + (now - began) * 3);
        }
        image
    }

    async fn try_holders(
        &self,
        holders: Vec<NodeId>,
        sha256: Digest,
        limit: Duration,
    ) -> Option<StoredImage> {
        let deadline = Instant::now() + limit;
        for peer in holders.into_iter().take(HOLDERS_MAX) {
            let fetch = Box::pin(self.fetch_cached_from(&peer, sha256, limit));
            let Ok(fetched) = timeout_at(deadline, fetch).await else {
                tracing::warn!(%sha256, %peer, ?limit, "fetch of an image from a peer timed out");
                return None;
            };
            match fetched {
                Ok(image) => {
                    tracing::info!(%sha256, %peer, "image fetched from a peer");
                    return Some(image);
                }
                Err(error) => {
                    tracing::warn!(%sha256, %peer, %error, "fetch of an image from a peer failed");
                }
            }
        }
        None
    }

    /// Whether this node's runtime has an image.
    pub(crate) fn is_cached(&self, sha256: Digest) -> bool {
        self.runtime().is_some_and(|runtime| runtime.has(sha256))
    }

    /// Writes an image of this node's runtime to the blobs, once for all peers that ask.
    pub(crate) async fn export_cached(&self, sha256: Digest) -> Result<StoredImage, Error> {
        if !self.is_cached(sha256) {
            let why = format!("this node does not have {}", format_digest(sha256));
            return Err(Error::Unavailable(why));
        }
        let lease = self.0.manifests.lease(&format!("export-{sha256}"));
        self.within_timeout(Box::pin(async {
            let _creation = lease.creation.acquire().await;
            let _permit = self.0.exports.acquire().await;
            self.export_image(sha256).await
        }))
        .await
    }

    async fn fetch_cached_from(
        &self,
        peer: &NodeId,
        sha256: Digest,
        limit: Duration,
    ) -> Result<StoredImage, Error> {
        let image = self
            .request_export(peer, ExportCachedImage { sha256 }, limit)
            .await?;
        if image.space.is_some() || image.sha256 != sha256 {
            let found = image.key();
            let expected = StoredImage::key_for(None, sha256);
            let why = format!("the peer exported {found}, expected {expected}");
            return Err(Error::Unavailable(why));
        }
        let sizes = image.blobs().into_iter().map(|blob| blob.size);
        let bytes = sizes.fold(0, u64::saturating_add);
        let bytes_max = self.0.args.blob_bytes_max;
        if bytes > bytes_max {
            return Err(Error::Unavailable(format!(
                "the image has {bytes} bytes, expected at most {bytes_max} (docker.image_disk_max)"
            )));
        }
        self.check_disk_space_for_image(bytes)?;
        self.copy_image(&image).await?;
        Ok(image)
    }
}
