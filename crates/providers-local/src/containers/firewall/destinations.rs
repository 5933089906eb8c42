//! Egress rules: containers may reach everything on other machines except cluster endpoints and link-local addresses.
//!
//! Each bridge has one chain in the `mangle` table, which is evaluated before any engine or ufw rule.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use config::settings::FirewallException;
use tokio::time::Instant;

use super::iptables::{Error, Position, Tables, chain, option};

/// The destinations that containers must not reach on other machines, and the exceptions on this one.
#[derive(Debug, Clone, Default)]
pub struct BlockedDestinations {
    /// Finds the endpoints of the store, the queue and the peers.
    pub cluster: Option<Arc<dyn ClusterEndpoints>>,
    /// Whether link-local addresses are blocked, where clouds hand out the credentials of the machine.
    pub link_local: bool,
    /// The node's listeners that serve only domains. They stay open, although the rest of the host is blocked.
    pub domain_listeners: Vec<SocketAddr>,
}

/// Finds the addresses and ports that only nodes may use.
#[boxed_async]
pub trait ClusterEndpoints: fmt::Debug + Send + Sync {
    /// Returns the endpoints that can be resolved within a few seconds.
    async fn look_up(&self) -> Vec<SocketAddr>;
}

/// How long an endpoint stays blocked after it was last found. A lookup misses a server that is down or a name server that fails,
/// and a name may resolve to only some of its addresses at a time.
const RETENTION: Duration = Duration::from_hours(1);
const LINK_LOCAL: [&str; 1] = ["169.254.0.0/16"];
/// The IPv6 metadata services of AWS, Google Cloud, Oracle Cloud, Akamai and Scaleway, which serve machine credentials.
/// The last entry is the NAT64 form of the IPv4 link-local range. IPv6 link-local addresses are not routed, so they
/// need no rule.
const METADATA_IPV6: [&str; 6] = [
    "fd00:ec2::/64",
    "fd20:ce::254/128",
    "fd00:c1::a9fe:a9fe/128",
    "fd00:a9fe:a9fe::1/128",
    "fd00:42::42/128",
    "64:ff9b::a9fe:0/112",
];
const PROTOCOLS: [&str; 2] = ["tcp", "udp"];

/// The blocked destinations, as far as they are known.
#[derive(Debug)]
pub(super) struct Destinations {
    exceptions: Vec<FirewallException>,
    blocks_link_local: bool,
    /// When each endpoint was last found.
    endpoints: BTreeMap<SocketAddr, Instant>,
}

impl Destinations {
    pub(super) fn new(exceptions: &[String], blocks_link_local: bool) -> Self {
        let exceptions = exceptions.iter().map(String::as_str);
        Self {
            exceptions: exceptions.filter_map(FirewallException::parse).collect(),
            blocks_link_local,
            endpoints: BTreeMap::new(),
        }
    }

    /// Records the result of a lookup. Containers have a loopback interface of their own.
    pub(super) fn update(&mut self, found: Vec<SocketAddr>, now: Instant) {
        for endpoint in found {
            let address = endpoint.ip().to_canonical();
            if !address.is_loopback() && !address.is_unspecified() {
                self.endpoints
                    .insert(SocketAddr::new(address, endpoint.port()), now);
            }
        }
        self.endpoints
            .retain(|_, found_at| now.duration_since(*found_at) < RETENTION);
    }

    /// Takes over the endpoints that an earlier run of the node blocked, which may be more than this run has found so far.
    pub(super) async fn adopt(&mut self, tables: Tables, bridge: &str) {
        let listed = tables.run(&["-t", "mangle", "-S", &chain(bridge)]).await;
        for endpoint in listed.unwrap_or_default().lines().filter_map(endpoint_of) {
            self.endpoints.entry(endpoint).or_insert_with(Instant::now);
        }
    }

    /// The rules of a bridge's chain, in their order.
    pub(super) fn rules(&self, tables: Tables) -> Vec<String> {
        let is_own = |address: IpAddr| address.is_ipv4() == (tables == Tables::Ipv4);
        let (bits, metadata) = match tables {
            Tables::Ipv4 => (32, &LINK_LOCAL[..]),
            Tables::Ipv6 => (128, &METADATA_IPV6[..]),
        };
        let mut rules = Vec::new();
        for exception in self
            .exceptions
            .iter()
            .filter(|exception| is_own(exception.address))
        {
            let network = format!("{}/{}", exception.address, exception.prefix_len);
            match exception.port {
                Some(port) => rules.extend(port_rules(&network, port.get(), "RETURN")),
                None => rules.push(format!("-d {network} -j RETURN")),
            }
        }
        for endpoint in self
            .endpoints
            .keys()
            .filter(|endpoint| is_own(endpoint.ip()))
        {
            let network = format!("{}/{bits}", endpoint.ip());
            rules.extend(port_rules(&network, endpoint.port(), "DROP"));
        }
        for network in metadata.iter().filter(|_| self.blocks_link_local) {
            // Allow DNS, because several clouds run their resolvers at these addresses, and the engine may use
            // different resolvers than the host.
            rules.extend(port_rules(network, 53, "RETURN"));
            rules.push(format!("-d {network} -j DROP"));
        }
        rules
    }
}

/// Replaces the rules of a bridge.
pub(super) async fn block(tables: Tables, bridge: &str, rules: &[String]) -> Result<(), Error> {
    let chain = chain(bridge);
    tables.replace("mangle", &chain, rules).await?;
    tables
        .ensure(Position::First, "FORWARD", &jump(bridge, &chain))
        .await?;
    clamp_segment_size(tables, bridge).await;
    Ok(())
}

/// Whether `FORWARD` still jumps to the chain of the bridge, and nothing has emptied that.
pub(super) async fn is_intact(tables: Tables, bridge: &str, rules: &[String]) -> bool {
    let chain = chain(bridge);
    if let Some(last) = rules.last() {
        let rule: Vec<_> = ["-t", "mangle"]
            .into_iter()
            .chain(last.split(' '))
            .collect();
        if !tables.has(&chain, &rule).await {
            return false;
        }
    }
    tables.has("FORWARD", &jump(bridge, &chain)).await
}

/// Makes servers send segments that fit the route to them. A container's interface has the MTU of the default route at the time
/// its network was created, which is too large for a tunnel, and for a network that an earlier version created.
async fn clamp_segment_size(tables: Tables, bridge: &str) {
    let handshake = ["-p", "tcp", "--tcp-flags", "SYN,RST", "SYN"];
    let clamp = ["-j", "TCPMSS", "--clamp-mss-to-pmtu"];
    let rule = [&["-t", "mangle", "-i", bridge][..], &handshake, &clamp].concat();
    // Small kernels lack this target.
    if let Err(error) = tables.ensure(Position::Last, "FORWARD", &rule).await {
        tracing::debug!(bridge, %error, "TCP segment size not clamped");
    }
}

fn jump<'a>(bridge: &'a str, chain: &'a str) -> [&'a str; 6] {
    ["-t", "mangle", "-i", bridge, "-j", chain]
}

fn port_rules(network: &str, port: u16, target: &str) -> [String; 2] {
    PROTOCOLS.map(|protocol| format!("-d {network} -p {protocol} --dport {port} -j {target}"))
}

/// The endpoint that a rule blocks.
fn endpoint_of(rule: &str) -> Option<SocketAddr> {
    option(rule, "-j").filter(|target| *target == "DROP")?;
    let address = option(rule, "-d")?.split_once('/')?.0.parse().ok()?;
    let port = option(rule, "--dport")?.parse().ok()?;
    Some(SocketAddr::new(address, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn exceptions_precede_endpoints_and_link_local_addresses() {
        let exceptions = ["192.0.2.0/24:4222".into(), "169.254.7.7".into()];
        let mut blocked = Destinations::new(&exceptions, true);
        let found = ["192.0.2.1:2379", "127.0.0.1:1", "0.0.0.0:2", "[fd00::1]:3"];
        blocked.update(endpoints(&found), Instant::now());
        let expected = [
            "-d 192.0.2.0/24 -p tcp --dport 4222 -j RETURN",
            "-d 192.0.2.0/24 -p udp --dport 4222 -j RETURN",
            "-d 169.254.7.7/32 -j RETURN",
            "-d 192.0.2.1/32 -p tcp --dport 2379 -j DROP",
            "-d 192.0.2.1/32 -p udp --dport 2379 -j DROP",
            "-d 169.254.0.0/16 -p tcp --dport 53 -j RETURN",
            "-d 169.254.0.0/16 -p udp --dport 53 -j RETURN",
            "-d 169.254.0.0/16 -j DROP",
        ];
        assert_eq!(blocked.rules(Tables::Ipv4), expected);
        let rules = blocked.rules(Tables::Ipv6);
        assert_eq!(endpoint_of(&rules[0]), "[fd00::1]:3".parse().ok());
        assert!(rules.contains(&"-d fd00:ec2::/64 -j DROP".to_owned()));
        let adopted: Vec<_> = expected.into_iter().filter_map(endpoint_of).collect();
        assert_eq!(adopted, ["192.0.2.1:2379".parse().unwrap(); 2]);
    }

    #[test]
    fn endpoint_stays_blocked_for_a_while_after_it_was_last_found() {
        let mut blocked = Destinations::new(&[], false);
        let start = Instant::now();
        blocked.update(endpoints(&["192.0.2.1:2379", "192.0.2.2:2379"]), start);
        blocked.update(endpoints(&["192.0.2.2:2379"]), start + RETENTION / 2);
        assert_eq!(blocked.endpoints.len(), 2);
        blocked.update(Vec::new(), start + RETENTION);
        let left: Vec<_> = blocked.endpoints.keys().map(ToString::to_string).collect();
        assert_eq!(left, ["192.0.2.2:2379"]);
    }
}
