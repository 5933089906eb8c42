//! Response types that `protocol::api` lacks, or defines more strictly than the CLI can accept.
//!
//! Each declares only the fields that a command reads, so that it also parses responses from older and newer nodes.

use protocol::Space;
use protocol::api::DeadLetter;
use protocol::application::{ApplicationView, ReleaseView};
use protocol::package::Digest;
use serde::Deserialize;
use serde_json::Value;

use super::Certificates;
use crate::context::Node;

#[derive(Deserialize)]
pub(crate) struct UserPage {
    pub(crate) users: Vec<Value>,
    pub(crate) next: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct AuditPage {
    pub(crate) entries: Vec<Value>,
    pub(crate) next: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct SpaceList {
    pub(crate) spaces: Vec<String>,
}

#[derive(Deserialize)]
pub(crate) struct Applications {
    pub(crate) applications: Vec<ApplicationView>,
}

#[derive(Deserialize)]
pub(crate) struct Releases {
    pub(crate) releases: Vec<ReleaseView>,
}

#[derive(Deserialize)]
pub(crate) struct VersionList {
    pub(crate) versions: Vec<VersionSummary>,
}

#[derive(Deserialize)]
pub(crate) struct VersionSummary {
    pub(crate) version: u64,
    pub(crate) description: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CallList {
    pub(crate) calls: Vec<CallSummary>,
    pub(crate) truncated: bool,
    pub(crate) next: Option<String>,
    pub(crate) dropped: u64,
    pub(crate) missing_nodes: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CallSummary {
    pub(crate) invocation_id: String,
    pub(crate) function_id: String,
    pub(crate) version: Option<u32>,
    pub(crate) release: Option<u64>,
    pub(crate) trigger: String,
    pub(crate) method: Option<String>,
    pub(crate) path: Option<String>,
    pub(crate) status: Option<u16>,
    pub(crate) error: Option<String>,
    pub(crate) started_at_ms: u64,
    pub(crate) duration_us: u64,
    pub(crate) waited_us: Option<u64>,
    pub(crate) start_us: Option<u64>,
    pub(crate) run_us: Option<u64>,
    #[serde(default)]
    pub(crate) node: String,
}

#[derive(Deserialize)]
pub(crate) struct EventSteps {
    /// The oldest first.
    pub(crate) steps: Vec<EventStep>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct EventStep {
    pub(crate) event_type: String,
    pub(crate) state: String,
    pub(crate) delivery: Option<String>,
    pub(crate) function_id: Option<String>,
    pub(crate) message: Option<String>,
    pub(crate) next_attempt_at_ms: Option<u64>,
    pub(crate) payload: Option<protocol::destination::Content>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ImportSummary {
    pub(crate) imported: usize,
    #[serde(default)]
    pub(crate) missing_images: Vec<String>,
    #[serde(default)]
    pub(crate) has_unusable_access_keys: bool,
    #[serde(default)]
    pub(crate) warnings: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DeadLetterSearch {
    pub(crate) total: usize,
    /// The newest first.
    pub(crate) dead_letters: Vec<DeadLetter>,
    pub(crate) missing: Vec<MissingNode>,
}

#[derive(Deserialize)]
pub(crate) struct DeadLetterUpdate {
    pub(crate) changed: usize,
    pub(crate) remaining: usize,
    pub(crate) missing: Vec<MissingNode>,
}

#[derive(Deserialize)]
pub(crate) struct MissingNode {
    pub(crate) node: String,
    pub(crate) error: String,
}

#[derive(Deserialize)]
pub(crate) struct ImportedImages {
    pub(crate) node: String,
    pub(crate) images: Vec<ImportedImage>,
}

#[derive(Deserialize)]
pub(crate) struct ImportedImage {
    pub(crate) name: String,
    pub(crate) digest: String,
}

#[derive(Deserialize)]
pub(crate) struct SharedImages {
    pub(crate) images: Vec<SharedImage>,
}

#[derive(Deserialize)]
pub(crate) struct SharedImage {
    pub(crate) name: String,
}

#[derive(Deserialize)]
pub(crate) struct ImageList {
    pub(crate) images: Vec<ImageSummary>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ImageSummary {
    pub(crate) digest: String,
    pub(crate) space: Option<String>,
    pub(crate) names: Vec<String>,
    pub(crate) size: u64,
    pub(crate) used_by: Vec<String>,
}

#[derive(Deserialize)]
pub(crate) struct MissingBlobs {
    pub(crate) blobs: Vec<Digest>,
}

#[derive(Deserialize)]
pub(crate) struct NodeList {
    pub(crate) nodes: Vec<Node>,
}

#[derive(Deserialize)]
pub(crate) struct ClusterCa {
    pub(crate) certificate: Certificates,
}

#[derive(Deserialize)]
pub(crate) struct SignInStarted {
    pub(crate) url: String,
    pub(crate) state: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ExchangedToken {
    pub(crate) token: String,
    pub(crate) expires_in_seconds: u32,
    pub(crate) space: Option<Space>,
}
