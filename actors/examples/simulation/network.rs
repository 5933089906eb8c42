//! The simulated network for calls between nodes: it loses nothing, and delays each request and each response.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use cluster::peer::Error;
use cluster::{Peer, PeerClient, PeerHandler};
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use protocol::api::NodeScaling;
use protocol::invocation::Body;
use protocol::peer::{InvokeHead, ReplyHead};
use protocol::{Deadline, FunctionId, Space};
use tokio::time::{Instant, sleep, timeout_at};

/// The one-way latency, which is the resolution of tokio's timers.
const LATENCY: Duration = Duration::from_millis(1);

/// The peer client that all nodes share.
#[derive(Debug, Default)]
pub(crate) struct Network {
    nodes: Mutex<HashMap<SocketAddr, Arc<dyn PeerHandler>>>,
}

impl Network {
    pub(crate) fn connect(&self, address: SocketAddr, node: Arc<dyn PeerHandler>) {
        self.nodes.lock().insert(address, node);
    }

    /// Refuses all further calls to a node.
    pub(crate) fn disconnect(&self, address: SocketAddr) {
        self.nodes.lock().remove(&address);
    }

    fn node(&self, peer: &Peer) -> Result<Arc<dyn PeerHandler>, Error> {
        let node = self.nodes.lock().get(&peer.address).cloned();
        node.ok_or_else(|| Error::Refused {
            peer: peer.name.clone(),
            why: format!("nothing listens at {}", peer.address),
        })
    }
}

/// Runs a peer's handler between the delays of request and response.
async fn round_trip<T>(
    peer: &Peer,
    deadline: Deadline,
    handler: impl Future<Output = T>,
) -> Result<T, Error> {
    let call = async {
        sleep(LATENCY).await;
        let response = handler.await;
        sleep(LATENCY).await;
        response
    };
    let response = timeout_at(Instant::from_std(deadline.instant()), call).await;
    response.map_err(|_| Error::Deadline {
        peer: peer.name.clone(),
    })
}

#[boxed_async]
impl PeerClient for Network {
    async fn invoke(
        &self,
        peer: &Peer,
        head: InvokeHead,
        payload: Bytes,
        deadline: Deadline,
    ) -> Result<(ReplyHead, Body), Error> {
        let node = self.node(peer)?;
        round_trip(peer, deadline, node.invoke(head, payload)).await
    }

    async fn probe(&self, peer: &Peer, timeout: Duration) -> Result<(), Error> {
        self.node(peer)?;
        let deadline = Deadline::at((Instant::now() + timeout).into_std());
        round_trip(peer, deadline, async {}).await
    }

    async fn resolve_image(
        &self,
        peer: &Peer,
        image: &str,
        deadline: Deadline,
    ) -> Result<Option<String>, Error> {
        let node = self.node(peer)?;
        round_trip(peer, deadline, node.resolve_image(image)).await
    }

    async fn scaling(
        &self,
        peer: &Peer,
        space: &Space,
        function_id: &FunctionId,
        deadline: Deadline,
    ) -> Result<NodeScaling, Error> {
        let node = self.node(peer)?;
        round_trip(peer, deadline, async { node.scaling(space, function_id) }).await
    }

    async fn query(&self, peer: &Peer, query: Bytes, deadline: Deadline) -> Result<Bytes, Error> {
        let node = self.node(peer)?;
        let answer = round_trip(peer, deadline, node.query(query)).await?;
        answer.map_err(|rejection| Error::Failed {
            peer: peer.name.clone(),
            why: rejection.to_string(),
        })
    }

    async fn logs(
        &self,
        peer: &Peer,
        space: &Space,
        function_id: &FunctionId,
        follow: bool,
    ) -> Result<BoxStream<'static, std::io::Result<Bytes>>, Error> {
        let node = self.node(peer)?;
        Ok(node.logs(space, function_id, follow).await)
    }
}
