//! What a release needs from the node that runs it.

use std::{fmt, io};

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use protocol::application::{Release, ReleaseId};
use protocol::event::AwsAccount;
use protocol::invocation::Call;
use protocol::{Failure, Function, FunctionId, InvocationId, Reply, Space, Version};

/// Reaches the instances and queues of the whole cluster.
#[boxed_async]
pub trait Node: fmt::Debug + Send + Sync + 'static {
    /// The account that events in AWS's formats name.
    fn aws_account(&self) -> &AwsAccount;

    /// Runs a release command or a check once, on any node. A call with `one_off` gets an instance of its own.
    async fn invoke(&self, invocation: Invocation) -> Result<Reply, Failure>;

    /// The recent output of a function's instances, one JSON object a line.
    async fn output(&self, space: &Space, id: &FunctionId)
    -> BoxStream<'static, io::Result<Bytes>>;

    /// Starts instances of a release's versions beside those in service. Returns notes for the user, or why a version is
    /// not ready.
    async fn start_replacements(&self, release: &Release) -> Result<Vec<String>, String>;
}

/// A release's call of one of its own versions.
#[derive(Debug, Clone)]
pub struct Invocation {
    pub id: InvocationId,
    pub release: ReleaseId,
    pub space: Space,
    pub function_id: FunctionId,
    pub version: Option<Version>,
    /// The payload as JSON, if there is one.
    pub payload: Option<Bytes>,
    /// How to call the function, if not as `POST /invoke` does.
    pub call: Option<Call>,
}

impl Invocation {
    /// Creates a call without a payload.
    pub(crate) fn new(release: ReleaseId, function: &Function) -> Self {
        Self {
            id: InvocationId::random(),
            release,
            space: function.space.clone(),
            function_id: function.function_id.clone(),
            version: function.version,
            payload: None,
            call: None,
        }
    }
}
