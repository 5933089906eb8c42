//! `/etc/resolv.conf` and `/etc/hosts` of containers.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};

use super::ipv6::is_ipv6_only;

/// The machine's file, and the one in which systemd-resolved lists the servers behind its own on loopback.
const FILES: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// The machine's resolver settings without the servers that containers cannot reach; `None` if that leaves none of them.
pub fn resolv_conf() -> Option<String> {
    let mut texts = FILES
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok());
    texts.find_map(|text| with_reachable_servers(&text, is_ipv6_only()))
}

/// Lambda extensions listen for telemetry at `sandbox.localdomain`.
pub(crate) fn hosts(hostname: &str, address: Option<Ipv4Addr>) -> String {
    let address = address.unwrap_or(Ipv4Addr::LOCALHOST);
    format!(
        "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n{address}\t{hostname}\n\
         127.0.0.1\tsandbox.localdomain sandbox\n"
    )
}

fn with_reachable_servers(text: &str, has_ipv6: bool) -> Option<String> {
    let is_reachable = |server: &str| match server.parse() {
        Ok(IpAddr::V4(ip)) => !ip.is_loopback(),
        Ok(IpAddr::V6(ip)) => has_ipv6 && !ip.is_loopback() && !ip.is_unicast_link_local(),
        Err(_) => false,
    };
    let mut kept = String::new();
    let mut has_reachable = false;
    let mut has_unreachable = false;
    for line in text.lines() {
        let mut words = line.split_whitespace();
        match (words.next(), words.next()) {
            (Some("nameserver"), Some(server)) if is_reachable(server) => has_reachable = true,
            (Some("search" | "domain" | "options"), _) => {}
            (first, _) => {
                has_unreachable |= first == Some("nameserver");
                continue;
            }
        }
        kept.extend([line, "\n"]);
    }
    (has_reachable || !has_unreachable).then_some(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_reachable_servers_are_kept() {
        for (text, expected) in [
            (
                "# note\nnameserver 192.0.2.1\r\nsearch a b",
                Some("nameserver 192.0.2.1\nsearch a b\n"),
            ),
            (
                "nameserver ::1\nnameserver\t192.0.2.1",
                Some("nameserver\t192.0.2.1\n"),
            ),
            ("nameserver 127.0.0.53\noptions edns0", None),
            ("", Some("")),
        ] {
            assert_eq!(
                with_reachable_servers(text, false).as_deref(),
                expected,
                "{text}"
            );
        }
        let text = "nameserver ::1\nnameserver fe80::1\nnameserver 2001:db8::1";
        assert_eq!(with_reachable_servers(text, false), None);
        assert_eq!(
            with_reachable_servers(text, true).unwrap(),
            "nameserver 2001:db8::1\n"
        );
    }
}
