//! Asks a cluster what it can run.

use protocol::api::Capabilities;
use reqwest::StatusCode;

use crate::api::{Api, paths};
use crate::failure::Failure;
use crate::options::Options;

/// Reads the capabilities. A node of an earlier version has none; it answers a member with 403.
///
/// # Errors
/// When the node does not respond, or refuses the credential.
pub(crate) async fn read(options: &Options) -> Result<Capabilities, Failure> {
    let answer = Api::config(options)?
        .call(paths::capabilities().get())
        .await?;
    if matches!(answer.status, StatusCode::NOT_FOUND | StatusCode::FORBIDDEN) {
        return Ok(Capabilities::default());
    }
    answer.accept()?.json()
}
