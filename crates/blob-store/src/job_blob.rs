//! The reference to a large payload, result or notification of a job, and its record at `job-blobs/<id>`.
//!
//! The record is written before the content and deleted before the files, so a file without a record is unused.

use protocol::package::Digest;
use protocol::time::unix_ms;
use protocol::{ExecutionId, FunctionId, Space};
use serde::{Deserialize, Serialize};
use store::{Entry, Error as StoreError, Precondition, Revision, Transaction, Write};
use support::clock::now_ms;

mod index;

pub use index::BlobUsage;
pub(crate) use index::Index;

pub(crate) const PREFIX: &str = "job-blobs/";

/// Identifies a stored payload, result or notification. Two jobs never share a blob, even if its content is the same.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JobBlob {
    /// The blob's own ID. Like an execution's ID, it contains its creation time.
    pub id: ExecutionId,
    pub space: Space,
    pub sha256: Digest,
    /// The size in bytes.
    pub size: u64,
    /// Whether the blob was sent to `packages.bucket`. If that failed, the nodes have it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_bucket: bool,
}

/// What a blob is used for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum BlobState {
    /// The content is being written, and nothing refers to it yet.
    Uploading,
    /// The payload of this job.
    Payload(ExecutionId),
    /// The result of this job.
    Result(ExecutionId),
    /// The data of a notification that is queued for this function, or is one of its dead letters.
    Notification(FunctionId),
    /// The blob is no longer needed.
    Released,
    /// The blob was never used, and its content may be incomplete.
    Abandoned,
}

/// The record of a blob in the config store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JobBlobRecord {
    pub blob: JobBlob,
    pub state: BlobState,
    /// When the state was last set, in milliseconds since 1970.
    pub since_ms: u64,
    /// The revision at which the record was read or written.
    #[serde(skip)]
    pub(crate) revision: Revision,
}

impl JobBlob {
    /// The write that sets the blob's state.
    pub fn set_state(&self, state: BlobState) -> Write {
        let record = JobBlobRecord {
            blob: self.clone(),
            state,
            since_ms: now_ms(),
            revision: Revision::default(),
        };
        let json = serde_json::to_vec(&record).expect("a blob's record can be serialized");
        Write::Put(key(self.id), json.into())
    }

    pub(crate) fn created_at_ms(&self) -> u64 {
        unix_ms(self.id.created_at())
    }
}

impl BlobState {
    /// Whether the blob only waits to be removed.
    pub(crate) fn is_unused(&self) -> bool {
        matches!(self, Self::Released | Self::Abandoned)
    }
}

impl JobBlobRecord {
    /// The transaction that sets the blob's state, unless the record has changed.
    pub fn transition(&self, state: BlobState) -> Transaction {
        Transaction {
            preconditions: vec![(key(self.blob.id), Precondition::At(self.revision))],
            writes: vec![self.blob.set_state(state)],
        }
    }

    pub(crate) fn parse(entry: &Entry) -> Result<Self, StoreError> {
        Ok(Self {
            revision: entry.revision,
            ..entry.decode()?
        })
    }
}

pub(crate) fn key(id: ExecutionId) -> String {
    format!("{PREFIX}{id}")
}
