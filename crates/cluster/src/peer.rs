//! Calls between nodes, over mutual TLS with certificates pinned by the gossiped fingerprint. Small invocations that
//! overlap share one connection (`link.rs`). Everything else is an HTTP/1.1 request (`frame.rs`).

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use peer_requests::Rejection;
use protocol::api::NodeScaling;
use protocol::invocation::Body;
use protocol::peer::{InvokeHead, ReplyHead};
use protocol::{Component, Deadline, Effect, ErrorCode, Failure, FunctionId, NodeId, Space};

pub mod client;
mod frame;
mod keepalive;
pub mod link;
pub mod relay;
pub(crate) mod requests;
#[cfg(any(test, feature = "test-util"))]
pub mod scripted;
pub mod server;
mod tls;

/// The name in every node's certificate. It is not verified: certificates are identified by their fingerprints.
pub(crate) const TLS_NAME: &str = "hearth-peer";

/// How to reach a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// The node's persistent ID.
    pub id: NodeId,
    /// The node's name, for messages.
    pub name: String,
    /// The address of its peer listener.
    pub address: SocketAddr,
    /// The SHA-256 of its certificate.
    pub fingerprint: Fingerprint,
}

/// The SHA-256 of a certificate in DER.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint(pub [u8; 32]);

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// Calls peers. Dropping a call's future cancels it at the peer.
#[boxed_async]
pub trait PeerClient: Send + Sync + fmt::Debug + 'static {
    /// Forwards an invocation. A streamed body continues after the future has resolved; dropping it cancels the run at the peer.
    ///
    /// # Errors
    /// [`Error`] when no response came. A response that reports a failed invocation is `Ok`.
    async fn invoke(
        &self,
        peer: &Peer,
        head: InvokeHead,
        payload: Bytes,
        deadline: Deadline,
    ) -> Result<(ReplyHead, Body), Error>;

    /// Checks that the peer responds, on a separate connection.
    ///
    /// # Errors
    /// When no response came within `timeout`.
    async fn probe(&self, peer: &Peer, timeout: Duration) -> Result<(), Error>;

    /// Opens a dedicated connection to a worker on the peer.
    ///
    /// # Errors
    /// Fails if the peer is unreachable or rejects the request.
    async fn relay(
        &self,
        _peer: &Peer,
        _request: &relay::Request,
    ) -> Result<relay::Upstream, relay::RelayRejection> {
        Err(relay::RelayRejection::NotReady)
    }

    /// Closes all connections to the peer, which interrupts the calls in flight.
    fn disconnect(&self, _peer: &Peer) {}

    /// Asks the peer for the digest that its engine has for an image reference; `None` if it lacks the image.
    ///
    /// # Errors
    /// When no response came.
    async fn resolve_image(
        &self,
        peer: &Peer,
        image: &str,
        deadline: Deadline,
    ) -> Result<Option<String>, Error>;

    /// Asks the peer how it scales a function.
    ///
    /// # Errors
    /// When no response came, or the peer's version does not know the request.
    async fn scaling(
        &self,
        peer: &Peer,
        space: &Space,
        function_id: &FunctionId,
        deadline: Deadline,
    ) -> Result<NodeScaling, Error>;

    /// Sends an encoded request. Callers use [`peers`](crate::peers), which encodes it.
    ///
    /// # Errors
    /// When no response came, or the peer rejected the request.
    async fn query(&self, peer: &Peer, query: Bytes, deadline: Deadline) -> Result<Bytes, Error>;

    /// Reads the output of a function's instances on the peer, one JSON object per line; with `follow` until dropped.
    ///
    /// # Errors
    /// When no response came.
    async fn logs(
        &self,
        peer: &Peer,
        space: &Space,
        function_id: &FunctionId,
        follow: bool,
    ) -> Result<BoxStream<'static, std::io::Result<Bytes>>, Error>;
}

/// Handles the calls of peers. When a caller cancels its call, the future is dropped.
#[boxed_async]
pub trait PeerHandler: Send + Sync + fmt::Debug + 'static {
    /// Runs a forwarded invocation, or refuses it. A streamed body is dropped when the caller disconnects.
    async fn invoke(&self, head: InvokeHead, payload: Bytes) -> (ReplyHead, Body);

    /// Returns the digest that this node's engine has for an image reference.
    async fn resolve_image(&self, image: &str) -> Option<String>;

    /// Connects to a worker on this node, for a connection that a peer relays.
    ///
    /// # Errors
    /// When no instance accepts it now.
    async fn connect_worker(
        &self,
        _request: &relay::Request,
    ) -> Result<relay::WorkerConnection, relay::RelayRejection> {
        Err(relay::RelayRejection::NotReady)
    }

    /// Reports how this node scales a function.
    fn scaling(&self, space: &Space, function_id: &FunctionId) -> NodeScaling;

    /// Handles an encoded request.
    ///
    /// # Errors
    /// Fails if the request is unknown or invalid, or its handler fails.
    async fn query(&self, query: Bytes) -> Result<Bytes, Rejection>;

    /// Returns the output of a function's instances on this node.
    async fn logs(
        &self,
        space: &Space,
        function_id: &FunctionId,
        follow: bool,
    ) -> BoxStream<'static, std::io::Result<Bytes>>;
}

/// Why a call to a peer got no valid response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The peer could not be reached. Nothing ran.
    #[error("peer {peer} could not be reached: {why}")]
    Refused {
        /// The peer's name.
        peer: String,
        /// The operation and its error.
        why: String,
    },
    /// The peer responded with a status of 4xx. Nothing ran.
    #[error("peer {peer} rejected the request with status {status}: {why}")]
    Rejected {
        /// The peer's name.
        peer: String,
        status: u16,
        why: String,
    },
    /// The peer's handler of a query failed.
    #[error("peer {peer} failed to handle the request: {why}")]
    Failed {
        /// The peer's name.
        peer: String,
        why: String,
    },
    /// The peer is alive, but it or this node has no capacity for another connection. Nothing ran.
    #[error("the link to peer {peer} is overloaded: {why}")]
    Overloaded {
        /// The peer's name.
        peer: String,
        /// The limit that was reached.
        why: String,
    },
    /// The peer rejected the call because it is draining. Nothing ran.
    #[error("peer {peer} is draining")]
    Draining {
        /// The peer's name.
        peer: String,
    },
    /// The connection was lost after the request may have arrived.
    #[error("peer {peer} was lost during the call: {why}")]
    Interrupted {
        /// The peer's name.
        peer: String,
        /// What happened.
        why: String,
    },
    /// The deadline passed.
    #[error("peer {peer} did not answer before the deadline")]
    Deadline {
        /// The peer's name.
        peer: String,
    },
    /// The peer's response is invalid.
    #[error("invalid response from peer {peer}: {why}")]
    Protocol {
        /// The peer's name.
        peer: String,
        /// What is invalid.
        why: String,
    },
}

impl Error {
    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Refused { .. } | Self::Rejected { .. } => ErrorCode::Unreachable,
            Self::Overloaded { .. } => ErrorCode::Overloaded,
            Self::Draining { .. } => ErrorCode::Draining,
            Self::Interrupted { .. } => ErrorCode::Interrupted,
            Self::Deadline { .. } => ErrorCode::DeadlineExceeded,
            Self::Protocol { .. } | Self::Failed { .. } => ErrorCode::PeerProtocol,
        }
    }

    /// Whether the function may have run.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Refused { .. }
            | Self::Rejected { .. }
            | Self::Overloaded { .. }
            | Self::Draining { .. } => Effect::Refused,
            Self::Interrupted { .. }
            | Self::Deadline { .. }
            | Self::Protocol { .. }
            | Self::Failed { .. } => Effect::Interrupted,
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        Self::new(
            error.code(),
            Component::Peer,
            error.effect(),
            error.to_string(),
        )
    }
}
