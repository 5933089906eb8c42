//! The inner listener, where functions call their own node. It has the functions and events APIs under one URL.

use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::{BindError, listen};
use crate::listener::Listener;

mod port;

/// Listeners that may wait to be served.
const WAITING_MAX: usize = 8;

/// The inner listener, bound on loopback, and a channel for further ones.
#[derive(Debug)]
pub struct InnerListener {
    pub(super) local: TcpListener,
    pub(super) more: mpsc::Receiver<TcpListener>,
    sender: mpsc::Sender<TcpListener>,
    address: std::net::SocketAddr,
}

impl InnerListener {
    /// Binds it on 127.0.0.1 at `port`. If that is 0, the port is derived from the node's id, so that it is the same after a
    /// restart.
    ///
    /// # Errors
    /// When the port cannot be bound.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn bind(port: u16, node_id: &protocol::NodeId) -> Result<Self, BindError> {
        let (sender, more) = mpsc::channel(WAITING_MAX);
        let bind = |port| {
            listen(
                Listener::Inner,
                (std::net::Ipv4Addr::LOCALHOST, port).into(),
            )
        };
        let (local, address) = match port {
            0 => port::bind_first_of(port::of_node(node_id), bind),
            port => bind(port),
        }?;
        Ok(Self {
            local,
            more,
            sender,
            address,
        })
    }

    /// The address where processes reach it.
    pub fn address(&self) -> std::net::SocketAddr {
        self.address
    }

    /// A channel for listeners at other addresses, which are served like the one on loopback.
    pub fn more(&self) -> mpsc::Sender<TcpListener> {
        self.sender.clone()
    }
}
