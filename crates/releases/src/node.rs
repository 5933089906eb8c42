//! What a planned change needs from the node that applies it.

use std::sync::Arc;
use std::{fmt, io};

use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::replacement::{Replacement, ReplacementError, StandbyInstances};
use futures_util::stream::BoxStream;
use protocol::application::ReleaseId;
use protocol::event::AwsAccount;
use protocol::invocation::Call;
use protocol::workflow::Timeline;
use protocol::{
    Execution, ExecutionId, Failure, Function, FunctionId, InstanceKey, InvocationId, NodeId,
    Reply, Space, Version,
};

/// Reaches the instances and queues of the whole cluster.
#[boxed_async]
pub trait Node: fmt::Debug + Send + Sync + 'static {
    /// The account that events in AWS's formats name.
    fn aws_account(&self) -> &AwsAccount;

    /// Whether some node has an instance of a record, as far as gossip says.
    fn is_running(&self, key: InstanceKey) -> bool;

    /// Starts the instances that take over from those in service, and waits until they are ready.
    async fn start_standby(
        &self,
        replacements: Vec<Replacement>,
    ) -> Result<StandbyInstances, ReplacementError>;

    /// Runs a release command or a check once. A call with `one_off` gets an instance of its own.
    async fn invoke(&self, invocation: Invocation) -> Result<Response, Failure>;

    /// The recent output of a function's instances, one JSON object a line.
    async fn output(&self, space: &Space, id: &FunctionId)
    -> BoxStream<'static, io::Result<Bytes>>;

    /// Starts an execution of a durable function.
    async fn start_workflow(&self, invocation: Invocation) -> Result<ExecutionId, Failure>;

    /// Reads the state and the first operations of a workflow.
    async fn read_workflow(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<(Execution, Timeline), Failure>;

    /// Stops a workflow, unless it has finished.
    async fn stop_workflow(&self, space: &Space, id: ExecutionId) -> Result<(), Failure>;
}

/// A release command, or the call of a check.
#[derive(Debug, Clone)]
pub struct Invocation {
    pub id: InvocationId,
    /// The release that calls one of its own versions. Its calls bypass rate and concurrency limits.
    pub release: Option<ReleaseId>,
    pub space: Space,
    pub function_id: FunctionId,
    pub version: Option<Version>,
    /// The record to call in place of the stored one.
    pub unstored: Option<UnstoredRecord>,
    /// The payload as JSON, if there is one.
    pub payload: Option<Bytes>,
    /// How to call the function, if not as `POST /invoke` does.
    pub call: Option<Call>,
}

/// A record that is checked before it is stored.
#[derive(Debug, Clone)]
pub struct UnstoredRecord {
    pub function: Arc<Function>,
    /// The node that has its standby instance; `None` for a remote function.
    pub node: Option<NodeId>,
}

/// The reply to an [`Invocation`].
#[derive(Debug, Default)]
pub struct Response {
    pub reply: Reply,
    /// The name of the node that ran the call, if it is known.
    pub node: Option<String>,
}

impl Invocation {
    /// Creates a call without a payload.
    pub(crate) fn new(release: Option<ReleaseId>, function: &Function) -> Self {
        Self {
            id: InvocationId::random(),
            release,
            space: function.space.clone(),
            function_id: function.function_id.clone(),
            version: function.version,
            unstored: None,
            payload: None,
            call: None,
        }
    }
}
