//! Connects the `releases` crate to the node's invoker, queues and workflows.

use std::io;
use std::sync::Arc;

use actors::invoker::Request;
use background::Emitter;
use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::replacement::{Replacement, ReplacementError, StandbyInstances};
use futures_util::stream::BoxStream;
use monitor::{Monitor, count_queued_in};
use protocol::event::AwsAccount;
use protocol::invocation::{Chain, TraceContext};
use protocol::workflow::Timeline;
use protocol::{Execution, ExecutionId, Failure, FunctionId, InstanceKey, Space};
use releases::{Invocation, Response, WaitingWork, WorkCounter};
use workflows::{ErrorObject, StartOptions, TransitionError};

use crate::node::Node;

/// The operations of a workflow that its check looks at.
const OPERATIONS_MAX: usize = 1000;

/// The node, as a planned change sees it.
#[derive(Debug)]
pub struct ReleaseNode {
    pub node: Arc<dyn Node>,
    pub emitter: Arc<Emitter>,
    /// Reaches the queues of the peers. `None` only in tests that script the node.
    pub monitor: Option<Arc<Monitor>>,
}

#[boxed_async]
impl releases::Node for ReleaseNode {
    fn aws_account(&self) -> &AwsAccount {
        self.emitter.aws_account()
    }

    fn is_running(&self, key: InstanceKey) -> bool {
        let nodes = self.node.replacements();
        nodes.is_some_and(|nodes| nodes.is_running(key))
    }

    async fn start_standby(
        &self,
        replacements: Vec<Replacement>,
    ) -> Result<StandbyInstances, ReplacementError> {
        match self.node.replacements() {
            Some(nodes) => nodes.start(replacements).await,
            None => Ok(StandbyInstances::default()),
        }
    }

    async fn invoke(&self, mut invocation: Invocation) -> Result<Response, Failure> {
        let unstored = invocation.unstored.take();
        let is_one_off = (invocation.call.as_ref()).is_some_and(|call| call.one_off.is_some());
        let request = request_for(invocation);
        let completed = if let Some(unstored) = unstored {
            self.node.invoke_standby(request, unstored).await?
        } else if is_one_off {
            let reply = self.node.run_one_off(request).await?;
            return Ok(Response { reply, node: None });
        } else {
            let outcome = self.node.invoke_for_release(request).await;
            outcome.map_err(|failed| failed.failure)?
        };
        Ok(Response {
            reply: completed.reply,
            node: Some(completed.node.to_string()),
        })
    }

    async fn output(
        &self,
        space: &Space,
        id: &FunctionId,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        self.node.output(space, id, false).await.lines
    }

    async fn start_workflow(&self, invocation: Invocation) -> Result<ExecutionId, Failure> {
        let request = request_for(invocation);
        let workflows = self.emitter.workflows()?;
        Ok(workflows.start(&request, StartOptions::default()).await?.id)
    }

    async fn read_workflow(
        &self,
        space: &Space,
        id: ExecutionId,
    ) -> Result<(Execution, Timeline), Failure> {
        let view = |state: &workflows::State| {
            (state.head.to_execution(), state.timeline(0, OPERATIONS_MAX))
        };
        Ok(self.emitter.workflows()?.read(space, id, view).await?)
    }

    async fn stop_workflow(&self, space: &Space, id: ExecutionId) -> Result<(), Failure> {
        let error = ErrorObject::new("Execution.Stopped", "the execution was only a check");
        match self.emitter.workflows()?.stop(space, id, &error).await {
            Ok(_) | Err(workflows::Error::Refused(TransitionError::Ended(_))) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

#[boxed_async]
impl WorkCounter for ReleaseNode {
    async fn count(&self, space: &Space, ids: &[FunctionId]) -> WaitingWork {
        let mut work = WaitingWork::default();
        // Work moves from the store into the queues, so this order misses none that moves meanwhile.
        for id in ids {
            match self.emitter.unqueued_backlog(space, id).await {
                Ok(count) => work.add(id, count),
                Err(error) => work.uncounted = Some(error.to_string()),
            }
        }
        let (queued, unknown) = match &self.monitor {
            Some(monitor) => monitor.count_queued(space).await,
            None => (count_queued_in(self.emitter.queue(), space), Vec::new()),
        };
        for id in ids {
            work.add(id, queued.get(id).copied().unwrap_or_default());
        }
        if !unknown.is_empty() {
            work.uncounted = Some(format!(
                "these nodes did not report their queues: {}",
                unknown.join(", ")
            ));
        }
        work
    }

    async fn group_backlog(&self, space: &Space, id: &FunctionId) -> Option<usize> {
        self.emitter.group_backlog(space, id).await.ok()
    }
}

fn request_for(invocation: Invocation) -> Request {
    let content_type = invocation
        .payload
        .as_ref()
        .map_or("", |_| "application/json");
    Request {
        id: invocation.id,
        space: invocation.space,
        function_id: invocation.function_id,
        version: invocation.version,
        payload: invocation.payload.unwrap_or_default(),
        content_type: content_type.to_owned(),
        call: invocation.call.map(Arc::new),
        is_from_release: invocation.release.is_some(),
        trace: TraceContext {
            chain: (invocation.release).map(|release| Arc::new(Chain::of_release(release))),
            ..TraceContext::default()
        },
        begun: None,
        is_rate_counted: false,
        is_latest_named: false,
    }
}
