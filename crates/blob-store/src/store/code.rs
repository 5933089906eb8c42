//! Archives and blobs as one list of files, for backups.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use protocol::image::{Blob, StoredImage};
use protocol::package::Archive;
use protocol::{Record, Space};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::blobs::blob_name;
use super::{ARCHIVES, BLOBS, JOBS, Packages, file_name};
use crate::record::decode;
use crate::{ArchiveRecord, Error, JobBlob};

const PAGE_LEN: usize = 500;

/// A stored code file or job blob. Serialized as JSON in backup manifests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Code {
    /// The zip archive of a function or a layer.
    Archive {
        /// The owning space.
        space: Space,
        /// The archive's digest and sizes.
        archive: Archive,
    },
    /// The configuration or a layer of an image.
    Blob {
        /// The owning space, or `None` for a cluster-wide image.
        space: Option<Space>,
        /// The blob's digest and size.
        blob: Blob,
    },
    /// A large payload, result or notification.
    Job {
        /// The blob's ID, space, digest and size.
        job: JobBlob,
    },
}

impl Code {
    /// The owning space, or `None` for cluster-wide code.
    pub fn space(&self) -> Option<&Space> {
        match self {
            Self::Archive { space, .. } => Some(space),
            Self::Blob { space, .. } => space.as_ref(),
            Self::Job { job } => Some(&job.space),
        }
    }

    /// The file's digest and size.
    pub fn content(&self) -> Blob {
        match self {
            Self::Archive { archive, .. } => Blob {
                sha256: archive.sha256,
                size: archive.size,
            },
            Self::Blob { blob, .. } => *blob,
            Self::Job { job } => Blob {
                sha256: job.sha256,
                size: job.size,
            },
        }
    }

    /// The file's path under a node's [`crate::Args::dir`].
    pub fn path_in(&self, dir: &Path) -> PathBuf {
        match self {
            Self::Archive { space, archive } => dir.join(ARCHIVES).join(file_name(space, archive)),
            Self::Blob { space, blob } => {
                dir.join(BLOBS).join(blob_name(space.as_ref(), blob.sha256))
            }
            Self::Job { job } => dir.join(JOBS).join(job.id.to_string()),
        }
    }
}

impl Packages {
    /// Lists all distinct archives and image blobs, including any used within `packages.keep_unused`. Omits empty
    /// blobs, which need no copy. Also lists the job blobs that [`crate::JobBlobs::begin_backup`] keeps.
    ///
    /// # Errors
    /// Fails if the config store fails.
    pub async fn list_code(&self) -> Result<Vec<Code>, Error> {
        let records = self.read_pages::<ArchiveRecord>(ArchiveRecord::PREFIX);
        let records = records.await?;
        let mut code = Vec::new();
        for record in records {
            if !record.deleting {
                let space = record.space;
                let archive = record.archive;
                code.push(Code::Archive { space, archive });
            }
        }
        let images = self.read_pages::<StoredImage>(StoredImage::PREFIX).await?;
        let mut seen = BTreeSet::new();
        for image in images {
            for blob in image.blobs() {
                if blob.size > 0 && seen.insert((image.space.clone(), blob.sha256)) {
                    let space = image.space.clone();
                    code.push(Code::Blob { space, blob });
                }
            }
        }
        let of_jobs = self.job_blobs().held_for_backup().await?;
        code.extend(of_jobs.into_iter().map(|job| Code::Job { job }));
        Ok(code)
    }

    /// Reads a file of code in pieces, from this node, a peer or the bucket. Stores no copy.
    ///
    /// # Errors
    /// When none of them has it.
    pub async fn stream_code(
        &self,
        code: &Code,
    ) -> Result<BoxStream<'static, io::Result<Bytes>>, Error> {
        match code {
            Code::Archive { space, archive } => self.stream_archive(space, *archive).await,
            Code::Blob { space, blob } => self.stream_blob(space.as_ref(), *blob).await,
            Code::Job { job } => {
                let content = self.job_blobs().get(job).await?;
                Ok(stream::iter([Ok(content)]).boxed())
            }
        }
    }

    pub(super) async fn read_pages<R: DeserializeOwned>(
        &self,
        prefix: &str,
    ) -> Result<Vec<R>, Error> {
        let mut records = Vec::new();
        let mut after = None::<String>;
        loop {
            let store = &self.0.args.store;
            let page = store.list_page(prefix, after.as_deref(), PAGE_LEN).await?;
            let Some(last) = page.last() else {
                return Ok(records);
            };
            after = Some(last.key.clone());
            for entry in &page {
                records.push(decode::<R>(entry)?);
            }
        }
    }
}
