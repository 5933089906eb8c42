//! Builds the policy that keeps user-supplied URLs from reaching this machine and the cluster.

use std::net::IpAddr;
use std::sync::Arc;

use cluster::Membership;
use config::Settings;
use config::settings::AuthMode;
pub(crate) use http_client::OutboundPolicy;
use http_client::OwnAddresses;
use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use providers_local::is_bridge;

/// Returns the policy for webhooks, callbacks, destinations and registries. Returns `None` if authentication is off,
/// because every caller is trusted then.
pub(crate) fn outbound(
    settings: &Settings,
    membership: &Membership,
) -> Option<Arc<OutboundPolicy>> {
    if settings.auth.mode == AuthMode::Off {
        return None;
    }
    let members = membership.members();
    let advertised = membership.advertised();
    let own: OwnAddresses = Arc::new(move || {
        let members = Arc::clone(&members.borrow());
        let known = members.values().flat_map(|member| {
            let state = &member.state;
            let apis = [state.functions_address, state.config_address];
            apis.into_iter().chain([member.peer.address])
        });
        let nodes = known.chain([advertised]);
        let nodes = nodes.map(|address| IpNet::from(address.ip().to_canonical()));
        nodes.chain(machine_ranges()).collect()
    });
    Some(Arc::new(OutboundPolicy::new(&settings.outbound.allow, own)))
}

/// Returns this machine's interface addresses and the container networks. Interfaces can change, so this runs for every
/// new connection, at the cost of one kernel query.
fn machine_ranges() -> Vec<IpNet> {
    let interfaces = match getifaddrs() {
        Ok(interfaces) => interfaces,
        Err(error) => {
            tracing::error!(%error, "reading this machine's addresses failed, so URLs can reach them");
            return Vec::new();
        }
    };
    let range = |interface: nix::ifaddrs::InterfaceAddress| {
        let address = ip(interface.address.as_ref()?)?;
        let mask = interface.netmask.as_ref().and_then(ip);
        let mask = mask.filter(|_| is_bridge(&interface.interface_name));
        let network = mask.and_then(|mask| IpNet::with_netmask(address, mask).ok());
        Some(network.unwrap_or_else(|| address.to_canonical().into()))
    };
    interfaces.filter_map(range).collect()
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    if let Some(address) = address.as_sockaddr_in() {
        return Some(address.ip().into());
    }
    address.as_sockaddr_in6().map(|address| address.ip().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_a_loopback_address() {
        let loopback = "127.0.0.1/32".parse().unwrap();
        assert!(machine_ranges().contains(&loopback));
    }
}
