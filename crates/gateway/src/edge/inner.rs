//! The inner listener, through which functions call their own node. Serves the functions and events APIs under one URL.

use std::path::Path;

use protocol::NodeId;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::{BindError, listen};
use crate::listener::Listener;

mod port;

/// The capacity of the channel for additional listeners.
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
    /// Binds the listener to `port` on 127.0.0.1. If `port` is 0, chooses one and remembers it in `data_dir`, so that it
    /// is stable across restarts.
    ///
    /// # Errors
    /// Fails if the port cannot be bound.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn bind(port: u16, node_id: &NodeId, data_dir: &Path) -> Result<Self, BindError> {
        let (sender, more) = mpsc::channel(WAITING_MAX);
        let bind = |port| {
            listen(
                Listener::Inner,
                (std::net::Ipv4Addr::LOCALHOST, port).into(),
            )
        };
        let (local, address) = match port {
            0 => port::bind_remembered(node_id, data_dir, bind),
            port => bind(port),
        }?;
        Ok(Self {
            local,
            more,
            sender,
            address,
        })
    }

    /// The loopback address that process instances connect to.
    pub fn address(&self) -> std::net::SocketAddr {
        self.address
    }

    /// A channel for listeners at other addresses, which are served like the one on loopback.
    pub fn more(&self) -> mpsc::Sender<TcpListener> {
        self.sender.clone()
    }
}
