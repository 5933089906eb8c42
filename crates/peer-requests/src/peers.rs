//! Sends requests to other nodes.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all, ready};
use futures_util::stream::FuturesUnordered;
use protocol::NodeId;

use crate::{Body, Kind, PeerRequest, Rejection};

/// The other nodes of the cluster; cheap to clone. Dropping the future of a request cancels it at the peer.
#[derive(Debug, Clone)]
pub struct Peers {
    transport: Arc<dyn Transport>,
    timeout: Option<Duration>,
}

/// Lists the other nodes, and carries encoded requests to them.
#[boxed_async]
pub trait Transport: Debug + Send + Sync {
    /// The nodes that gossip knows, except this one.
    fn nodes(&self) -> Vec<Node>;

    /// Passes a message to a node's [`Handlers::dispatch`](crate::Handlers::dispatch).
    ///
    /// # Errors
    /// Fails if the node rejects the message, or does not respond in time.
    async fn send(&self, node: &NodeId, message: Bytes, timeout: Duration) -> Result<Bytes, Error>;
}

/// Another node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub id: NodeId,
    pub name: String,
    pub is_alive: bool,
}

/// Why a request has no response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Gossip reports the node as dead, or does not know it. Nothing was sent.
    #[error("node {node} is down")]
    Down { node: String },
    /// No valid response came in time. The handler may have run.
    #[error("{0}")]
    Unheard(String),
    #[error("node {node} rejected the request: {rejection}")]
    Rejected { node: String, rejection: Rejection },
}

type Response<R> = Result<<R as PeerRequest>::Response, Error>;

impl Peers {
    pub fn new(transport: Arc<dyn Transport>) -> Self {
        Self {
            transport,
            timeout: None,
        }
    }

    /// Replaces the timeout of the table, where a setting or the input decides it.
    #[must_use]
    pub fn within(&self, timeout: Duration) -> Self {
        Self {
            transport: Arc::clone(&self.transport),
            timeout: Some(timeout),
        }
    }

    /// The nodes that gossip knows. A dead one is left out once a live one has its name.
    pub fn nodes(&self) -> Vec<Node> {
        let all = self.transport.nodes();
        let is_live = |name: &str| all.iter().any(|node| node.is_alive && node.name == name);
        let current = all
            .iter()
            .filter(|node| node.is_alive || !is_live(&node.name));
        current.cloned().collect()
    }

    pub fn live(&self) -> Vec<NodeId> {
        let nodes = self.transport.nodes().into_iter();
        let live = nodes.filter(|node| node.is_alive);
        live.map(|node| node.id).collect()
    }

    /// The name of a node for messages, or its ID if gossip does not know it.
    pub fn name_of(&self, id: &NodeId) -> String {
        let mut nodes = self.transport.nodes().into_iter();
        let node = nodes.find(|node| node.id == *id);
        node.map_or_else(|| id.to_string(), |node| node.name)
    }

    /// Asks one node, even if gossip reports it as dead.
    pub fn ask<R: PeerRequest>(
        &self,
        node: &NodeId,
        request: &R,
    ) -> BoxFuture<'static, Response<R>> {
        self.send(node, R::KIND, request.to_message())
    }

    /// Asks several nodes concurrently, and yields their results as they arrive.
    pub fn ask_each<R: PeerRequest>(
        &self,
        nodes: impl IntoIterator<Item = NodeId>,
        request: &R,
    ) -> FuturesUnordered<BoxFuture<'static, (NodeId, Response<R>)>> {
        let message = request.to_message();
        let calls = nodes.into_iter().map(|node| {
            let call = self.send::<R::Response>(&node, R::KIND, message.clone());
            call.map(move |response| (node, response)).boxed()
        });
        calls.collect()
    }

    /// Asks the live nodes concurrently. Returns a result for each of [`Peers::nodes`], which is [`Error::Down`] for a dead one.
    pub fn ask_all<R: PeerRequest>(
        &self,
        request: &R,
    ) -> BoxFuture<'static, Vec<(Node, Response<R>)>> {
        let message = request.to_message();
        let calls = self.nodes().into_iter().map(|node| {
            let call = if node.is_alive {
                self.send::<R::Response>(&node.id, R::KIND, message.clone())
            } else {
                let node = node.name.clone();
                ready(Err(Error::Down { node })).boxed()
            };
            call.map(move |response| (node, response)).boxed()
        });
        join_all(Vec::from_iter(calls)).boxed()
    }

    fn send<T: Body>(
        &self,
        node: &NodeId,
        kind: Kind,
        message: Bytes,
    ) -> BoxFuture<'static, Result<T, Error>> {
        let peers = self.clone();
        let node = node.clone();
        Box::pin(async move {
            if message.len() > kind.bytes_max() {
                return Err(Error::Rejected {
                    node: peers.name_of(&node),
                    rejection: Rejection::TooLarge,
                });
            }
            let timeout = peers.timeout.unwrap_or_else(|| kind.timeout());
            let response = peers.transport.send(&node, message, timeout).await?;
            T::decode(response).map_err(|why| {
                let name = peers.name_of(&node);
                Error::Unheard(format!("invalid response from peer {name}: {why}"))
            })
        })
    }
}
