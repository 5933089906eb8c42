//! A node and an emitter for the tests of this crate.

use std::sync::Arc;
use std::time::Duration;

use actors::invoker::{CompletedInvocation, FailedInvocation, Request};
use actors::results::ResultLog;
use boxed_async::boxed_async;
use catalog::{Quotas, Registry};
use config::Settings;
use parking_lot::Mutex;
use protocol::invocation::{Body, StartKind};
use protocol::{Failure, Phases, Reply};
use queue::MemoryQueue;
use queue::backend::memory;
use store::Store;
pub(crate) use support::testing::until;

use crate::testing::Posts;
use crate::{Destinations, Emitter, Executions, Node};

/// A node with a given registry, whose functions respond with the payload.
#[derive(Debug, Default)]
pub(crate) struct TestNode {
    pub(crate) registry: Mutex<Arc<Registry>>,
    /// The requests to its functions.
    pub(crate) requests: Mutex<Vec<Request>>,
    /// A stack of failures for the next requests.
    pub(crate) failures: Mutex<Vec<Failure>>,
    pub(crate) results: ResultLog,
}

#[boxed_async]
impl Node for TestNode {
    fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.registry.lock())
    }

    async fn invoke(&self, request: Request) -> Result<CompletedInvocation, Box<FailedInvocation>> {
        let body = Body::Whole(request.payload.clone());
        self.requests.lock().push(request);
        if let Some(failure) = self.failures.lock().pop() {
            return Err(Box::new(crate::node::failed_before_call(failure)));
        }
        Ok(CompletedInvocation {
            reply: Reply {
                status: 200,
                content_type: Some("application/json".to_owned()),
                body,
                ..Reply::default()
            },
            node: "n1".into(),
            start: StartKind::Warm,
            is_forwarded: false,
            phases: Phases::default(),
            rate_limit_status: None,
        })
    }

    fn results(&self) -> Option<&ResultLog> {
        Some(&self.results)
    }

    fn quotas(&self) -> Option<&Quotas> {
        None
    }
}

/// An emitter with queues in memory, from which nothing delivers.
pub(crate) fn emitter(store: Arc<dyn Store>, functions: Arc<TestNode>) -> Arc<Emitter> {
    let mut settings = Settings::default();
    settings.executions.grouped_bytes_max.0 = 2 << 20;
    let limits = memory::Limits {
        len_max: 100,
        bytes_max: 64 << 20,
        function_share: 1.0,
        space_share: 1.0,
        lease_timeout: Duration::from_hours(24),
    };
    emitter_with(store, functions, settings, limits)
}

/// Like [`emitter`], with these settings and limits of its queues.
pub(crate) fn emitter_with(
    store: Arc<dyn Store>,
    node: Arc<dyn Node>,
    settings: Settings,
    limits: memory::Limits,
) -> Arc<Emitter> {
    let new_queue = || Arc::new(MemoryQueue::new(limits, memory::Meters::none()));
    let destinations = Destinations {
        settings: settings.destinations,
        post: Arc::new(Posts::default()),
        messages: Arc::new(Posts::default()),
    };
    let executions = Executions::new(store, settings.executions, "n1".into());
    let emitter = Emitter::new(node, executions, new_queue(), new_queue(), destinations);
    Arc::new(emitter)
}
