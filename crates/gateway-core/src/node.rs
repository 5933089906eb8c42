//! The gateway's interface to the rest of the node.

use std::sync::Arc;

use actors::builds::Builds;
use actors::control::SignUpExposure;
use actors::invoker::{CompletedInvocation, Request};
use actors::output::Output;
use actors::replacement::Replacements;
use actors::restart::NodeRestart;
use actors::view::Readiness;
use boxed_async::boxed_async;
use catalog::{Backup, Catalog};
use protocol::{Component, Effect, ErrorCode, Failure, FunctionId, Reply, Space, api};
use releases::UnstoredRecord;

/// What the gateway needs in addition to [`background::Node`]. Implemented by [`actors::Control`], and by a scripted
/// node in tests.
#[boxed_async]
pub trait Node: background::Node {
    /// The `--name` of the node.
    fn name(&self) -> &Arc<str>;

    /// Reads and changes records.
    fn catalog(&self) -> &Catalog;

    /// Exports and imports the whole configuration.
    fn backup(&self) -> &Backup;

    /// The output of a function, one JSON object a line. With `follow`, the stream continues until it is dropped.
    async fn output(&self, space: &Space, id: &FunctionId, follow: bool) -> Output;

    /// How each node scales a function.
    async fn scaling(&self, space: &Space, id: &FunctionId) -> Vec<api::NodeScaling>;

    /// Whether a load balancer should send requests here. Runs for every response, so it must be cheap.
    fn readiness(&self) -> Readiness;

    /// The cluster as this node sees it.
    fn cluster(&self) -> api::Cluster;

    /// The nodes that allow sign-up on a non-loopback address.
    async fn sign_up_exposure(&self) -> SignUpExposure;

    /// The node's actors.
    async fn actors(&self) -> api::Actors;

    /// The route that a call of a function would take now, and why; `None` when it is not registered.
    fn route(&self, space: &Space, id: &FunctionId) -> Option<api::Route>;

    /// Kills an actor, for fault tests; false when there is none of that name.
    fn kill_actor(&self, name: &str) -> bool;

    /// Connects users to private ports; `None` if this node runs no instances.
    fn tunnels(&self) -> Option<&actors::Tunnels> {
        None
    }

    /// Runs build steps; `None` if this node runs no instances.
    fn builds(&self) -> Option<&Arc<Builds>> {
        None
    }

    /// Starts the instances of planned changes; `None` if this node runs no instances.
    fn replacements(&self) -> Option<&Replacements> {
        None
    }

    /// Replaces the instances of a function on every node. The default implementation has no nodes.
    async fn restart(&self, _space: &Space, _id: &FunctionId) -> Vec<NodeRestart> {
        Vec::new()
    }

    /// Starts an instance on any node, to run a command or look for a program. The default implementation always fails.
    ///
    /// # Errors
    /// Fails if no node has capacity, or the program is missing.
    async fn run_one_off(&self, _request: Request) -> Result<Reply, Failure> {
        Err(Failure::new(
            ErrorCode::Internal,
            Component::Gateway,
            Effect::Refused,
            "this node starts no one-off instances",
        ))
    }

    /// Calls a record that is not stored yet. A node that runs no instances makes an ordinary call.
    ///
    /// # Errors
    /// Fails if the call fails.
    async fn invoke_standby(
        &self,
        request: Request,
        _record: UnstoredRecord,
    ) -> Result<CompletedInvocation, Failure> {
        self.invoke(request).await.map_err(|failed| failed.failure)
    }
}

#[boxed_async]
impl Node for actors::Control {
    fn name(&self) -> &Arc<str> {
        &self.node_name
    }

    fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    fn backup(&self) -> &Backup {
        &self.backup
    }

    async fn output(&self, space: &Space, id: &FunctionId, follow: bool) -> Output {
        self.output.read(space, id, follow).await
    }

    async fn scaling(&self, space: &Space, id: &FunctionId) -> Vec<api::NodeScaling> {
        self.scaling.read(space, id).await
    }

    fn readiness(&self) -> Readiness {
        self.view.readiness()
    }

    fn cluster(&self) -> api::Cluster {
        self.view.cluster()
    }

    async fn sign_up_exposure(&self) -> SignUpExposure {
        Self::sign_up_exposure(self).await
    }

    async fn actors(&self) -> api::Actors {
        self.view.actors().await
    }

    fn route(&self, space: &Space, id: &FunctionId) -> Option<api::Route> {
        self.view.route(space, id)
    }

    fn kill_actor(&self, name: &str) -> bool {
        self.view.kill_actor(name)
    }

    fn tunnels(&self) -> Option<&actors::Tunnels> {
        Some(&self.tunnels)
    }

    fn builds(&self) -> Option<&Arc<Builds>> {
        Some(&self.builds)
    }

    fn replacements(&self) -> Option<&Replacements> {
        Some(&self.replacements)
    }

    async fn restart(&self, space: &Space, id: &FunctionId) -> Vec<NodeRestart> {
        self.restarts.restart(space, id).await
    }

    async fn run_one_off(&self, request: Request) -> Result<Reply, Failure> {
        self.invoker.run_one_off(request).await
    }

    async fn invoke_standby(
        &self,
        request: Request,
        record: UnstoredRecord,
    ) -> Result<CompletedInvocation, Failure> {
        let node = record.node.as_ref();
        self.invoker
            .invoke_standby(request, &record.function, node)
            .await
    }
}
