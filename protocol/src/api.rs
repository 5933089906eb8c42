//! Bodies of the HTTP APIs, as the gateway writes them and the command line reads them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::cors::CorsRecord;
use crate::destination::Destination;
use crate::domain::DomainName;
use crate::event_type::EventTypeRecord;
use crate::execution::{self, Execution, ExecutionId};
use crate::function::Function;
use crate::id::{FunctionId, SecretName, Space};
use crate::reason::{FieldPath, Reason};
use crate::schedule::ScheduleRecord;
use crate::subscription::Subscription;
use crate::version::{Alias, PublishedVersion, Target};

mod addresses;
mod backups;
mod batch;
mod capabilities;
mod drain;
mod findings;
mod function_check;
mod groups;
mod invoke;
mod key_rotation;
mod machines;
mod owned;
mod restart;
mod results;
mod scaling;
mod volumes;

pub use addresses::{ClusterAddresses, NodeAddresses};
pub use backups::{BackupReport, BackupSchedule, BackupStatus};
pub use batch::{BATCH_ITEMS_MAX, BatchError, BatchItem, BatchRequest, BatchResult, BatchResults};
pub use capabilities::Capabilities;
pub use drain::{DrainProgress, DrainRequested};
pub use findings::{Finding, Findings, Severity};
pub use function_check::{
    CheckFunction, CheckResult, DeployFunction, FunctionChecked, FunctionDeployed,
};
pub use groups::{CancelGroups, GroupedEvent, GroupedEvents, GroupsCancelled};
pub use invoke::{InvokeBody, InvokeRequest};
pub use key_rotation::KeyRotation;
pub use machines::{
    AdminToken, ClusterAuthority, EtcdRole, JOIN_TOKEN_PREFIX, JoinToken, JoinTokens, MachineSetup,
    MachineState, Machines, etcd_resilience,
};
pub use owned::{FunctionCreated, FunctionDeleted, OwnedFunction, OwnedFunctionDetail};
pub use restart::{Restarted, RestartedFunction};
pub use results::{ExecutionResults, RESULT_IDS_MAX, ReadResults, parse_wait};
pub use scaling::{
    FunctionScaling, NodeScaling, ScalingDecision, ScalingForecast, ScalingInstance,
};
pub use volumes::{
    BackupIntegrity, VolumeBackup, VolumeBackups, VolumeList, VolumeMove, VolumeOperation,
    VolumePassword, VolumeRestore, VolumeState, VolumeView,
};

/// The file in a node's data directory with the token of `POST /api/v1/admin/recover`.
pub const RECOVERY_TOKEN_FILE: &str = "recovery-token";

/// An error of the events and config APIs, in Event Gateway's shape. Exactly one element is ever sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Errors {
    /// The errors.
    pub errors: Vec<ErrorMessage>,
}

/// One element of [`Errors`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ErrorMessage {
    /// What went wrong.
    pub message: String,
}

impl Errors {
    /// The body for one message.
    pub fn one(message: impl Into<String>) -> Self {
        Self {
            errors: vec![ErrorMessage {
                message: message.into(),
            }],
        }
    }
}

/// An error of `/invoke` and of `/api/v1`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct InvokeError {
    /// What went wrong.
    pub error: String,
    /// The error code.
    pub code: String,
    /// The component that reported the error.
    pub component: String,
    /// The node on which the error occurred.
    pub node: String,
    /// The invocation's id.
    pub invocation: String,
    /// The cause, where the code is too general to act on.
    #[serde(
        default,
        deserialize_with = "Reason::if_known",
        skip_serializing_if = "Option::is_none"
    )]
    pub reason: Option<Reason>,
    /// The path of the field that the error is about.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<FieldPath>,
    /// The HTTP status with which the function reported its failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function_status: Option<u16>,
    /// The body of that response, as text. The middle of a body above 16 KiB is left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function_body: Option<String>,
}

/// The response to `GET /v1/spaces/{space}/functions`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Functions {
    /// The space's functions, sorted by ID.
    pub functions: Vec<Function>,
}

/// The response to `GET /v1/spaces/{space}/functions/{id}/versions`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Versions {
    /// The versions of the function, oldest first.
    pub versions: Vec<PublishedVersion>,
}

/// The optional body of `POST /v1/spaces/{space}/functions/{id}/versions`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct PublishVersion {
    /// A description of the version, 1024 bytes at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
}

/// The body of `PUT /v1/spaces/{space}/functions/{id}/aliases/{name}`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct SetAlias {
    /// A description of the alias, 1024 bytes at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The versions that receive the alias's calls.
    #[serde(flatten)]
    pub target: Target,
}

/// The response to `GET /v1/spaces/{space}/functions/{id}/aliases`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Aliases {
    /// The function's aliases, sorted by name.
    pub aliases: Vec<Alias>,
}

/// The response to `GET /v1/spaces/{space}/subscriptions`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Subscriptions {
    /// The subscriptions of the space.
    pub subscriptions: Vec<Subscription>,
}

impl From<Vec<Subscription>> for Subscriptions {
    fn from(subscriptions: Vec<Subscription>) -> Self {
        Self { subscriptions }
    }
}

/// The response to `GET /v1/spaces/{space}/eventtypes`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventTypes {
    /// The space's event types, sorted by name.
    pub event_types: Vec<EventTypeRecord>,
}

impl From<Vec<EventTypeRecord>> for EventTypes {
    fn from(event_types: Vec<EventTypeRecord>) -> Self {
        Self { event_types }
    }
}

/// The response to `GET /v1/spaces/{space}/cors`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AllCors {
    /// The space's CORS configurations, sorted by ID.
    pub cors: Vec<CorsRecord>,
}

impl From<Vec<CorsRecord>> for AllCors {
    fn from(cors: Vec<CorsRecord>) -> Self {
        Self { cors }
    }
}

/// The response to `GET /v1/spaces/{space}/schedules`.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Schedules {
    /// The space's schedules, sorted by ID.
    pub schedules: Vec<Schedule>,
}

impl From<Vec<Schedule>> for Schedules {
    fn from(schedules: Vec<Schedule>) -> Self {
        Self { schedules }
    }
}

/// A schedule, with its next and most recent firing times.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Schedule {
    /// The record.
    #[serde(flatten)]
    pub schedule: ScheduleRecord,
    /// When the schedule fires next, by the responding node's clock. Absent if it is disabled or has finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The most recent firing since the schedule's timing was last changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<FiredSlot>,
}

/// One firing of a schedule.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct FiredSlot {
    /// The scheduled time.
    pub slot: String,
    /// When the event was queued.
    pub at: String,
    /// The name of the node that queued the event.
    pub node: String,
}

/// The response to `POST /v1/spaces/{space}/schedules/{id}/run`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleRun {
    /// The `id` of the run's event.
    pub event_id: String,
    /// Whether an earlier request with the same `Idempotency-Key` started the run, so that this one started nothing.
    pub already_started: bool,
}

/// The response to `GET /v1/spaces/{space}/secrets`.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Secrets {
    /// The space's secrets, sorted by name.
    pub secrets: Vec<Secret>,
}

/// A secret's metadata. No API returns its value.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Secret {
    /// The secret's name.
    pub name: SecretName,
    /// An identifier that changes each time the value is set.
    pub version: String,
    /// When the secret was created.
    pub created_at: String,
    /// When the value was last set.
    pub updated_at: String,
    /// Until when the previous value can be restored. Absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restorable_until: Option<String>,
    /// The functions that use the secret, as known to the responding node.
    pub functions: Vec<FunctionId>,
    /// The workers among `functions`. A new value is not tested on workers. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<FunctionId>,
    /// The domains whose `basicAuth` uses the secret. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub domains: Vec<DomainName>,
}

/// The response to `GET /v1/dead-letters`: the dead letters that the responding node stores, oldest first.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetters {
    /// The name of the responding node.
    pub node: String,
    /// The dead letters of this page.
    pub dead_letters: Vec<DeadLetter>,
    /// The cursor to pass as `after` for the next page. Absent on the last page.
    pub next: Option<u64>,
}

/// A delivery that failed and is no longer retried.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetter {
    /// The delivery's id.
    pub id: String,
    /// The position among the node's dead letters. Newer ones have higher positions.
    pub position: u64,
    /// The function's space.
    pub space: Space,
    /// The function of the delivery.
    pub function_id: FunctionId,
    /// The alias that selects the function's version, also after a redrive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<crate::AliasName>,
    /// The subscription that caused the delivery. Absent for a notification to a destination.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscription_id: Option<String>,
    /// The destination that was to be notified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destination: Option<Destination>,
    /// The event's `partitionkey`, which names its group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The event's id.
    pub event_id: String,
    /// The event's name.
    pub event_type: String,
    /// When the event was accepted, in milliseconds since 1970.
    pub accepted_at_ms: u64,
    /// When the delivery became a dead letter, in milliseconds since 1970.
    pub died_at_ms: u64,
    /// The number of attempts.
    pub attempts: u32,
    /// The error code of the last attempt, or `expired`.
    pub code: String,
    /// What went wrong.
    pub message: String,
    /// The HTTP status of the function's last response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The beginning of the last response's body.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub answer: String,
    /// The event in envelope format. Included only when a single dead letter is requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub event: Option<Box<RawValue>>,
}

/// The `202` response to an asynchronous invocation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Accepted {
    /// The execution's id.
    pub execution: ExecutionId,
    /// The execution's status. Absent if it has finished and is no longer stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<execution::Status>,
}

/// The response to `GET /v1/spaces/{space}/executions`, newest first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Executions {
    /// The executions of this page.
    pub executions: Vec<Execution>,
    /// The cursor to pass as `after` for the next page. Absent on the last page.
    pub next: Option<ExecutionId>,
}

/// The response to `GET /v1/spaces/{space}/executions/{id}`.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ExecutionDetail {
    /// The execution.
    #[serde(flatten)]
    pub execution: Execution,
    /// The function's response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<ExecutionResult>,
    /// The full payload of a failed or expired execution, while it is retained, or its first 1,024 bytes while a job is being
    /// retried. Always present for a workflow, unless the payload is large.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<crate::destination::Content>,
    /// The last value that the job has reported as its progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub progress: Option<Box<RawValue>>,
    /// When the job reported that value.
    #[serde(rename = "progressAtMs", skip_serializing_if = "Option::is_none")]
    pub progress_at_ms: Option<u64>,
    /// The config API path that returns the execution's logs.
    pub logs: String,
}

/// A function's stored response to an asynchronous invocation, possibly truncated.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ExecutionResult {
    /// The HTTP status of the response.
    pub status: u16,
    /// The media type of the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The length of the response in bytes.
    pub bytes: u64,
    /// Whether `value` is only the beginning of the response.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// The body: JSON unchanged, other text as a string, and binary data as base64.
    #[schema(value_type = serde_json::Value)]
    pub value: Box<RawValue>,
    /// `base64` if `value` is base64-encoded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// The path that returns the whole response. Set if `value` is truncated and the rest is stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
}

/// The response to `GET /v1/spaces`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Spaces {
    /// The non-empty spaces, sorted by name.
    pub spaces: Vec<Space>,
}

/// The response to `GET /v1/cluster`: the cluster as the responding node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    /// The id of the cluster.
    pub cluster: String,
    /// The name of the responding node.
    pub node: String,
    /// The store's revision this node's registry was built from.
    pub revision: u64,
    /// Seconds since the store last responded; 0 while it is reachable.
    pub store_staleness_seconds: f64,
    /// All nodes including this one, sorted by name.
    pub nodes: Vec<ClusterNode>,
    /// The cluster version. Absent until the node has read it from the store, or if the node runs version 0.2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<ClusterVersionStatus>,
}

/// The version whose behaviour all nodes share, and the nodes that are behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterVersionStatus {
    /// The cluster version, such as `0.3`. It rises once all members are upgraded, and never falls.
    pub current: String,
    /// The members, running or not, that must be upgraded or removed before the cluster reaches this node's version.
    pub held_back_by: Vec<String>,
    /// The running nodes that are older than the cluster version. The other nodes exchange no calls with them.
    pub shut_out: Vec<String>,
}

/// One node of [`Cluster`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterNode {
    /// The `--name` of the node.
    pub name: String,
    /// The node's permanent id.
    pub id: String,
    /// The node's generation, which increases with each restart.
    pub generation: u64,
    /// The address at which peers reach the node.
    pub peer_address: String,
    /// The addresses of the node's APIs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addresses: Option<NodeAddresses>,
    /// `alive`, `draining`, `drained`, `silent` (misses probes) or `dead`.
    pub state: String,
    /// Hearth's version.
    pub version: String,
    /// The commit that the node was built from. Absent if it is unknown, or if the node runs version 0.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The number of invocations in flight on the node.
    pub in_flight: u32,
    /// The number of running instances on the node, across all functions.
    pub instances: u32,
    /// Memory reserved for instances, in MiB.
    pub memory_used_mb: u64,
    /// Total memory available to instances, in MiB.
    pub memory_max_mb: u64,
    /// The IDs of the cluster secrets with which the node decrypts gossip. The first one also encrypts.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// Why the node cannot currently deliver queued events and invocations. Absent if it can, or is dead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery_problem: Option<String>,
    /// The node's `node.zone` setting, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The node's `node.labels` setting.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The node's CPUs and their load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processors: Option<NodeProcessors>,
    /// Why the node receives less work than its peers. Absent if it is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The progress of a drain requested by an admin. Absent if the node accepts work or is dead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainProgress>,
    /// The node's reports on its most recent instance keys.
    pub hints: Vec<ClusterHint>,
}

/// A node's CPUs and their load.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeProcessors {
    /// The number of CPUs: `node.processors`, or the lower of the node's CPU affinity and CPU quota.
    pub total: f64,
    /// The number of CPUs that busy instances request.
    pub asked: f64,
    /// Measured CPU utilization, in percent.
    pub pressure_percent: u32,
    /// Whether the node has no spare CPU time.
    pub saturated: bool,
}

/// What a node reports about one instance key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterHint {
    /// The instance key.
    pub instance_key: String,
    /// The function that the key belongs to, if the responding node knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    /// Free slots, as reported.
    pub free_slots: u32,
    /// Running instances, as reported.
    pub instances: u32,
    /// How many of the instances are frozen.
    #[serde(default)]
    pub frozen: u32,
    /// The instance IDs. Reported only for the responding node itself.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub instance_ids: Vec<String>,
}

/// The response to `GET /debug/actors`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Actors {
    /// The node's actors, supervisor first.
    pub actors: Vec<ActorStatus>,
}

/// One actor of [`Actors`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ActorStatus {
    /// `supervisor`, `registry_cache`, `executor` or `router`.
    pub name: String,
    /// `running`, `starting` or `stopped`.
    pub status: String,
    /// The number of restarts since the node started.
    pub restarts: u32,
    /// The number of messages waiting in the actor's mailbox.
    pub mailbox_depth: u64,
    /// The revision of the actor's published snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_revision: Option<u64>,
    /// Seconds since the actor last published a snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_age_seconds: Option<f64>,
}

/// The response to `GET /debug/route`: where the router would send an invocation now, and why.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Route {
    /// `local`, `peer`, `wait`, `cold` or `shed`.
    pub choice: String,
    /// The chosen node, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The rule that decided.
    pub why: String,
    /// The inputs to the decision.
    pub inputs: BTreeMap<String, serde_json::Value>,
}
