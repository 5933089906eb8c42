//! Uploaded certificates, as far as export and the deletion of a space need them. The crate `certificates` has their rules.

use protocol::Record;
use protocol::certificate::UploadedCertificate;

use crate::{Catalog, Error, Guarded};

impl Guarded for UploadedCertificate {}

impl Catalog {
    /// Deletes the uploaded certificates of a space.
    ///
    /// # Errors
    /// When the store does not answer.
    pub async fn delete_certificates(&self, space: &str) -> Result<(), Error> {
        let prefix = UploadedCertificate::prefix_of(space);
        for entry in self.store.list(&prefix).await?.entries {
            self.store.delete(&entry.key, None).await?;
        }
        Ok(())
    }
}
