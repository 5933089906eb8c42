//! Tests the path that functions depend on, with a real container. Each runtime starts the container, and this module
//! makes it connect to the node. See docs/adr/0091.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use nix::libc::AF_INET;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::Setup;
use super::firewall::is_forwarding;

/// How long a started program may take to respond for the first time, on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection within the machine may take. It allows for one lost SYN packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);

/// How much a probe tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProbeScope {
    /// A container starts and reaches its node.
    Node,
    /// It also reaches a private name. This sets the firewall rule for private names.
    PrivateNames,
}

/// The first step of a probe that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProbeFailure {
    /// No runtime has been available since the node started.
    #[error("the node has no container runtime: {0}")]
    NoRuntime(String),
    /// The runtime failed to start the container.
    #[error("the node cannot start a container: {0}")]
    Start(String),
    /// The container cannot connect to the inner listener.
    #[error("containers cannot reach their node at {address}: {why}")]
    Node {
        /// The listener's address on the bridge.
        address: SocketAddrV4,
        /// The error of the connection.
        why: String,
    },
    /// Connections to private names do not arrive at the inner listener.
    #[error("containers cannot reach private names: {0}")]
    PrivateNames(String),
    /// The kernel does not route the packets of containers.
    #[error("containers cannot reach other machines, because net.ipv4.ip_forward is 0")]
    Forwarding,
}

/// The standard input and output of a running `programs::connect_program`.
pub(crate) struct Connector<'a> {
    pub(crate) input: &'a mut (dyn AsyncWrite + Send + Unpin),
    pub(crate) output: BoxStream<'a, u8>,
}

impl ProbeFailure {
    /// Says what the operator can do.
    pub fn remedy(&self) -> String {
        match self {
            Self::NoRuntime(_) => "for the native runtime, install iptables and restart the node as root; otherwise start \
                Docker or Podman, and give the node access to its socket. A node that runs only processes needs process.allow = true"
                .to_owned(),
            Self::Start(_) => "check that the engine runs, if the node uses one, and that the disk has free space; \
                `journalctl -u hearth` may show more"
                .to_owned(),
            Self::Node { address, .. } => format!(
                "allow TCP from the interfaces hth* to port {} in the machine's firewall; `nft list ruleset` and \
                 `iptables-save` show its rules",
                address.port()
            ),
            Self::PrivateNames(_) => "install iptables, keep docker.firewall on, and allow TCP from the interfaces hth* to \
                240.0.0.0/4 in the machine's firewall; `nft list ruleset` and `iptables-save` show its rules"
                .to_owned(),
            Self::Forwarding => "run `sysctl net.ipv4.ip_forward=1`, and remove the line that turns it off from \
                /etc/sysctl.conf or /etc/sysctl.d"
                .to_owned(),
        }
    }

    pub(crate) fn start(why: impl ToString) -> Self {
        Self::Start(why.to_string())
    }
}

impl Connector<'_> {
    /// Runs the steps that follow the start of the container. `gateway` is the node's address on the container's
    /// network, or `None` if that network is on another machine or in another namespace.
    pub(crate) async fn probe(
        mut self,
        setup: &Setup,
        gateway: Option<Ipv4Addr>,
        scope: ProbeScope,
    ) -> Result<(), ProbeFailure> {
        // An address without a family causes no packet, so any response only shows that the program runs.
        let started = self.exchange([0; 16], START_TIMEOUT).await;
        started
            .map_err(|error| ProbeFailure::Start(format!("its program did not run: {error}")))?;
        if let Some(gateway) = gateway {
            let address = SocketAddrV4::new(gateway, setup.callers.port());
            let failure = |why| ProbeFailure::Node { address, why };
            let url = setup.callers.listen_at(gateway.into());
            url.ok_or_else(|| failure("the node cannot listen there".to_owned()))?;
            self.connect(address).await.map_err(failure)?;
        }
        if scope == ProbeScope::PrivateNames {
            let reached = self.connect_to_private_name(setup).await;
            reached.map_err(ProbeFailure::PrivateNames)?;
        }
        if gateway.is_some() && !is_forwarding() {
            return Err(ProbeFailure::Forwarding);
        }
        Ok(())
    }

    async fn connect_to_private_name(&mut self, setup: &Setup) -> Result<(), String> {
        let names = setup.callers.names().get();
        let names = names.ok_or("the node has not set them up")?;
        let address = names.prepare_probe().await?;
        let arrival = names.probe_arrival();
        self.connect(address).await?;
        // A transparent proxy accepts connections to any address.
        let arrived = timeout(START_TIMEOUT, arrival).await;
        arrived.map_err(|_| "the connection was accepted, but not by the node".to_owned())
    }

    async fn connect(&mut self, address: SocketAddrV4) -> Result<(), String> {
        match self.exchange(sockaddr(address), CONNECT_TIMEOUT).await {
            Ok(0) => Ok(()),
            Ok(code) => Err(io::Error::from_raw_os_error(code.into()).to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Sends an address to the program, and returns the `errno` of its connection.
    async fn exchange(&mut self, address: [u8; 16], limit: Duration) -> io::Result<u8> {
        let exchange = async {
            self.input.write_all(&address).await?;
            self.input.flush().await?;
            let code = self.output.next().await;
            code.ok_or_else(|| io::Error::other("the container exited"))
        };
        let outcome = timeout(limit, exchange).await;
        outcome.map_err(|_| io::Error::other(format!("no response within {limit:?}")))?
    }
}

/// Encodes a `struct sockaddr_in` for a little-endian machine.
fn sockaddr(address: SocketAddrV4) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..2].copy_from_slice(&AF_INET.to_le_bytes()[..2]);
    bytes[2..4].copy_from_slice(&address.port().to_be_bytes());
    bytes[4..8].copy_from_slice(&address.ip().octets());
    bytes
}

/// Adapts the standard output of a program for a [`Connector`].
pub(crate) fn bytes_of(output: &mut (impl AsyncRead + Send + Unpin)) -> BoxStream<'_, u8> {
    let bytes = stream::unfold(output, |output| async move {
        let byte = output.read_u8().await.ok()?;
        Some((byte, output))
    });
    bytes.boxed()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::net::TcpListener;
    use std::os::unix::fs::PermissionsExt;
    use std::process::Stdio;

    use super::*;
    use crate::containers::programs::connect_program;

    #[tokio::test]
    async fn program_reports_each_connection_and_exits_with_its_input() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("connect");
        fs::write(&path, connect_program(std::env::consts::ARCH).unwrap()).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
        let mut command = tokio::process::Command::new(path);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let mut connector = Connector {
            input: child.stdin.as_mut().unwrap(),
            output: bytes_of(child.stdout.as_mut().unwrap()),
        };
        connector.exchange([0; 16], START_TIMEOUT).await.unwrap();
        let open = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        assert_eq!(connector.connect(open).await, Ok(()));
        let closed = SocketAddrV4::new(Ipv4Addr::new(127, 0, 0, 2), port);
        let refused = connector.connect(closed).await.unwrap_err();
        assert!(refused.contains("refused"), "{refused}");
        drop(connector);
        // Waiting closes the input, as the end of a killed node does.
        assert!(child.wait().await.unwrap().success());
    }
}
