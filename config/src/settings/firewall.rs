//! The entries of `docker.firewall_allow`.

use std::net::Ipv4Addr;
use std::num::NonZeroU16;

/// A destination that containers may reach although the firewall would block it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirewallException {
    /// An address of the network.
    pub address: Ipv4Addr,
    /// The length of the network's prefix in bits.
    pub prefix_len: u8,
    /// The only port; `None` stands for all.
    pub port: Option<NonZeroU16>,
}

impl FirewallException {
    /// Reads `ADDRESS[/BITS][:PORT]`.
    pub fn parse(text: &str) -> Option<Self> {
        let (network, port) = match text.split_once(':') {
            Some((network, port)) => (network, Some(port.parse().ok()?)),
            None => (text, None),
        };
        let (address, prefix_len) = network.split_once('/').unwrap_or((network, "32"));
        Some(Self {
            address: address.parse().ok()?,
            prefix_len: prefix_len.parse().ok().filter(|bits| *bits <= 32)?,
            port,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exception_is_an_ipv4_network_with_an_optional_port() {
        for (text, expected) in [
            ("192.0.2.7", Some((32, None))),
            ("192.0.2.7:4222", Some((32, Some(4222)))),
            ("192.0.2.0/24:4222", Some((24, Some(4222)))),
            ("0.0.0.0/0", Some((0, None))),
            ("192.0.2.0/33", None),
            ("192.0.2.7:0", None),
            ("192.0.2.7:", None),
            ("192.0.2.7 -j ACCEPT", None),
            ("nats.internal:4222", None),
            ("fd00::1", None),
            ("", None),
        ] {
            let found = FirewallException::parse(text);
            let found = found.map(|it| (it.prefix_len, it.port.map(NonZeroU16::get)));
            assert_eq!(found, expected, "{text}");
        }
    }
}
