//! Handles requests from peers.

use std::sync::Arc;

use boxed_async::boxed_async;
use bytes::Bytes;
use catalog::Capabilities;
use cluster::PeerHandler;
use cluster::peer::relay::{RelayRejection, Request, WorkerConnection};
use futures_util::stream::BoxStream;
use peer_requests::{Problem, Rejection};
use protocol::api::NodeScaling;
use protocol::invocation::Body;
use protocol::peer::{InvokeHead, ReplyHead};
use protocol::{FunctionId, Space};

use crate::control::Control;
use crate::images::Images;
use crate::invoker::ServerWaker;
use crate::private_names::Relay;
use crate::requests::{
    ExposesSignUp, FindMissingIsolation, ReadDisks, ReadImageVolumes, ResolveLocalImage,
    RestartFunction, Standby, StartJob, WithdrawCall,
};

/// Dispatches each peer request to the responsible service.
#[derive(Debug)]
pub struct Serving {
    relay: Arc<Relay>,
    /// The relay has only a weak reference to it.
    _waker: Arc<ServerWaker>,
    images: Images,
    control: Control,
}

impl Serving {
    pub(crate) fn new(relay: Arc<Relay>, images: Images, control: Control) -> Arc<Self> {
        let waker = Arc::new(ServerWaker(control.invoker.clone()));
        relay.waker.get_or_init(|| Arc::downgrade(&waker));
        let serving = Arc::new(Self {
            relay,
            _waker: waker,
            images,
            control,
        });
        serving.add_handlers();
        serving
    }

    fn add_handlers(self: &Arc<Self>) {
        let handlers = self.control.handlers.of(self);
        handlers.on(|this, WithdrawCall(id)| async move { this.control.invoker.withdraw(&id) });
        handlers.on(|this, StartJob(ticket)| async move {
            this.control.invoker.jobs().redeem(ticket).await
        });
        handlers.try_on(|this, request: Standby| async move {
            this.control.replacements.answer(request).await
        });
        handlers.try_on(|this, RestartFunction(request)| async move {
            this.control.restarts.ask_executor(request).await
        });
        handlers.on(|this, ReadDisks| async move { this.control.volumes.report().await });
        handlers.on(|this, ExposesSignUp| async move { this.control.exposes_sign_up });
        handlers.on(|this, request: ReadImageVolumes| async move {
            this.images.volumes_if_present(request).await
        });
        handlers.on(|this, FindMissingIsolation| async move {
            Problem(
                this.images
                    .missing_isolation_here()
                    .await
                    .map(str::to_owned),
            )
        });
        handlers.try_on(|this, ResolveLocalImage(image)| async move {
            let digests = this.images.resolve_local_image(&image).await;
            digests.map_err(|failure| failure.message)
        });
    }
}

#[boxed_async]
impl PeerHandler for Serving {
    async fn invoke(&self, head: InvokeHead, payload: Bytes) -> (ReplyHead, Body) {
        self.control.invoker.serve(head, payload).await
    }

    async fn resolve_image(&self, image: &str) -> Option<String> {
        self.images.resolve_here(image).await
    }

    async fn connect_worker(&self, request: &Request) -> Result<WorkerConnection, RelayRejection> {
        self.relay.connect_for_peer(request).await
    }

    fn scaling(&self, space: &Space, function_id: &FunctionId) -> NodeScaling {
        self.control.scaling.read_here(space, function_id)
    }

    async fn query(&self, query: Bytes) -> Result<Bytes, Rejection> {
        self.control.handlers.dispatch(query).await
    }

    async fn logs(
        &self,
        space: &Space,
        function_id: &FunctionId,
        follow: bool,
    ) -> BoxStream<'static, std::io::Result<Bytes>> {
        self.control.output.restore(space, function_id).await;
        self.control.output.read_here(space, function_id, follow)
    }
}

#[cfg(test)]
mod tests {
    use catalog::Capabilities;
    use cluster::membership::scripted::member;

    use crate::fixtures::TestNode;

    /// A node whose live peer `n2` runs containers, and whose peer `n3` is dead.
    async fn node_with_peers() -> TestNode {
        let node = TestNode::start().await;
        let mut live = member("n2", &[]);
        live.state.has_engine = true;
        let mut dead = member("n3", &[]);
        dead.is_alive = false;
        node.peers.script(&live.id, []);
        node.set_members([live, dead]).await;
        node
    }

    #[tokio::test(start_paused = true)]
    async fn unheard_node_does_not_count_as_isolated() {
        let node = node_with_peers().await;
        let images = &node.running.serving.images;
        // The peer rejects the request, like a node of version 0.2.
        assert_eq!(images.missing_isolation().await, None);
        node.peers.answer_queries("");
        assert_eq!(images.missing_isolation().await, None);
        node.peers.answer_queries("the firewall");
        assert_eq!(
            images.missing_isolation().await.unwrap(),
            "node n2 lacks the firewall"
        );
        node.peers.hang_queries();
        let gap = images.missing_isolation().await.unwrap();
        assert!(gap.starts_with("node n2 did not confirm"), "{gap}");
    }

    #[tokio::test(start_paused = true)]
    async fn node_that_has_just_died_counts_in_checks_if_it_still_responds() {
        let node = node_with_peers().await;
        let mut paused = member("n2", &[]);
        paused.is_alive = false;
        node.set_members([paused]).await;
        let images = &node.running.serving.images;

        node.peers.answer_queries("the firewall");
        let gap = images.missing_isolation().await;
        assert_eq!(gap.unwrap(), "node n2 lacks the firewall");
        node.peers.answer_queries(
            r#"{"node_id":"n2","node_name":"n2","labels":{},"available_bytes":{"Ok":1},"disks":[]}"#,
        );
        assert_eq!(images.volume_nodes().await.len(), 2);

        node.peers.hang_queries();
        assert_eq!(images.volume_nodes().await.len(), 1);
        assert_eq!(images.missing_isolation().await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn live_node_that_does_not_report_its_disks_is_named() {
        let node = node_with_peers().await;
        node.peers.hang_queries();
        let reports = node.running.serving.images.volume_nodes().await;
        let names = reports
            .into_iter()
            .map(|report| report.map(|node| node.name));
        assert_eq!(
            Vec::from_iter(names),
            [Ok("n1".to_owned()), Err("n2".to_owned())]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn failed_image_lookup_names_the_unheard_node() {
        let node = TestNode::start().await;
        let mut unreachable = member("n2", &[]);
        unreachable.state.has_engine = true;
        node.set_members([unreachable]).await;
        let failure = node
            .running
            .serving
            .images
            .resolve_image("app")
            .await
            .unwrap_err();
        assert!(failure.message.ends_with("may have it: n2"), "{failure}");
    }
}
