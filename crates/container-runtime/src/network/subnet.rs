//! IPv4 subnets, and which of them the machine's routes use. `routes` is the text of `/proc/net/route`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::PREFIX_LEN;

/// Shorter prefixes are default routes, or the halves into which a VPN splits them.
const ROUTE_PREFIX_LEN_MIN: u8 = 8;

pub(super) fn of_interface(routes: &str, name: &str) -> Option<Ipv4Net> {
    let mut routes = routes.lines().filter_map(parse_route);
    let (_, subnet) =
        routes.find(|(interface, to)| *interface == name && to.prefix_len() == PREFIX_LEN)?;
    Some(subnet)
}

pub(super) fn first_free(routes: &str, pool: Ipv4Net) -> Option<Ipv4Net> {
    let used: Vec<_> = routes.lines().filter_map(parse_route).collect();
    let mut subnets = pool.subnets(PREFIX_LEN).ok()?;
    subnets.find(|subnet| {
        !used
            .iter()
            .any(|(_, to)| to.contains(subnet) || subnet.contains(to))
    })
}

/// The networks that the routes lead to.
pub(super) fn destinations(routes: &str) -> BTreeSet<Ipv4Net> {
    let routes = routes.lines().filter_map(parse_any_route);
    routes.map(|(_, to)| to).collect()
}

/// The interfaces of the default routes.
pub(super) fn uplinks(routes: &str) -> impl Iterator<Item = &str> {
    let routes = routes.lines().filter_map(parse_any_route);
    routes
        .filter_map(|(interface, to)| (to.prefix_len() < ROUTE_PREFIX_LEN_MIN).then_some(interface))
}

fn parse_route(line: &str) -> Option<(&str, Ipv4Net)> {
    parse_any_route(line).filter(|(_, to)| to.prefix_len() >= ROUTE_PREFIX_LEN_MIN)
}

fn parse_any_route(line: &str) -> Option<(&str, Ipv4Net)> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let number = |index: usize| u32::from_str_radix(fields.get(index)?, 16).ok();
    let address = |index| Some(Ipv4Addr::from(number(index)?.to_ne_bytes()));
    let to = Ipv4Net::with_netmask(address(1)?, address(7)?).ok()?;
    Some((fields[0], to))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The default route, 10.213.0.0/22, 10.213.5.0/24 and 172.16.0.0/12.
    const ROUTES: &str = "Iface Destination Gateway Flags RefCnt Use Metric Mask
eth0 00000000 0100A8C0 0003 0 0 0 00000000
hth1 0000D50A 00000000 0001 0 0 0 00FCFFFF
eth1 0005D50A 00000000 0001 0 0 0 00FFFFFF
tun0 000010AC 00000000 0001 0 0 0 0000F0FF";

    #[test]
    fn free_subnet_overlaps_no_route() {
        for (first, prefix_len, expected) in [
            ([10, 213, 0, 0], 16, Some("10.213.8.0/22")),
            ([10, 213, 0, 0], 21, None),
            ([172, 20, 0, 0], 16, None),
            ([10, 0, 0, 0], 22, Some("10.0.0.0/22")),
        ] {
            let pool = Ipv4Net::new(first.into(), prefix_len).unwrap();
            let free = first_free(ROUTES, pool).map(|subnet| subnet.to_string());
            assert_eq!(free.as_deref(), expected, "{pool}");
        }
    }

    #[test]
    fn only_default_routes_are_uplinks() {
        let half = "tun1 00000080 00000000 0001 0 0 0 00000080";
        let routes = format!("{ROUTES}\n{half}");
        assert_eq!(uplinks(&routes).collect::<Vec<_>>(), ["eth0", "tun1"]);
    }

    #[test]
    fn bridge_keeps_its_subnet() {
        assert_eq!(
            of_interface(ROUTES, "hth1").unwrap().to_string(),
            "10.213.0.0/22"
        );
        assert_eq!(of_interface(ROUTES, "hth2"), None);
    }
}
