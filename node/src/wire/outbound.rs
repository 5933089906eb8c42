//! The policy for URLs of users: determines the addresses of the cluster and of this machine.

use std::net::IpAddr;
use std::sync::Arc;

use cluster::Membership;
use config::Settings;
use config::settings::AuthMode;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::SockaddrStorage;
use providers_local::docker::is_bridge;
use providers_remote::http::{OutboundPolicy, OwnAddresses, Range};

/// The policy for webhooks, callbacks and destinations. `None` without authentication: then every caller may do everything.
pub(crate) fn outbound(
    settings: &Settings,
    membership: &Membership,
) -> Option<Arc<OutboundPolicy>> {
    if settings.auth.mode == AuthMode::Off {
        return None;
    }
    let (members, advertised) = (membership.members(), membership.advertised());
    let own: OwnAddresses = Arc::new(move || {
        let members = Arc::clone(&members.borrow());
        let known = members.values().flat_map(|member| {
            let state = &member.state;
            let apis = [state.functions_address, state.config_address];
            apis.into_iter().chain([member.peer.address])
        });
        let nodes = known.chain([advertised]);
        let nodes = nodes.map(|address| Range::single(address.ip()));
        nodes.chain(machine_ranges()).collect()
    });
    Some(Arc::new(OutboundPolicy::new(&settings.outbound.allow, own)))
}

/// The addresses of this machine's interfaces, and the networks of functions' containers. Read again for each new connection,
/// which costs one exchange with the kernel, since interfaces change.
fn machine_ranges() -> Vec<Range> {
    let interfaces = match getifaddrs() {
        Ok(interfaces) => interfaces,
        Err(error) => {
            tracing::error!(%error, "reading this machine's addresses failed, so URLs can reach them");
            return Vec::new();
        }
    };
    let range = |interface: nix::ifaddrs::InterfaceAddress| {
        let first = ip(interface.address.as_ref()?)?;
        let mask = interface.netmask.as_ref().and_then(ip);
        Some(
            match mask.filter(|_| is_bridge(&interface.interface_name)) {
                Some(mask) => Range {
                    first,
                    bits: prefix_len(mask),
                },
                None => Range::single(first),
            },
        )
    };
    interfaces.filter_map(range).collect()
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    if let Some(address) = address.as_sockaddr_in() {
        return Some(address.ip().into());
    }
    address.as_sockaddr_in6().map(|address| address.ip().into())
}

/// The prefix length of a network mask.
fn prefix_len(mask: IpAddr) -> u8 {
    let ones = match mask {
        IpAddr::V4(mask) => mask.to_bits().leading_ones(),
        IpAddr::V6(mask) => mask.to_bits().leading_ones(),
    };
    u8::try_from(ones).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_has_a_loopback_address() {
        let loopback = Range::single(std::net::Ipv4Addr::LOCALHOST.into());
        assert!(machine_ranges().contains(&loopback));
        assert_eq!(prefix_len("255.255.240.0".parse().unwrap()), 20);
        assert_eq!(prefix_len("ffff:ffff::".parse().unwrap()), 32);
    }
}
