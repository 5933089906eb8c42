//! What the replacement of the cluster's keys affects.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The answer of `/v1/cluster/key-rotation`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, rename_all = "camelCase")]
pub struct KeyRotation {
    /// The IDs of the access keys for AWS clients, which end.
    pub access_keys: Vec<String>,
    /// The hosts whose certificates are ordered again, with a new account.
    pub issued_certificates: Vec<String>,
    /// The secrets, as `SPACE/NAME`, which stay and must be changed at their source.
    pub secrets: Vec<String>,
    /// The uploaded certificates, as `SPACE/HOST`, which stay and must be replaced.
    pub uploaded_certificates: Vec<String>,
}
