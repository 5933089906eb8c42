//! Sends the zip archives of functions and layers, which the config API and Lambda's API both offer.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use blob_store::Packages;
use http::header;
use protocol::Space;
use protocol::package::Archive;

use crate::error::Error;
use crate::shared::GatewayState;

impl GatewayState {
    /// The store of zip archives, unless the node was built without one.
    pub fn packages(&self) -> Result<&Packages, Error> {
        let packages = self.catalog().packages();
        packages.ok_or_else(|| Error::invalid("this node stores no zip archives"))
    }

    /// Responds with the contents of an archive.
    pub async fn send_archive(&self, space: &Space, archive: Archive) -> Result<Response, Error> {
        let pieces = blob_store::stream_file(self.packages()?.open(space, archive).await?);
        let headers = [
            (header::CONTENT_TYPE, "application/zip".to_owned()),
            (header::CONTENT_LENGTH, archive.size.to_string()),
        ];
        Ok((headers, Body::from_stream(pieces)).into_response())
    }
}
