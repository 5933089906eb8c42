//! Validates new archives and stores them durably.

use std::sync::Arc;

use bytes::Bytes;
use protocol::package::Archive;
use protocol::{Record, Space};
use store::{Precondition, Transaction, Write};

use super::{Packages, file_name};
use crate::record::decode;
use crate::{ArchiveRecord, CheckedArchive, Error};

impl Packages {
    /// Validates an uploaded archive.
    ///
    /// # Errors
    /// Fails if the archive is damaged or too large, or contains an invalid path or link.
    pub async fn check(&self, bytes: Bytes) -> Result<CheckedArchive, Error> {
        self.receive(async { Ok(bytes) }).await
    }

    /// Reads and checks an archive that a user has in S3.
    ///
    /// # Errors
    /// As [`Packages::check`], and when the object cannot be read for this space.
    pub async fn check_object(
        &self,
        space: &Space,
        bucket: &str,
        key: &str,
        version: Option<&str>,
    ) -> Result<CheckedArchive, Error> {
        let own = self.settings().bucket.as_ref();
        if own.is_some_and(|own| own.eq_ignore_ascii_case(bucket)) {
            return Err(Error::Invalid(format!(
                "S3Bucket is {bucket:?}, expected a bucket other than packages.bucket, which stores the code of all spaces"
            )));
        }
        let bytes_max = self.settings().unpacked_max.as_u64();
        self.receive(
            self.0
                .args
                .objects
                .get(Some(space), bucket, key, version, bytes_max),
        )
        .await
    }

    /// Stores an archive in the bucket, or on `packages.copies_min` nodes. It is removed unless a record uses it within
    /// `packages.keep_unused`.
    ///
    /// # Errors
    /// When the space is full, or the archive is not stored durably.
    pub async fn put(&self, space: &Space, checked: CheckedArchive) -> Result<(), Error> {
        let CheckedArchive {
            archive,
            bytes,
            permit: _permit,
            ..
        } = checked;
        // Write the record first, so that the sweep can clean up an interrupted upload.
        let record = self.put_record(space, archive).await?;
        let lease = self.0.archives.lease(&file_name(space, &archive));
        self.write_file(&lease, bytes.clone()).await?;
        if !record.in_bucket {
            return self.replicate(space, archive).await;
        }
        let (bucket, key) = self.object(space, &archive)?;
        self.0.args.objects.put(bucket, &key, bytes).await
    }

    async fn receive(
        &self,
        bytes: impl Future<Output = Result<Bytes, Error>>,
    ) -> Result<CheckedArchive, Error> {
        self.within_timeout(async {
            let permit = Arc::clone(&self.0.uploads).acquire_owned().await.ok();
            let bytes = bytes.await?;
            self.blocking(|shared| {
                let checked = CheckedArchive::new(bytes, &shared.args.settings)?;
                Ok(CheckedArchive { permit, ..checked })
            })
            .await
        })
        .await
    }

    /// Creates the record or bumps its revision. On a conflict, returns the concurrently written record.
    async fn put_record(&self, space: &Space, archive: Archive) -> Result<ArchiveRecord, Error> {
        let store = &self.0.args.store;
        let key = ArchiveRecord::key_for(space, archive.sha256);
        let (record, value, precondition) = match store.get(&key).await? {
            Some(entry) => (decode(&entry)?, entry.value, Precondition::Present),
            None => {
                let record = self.new_record(space, archive).await?;
                let value = record.encode();
                (record, value, Precondition::Absent)
            }
        };
        let being_removed = || {
            Error::Unavailable(format!(
                "an unused copy of archive {} is being removed: try again",
                archive.sha256
            ))
        };
        let transaction = Transaction {
            preconditions: vec![
                (key.clone(), precondition),
                (record.tombstone().key(), Precondition::Absent),
            ],
            writes: vec![Write::Put(key.clone(), value)],
        };
        if store.try_commit(transaction).await? {
            return Ok(record);
        }
        let entry = store.get(&key).await?;
        Ok(decode(&entry.ok_or_else(being_removed)?)?)
    }

    async fn new_record(&self, space: &Space, archive: Archive) -> Result<ArchiveRecord, Error> {
        let bytes = self.stored_bytes(space).await? + archive.size;
        let bytes = bytes + self.blob_sizes(Some(space)).await?.values().sum::<u64>();
        let space = space.clone();
        let max = self.settings().space_max.as_u64();
        if bytes > max {
            return Err(Error::SpaceFull { space, bytes, max });
        }
        Ok(ArchiveRecord {
            space,
            archive,
            in_bucket: self.belongs_in_bucket(archive.size),
            deleting: false,
        })
    }
}
