//! Workflows, which are the executions of durable functions, as Hearth's own API shows them. See docs/adr/0073.

use std::fmt;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use utoipa::ToSchema;

use crate::ExecutionId;
use crate::application::ReleaseId;
use crate::id::InvocationId;
use crate::version::Version;

/// The prefix of the store's keys for running workflows: `<space>/<function>/<version>/<id>`, with the version 0 for `$LATEST`.
pub const RUNNING_PREFIX: &str = "workflows/running/";

/// The prefix of the store's keys for the archives that hold large parts of histories: `<space>/<id>/<number>`.
pub const ARCHIVES_PREFIX: &str = "workflows/archives/";

/// What an execution has if it is a workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Workflow {
    /// Its name, which is unique for its function; its id if the caller chose none.
    pub name: String,
    /// The version that it runs; absent for `$LATEST`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// Whether it has not ended, and holds no instance.
    pub is_waiting: bool,
    /// Whether its input, its operations and a large result were removed to make room in the store.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub details_removed: bool,
    /// Whether it waits for the trial that moves it to the live code.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_moving: bool,
    /// Why its last move to the live code was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub move_error: Option<String>,
}

/// The body of `POST /v1/spaces/{space}/executions/{id}/resume`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = ResumeWorkflow)]
pub struct Resume {
    /// Discard the operations that ran after the failure, and repeat those without a known outcome.
    pub force: bool,
    /// Move the workflow to the live code, if its history fits that. It may also be waiting then.
    pub latest: bool,
}

/// `GET /v1/spaces/{space}/executions/{id}/operations`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Timeline {
    /// The operations of this page, in the order of their starts.
    pub operations: Vec<TimelineOperation>,
    /// The last 100 invocations of the function, oldest first.
    pub invocations: Vec<TimelineInvocation>,
    /// The last 100 times that it was resumed or moved, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resumptions: Vec<TimelineResumption>,
    /// The `after` of the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<usize>,
}

/// A step, wait, callback, call or child context of a workflow. Times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct TimelineOperation {
    /// The id that the SDK gave it.
    pub id: String,
    /// The id of the context that contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_id: Option<String>,
    /// The name that the function gave it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its type.
    #[serde(rename = "type")]
    pub kind: OperationType,
    /// The SDK's name for what it does, such as `Map` or `WaitForCallback`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sub_type: Option<String>,
    /// Its status.
    pub status: OperationStatus,
    /// When it started.
    pub started_at_ms: u64,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// When a wait ends, a step is retried, or a callback times out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_at_ms: Option<u64>,
    /// The id that completes a callback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callback_id: Option<String>,
    /// The function of a call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    /// The execution of a call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub execution: Option<ExecutionId>,
    /// The first 4096 bytes of its result, as the SDK serialized it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<String>,
    /// Whether the result is longer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// Its error, as `Type: message`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The last 100 attempts of a step, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attempts: Vec<StepAttempt>,
    /// Whether a resumption has taken it back. A later operation can have the same id.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discarded: bool,
}

/// A resumption of a workflow, or its move to other code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct TimelineResumption {
    /// When it happened.
    pub at_ms: u64,
    /// The version that the workflow ran from then on; absent for `$LATEST`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The error that it had ended with, as `Type: message`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// One attempt of a step. Its times are those of its checkpoints, which the SDK may send together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct StepAttempt {
    /// Its number, from 1.
    pub number: u32,
    /// The invocation that ran it, which selects its logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invocation: Option<InvocationId>,
    /// When it started.
    pub started_at_ms: u64,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// Its error, as `Type: message`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// One invocation of a workflow's function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct TimelineInvocation {
    /// Its id, which selects its logs.
    pub id: InvocationId,
    /// When it started.
    pub started_at_ms: u64,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// Why it gave no answer, as `Type: message`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The type of an operation, by AWS's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum OperationType {
    /// The whole workflow.
    Execution,
    /// A group of operations, such as a branch of a map.
    Context,
    /// Code whose result is stored.
    Step,
    /// A pause.
    Wait,
    /// A result that is sent from outside.
    Callback,
    /// A call of another function.
    ChainedInvoke,
}

/// The status of an operation, by AWS's name. All but the first three are final.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum OperationStatus {
    /// It runs or waits.
    Started,
    /// A step waits for its next attempt.
    Pending,
    /// The next attempt of a step may start.
    Ready,
    /// It has a result.
    Succeeded,
    /// It has an error.
    Failed,
    /// The function cancelled the wait, or the workflow ended first.
    Cancelled,
    /// Its time limit passed.
    TimedOut,
    /// Somebody stopped the execution.
    Stopped,
}

impl OperationStatus {
    /// Whether it is final.
    pub fn is_end(self) -> bool {
        !matches!(self, Self::Started | Self::Pending | Self::Ready)
    }
}

impl fmt::Display for OperationType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for OperationStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Whether a text can be the name of an execution, or the id of an operation.
pub fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=64).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// A name for any idempotency key: the key itself if that is a valid name.
pub fn name_of_key(key: &str) -> String {
    if is_name(key) {
        return key.to_owned();
    }
    hashed_name("key", &[key.as_bytes()])
}

/// A name that only these parts have.
pub fn hashed_name(prefix: &str, parts: &[&[u8]]) -> String {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    format!("{prefix}-{}", hex::encode(&hash.finalize()[..16]))
}

/// The prefix of the store's keys for the running workflows that began with a release; their ids follow.
pub fn release_prefix(release: &ReleaseId) -> String {
    let ReleaseId {
        space,
        application,
        number,
    } = release;
    format!("workflows/releases/{space}/{application}/{number}/")
}

/// The prefix of the store's keys for the failed workflows of a release: `<end of retention>/<id>`.
pub fn resumable_prefix(release: &ReleaseId) -> String {
    let space = &release.space;
    let application = &release.application;
    format!(
        "workflows/resumable/{space}/{application}/{}/",
        release.number
    )
}

/// Those whose retention ends at this time or later have the keys after this.
pub fn resumable_until(release: &ReleaseId, at_ms: u64) -> String {
    format!("{}{at_ms:015}", resumable_prefix(release))
}

/// The prefix of the store's keys for the running workflows of a function.
pub fn running_prefix(space: &str, function_id: &str) -> String {
    format!("{RUNNING_PREFIX}{space}/{function_id}/")
}

/// The same for those that run one version; `None` is `$LATEST`.
pub fn version_prefix(space: &str, function_id: &str, version: Option<Version>) -> String {
    let number = version.map_or(0, Version::number);
    format!("{}{number}/", running_prefix(space, function_id))
}
