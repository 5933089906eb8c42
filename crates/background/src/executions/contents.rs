//! Reads whole payloads and results, from the config store or the blob store, and ties blobs to an execution's record.

use blob_store::{BlobState, JobBlob, JobBlobRecord};
use bytes::Bytes;
use protocol::api::ExecutionResult;
use protocol::{Component, Effect, ErrorCode, Execution, ExecutionId, Failure, Space};
use store::{Transaction, Write};

use super::blobs::INLINE_BYTES_MAX;
use super::{BlobStorage, Error, Executions, QueuedInvocation, Record, not_found};
use crate::content;

impl Executions {
    /// Returns the body of the response that `result` describes, or `None` if only its beginning was stored.
    ///
    /// # Errors
    /// Returns [`Error::NotFound`], [`Error::Store`], or [`Error::Failed`] if no reachable node has the result.
    pub async fn whole_result(
        &self,
        space: &Space,
        id: ExecutionId,
        result: &ExecutionResult,
    ) -> Result<Option<Bytes>, Error> {
        if !result.truncated {
            return Ok(content::original_bytes(result));
        }
        let stored = self.read(space, id).await?;
        let record = stored.ok_or_else(|| not_found(space, id))?.record;
        match record.result_blob {
            Some(blob) => Ok(Some(self.read_blob(&blob).await?)),
            None => Ok(None),
        }
    }

    /// Returns the media type and the payload of a failed or expired job, if it is still kept.
    ///
    /// # Errors
    /// Returns [`Error::Store`], or [`Error::Failed`] if no reachable node has the payload.
    pub async fn whole_payload(
        &self,
        execution: &Execution,
    ) -> Result<Option<(String, Bytes)>, Error> {
        let Some(kept) = self.read_payload(execution).await? else {
            return Ok(None);
        };
        let payload = self.payload_of(&kept).await?;
        Ok(Some((kept.content_type, payload)))
    }

    /// Returns `None` in tests without a blob store.
    pub(crate) fn blob_storage(&self) -> Option<&BlobStorage> {
        self.blobs.as_deref()
    }

    /// Returns the blob store if a payload of this size belongs there.
    pub(super) fn storage_for_payload(&self, bytes: usize) -> Option<&BlobStorage> {
        let storage = self.blob_storage()?;
        (bytes > INLINE_BYTES_MAX && storage.is_enabled()).then_some(storage)
    }

    /// Fails with a capacity rejection while the space has no storage for another result.
    pub(crate) fn check_output_capacity(&self, space: &Space) -> Result<(), Failure> {
        let storage = self.blob_storage();
        storage.map_or(Ok(()), |storage| storage.check_output_capacity(space))
    }

    /// Reads the blob of a delivery. See [`BlobStorage::load`] for the errors.
    pub(crate) async fn load_blob(&self, blob: &JobBlob) -> Result<Bytes, Failure> {
        Box::pin(self.required_storage()?.load(blob)).await
    }

    /// Releases the blob of a notification that was delivered, deleted or not queued.
    pub(crate) async fn release_blob(&self, blob: &JobBlob) {
        let release = Transaction {
            preconditions: Vec::new(),
            writes: vec![blob.set_state(BlobState::Released)],
        };
        if let Err(error) = Box::pin(self.commits.commit(release)).await {
            tracing::debug!(blob = %blob.id, %error, "cannot release the blob of a notification, it stays until it expires");
        }
    }

    /// Replaces a delivery's reference with the payload itself.
    pub(crate) async fn load_payload(
        &self,
        submitted: &mut QueuedInvocation,
    ) -> Result<(), Failure> {
        if let Some(blob) = &submitted.blob {
            submitted.payload = self.load_blob(blob).await?;
            submitted.blob = None;
        }
        Ok(())
    }

    /// Reads the payload of a stored invocation, for a client.
    pub(super) async fn payload_of(&self, kept: &QueuedInvocation) -> Result<Bytes, Failure> {
        match &kept.blob {
            Some(blob) => self.read_blob(blob).await,
            None => Ok(kept.payload.clone()),
        }
    }

    async fn read_blob(&self, blob: &JobBlob) -> Result<Bytes, Failure> {
        let read = Box::pin(self.required_storage()?.blobs.get(blob)).await;
        read.map_err(|error| Failure::from(&error))
    }

    fn required_storage(&self) -> Result<&BlobStorage, Failure> {
        self.blob_storage().ok_or_else(|| {
            let code = ErrorCode::StoreUnavailable;
            let why = "this node has no blob store";
            Failure::new(code, Component::Store, Effect::Refused, why)
        })
    }
}

impl Record {
    /// Makes an uploaded blob the job's payload, in the transaction that stores the record.
    pub(super) fn attach_payload(&mut self, upload: &JobBlobRecord, transaction: &mut Transaction) {
        let attachment = upload.transition(BlobState::Payload(self.execution.id));
        transaction.preconditions.extend(attachment.preconditions);
        transaction.writes.extend(attachment.writes);
        // The job has another one if it is taken over from a request with the same idempotency key.
        transaction.writes.extend(self.release_payload_blob());
        self.payload_blob = Some(Box::new(upload.blob.clone()));
    }

    /// Makes an uploaded blob the job's result, and returns the write to commit with the record.
    pub(super) fn attach_result(&mut self, blob: &JobBlob) -> Write {
        self.result_blob = Some(Box::new(blob.clone()));
        blob.set_state(BlobState::Result(self.execution.id))
    }

    /// Detaches the payload's blob, if any, and returns the write that releases it.
    pub(super) fn release_payload_blob(&mut self) -> Option<Write> {
        let blob = self.payload_blob.take()?;
        Some(blob.set_state(BlobState::Released))
    }
}
