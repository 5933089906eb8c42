//! The interface through which a container runtime serves `NAME.internal`. See docs/adr/0088.

use std::fmt;

use boxed_async::boxed_async;
use protocol::{FunctionId, Space};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

/// Knows the workers that have a port, and relays connections to them.
#[boxed_async]
pub trait PrivateNames: Send + Sync + fmt::Debug + 'static {
    /// The workers of a space that have a port in any version.
    fn workers(&self, space: &Space) -> Vec<FunctionId>;

    /// Notifies when [`PrivateNames::workers`] may have changed.
    fn changes(&self) -> watch::Receiver<Instant>;

    /// Relays the connection of an instance of `space`, until it ends.
    ///
    /// # Errors
    /// Why no instance of the worker got it, for the caller's log.
    async fn relay(
        &self,
        client: &mut TcpStream,
        space: &Space,
        worker: &FunctionId,
        port: u16,
    ) -> Result<(), String>;
}

/// The host name of a worker.
pub fn private_name(worker: &FunctionId) -> String {
    format!("{worker}.internal")
}
