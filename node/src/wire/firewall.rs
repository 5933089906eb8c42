//! Discovers the store, queue and peer endpoints that containers must not reach.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use boxed_async::boxed_async;
use cluster::Membership;
use cluster::membership::Members;
use config::Settings;
use config::settings::{AuthMode, MachineSettings, QueueBackend};
use futures_util::future::join_all;
use providers_local::{BlockedDestinations, ClusterEndpoints};
use queue::Queue;
use reqwest::Url;
use tokio::sync::watch;

use crate::node::StartError;

/// The timeout for listing etcd or NATS members and for DNS lookups. A node's first container waits for each of them.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// The default NATS ports for clients and for routes between servers. NATS does not announce the route port to clients.
const NATS_PORT: u16 = 4222;
const NATS_ROUTE_PORT: u16 = 6222;

/// A server that may listen on any combination of its hosts and ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Server {
    hosts: BTreeSet<String>,
    ports: BTreeSet<u16>,
}

#[derive(Debug)]
struct Cluster {
    /// The seeds and NATS servers from the settings.
    configured: Vec<Server>,
    etcd: Option<store::etcd::Members>,
    /// The ports that are blocked at each node, besides its peer port.
    machine_ports: Vec<u16>,
    queue: Weak<dyn Queue>,
    members: watch::Receiver<Arc<Members>>,
}

/// The destinations that the firewall blocks for containers.
pub(crate) async fn blocked_destinations(
    settings: &Settings,
    membership: &Membership,
    queue: &Arc<dyn Queue>,
    listeners: gateway::Addresses,
) -> Result<BlockedDestinations, StartError> {
    let etcd = &settings.store.etcd;
    let cluster = Cluster {
        configured: configured_servers(settings),
        etcd: if etcd.is_used() {
            Some(store::etcd::Members::new(etcd).await?)
        } else {
            None
        },
        machine_ports: machine_ports(&settings.machine),
        queue: Arc::downgrade(queue),
        members: membership.members(),
    };
    Ok(BlockedDestinations {
        cluster: Some(Arc::new(cluster)),
        link_local: settings.auth.mode != AuthMode::Off,
        domain_listeners: listeners.http.into_iter().chain(listeners.https).collect(),
    })
}

#[boxed_async]
impl ClusterEndpoints for Cluster {
    async fn look_up(&self) -> Vec<SocketAddr> {
        let mut servers: BTreeSet<_> = self.configured.iter().cloned().collect();
        if let Some(etcd) = &self.etcd {
            servers.extend(etcd.all().iter().map(|member| Server::at(&[&member.url])));
            match etcd.announced_urls(LOOKUP_TIMEOUT).await {
                Ok(members) => servers.extend(members.iter().map(|urls| Server::at(urls))),
                Err(error) => tracing::debug!(%error, "etcd members not listed for the firewall"),
            }
        }
        if let Some(queue) = self.queue.upgrade() {
            let announced = queue.announced_servers(LOOKUP_TIMEOUT).await;
            servers.extend(announced.iter().map(|url| Server::nats(url)));
        }
        let resolved = join_all(servers.iter().map(Server::endpoints)).await;
        let members = Arc::clone(&self.members.borrow());
        let peers = members.values().flat_map(|member| {
            let peer = member.peer.address;
            let state = &member.state;
            let addresses = [peer, state.functions_address, state.config_address];
            node_endpoints(&addresses, peer.port(), &self.machine_ports)
        });
        resolved.into_iter().flatten().chain(peers).collect()
    }
}

impl Server {
    /// Builds a server from URLs or `HOST:PORT` pairs. Unix socket URLs have no port and are skipped.
    fn at(urls: &[impl AsRef<str>]) -> Self {
        let mut server = Self::default();
        for url in urls.iter().filter_map(|url| parse_url(url.as_ref())) {
            server.hosts.extend(url.host_str().map(str::to_owned));
            server.ports.extend(url.port_or_known_default());
        }
        server
    }

    fn nats(url: &str) -> Self {
        let mut server = Self::at(&[url]);
        if server.ports.is_empty() {
            server.ports.insert(NATS_PORT);
        }
        server.ports.insert(NATS_ROUTE_PORT);
        server
    }

    async fn endpoints(&self) -> Vec<SocketAddr> {
        let addresses = join_all(self.hosts.iter().map(|host| resolve(host))).await;
        let with_ports = |address: SocketAddr| {
            let ports = self.ports.iter();
            ports.map(move |port| SocketAddr::new(address.ip(), *port))
        };
        let addresses = addresses.into_iter().flatten();
        addresses.flat_map(with_ports).collect()
    }
}

fn configured_servers(settings: &Settings) -> Vec<Server> {
    let urls = settings.cluster.seeds.iter();
    let mut servers: Vec<_> = urls.map(|url| Server::at(&[url])).collect();
    if settings.queue.backend_for(&settings.store) == QueueBackend::JetStream {
        let urls = settings.queue.jetstream.servers.iter();
        servers.extend(urls.map(|url| Server::nats(url)));
    }
    servers
}

fn machine_ports(machine: &MachineSettings) -> Vec<u16> {
    if machine.managed {
        vec![
            machine.port,
            machine.etcd_client_port,
            machine.etcd_peer_port,
        ]
    } else {
        Vec::new()
    }
}

/// Returns every combination of a node's addresses and blocked ports.
fn node_endpoints(
    addresses: &[SocketAddr],
    peer_port: u16,
    machine_ports: &[u16],
) -> BTreeSet<SocketAddr> {
    let mut endpoints = BTreeSet::new();
    for address in addresses {
        let ports = machine_ports.iter().copied().chain([peer_port]);
        endpoints.extend(ports.map(|port| SocketAddr::new(address.ip(), port)));
    }
    endpoints
}

fn parse_url(text: &str) -> Option<Url> {
    if text.contains("://") {
        text.parse().ok()
    } else {
        format!("tcp://{text}").parse().ok()
    }
}

async fn resolve(host: &str) -> Vec<SocketAddr> {
    let lookup = tokio::net::lookup_host((host.trim_matches(['[', ']']), 0));
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
    match found.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(addresses) => addresses.collect(),
        Err(error) => {
            tracing::debug!(host, %error, "name not resolved for the firewall");
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn endpoints(server: Server) -> String {
        let endpoints = server.endpoints().await;
        let texts: Vec<_> = endpoints.iter().map(ToString::to_string).collect();
        texts.join(" ")
    }

    #[test]
    fn ports_of_a_managed_machine_are_blocked_beside_the_peer_port() {
        let addresses = [SocketAddr::from(([192, 0, 2, 1], 3000))];
        for (managed, expected) in [(false, vec![7400]), (true, vec![7400, 7401, 7402, 7403])] {
            let machine = MachineSettings {
                managed,
                ..MachineSettings::default()
            };
            let endpoints = node_endpoints(&addresses, 7400, &machine_ports(&machine));
            let ports: Vec<_> = endpoints.iter().map(SocketAddr::port).collect();
            assert_eq!(ports, expected);
        }
    }

    #[tokio::test]
    async fn server_has_each_port_at_each_address() {
        let member = ["http://127.0.0.1:2379", "https://192.0.2.1:2380"];
        for (server, expected) in [
            (
                Server::at(&member),
                "127.0.0.1:2379 127.0.0.1:2380 192.0.2.1:2379 192.0.2.1:2380",
            ),
            (Server::at(&["https://192.0.2.1"]), "192.0.2.1:443"),
            (Server::at(&["192.0.2.1:7400"]), "192.0.2.1:7400"),
            (Server::at(&["[fd00::1]:7400"]), "[fd00::1]:7400"),
            (Server::at(&["unix:///run/etcd.sock"]), ""),
            (
                Server::nats("tls://user:password@192.0.2.1"),
                "192.0.2.1:4222 192.0.2.1:6222",
            ),
            (Server::nats("192.0.2.1:5"), "192.0.2.1:5 192.0.2.1:6222"),
        ] {
            assert_eq!(endpoints(server).await, expected);
        }
    }
}
