//! Bodies of the HTTP APIs, as the gateway writes them and the command line reads them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use crate::cors::CorsRecord;
use crate::destination::Destination;
use crate::event_type::EventTypeRecord;
use crate::execution::{self, Execution, ExecutionId};
use crate::function::Function;
use crate::id::{FunctionId, SecretName, Space};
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
mod invoke;
mod key_rotation;
mod machines;
mod owned;
mod scaling;
mod volumes;

pub use addresses::{ClusterAddresses, NodeAddresses};
pub use backups::{BackupReport, BackupSchedule, BackupStatus};
pub use batch::{BATCH_ITEMS_MAX, BatchError, BatchItem, BatchRequest, BatchResult, BatchResults};
pub use capabilities::Capabilities;
pub use drain::{DrainProgress, DrainRequested};
pub use findings::{Finding, Findings, Severity};
pub use function_check::{CheckFunction, FunctionChecked};
pub use invoke::{InvokeBody, InvokeRequest};
pub use key_rotation::KeyRotation;
pub use machines::{
    AdminToken, ClusterAuthority, EtcdRole, JOIN_TOKEN_PREFIX, JoinToken, JoinTokens, MachineSetup,
    MachineState, Machines, etcd_resilience,
};
pub use owned::{FunctionCreated, FunctionDeleted, OwnedFunction, OwnedFunctionDetail};
pub use scaling::{
    FunctionScaling, NodeScaling, ScalingDecision, ScalingForecast, ScalingInstance,
};
pub use volumes::{
    VolumeBackup, VolumeBackups, VolumeList, VolumeMove, VolumeOperation, VolumePassword,
    VolumeRestore, VolumeState, VolumeView,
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
    /// The component it comes from.
    pub component: String,
    /// The node where it happened.
    pub node: String,
    /// The invocation's id.
    pub invocation: String,
}

/// `GET /v1/spaces/{space}/functions`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Functions {
    /// The functions of the space, by id.
    pub functions: Vec<Function>,
}

/// `GET /v1/spaces/{space}/functions/{id}/versions`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Versions {
    /// The versions of the function, oldest first.
    pub versions: Vec<PublishedVersion>,
}

/// The body of `POST /v1/spaces/{space}/functions/{id}/versions`; it may be left out.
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
    /// Where its calls go.
    #[serde(flatten)]
    pub target: Target,
}

/// `GET /v1/spaces/{space}/functions/{id}/aliases`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Aliases {
    /// The aliases of the function, by name.
    pub aliases: Vec<Alias>,
}

/// `GET /v1/spaces/{space}/subscriptions`.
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

/// `GET /v1/spaces/{space}/eventtypes`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EventTypes {
    /// The event types of the space, by name.
    pub event_types: Vec<EventTypeRecord>,
}

impl From<Vec<EventTypeRecord>> for EventTypes {
    fn from(event_types: Vec<EventTypeRecord>) -> Self {
        Self { event_types }
    }
}

/// `GET /v1/spaces/{space}/cors`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AllCors {
    /// The CORS configurations of the space, by id.
    pub cors: Vec<CorsRecord>,
}

impl From<Vec<CorsRecord>> for AllCors {
    fn from(cors: Vec<CorsRecord>) -> Self {
        Self { cors }
    }
}

/// `GET /v1/spaces/{space}/schedules`.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Schedules {
    /// The schedules of the space, by id.
    pub schedules: Vec<Schedule>,
}

impl From<Vec<Schedule>> for Schedules {
    fn from(schedules: Vec<Schedule>) -> Self {
        Self { schedules }
    }
}

/// A schedule, with its next slot and the last fired one.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Schedule {
    /// The record.
    #[serde(flatten)]
    pub schedule: ScheduleRecord,
    /// Its next slot by the clock of the answering node; none when it is off or over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// The slot that was fired last since the times of the schedule changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last: Option<FiredSlot>,
}

/// A slot that was fired.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct FiredSlot {
    /// When it was due.
    pub slot: String,
    /// When its event was queued.
    pub at: String,
    /// The name of the node that queued it.
    pub node: String,
}

/// `GET /v1/spaces/{space}/secrets`.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct Secrets {
    /// The secrets of the space, by name.
    pub secrets: Vec<Secret>,
}

/// A secret, without its value, which no API shows.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Secret {
    /// Its name.
    pub name: SecretName,
    /// Changes each time its value is set.
    pub version: String,
    /// When it was created.
    pub created_at: String,
    /// When its value was set last.
    pub updated_at: String,
    /// The functions whose instances get it, as the answering node knows them.
    pub functions: Vec<FunctionId>,
    /// The workers among them, on which a new value is not tried; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub workers: Vec<FunctionId>,
}

/// `GET /v1/dead-letters`: those that the answering node stores, oldest first.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetters {
    /// The name of the answering node.
    pub node: String,
    /// The dead letters of this page.
    pub dead_letters: Vec<DeadLetter>,
    /// The `after` of the next page; absent on the last page.
    pub next: Option<u64>,
}

/// A delivery that ended without success.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeadLetter {
    /// The delivery's id.
    pub id: String,
    /// Its position among the dead letters of the node; later ones have greater positions.
    pub position: u64,
    /// The function's space.
    pub space: Space,
    /// The function of the delivery.
    pub function_id: FunctionId,
    /// The alias that selects the function's version, also after a redrive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<crate::AliasName>,
    /// The subscription that it was made for; absent for a notification to a destination.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscription_id: Option<String>,
    /// The destination that was to be notified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub destination: Option<Destination>,
    /// The event's id.
    pub event_id: String,
    /// The event's name.
    pub event_type: String,
    /// When it was accepted, in milliseconds since 1970.
    pub accepted_at_ms: u64,
    /// When it was given up, in milliseconds since 1970.
    pub died_at_ms: u64,
    /// How often it was tried.
    pub attempts: u32,
    /// The error code of the last attempt, or `expired`.
    pub code: String,
    /// What went wrong.
    pub message: String,
    /// The status of the function's last answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The beginning of that answer's body.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub answer: String,
    /// The event, as an envelope; only in the answer for a single dead letter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub event: Option<Box<RawValue>>,
}

/// `202` to an asynchronous invocation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Accepted {
    /// The execution's id.
    pub execution: ExecutionId,
    /// Its status; absent when it has ended and is no longer stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<execution::Status>,
}

/// `GET /v1/spaces/{space}/executions`: newest first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Executions {
    /// The executions of this page.
    pub executions: Vec<Execution>,
    /// The `after` of the next page; absent on the last page.
    pub next: Option<ExecutionId>,
}

/// `GET /v1/spaces/{space}/executions/{id}`.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub struct ExecutionDetail {
    /// The execution.
    #[serde(flatten)]
    pub execution: Execution,
    /// The function's answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<ExecutionResult>,
    /// The whole payload of an execution that failed or expired, while it is kept. A workflow always has it, unless it is large.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<crate::destination::Content>,
    /// The path of the config API that returns its logs.
    pub logs: String,
}

/// A function's answer to an asynchronous invocation, as far as it is stored.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ExecutionResult {
    /// The status of the answer.
    pub status: u16,
    /// Its media type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The length of the answer in bytes.
    pub bytes: u64,
    /// Whether only its beginning is stored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub truncated: bool,
    /// JSON as it is, other text as a string, other bytes as base64.
    #[schema(value_type = serde_json::Value)]
    pub value: Box<RawValue>,
    /// `base64` when the value is encoded so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
}

/// `GET /v1/spaces`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct Spaces {
    /// The spaces that hold something, by name.
    pub spaces: Vec<Space>,
}

/// `GET /v1/cluster`: the cluster as the answering node sees it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    /// The id of the cluster.
    pub cluster: String,
    /// The name of the answering node.
    pub node: String,
    /// The store's revision this node's registry was built from.
    pub revision: u64,
    /// Seconds since the store last answered; 0 while it is reachable.
    pub store_staleness_seconds: f64,
    /// The nodes, this one included, by name.
    pub nodes: Vec<ClusterNode>,
}

/// One node of [`Cluster`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterNode {
    /// The `--name` of the node.
    pub name: String,
    /// The node's permanent id.
    pub id: String,
    /// The node's incarnation.
    pub generation: u64,
    /// The address peers reach it at.
    pub peer_address: String,
    /// The addresses of its APIs; absent if it is of an earlier version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub addresses: Option<NodeAddresses>,
    /// `alive`, `draining`, `drained`, `silent` (misses probes) or `dead`.
    pub state: String,
    /// Hearth's version.
    pub version: String,
    /// Invocations in flight there.
    pub in_flight: u32,
    /// Running instances there, of all functions.
    pub instances: u32,
    /// Memory reserved for instances, in MiB.
    pub memory_used_mb: u64,
    /// Memory instances may have in all, in MiB.
    pub memory_max_mb: u64,
    /// The ids of the cluster secrets that decrypt its gossip; the first one encrypts it.
    #[serde(default)]
    pub secrets: Vec<String>,
    /// Why it cannot deliver queued events and invocations now; absent if it can, is dead, or is of an earlier version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery_problem: Option<String>,
    /// Its `node.zone`, if that is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Its `node.labels`.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Its processors; absent if it is of an earlier version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub processors: Option<NodeProcessors>,
    /// Why it gets less work than its peers; absent if it is healthy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// How far its drain by an admin has come; absent while it takes work, and if it is dead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainProgress>,
    /// What it reports about its most recent instance keys.
    pub hints: Vec<ClusterHint>,
}

/// The processors of a node, and their load.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct NodeProcessors {
    /// How many it has: `node.processors`, or the lower of its affinity and its CPU quota.
    pub total: f64,
    /// How many its busy instances ask for.
    pub asked: f64,
    /// Their measured utilization, in percent.
    pub pressure_percent: u32,
    /// Whether it has no processor time to spare.
    pub saturated: bool,
}

/// What a node reports about one instance key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ClusterHint {
    /// The instance key.
    pub instance_key: String,
    /// The function it belongs to, where the answering node knows it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub function: Option<String>,
    /// Free slots, as reported.
    pub free_slots: u32,
    /// Running instances, as reported.
    pub instances: u32,
    /// How many of the instances are frozen.
    #[serde(default)]
    pub frozen: u32,
    /// The ids of the instances; only for the answering node itself.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub instance_ids: Vec<String>,
}

/// `GET /debug/actors`.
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
    /// How often it was restarted since the node started.
    pub restarts: u32,
    /// Messages that wait in its mailbox.
    pub mailbox_depth: u64,
    /// The revision of the snapshot it publishes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_revision: Option<u64>,
    /// Seconds since it last published.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot_age_seconds: Option<f64>,
}

/// `GET /debug/route`: what `pick()` would choose now, and why.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Route {
    /// `local`, `peer`, `wait`, `cold` or `shed`.
    pub choice: String,
    /// The node chosen, where there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The rule that decided.
    pub why: String,
    /// What the decision was made from.
    pub inputs: BTreeMap<String, serde_json::Value>,
}
