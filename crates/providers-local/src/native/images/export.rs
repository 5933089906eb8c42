//! Writes an image of the engine or the store to the blobs, for peers.

use images::Parts;
use protocol::image::StoredImage;
use tokio::time::timeout;

use super::{Images, Shared};
use crate::Error;
use crate::containers::stored::{self, unavailable};

impl Images {
    /// See [`crate::Launch::can_export_image`].
    pub(crate) async fn can_export(&self, digest: &str) -> bool {
        let Shared {
            store,
            engine,
            settings,
            ..
        } = &*self.0;
        store.has_id(digest) || engine.can_export(settings, digest).await
    }

    /// See [`crate::Launch::export_image`].
    pub(crate) async fn export(&self, digest: &str) -> Result<StoredImage, Error> {
        let limit = self.0.settings.pull_timeout;
        let export = async {
            let parts = self.read_parts(digest).await?;
            stored::write(self.0.packages.as_ref(), digest, parts).await
        };
        let exported = timeout(limit, Box::pin(export)).await;
        exported.unwrap_or_else(|_| {
            let why = format!("the export took longer than {limit:?} (docker.pull_timeout)");
            Err(unavailable(digest, why))
        })
    }

    /// The engine comes first, since it has the layers as they were built.
    async fn read_parts(&self, digest: &str) -> Result<Parts, Error> {
        let Shared { store, engine, .. } = &*self.0;
        let bytes = engine.size(digest).await.or_else(|| store.size(digest));
        stored::check_room(self.0.packages.as_ref(), digest, bytes.unwrap_or(0))?;
        let parts = match engine.save(store, digest).await {
            Some(saved) => saved,
            None => store.repack(digest).await,
        };
        parts.map_err(|error| unavailable(digest, error))
    }
}
