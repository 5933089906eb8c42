//! The requests that the control planes of nodes send each other. `serving.rs` and `builds.rs` handle them.

use std::collections::BTreeMap;

use bytes::Bytes;
use peer_requests::{Body, Kind, PeerRequest, Problem};
use protocol::build::{BuiltStep, StepEvent, StepRequest};
use protocol::{InvocationId, NodeId, Space};
use providers::DiskStatus;
use serde::{Deserialize, Serialize};

use crate::instances::restart::{RestartReport, RestartRequest};
use crate::instances::standby::{StandbyReport, StandbyRequest};

peer_requests::requests! {
    /// Redeems the ticket of a forwarded job that has a slot. The response says whether the job may start.
    StartJob(u64) -> bool;
    /// Cancels a forwarded call if it is still waiting for a slot. The response says whether it was.
    WithdrawCall(InvocationId) -> bool;
    /// Keeps standby instances ready. The response has a report for each request.
    Standby(Vec<StandbyRequest>) -> Vec<StandbyReport>;
    /// Begins or continues to replace the instances of a function.
    RestartFunction(RestartRequest) -> RestartReport;
    ReadDisks -> DiskReport;
    /// Asks whether the node offers sign-up on a non-loopback address.
    ExposesSignUp -> bool;
    /// Asks for the `VOLUME` paths of an image, if the node has it. The fields are the space, the reference, the digest,
    /// and whether the node's credentials may be used.
    ReadImageVolumes(Space, String, String, bool) -> Option<Vec<String>>;
    /// Asks for the isolation that the node's containers lack.
    FindMissingIsolation -> Problem;
    /// Asks whether the node's runtime can run build steps.
    CanBuild -> bool;
    /// Runs a build step. The node relays its events to the client `id` of the node `origin`.
    RunBuildStep { origin: NodeId, id: u64, step: Step } -> Result<BuiltStep, StepError>;
    /// Passes an event to the client with this ID. The response says whether the client is still there.
    RelayStepEvent(u64, StepEvent) -> bool;
}

/// A build step, and who asked for it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Step {
    pub space: Space,
    pub is_admin: bool,
    pub request: StepRequest,
}

/// Why a node did not finish a build step.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub enum StepError {
    /// The node has no capacity now.
    #[error("{0}")]
    Busy(String),
    /// The node cannot run the step, but another one may.
    #[error("{0}")]
    Unable(String),
    /// The step was stopped through no fault of its own.
    #[error("{0}")]
    Interrupted(String),
    /// The step would fail on any node.
    #[error("{0}")]
    Failed(String),
}

/// The disks of one node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DiskReport {
    pub node_id: NodeId,
    pub node_name: String,
    pub labels: BTreeMap<String, String>,
    /// The disk space available for new volumes and for restores, or why the node accepts none, for example because it is drained.
    pub available_bytes: Result<u64, String>,
    pub disks: Vec<DiskStatus>,
}

/// Asks for the digests of a local image. The reference is sent as plain text.
#[derive(Debug)]
pub struct ResolveLocalImage(pub String);

impl PeerRequest for ResolveLocalImage {
    const KIND: Kind = Kind::ResolveLocalImage;
    type Response = Vec<String>;
}

impl Body for ResolveLocalImage {
    fn encode(&self) -> Bytes {
        self.0.clone().into()
    }

    fn decode(bytes: Bytes) -> Result<Self, String> {
        let reference = String::from_utf8(bytes.into());
        reference.map(Self).map_err(|error| error.to_string())
    }
}
