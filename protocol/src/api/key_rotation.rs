//! The effects of rotating the cluster's keys.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The response of `/v1/cluster/key-rotation`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct KeyRotation {
    /// The IDs of the AWS-style access keys that the rotation revokes.
    pub access_keys: Vec<String>,
    /// The hosts whose certificates are ordered again, with a new account.
    pub issued_certificates: Vec<String>,
    /// The secrets, as `SPACE/NAME`. The rotation keeps their values, so change them at their source.
    pub secrets: Vec<String>,
    /// The uploaded certificates, as `SPACE/HOST`. The rotation keeps them, so replace them yourself.
    pub uploaded_certificates: Vec<String>,
    /// The names of the alert targets. The rotation keeps their URLs, so replace them yourself.
    pub alert_targets: Vec<String>,
}
