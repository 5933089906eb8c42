//! Connects the `releases` crate to the node's invoker and queues.

use std::io;
use std::sync::Arc;

use actors::invoker::Request;
use actors::replacement::Replacement;
use background::Emitter;
use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::Registry;
use futures_util::stream::BoxStream;
use monitor::{Monitor, count_queued_in};
use protocol::application::Release;
use protocol::event::AwsAccount;
use protocol::invocation::{Chain, TraceContext};
use protocol::{Failure, FunctionId, Reply, Space};
use releases::{Invocation, WaitingWork, WorkCounter};

use crate::node::Node;

/// The node, as a release sees it.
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

    async fn invoke(&self, invocation: Invocation) -> Result<Reply, Failure> {
        let content_type = invocation
            .payload
            .as_ref()
            .map_or("", |_| "application/json");
        let request = Request {
            id: invocation.id,
            space: invocation.space,
            function_id: invocation.function_id,
            version: invocation.version,
            payload: invocation.payload.unwrap_or_default(),
            content_type: content_type.to_owned(),
            call: invocation.call.map(Arc::new),
            trace: TraceContext {
                chain: Some(Arc::new(Chain::of_release(invocation.release))),
                ..TraceContext::default()
            },
            begun: None,
            is_from_release: true,
            is_rate_counted: false,
            is_latest_named: false,
        };
        if request
            .call
            .as_ref()
            .is_some_and(|call| call.one_off.is_some())
        {
            return self.node.run_one_off(request).await;
        }
        match self.node.invoke_for_release(request).await {
            Ok(completed) => Ok(completed.reply),
            Err(failed) => Err(failed.failure),
        }
    }

    async fn output(
        &self,
        space: &Space,
        id: &FunctionId,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        self.node.output(space, id, false).await.lines
    }

    async fn start_replacements(&self, release: &Release) -> Result<Vec<String>, String> {
        let Some(nodes) = self.node.replacements() else {
            return Ok(Vec::new());
        };
        let replacements = replacements_of(&self.node.registry(), release);
        Box::pin(nodes.start(replacements))
            .await
            .map_err(|error| error.to_string())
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

/// The versions of a release take over from the records in service.
fn replacements_of(registry: &Registry, release: &Release) -> Vec<Replacement> {
    let replacements = release.versions().into_iter().filter_map(|(id, version)| {
        let old = registry.in_service(&release.space, &id)?;
        let new = registry.version(&release.space, &id, version)?;
        Some(Replacement::new(Arc::clone(&new.function), old.key))
    });
    replacements.collect()
}
