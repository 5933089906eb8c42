//! IPv6 for containers on machines with no other outbound route. IPv6 addresses are derived from the IPv4 addresses.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};

use super::{routes, subnet};
use crate::error::if_exists;

/// A unique local prefix. The last 32 bits are the IPv4 address.
const PREFIX: Ipv6Addr = Ipv6Addr::new(0xfd68, 0x6561, 0x7274, 0, 0, 0, 0, 0);
pub(super) const PREFIX_LEN: u8 = 96 + super::PREFIX_LEN;

/// Whether the machine has a default route for IPv6, and none for IPv4.
pub fn is_ipv6_only() -> bool {
    let lacks_ipv4 = routes().is_ok_and(|routes| subnet::uplinks(&routes).next().is_none());
    lacks_ipv4
        && fs::read_to_string("/proc/thread-self/net/ipv6_route")
            .is_ok_and(|routes| has_default_route(&routes))
}

pub(super) fn address_of(address: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::from_bits(PREFIX.to_bits() | u128::from(address.to_bits()))
}

pub(super) fn is_enabled(interface: &str) -> bool {
    fs::read_to_string(setting(interface, "disable_ipv6")).is_ok_and(|value| value.trim() == "0")
}

/// The interface gets no link-local address, and takes no routes from its neighbors.
pub(super) fn enable(interface: &str) -> io::Result<()> {
    for (name, value) in [
        ("accept_ra", "0"),
        ("addr_gen_mode", "1"),
        ("disable_ipv6", "0"),
    ] {
        fs::write(setting(interface, name), value)?;
    }
    Ok(())
}

/// Without rules for IPv6, link-local addresses would lead around the firewall.
pub(super) fn disable(interface: &str) -> io::Result<()> {
    if_exists(fs::write(setting(interface, "disable_ipv6"), "1"))
}

fn setting(interface: &str, name: &str) -> String {
    format!("/proc/sys/net/ipv6/conf/{interface}/{name}")
}

/// `routes` is the text of `/proc/net/ipv6_route`. It always has a default route on `lo`, which refuses packets.
fn has_default_route(routes: &str) -> bool {
    routes.lines().any(|line| {
        let words: Vec<_> = line.split_whitespace().collect();
        matches!(words[..], [_, "00", .., interface] if interface != "lo")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_default_route_off_loopback_counts() {
        for (routes, expected) in [
            ("0 00 0 00 fd01 400 3 0 3 eth0", true),
            (
                "fd00 40 0 00 0 100 1 0 1 eth0\n0 00 0 00 0 ffffffff 1 0 200200 lo",
                false,
            ),
            ("", false),
        ] {
            assert_eq!(has_default_route(routes), expected, "{routes}");
        }
    }
}
