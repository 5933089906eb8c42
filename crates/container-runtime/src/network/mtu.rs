//! The MTU for the interfaces of containers.

use super::netlink::Netlink;
use super::{routes, subnet};

/// The MTU that a new interface has.
pub(super) const ETHERNET_MTU: u32 = 1500;

/// Returns the smallest MTU of the machine's default routes, if it is below Ethernet's. A container with a larger MTU
/// would ask servers for packets that some networks silently drop.
pub fn reduced_mtu() -> Option<u32> {
    let routes = routes().ok()?;
    let machine = Netlink::open().ok()?;
    let mtus = subnet::uplinks(&routes).filter_map(|name| machine.mtu(name).ok());
    mtus.min().filter(|mtu| *mtu < ETHERNET_MTU)
}
