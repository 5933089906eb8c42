//! Recognises the addresses of function containers, of any node on this machine.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::SockaddrStorage;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::is_bridge;

/// How long the list of networks is reused. Reading it takes longer than a request.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// The address and network of each bridge, and when they were read.
#[derive(Debug, Default)]
pub(super) struct ContainerNetworks(Mutex<Option<(Vec<IpNet>, Instant)>>);

impl ContainerNetworks {
    /// Whether an address belongs to a container. If the interfaces cannot be read, every address may.
    pub(super) fn contains(&self, address: IpAddr) -> bool {
        let now = Instant::now();
        let mut cached = self.0.lock();
        cached.take_if(|(_, read_at)| now >= *read_at + CACHE_TIME);
        if cached.is_none() {
            match getifaddrs() {
                Ok(interfaces) => {
                    *cached = Some((interfaces.filter_map(bridge_network).collect(), now));
                }
                Err(error) => tracing::debug!(%error, "networks of containers not read"),
            }
        }
        cached
            .as_ref()
            .is_none_or(|(bridges, _)| is_behind(bridges, address))
    }

    /// Makes the next lookup read the interfaces, because a bridge may have been added.
    pub(super) fn invalidate(&self) {
        *self.0.lock() = None;
    }
}

/// A bridge's own address belongs to the host.
fn is_behind(bridges: &[IpNet], address: IpAddr) -> bool {
    let mut bridges = bridges.iter();
    bridges.any(|bridge| bridge.contains(&address) && bridge.addr() != address)
}

fn bridge_network(interface: InterfaceAddress) -> Option<IpNet> {
    let address = interface
        .address
        .filter(|_| is_bridge(&interface.interface_name))?;
    IpNet::with_netmask(ip(&address)?, ip(&interface.netmask?)?).ok()
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    match address.as_sockaddr_in() {
        Some(address) => Some(address.ip().into()),
        None => address.as_sockaddr_in6().map(|address| address.ip().into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_of_a_bridge_except_its_own_is_a_container() {
        let bridges = ["172.18.0.1/16", "fd12::1/64"].map(|bridge| bridge.parse().unwrap());
        for (address, expected) in [
            ("172.18.3.2", true),
            ("fd12::2", true),
            ("172.18.0.1", false),
            ("172.19.0.2", false),
        ] {
            assert_eq!(
                is_behind(&bridges, address.parse().unwrap()),
                expected,
                "{address}"
            );
        }
    }
}
