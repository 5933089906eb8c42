//! Handles requests from peers.

use std::sync::Arc;

use boxed_async::boxed_async;
use bytes::Bytes;
use cluster::PeerHandler;
use cluster::peer::relay::{RelayRejection, Request, WorkerConnection};
use futures_util::stream::BoxStream;
use protocol::api::NodeScaling;
use protocol::invocation::Body;
use protocol::peer::{InvokeHead, ReplyHead};
use protocol::{FunctionId, Space};

use crate::images::Images;
use crate::invoker::{Invoker, ServerWaker};
use crate::output::ClusterOutput;
use crate::private_names::Relay;
use crate::queries::PeerQueries;
use crate::scaling_report::ScalingReports;

/// Dispatches each peer request to the responsible service.
#[derive(Debug)]
pub struct Serving {
    relay: Arc<Relay>,
    /// The relay has only a weak reference to it.
    _waker: Arc<ServerWaker>,
    invoker: Invoker,
    images: Images,
    output: ClusterOutput,
    scaling: ScalingReports,
    queries: PeerQueries,
}

impl Serving {
    pub(crate) fn new(
        relay: Arc<Relay>,
        invoker: Invoker,
        images: Images,
        output: ClusterOutput,
        scaling: ScalingReports,
        queries: PeerQueries,
    ) -> Self {
        let waker = Arc::new(ServerWaker(invoker.clone()));
        relay.waker.get_or_init(|| Arc::downgrade(&waker));
        Self {
            relay,
            _waker: waker,
            invoker,
            images,
            output,
            scaling,
            queries,
        }
    }
}

#[boxed_async]
impl PeerHandler for Serving {
    async fn invoke(&self, head: InvokeHead, payload: Bytes) -> (ReplyHead, Body) {
        self.invoker.serve(head, payload).await
    }

    async fn resolve_image(&self, image: &str) -> Option<String> {
        self.images.resolve_here(image).await
    }

    async fn connect_worker(&self, request: &Request) -> Result<WorkerConnection, RelayRejection> {
        self.relay.connect_for_peer(request).await
    }

    fn scaling(&self, space: &Space, function_id: &FunctionId) -> NodeScaling {
        self.scaling.read_here(space, function_id)
    }

    async fn query(&self, query: Bytes) -> Option<Bytes> {
        if let Some(answer) = self.invoker.jobs().answer_start_query(&query).await {
            return Some(answer);
        }
        if let Some(answer) = self.images.answer_isolation(&query).await {
            return Some(answer);
        }
        match self.images.answer(&query).await {
            Some(answer) => Some(answer),
            None => self.queries.answer(query).await,
        }
    }

    async fn logs(
        &self,
        space: &Space,
        function_id: &FunctionId,
        follow: bool,
    ) -> BoxStream<'static, std::io::Result<Bytes>> {
        self.output.restore(space, function_id).await;
        self.output.read_here(space, function_id, follow)
    }
}
