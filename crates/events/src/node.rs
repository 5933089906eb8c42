//! The interface between event processing and its node.

use std::fmt;
use std::sync::Arc;

use actors::invoker::{Completed, Failed, Request};
use async_trait::async_trait;
use catalog::{Quotas, Registry};
use protocol::{Component, Effect, ErrorCode, Failure};

/// The node as event processing uses it: [`actors::Control`] in a running node, a scripted one in tests.
#[async_trait]
pub trait Node: Send + Sync + fmt::Debug + 'static {
    /// The functions and subscriptions that this node has loaded. Runs for every event, so it must be cheap.
    fn registry(&self) -> Arc<Registry>;

    /// Runs a function once and waits for its response, or for the head of a streamed one. Dropping the future, or the stream,
    /// cancels the invocation.
    ///
    /// # Errors
    /// [`Failed`], with the code for the caller.
    async fn invoke(&self, request: Request) -> Result<Completed, Box<Failed>>;

    /// The quotas; without them there are no limits.
    fn quotas(&self) -> Option<&Quotas>;
}

#[async_trait]
impl Node for actors::Control {
    fn registry(&self) -> Arc<Registry> {
        self.registry.get()
    }

    async fn invoke(&self, request: Request) -> Result<Completed, Box<Failed>> {
        let meter = self.calls.of(&request.space, &request.function_id);
        let (id, version) = (request.id.clone(), request.version);
        let outcome = self.invoker.invoke(request).await;
        if let Some(meter) = meter {
            meter.record(id, version, &outcome);
        }
        outcome
    }

    fn quotas(&self) -> Option<&Quotas> {
        self.quotas.as_ref()
    }
}

/// Returns the registry of a node.
///
/// # Errors
/// When it has not loaded them yet.
pub(crate) fn loaded(node: &dyn Node) -> Result<Arc<Registry>, Failure> {
    let registry = node.registry();
    match registry.is_loaded {
        true => Ok(registry),
        false => Err(Failure::new(
            ErrorCode::StoreUnavailable,
            Component::Store,
            Effect::Refused,
            "this node has not loaded the subscriptions yet: neither the store nor a snapshot was read",
        )),
    }
}
