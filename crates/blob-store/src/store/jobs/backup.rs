//! Keeps the job blobs that a backup's snapshot refers to until the backup has copied them. The jobs may finish long
//! before that.

use std::time::Duration;

use protocol::time::duration_ms;
use serde::{Deserialize, Serialize};
use support::clock::now_ms;

use super::JobBlobs;
use crate::job_blob::PREFIX;
use crate::{BlobState, Error, JobBlob, JobBlobRecord};

const HOLD_KEY: &str = "job-blob-hold";

/// How far the snapshot's moment may be from the start of the hold, including differences between clocks.
const MARGIN_MS: u64 = 60_000;

/// Protects the blobs that were in use when a backup began.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct BackupHold {
    began_at_ms: u64,
    /// When the hold expires, in case the backup's node dies.
    until_ms: u64,
}

impl BackupHold {
    fn new(duration: Duration) -> Self {
        let began_at_ms = now_ms();
        Self {
            began_at_ms,
            until_ms: began_at_ms + duration_ms(duration),
        }
    }

    pub(super) fn covers(self, record: &JobBlobRecord) -> bool {
        let was_in_use = match record.state {
            BlobState::Uploading | BlobState::Abandoned => false,
            BlobState::Released => record.since_ms + MARGIN_MS > self.began_at_ms,
            BlobState::Payload(_) | BlobState::Result(_) | BlobState::Notification(_) => true,
        };
        was_in_use && record.blob.created_at_ms() < self.began_at_ms + MARGIN_MS
    }
}

impl JobBlobs {
    /// Keeps the blobs that are in use now, until [`JobBlobs::end_backup`] or for `duration_max`. Call this right before
    /// taking a snapshot of the store.
    ///
    /// # Errors
    /// Fails if the config store does.
    pub async fn begin_backup(&self, duration_max: Duration) -> Result<(), Error> {
        let hold = BackupHold::new(duration_max);
        let json = serde_json::to_vec(&hold).expect("numbers can be serialized");
        self.store().put(HOLD_KEY, json.into(), None).await?;
        Ok(())
    }

    /// Allows the removal of the blobs that [`JobBlobs::begin_backup`] kept.
    ///
    /// # Errors
    /// Fails if the config store does.
    pub async fn end_backup(&self) -> Result<(), Error> {
        self.store().delete(HOLD_KEY, None).await?;
        Ok(())
    }

    /// The blobs that the running backup must copy. Without a hold, these are the blobs in use now.
    pub(in crate::store) async fn held_for_backup(&self) -> Result<Vec<JobBlob>, Error> {
        let hold = self.backup_hold().await?;
        let hold = hold.unwrap_or_else(|| BackupHold::new(Duration::ZERO));
        let records = self.0.read_pages::<JobBlobRecord>(PREFIX).await?;
        let held = records.into_iter().filter(|record| hold.covers(record));
        Ok(held.map(|record| record.blob).collect())
    }

    pub(super) async fn backup_hold(&self) -> Result<Option<BackupHold>, Error> {
        let entry = self.store().get(HOLD_KEY).await?;
        let hold = entry.map(|entry| entry.decode::<BackupHold>());
        Ok(hold.transpose()?.filter(|hold| now_ms() < hold.until_ms))
    }
}
