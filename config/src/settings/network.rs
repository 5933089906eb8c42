//! IP networks, such as `10.0.0.0/8`.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

/// An address and the length of its network prefix in bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Network(IpNet);

/// The text is not a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("expected an address, or a network in CIDR notation such as 10.0.0.0/8")]
pub struct InvalidNetwork;

impl Network {
    /// Whether the network contains an address. IPv4-mapped IPv6 addresses count as IPv4 addresses.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl FromStr for Network {
    type Err = InvalidNetwork;

    fn from_str(text: &str) -> Result<Self, InvalidNetwork> {
        // The parser of `IpNet` would accept leading zeros in an IPv4 address, which other programs read as octal.
        let Some((address, prefix_len)) = text.split_once('/') else {
            let address: IpAddr = text.parse().map_err(|_| InvalidNetwork)?;
            return Ok(Self(address.to_canonical().into()));
        };
        let address: IpAddr = address.parse().map_err(|_| InvalidNetwork)?;
        let prefix_len: u8 = prefix_len.parse().map_err(|_| InvalidNetwork)?;
        // Canonicalize IPv4-mapped addresses, as `contains` does.
        let network = match address.to_canonical() {
            mapped if mapped != address && prefix_len >= 96 => IpNet::new(mapped, prefix_len - 96),
            _ => IpNet::new(address, prefix_len),
        };
        network.map(Self).map_err(|_| InvalidNetwork)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_contains_the_addresses_with_its_prefix() {
        for (network, address, expected) in [
            ("10.0.0.0/8", "10.255.0.1", true),
            ("10.0.0.0/8", "11.0.0.1", false),
            ("10.0.0.0/8", "::ffff:10.1.2.3", true),
            ("192.0.2.7", "192.0.2.7", true),
            ("192.0.2.7", "192.0.2.6", false),
            ("0.0.0.0/0", "203.0.113.9", true),
            ("0.0.0.0/0", "2001:db8::1", false),
            ("fd00::/8", "fd12::1", true),
            ("fd00::/8", "fe80::1", false),
            ("::1", "::1", true),
            ("::ffff:192.0.2.7", "192.0.2.7", true),
            ("::ffff:192.0.2.7", "::ffff:192.0.2.7", true),
            ("::ffff:192.0.2.7", "192.0.2.6", false),
            ("::ffff:10.0.0.0/104", "10.255.0.1", true),
            ("::ffff:10.0.0.0/104", "11.0.0.1", false),
        ] {
            let parsed: Network = network.parse().unwrap();
            let address = address.parse().unwrap();
            assert_eq!(parsed.contains(address), expected, "{network} {address}");
        }
    }

    #[test]
    fn text_without_an_address_is_refused() {
        for text in [
            "",
            "proxy",
            "10.0.0.0/33",
            "fd00::/129",
            "10.0.0.0/",
            "10.0.0.0/a",
            "10.0.0/8",
            "010.0.0.0/8",
            "10.0.0.0/104",
            "::ffff:10.0.0.0/129",
        ] {
            assert_eq!(text.parse::<Network>(), Err(InvalidNetwork), "{text}");
        }
    }
}
