//! The entries of `docker.firewall_allow`.

use std::net::IpAddr;
use std::num::NonZeroU16;

/// A destination that containers may reach although the firewall would block it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FirewallException {
    /// An address of the network.
    pub address: IpAddr,
    /// The length of the network's prefix in bits.
    pub prefix_len: u8,
    /// The allowed port; `None` allows all ports.
    pub port: Option<NonZeroU16>,
}

impl FirewallException {
    /// Parses `ADDRESS[/BITS][:PORT]`. An IPv6 network needs brackets if a port follows.
    pub fn parse(text: &str) -> Option<Self> {
        let (network, port) = match text.rsplit_once(':') {
            Some((network, port)) if network.ends_with(']') || !network.contains(':') => {
                (network, Some(port.parse().ok()?))
            }
            _ => (text, None),
        };
        let bare = network
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        let network = bare.unwrap_or(network);
        let (address, bits) = match network.split_once('/') {
            Some((address, bits)) => (address, Some(bits.parse().ok()?)),
            None => (network, None),
        };
        let address: IpAddr = address.parse().ok()?;
        let bits_max = if address.is_ipv4() { 32 } else { 128 };
        let prefix_len = bits.unwrap_or(bits_max);
        (prefix_len <= bits_max).then_some(Self {
            address,
            prefix_len,
            port,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exception_is_a_network_with_an_optional_port() {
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
            ("fd00::1", Some((128, None))),
            ("fd00::/64", Some((64, None))),
            ("[fd00::/64]:4222", Some((64, Some(4222)))),
            ("fd00::/64:4222", None),
            ("fd00::/129", None),
            ("", None),
        ] {
            let found = FirewallException::parse(text);
            let found = found.map(|rule| (rule.prefix_len, rule.port.map(NonZeroU16::get)));
            assert_eq!(found, expected, "{text}");
        }
    }
}
