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

use crate::Control;
use crate::images::Images;
use crate::invoker::ServerWaker;
use crate::private_names::Relay;
use crate::requests::{
    ExposesSignUp, FindMissingIsolation, ReadDisks, ReadImageVolumes, ResolveLocalImage, Standby,
    StartJob,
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
        handlers
            .on(|this, StartJob(ticket)| async move { this.control.invoker.jobs().redeem(ticket).await })
            .try_on(|this, request: Standby| async move { this.control.replacements.answer(request).await })
            .on(|this, ReadDisks| async move { this.control.volumes.report().await })
            .on(|this, ExposesSignUp| async move { this.control.exposes_sign_up })
            .on(|this, request: ReadImageVolumes| async move { this.images.volumes_if_present(request).await })
            .on(|this, FindMissingIsolation| async move {
                Problem(this.images.missing_isolation().await.map(str::to_owned))
            })
            .try_on(|this, ResolveLocalImage(image)| async move {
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
