//! Starts proxies, mainly haproxy with the configuration that the docs recommend.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::node::{Node, NodePorts};
use crate::ports::Ports;
use crate::process::Process;
use crate::sandbox::Sandbox;
use crate::wait::until;

const RECOMMENDED: &str = include_str!("../../deploy/haproxy.cfg");

/// haproxy with `deploy/haproxy.cfg` in front of three nodes. It stops when this is dropped.
#[derive(Debug)]
pub(crate) struct LoadBalancer {
    /// A handle whose requests go through haproxy.
    pub(crate) entry: Node,
    _process: Process,
    _ports: Ports,
}

impl LoadBalancer {
    /// Starts haproxy, with its files in the directory of the sandbox.
    pub(crate) async fn start(sandbox: &Sandbox) -> io::Result<Self> {
        let ports = Ports::reserve();
        let listeners = NodePorts::take(&ports);
        let servers: Vec<_> = sandbox.nodes().iter().map(Node::ports).collect();
        let configuration = with_addresses(RECOMMENDED, &addresses(listeners, &servers));
        let entry = sandbox.node(0).through_proxy("haproxy", listeners);
        let command = Command::new(daemon("haproxy"));
        let address = entry.functions_address();
        let process = start_haproxy(command, sandbox.dir(), &configuration, address).await?;
        Ok(Self {
            entry,
            _process: process,
            _ports: ports,
        })
    }
}

/// Runs haproxy by `command`, with its configuration and log in `dir`, and waits until it listens on `address`.
///
/// # Errors
/// When the configuration cannot be written.
pub async fn start_haproxy(
    mut command: Command,
    dir: &Path,
    configuration: &str,
    address: SocketAddr,
) -> io::Result<Process> {
    let file = dir.join("haproxy.cfg");
    std::fs::write(&file, configuration)?;
    command.args(["-db", "-f"]).arg(file);
    let process = Process::spawn(
        "haproxy (install it with make deps)",
        command,
        &dir.join("haproxy.log"),
    );
    wait_listening(&process, address).await;
    Ok(process)
}

/// Waits until a proxy accepts connections.
///
/// # Panics
/// When it ends, or does not listen within a minute.
pub async fn wait_listening(process: &Process, address: SocketAddr) {
    until("the proxy listens", Duration::from_mins(1), || async {
        let status = process.status();
        assert!(
            status.is_none(),
            "the proxy ended: {status:?}\n{}",
            process.log()
        );
        tokio::net::TcpStream::connect(address).await.is_ok()
    })
    .await;
}

/// Locates a daemon's executable. Debian installs daemons in a directory that is only on root's `PATH`.
pub fn daemon(name: &str) -> String {
    let debian = format!("/usr/sbin/{name}");
    if Path::new(&debian).exists() {
        debian
    } else {
        name.to_owned()
    }
}

/// The port on loopback for each address of the recommended configuration.
fn addresses(listeners: NodePorts, servers: &[NodePorts]) -> BTreeMap<String, u16> {
    let mut addresses = BTreeMap::new();
    let mut add = |host: &str, ports: NodePorts| {
        addresses.insert(format!("{host}:3000"), ports.functions);
        addresses.insert(format!("{host}:4000"), ports.events);
        addresses.insert(format!("{host}:4001"), ports.config);
    };
    add("", listeners);
    for (place, ports) in servers.iter().enumerate() {
        add(&format!("10.0.0.{}", place + 1), *ports);
    }
    addresses
}

/// Replaces the address of each `bind` and `server`. Panics at an unknown one, so that haproxy stays on loopback.
fn with_addresses(configuration: &str, addresses: &BTreeMap<String, u16>) -> String {
    let lines = configuration.lines().map(|line| {
        let words: Vec<_> = line.split_whitespace().collect();
        let (["bind", address, ..] | ["server", _, address, ..]) = words.as_slice() else {
            return format!("{line}\n");
        };
        let Some(port) = addresses.get(*address) else {
            panic!("deploy/haproxy.cfg has {address}, expected one of {addresses:?}");
        };
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, *port)).to_string();
        format!("{}\n", line.replacen(*address, &local, 1))
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ports(first: u16) -> NodePorts {
        NodePorts {
            functions: first,
            events: first + 1,
            config: first + 2,
            peer: first + 3,
            inner: first + 4,
        }
    }

    #[test]
    fn recommended_configuration_is_moved_to_loopback() {
        let addresses = addresses(ports(100), &[ports(110), ports(120), ports(130)]);
        let configuration = with_addresses(RECOMMENDED, &addresses);
        assert!(configuration.contains("  bind 127.0.0.1:101 name events\n"));
        assert!(configuration.contains("  server n2 127.0.0.1:120 track config/n2\n"));
        assert!(configuration.contains("  server n3 127.0.0.1:132 check\n"));
        assert!(!configuration.contains("10.0.0."), "{configuration}");
    }

    #[test]
    #[should_panic(expected = "deploy/haproxy.cfg has 10.0.0.3:3000")]
    fn server_without_node_is_refused() {
        let addresses = addresses(ports(100), &[ports(110), ports(120)]);
        with_addresses(RECOMMENDED, &addresses);
    }
}
