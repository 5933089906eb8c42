//! Export and deletion of uploaded certificates. The `certificates` crate implements everything else.

use protocol::Record;
use protocol::certificate::UploadedCertificate;

use crate::{Catalog, Error, Guarded};

impl Guarded for UploadedCertificate {}

impl Catalog {
    /// Deletes the uploaded certificates of a space.
    ///
    /// # Errors
    /// Fails if the store is unavailable.
    pub async fn delete_certificates(&self, space: &str) -> Result<(), Error> {
        let prefix = UploadedCertificate::prefix_of(space);
        for entry in self.store.list(&prefix).await?.entries {
            self.store.delete(&entry.key, None).await?;
        }
        Ok(())
    }
}
