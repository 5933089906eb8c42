//! The interface through which a container runtime serves `NAME.internal`. See docs/adr/0017.

use std::fmt;

use boxed_async::boxed_async;
use protocol::{Function, FunctionId, Space};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;

/// Knows the functions that have a private name, and relays connections to them.
#[boxed_async]
pub trait PrivateNames: Send + Sync + fmt::Debug + 'static {
    /// The IDs and aliases of a space's functions that have a private name in any version.
    fn functions(&self, space: &Space) -> Vec<FunctionId>;

    /// Notifies when [`PrivateNames::functions`] may have changed.
    fn changes(&self) -> watch::Receiver<Instant>;

    /// Relays the connection of an instance of `caller` to a function of its space, until it ends.
    ///
    /// # Errors
    /// Why no instance got it, for the caller's log.
    async fn relay(
        &self,
        client: &mut TcpStream,
        caller: &Function,
        id: &FunctionId,
        port: u16,
    ) -> Result<(), String>;
}

/// The private name of a function.
pub fn private_name(id: &FunctionId) -> String {
    format!("{id}.internal")
}
