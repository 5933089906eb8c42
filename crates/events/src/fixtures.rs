//! A node for the tests of this crate.

use std::sync::Arc;
use std::time::Duration;

use actors::invoker::{Completed, Failed, Request};
use async_trait::async_trait;
use catalog::{Quotas, Registry};
use parking_lot::Mutex;
use protocol::invocation::{Body, StartKind};
use protocol::{Phases, Reply};
use tokio::time::Instant;

use crate::Node;

/// How long a test waits before it fails, on a paused clock.
const BOUND: Duration = Duration::from_secs(30);

/// A node with a given registry, whose functions respond with the payload.
#[derive(Debug, Default)]
pub(crate) struct TestNode {
    pub(crate) registry: Mutex<Arc<Registry>>,
    /// The requests to its functions.
    pub(crate) requests: Mutex<Vec<Request>>,
}

#[async_trait]
impl Node for TestNode {
    fn registry(&self) -> Arc<Registry> {
        Arc::clone(&self.registry.lock())
    }

    async fn invoke(&self, request: Request) -> Result<Completed, Box<Failed>> {
        let body = Body::Whole(request.payload.clone());
        self.requests.lock().push(request);
        Ok(Completed {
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

    fn quotas(&self) -> Option<&Quotas> {
        None
    }
}

/// Waits until a condition holds, and fails when that takes too long.
pub(crate) async fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let bound = Instant::now() + BOUND;
    while !condition() {
        assert!(Instant::now() < bound, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}
