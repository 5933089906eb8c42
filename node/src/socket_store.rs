//! Keeps the listening sockets open across a restart, in systemd's file descriptor store. See docs/adr/0056.
//!
//! The store holds them only between two processes. A running node is their only owner, so they close when it stops or fails.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use config::Settings;
use listenfd::ListenFd;
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};

/// The name of all the sockets in the store. They are told apart by their addresses.
const NAME: NotifyState<'_> = NotifyState::FdName("listener");
/// How long systemd may take to close its copy of a socket.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The sockets that the node's previous process left in the store.
#[derive(Debug, Default)]
pub struct StoredSockets(Vec<TcpListener>);

impl StoredSockets {
    /// Takes the sockets that systemd has passed, and keeps child processes from inheriting them. This changes the
    /// environment, so call it before any thread starts.
    pub fn take() -> Self {
        let mut passed = ListenFd::from_env();
        let sockets = (0..passed.len()).filter_map(|index| passed.take_tcp_listener(index).ok()?);
        Self(sockets.collect())
    }

    /// Empties the store, and returns the sockets at addresses that are still configured. The others are closed on return,
    /// because a listener may have moved to another address with the same port.
    pub async fn claim(self, settings: &Settings) -> Vec<TcpListener> {
        if self.0.is_empty() {
            return Vec::new();
        }
        if let Err(error) = sd_notify::notify(&[NotifyState::FdStoreRemove, NAME]) {
            tracing::warn!(%error, "cannot remove the listening sockets from systemd's store");
        }
        let listen = &settings.listen;
        let apis = [listen.functions, listen.events, listen.config].map(Some);
        let configured = [&apis[..], &[listen.http, listen.https]].concat();
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        let mut claimed = Vec::new();
        for socket in self.0 {
            match socket.local_addr() {
                Ok(address) if configured.contains(&Some(address)) => claimed.push(socket),
                Ok(address) => {
                    drop(socket);
                    wait_until_released(address, deadline).await;
                }
                Err(_) => {}
            }
        }
        tracing::info!(
            count = claimed.len(),
            "listening sockets taken over from systemd"
        );
        claimed
    }
}

/// Hands the sockets to systemd for the node's next process. Does nothing without systemd.
pub fn store(sockets: &[OwnedFd]) {
    if sockets.is_empty() {
        return;
    }
    let sockets: Vec<_> = sockets.iter().map(AsFd::as_fd).collect();
    if let Err(error) = sd_notify::notify_with_fds(&[NotifyState::FdStore, NAME], &sockets) {
        tracing::warn!(%error, "cannot hand the listening sockets to systemd; clients are refused during the restart");
    }
}

/// systemd does not confirm a removal, so this tries to bind the address.
async fn wait_until_released(address: SocketAddr, deadline: Instant) {
    while TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse) {
        if Instant::now() >= deadline {
            return tracing::warn!(%address, "systemd still listens at an address that is no longer configured");
        }
        sleep(RELEASE_CHECK_INTERVAL).await;
    }
}
