//! The MTU for the interfaces of containers.

use super::netlink::Netlink;
use super::{routes, subnet};

/// The MTU that a new interface has.
pub(super) const ETHERNET_MTU: u32 = 1500;

/// The smallest MTU of the machine's default routes, if it is below that of Ethernet. A container with a larger one asks servers
/// for packets that some networks drop without a message.
pub fn reduced_mtu() -> Option<u32> {
    let routes = routes().ok()?;
    let machine = Netlink::open().ok()?;
    let mtus = subnet::uplinks(&routes).filter_map(|name| machine.mtu(name).ok());
    mtus.min().filter(|mtu| *mtu < ETHERNET_MTU)
}
