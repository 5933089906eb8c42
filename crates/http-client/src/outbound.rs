//! SSRF protection: blocks user URLs that point to this machine, link-local addresses or the cluster, unless the
//! settings allow them.

use std::error::Error;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use url::{Host, Url};

/// The addresses of the cluster's nodes and of this machine, as they are known now.
pub type OwnAddresses = Arc<dyn Fn() -> Vec<IpNet> + Send + Sync>;

/// Decides where requests may go, by the addresses that names resolve to.
#[derive(Clone)]
pub struct OutboundPolicy {
    allowed: Arc<[AllowedTarget]>,
    own: OwnAddresses,
}

/// An entry of `outbound.allow`.
#[derive(Debug, Clone, PartialEq, Eq)]
enum AllowedTarget {
    Host(String),
    Network(IpNet),
}

/// The outbound policy blocked a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{host} is at {address}, which is loopback, link-local, or belongs to this machine or the cluster, and is not in outbound.allow"
)]
pub struct ForbiddenAddress {
    host: String,
    address: IpAddr,
}

impl OutboundPolicy {
    /// Allows these hosts, addresses and ranges, and every address that is neither this machine's, nor link-local, nor in `own`.
    pub fn new(allowed: &[String], own: OwnAddresses) -> Self {
        let allowed = allowed.iter().map(|entry| AllowedTarget::read(entry));
        let allowed = allowed.collect();
        Self { allowed, own }
    }

    /// Returns a policy that also allows these host names.
    #[must_use]
    pub fn with_hosts(&self, names: &[String]) -> Self {
        let added = names.iter().cloned().map(AllowedTarget::Host);
        Self {
            allowed: self.allowed.iter().cloned().chain(added).collect(),
            own: Arc::clone(&self.own),
        }
    }

    /// Checks a URL whose host is an IP literal, which bypasses the resolver.
    ///
    /// # Errors
    /// [`ForbiddenAddress`].
    pub fn check_literal(&self, url: &Url) -> Result<(), ForbiddenAddress> {
        let address = match url.host() {
            Some(Host::Ipv4(address)) => IpAddr::V4(address),
            Some(Host::Ipv6(address)) => IpAddr::V6(address),
            Some(Host::Domain(_)) | None => return Ok(()),
        };
        self.check(&address.to_string(), address)
    }

    /// Whether `outbound.allow` names the URL's host, or contains it if it is an address. Names are not resolved.
    pub fn lists_host(&self, url: &Url) -> bool {
        self.allowed
            .iter()
            .any(|target| match (target, url.host()) {
                (AllowedTarget::Host(allowed), Some(Host::Domain(name))) => {
                    allowed.eq_ignore_ascii_case(name)
                }
                (AllowedTarget::Network(network), Some(Host::Ipv4(address))) => {
                    network.contains(&IpAddr::V4(address))
                }
                (AllowedTarget::Network(network), Some(Host::Ipv6(address))) => {
                    network.contains(&IpAddr::V6(address))
                }
                _ => false,
            })
    }

    fn check(&self, host: &str, address: IpAddr) -> Result<(), ForbiddenAddress> {
        let address = effective_address(address);
        let is_allowed = |target: &AllowedTarget| match target {
            AllowedTarget::Host(allowed) => allowed.eq_ignore_ascii_case(host),
            AllowedTarget::Network(network) => network.contains(&address),
        };
        let is_open =
            !is_internal(address) && !(self.own)().iter().any(|own| own.contains(&address));
        if is_open || self.allowed.iter().any(is_allowed) {
            Ok(())
        } else {
            Err(ForbiddenAddress {
                host: host.to_owned(),
                address,
            })
        }
    }

    /// Resolves a name to the addresses that may be connected to.
    ///
    /// # Errors
    /// When it has none, or [`ForbiddenAddress`] when none is allowed.
    pub async fn lookup(
        &self,
        host: &str,
    ) -> Result<Vec<SocketAddr>, Box<dyn Error + Send + Sync>> {
        let addresses = tokio::net::lookup_host((host, 0)).await?.collect();
        Ok(self.filter(host, addresses)?)
    }

    /// Removes the addresses that may not be connected to.
    ///
    /// # Errors
    /// [`ForbiddenAddress`], when that removes all.
    fn filter(
        &self,
        host: &str,
        addresses: Vec<SocketAddr>,
    ) -> Result<Vec<SocketAddr>, ForbiddenAddress> {
        let mut refused = None;
        let mut allowed = Vec::with_capacity(addresses.len());
        for address in addresses {
            match self.check(host, address.ip()) {
                Ok(()) => allowed.push(address),
                Err(forbidden) => refused = Some(forbidden),
            }
        }
        match refused {
            Some(forbidden) if allowed.is_empty() => Err(forbidden),
            _ => Ok(allowed),
        }
    }
}

impl Resolve for OutboundPolicy {
    fn resolve(&self, name: Name) -> Resolving {
        let guard = self.clone();
        let host = name.as_str().to_owned();
        Box::pin(async move {
            let addresses = guard.lookup(&host).await?;
            let addresses: Addrs = Box::new(addresses.into_iter());
            Ok(addresses)
        })
    }
}

impl fmt::Debug for OutboundPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutboundPolicy")
            .field("allowed", &self.allowed)
            .finish_non_exhaustive()
    }
}

impl AllowedTarget {
    fn read(entry: &str) -> Self {
        let (address, bits) = entry.split_once('/').unwrap_or((entry, ""));
        let Ok(address) = address.parse() else {
            return Self::Host(entry.to_owned());
        };
        let network = bits
            .parse()
            .ok()
            .and_then(|bits| IpNet::new(address, bits).ok());
        Self::Network(network.unwrap_or_else(|| address.into()))
    }
}

/// Whether the address is loopback, link-local, unspecified, multicast or broadcast.
fn is_internal(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let is_this_network = address.octets()[0] == 0;
            is_this_network
                || address.is_loopback()
                || address.is_link_local()
                || address.is_multicast()
                || address == Ipv4Addr::BROADCAST
        }
        IpAddr::V6(address) => {
            address.is_unspecified()
                || address.is_loopback()
                || address.is_unicast_link_local()
                || address.is_multicast()
        }
    }
}

/// Extracts an IPv4 address that is embedded in an IPv6 one, because the OS or a gateway may translate to it.
fn effective_address(address: IpAddr) -> IpAddr {
    let IpAddr::V6(written) = address.to_canonical() else {
        return address.to_canonical();
    };
    let low = |bits: u128| u32::try_from(bits & u128::from(u32::MAX)).unwrap_or_default();
    let bits = written.to_bits();
    let inner = match written.segments() {
        // NAT64 (RFC 6052).
        [0x64, 0xff9b, 0, 0, 0, 0, ..] => low(bits),
        // 6to4 (RFC 3056).
        [0x2002, ..] => low(bits >> 80),
        // The deprecated IPv4-compatible form (RFC 4291), excluding `::` and `::1`.
        [0, 0, 0, 0, 0, 0, ..] if bits > 1 => low(bits),
        _ => return address,
    };
    IpAddr::V4(inner.into())
}

/// Finds a [`ForbiddenAddress`] in an error's source chain.
pub fn find_forbidden<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a ForbiddenAddress> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(forbidden) = error.downcast_ref::<ForbiddenAddress>() {
            return Some(forbidden);
        }
        // An I/O error does not return the error that it wraps as its source.
        let inner = error
            .downcast_ref::<io::Error>()
            .and_then(io::Error::get_ref);
        next = match inner {
            Some(inner) => Some(inner),
            None => error.source(),
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guard(allowed: &[&str]) -> OutboundPolicy {
        let allowed: Vec<_> = allowed.iter().map(|&entry| entry.to_owned()).collect();
        let own = ["10.1.0.7/32", "172.30.0.1/24"].map(|network| network.parse().unwrap());
        let own = Arc::new(move || own.to_vec());
        OutboundPolicy::new(&allowed, own)
    }

    fn check(allowed: &[&str], url: &str, expected: bool) {
        let url = Url::parse(url).unwrap();
        let is_open = guard(allowed).check_literal(&url).is_ok();
        assert_eq!(is_open, expected, "{url} with {allowed:?}");
    }

    #[test]
    fn internal_addresses_are_refused_unless_allowed() {
        check(&[], "http://93.184.216.34/", true);
        check(&[], "http://10.1.0.8/", true);
        check(&[], "http://172.30.1.9/", true);
        check(&[], "http://[2001:db8::1]/", true);
        for internal in [
            "http://127.0.0.1:4001/",
            "http://127.9.9.9/",
            "http://0.0.0.0/",
            "http://2130706433/",
            "http://0x7f.1/",
            "http://169.254.169.254/latest/meta-data",
            "http://10.1.0.7:3000/",
            "http://[::1]/",
            "http://[::]/",
            "http://[fe80::1]/",
            "http://[::ffff:127.0.0.1]/",
            "http://[::ffff:10.1.0.7]/",
            "http://[::127.0.0.1]/",
            "http://[64:ff9b::7f00:1]/",
            "http://[2002:7f00:1::]/",
            "http://172.30.0.9:8080/",
        ] {
            check(&[], internal, false);
            check(&["0.0.0.0/0", "::/0"], internal, true);
        }
        check(&["127.0.0.1"], "http://127.0.0.1/", true);
        check(&["127.0.0.1"], "http://127.0.0.2/", false);
        check(&["10.1.0.0/16"], "http://10.1.0.7/", true);
        check(&["10.2.0.0/16"], "http://10.1.0.7/", false);
    }

    #[tokio::test]
    async fn a_name_is_judged_by_what_it_resolves_to() {
        let resolve = async |allowed: &[&str]| {
            let found = guard(allowed).resolve("localhost".parse().unwrap()).await;
            found.map(|found| found.count() > 0)
        };
        let refused = resolve(&[]).await.unwrap_err();
        assert!(
            refused.downcast_ref::<ForbiddenAddress>().is_some(),
            "{refused}"
        );
        assert!(resolve(&["localhost"]).await.unwrap());
        assert!(resolve(&["127.0.0.0/8", "::1"]).await.unwrap());
        let mixed = ["127.0.0.1:0", "93.184.216.34:0"].map(|address| address.parse().unwrap());
        let open = guard(&[]).filter("h", mixed.to_vec()).unwrap();
        assert_eq!(open, mixed[1..]);
    }
}
