//! Queries which features and platform a cluster supports.

use protocol::api::Capabilities;
use reqwest::StatusCode;

use crate::api::{Api, paths};
use crate::failure::Failure;
use crate::options::Options;

/// Fetches the capabilities. Older nodes respond with 404, or 403 for members, which counts as no capabilities.
///
/// # Errors
/// When the node does not respond, or rejects the credential.
pub(crate) async fn read(options: &Options) -> Result<Capabilities, Failure> {
    let response = Api::config(options)?
        .call(paths::capabilities().get())
        .await?;
    if matches!(
        response.status,
        StatusCode::NOT_FOUND | StatusCode::FORBIDDEN
    ) {
        return Ok(Capabilities::default());
    }
    response.accept()?.json()
}
