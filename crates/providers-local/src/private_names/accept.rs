//! Finds the container and the function of a redirected connection.

use std::net::{IpAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{SockaddrIn, getsockopt, sockopt};
use providers::private_name;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use super::addresses::{probe_address, range_of};
use super::{Client, Names};

/// How long a connection waits until its container is known: right after its start, or once a restarted node has adopted it.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(10);
/// How many connections of one address may wait for that.
const UNIDENTIFIED_MAX: usize = 1024;

impl Names {
    /// Takes over a connection that was made to a virtual address, and returns any other.
    pub(crate) fn divert(
        self: &Arc<Self>,
        mut stream: TcpStream,
        from: IpAddr,
    ) -> Option<TcpStream> {
        let original = getsockopt(&stream, sockopt::OriginalDst).ok();
        let to = original.map(|address| SocketAddrV4::from(SockaddrIn::from(address)));
        let Some(to) = to.filter(|address| range_of(self.args.inner_port).contains(address.ip()))
        else {
            return Some(stream);
        };
        if *to.ip() == probe_address(self.args.inner_port) {
            self.probe_arrived.notify_waiters();
            return None;
        }
        let names = Arc::clone(self);
        self.spawn(async move {
            if !names.relay(&mut stream, from, to).await {
                metrics::counter!("hearth_private_connections_failed_total").increment(1);
                // The connection is already accepted, so a reset is the only way to signal an error.
                let _ = stream.set_zero_linger();
            }
        });
        None
    }

    /// Returns whether the connection reached an instance.
    async fn relay(&self, stream: &mut TcpStream, from: IpAddr, to: SocketAddrV4) -> bool {
        let Ok(Some(client)) = timeout(IDENTIFY_TIMEOUT, self.identify(from)).await else {
            tracing::debug!(%from, "private connection of an unknown container refused");
            return false;
        };
        let space = &client.function.space;
        let port = to.port();
        let Some(id) = self.addresses.lock().function_at(space, *to.ip()) else {
            self.add_notice(
                &client,
                &format!("connection to {to} failed: no function of this space has the address"),
            );
            return false;
        };
        let relayed = self
            .args
            .relay
            .relay(stream, &client.function, &id, port)
            .await;
        if let Err(why) = &relayed {
            let name = private_name(&id);
            self.add_notice(
                &client,
                &format!("connection to {name}:{port} failed: {why}"),
            );
        }
        relayed.is_ok()
    }

    async fn identify(&self, from: IpAddr) -> Option<Arc<Client>> {
        let waiting = Arc::clone(self.unidentified.lock().entry(from).or_default());
        if Arc::strong_count(&waiting) > UNIDENTIFIED_MAX {
            return None;
        }
        let accepted_at = Instant::now();
        let runtime = self.runtime.upgrade()?;
        loop {
            let added = self.client_added.notified();
            let known = self.clients.lock().get(&from).cloned();
            if let Some(client) = known {
                // The connections of one container share a check.
                let mut running_at = client.running_at.lock().await;
                let now = Instant::now();
                if *running_at < accepted_at && !runtime.has_exited(&client.id).await {
                    *running_at = now;
                }
                if *running_at >= accepted_at {
                    return Some(Arc::clone(&client));
                }
            }
            added.await;
        }
    }
}
