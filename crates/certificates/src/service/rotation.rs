//! Rotates private keys after a machine was compromised.

use protocol::Record;
use protocol::certificate::UploadedCertificate;
use store::{Precondition, retry_on_conflict, unless_conflict};

use super::Service;
use crate::error::Error;
use crate::records::{ACCOUNT_KEY, CertificateRecord, ISSUED_PREFIX, encode};

impl Service {
    /// The hosts with an issued certificate, and the uploaded certificates as `SPACE/HOST`.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn stored_names(&self) -> Result<(Vec<String>, Vec<String>), Error> {
        Ok((
            self.names(ISSUED_PREFIX).await?,
            self.names(UploadedCertificate::PREFIX).await?,
        ))
    }

    /// Abandons the ACME account and marks all issued certificates for renewal. They are served until replaced.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn rotate_keys(&self) -> Result<(), Error> {
        self.0.args.store.delete(ACCOUNT_KEY, None).await?;
        for host in self.names(ISSUED_PREFIX).await? {
            self.make_due(&format!("{ISSUED_PREFIX}{host}")).await?;
        }
        Ok(())
    }

    async fn names(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let entries = self.0.args.store.list(prefix).await?.entries;
        let names = entries
            .iter()
            .filter_map(|entry| entry.key.strip_prefix(prefix));
        Ok(names.map(str::to_owned).collect())
    }

    /// Forces a renewal by clearing the record's directory, which then no longer matches the settings.
    async fn make_due(&self, key: &str) -> Result<(), Error> {
        let store = &self.0.args.store;
        retry_on_conflict!(key, {
            let Some(entry) = store.get(key).await? else {
                return Ok(());
            };
            // A damaged one is due anyway.
            let Ok(mut record) = entry.decode::<CertificateRecord>() else {
                return Ok(());
            };
            record.directory = None;
            let unchanged = Some(Precondition::At(entry.revision));
            if unless_conflict(store.put(key, encode(&record), unchanged).await)?.is_some() {
                return Ok(());
            }
        })
    }
}
