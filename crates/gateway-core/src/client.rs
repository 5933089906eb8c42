//! The client's address, scheme and host, which the listener stores in the request's extensions.

use std::net::{IpAddr, Ipv6Addr};

use axum::extract::FromRequestParts;
use http::request::Parts;

use crate::error::Error;

/// The prefix of headers that only proxies write.
pub const FORWARDED_PREFIX: &str = "x-forwarded-";

/// The client of a request, as named by trusted sources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Client {
    /// The client's IP address.
    pub address: IpAddr,
    /// Whether the client uses TLS, either to this node or to the proxy.
    pub is_https: bool,
    /// The requested host, with the port if the client named one.
    pub host: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for Client {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        let client = parts.extensions.get::<Self>().cloned();
        client.ok_or_else(Error::lost)
    }
}

/// The key for per-address limits. An IPv6 client usually owns a whole /64 network, so that counts as one address.
pub fn counted_address(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// Whether a header names the client. A client cannot have such a header dropped by listing it in `Connection`.
pub fn names_client(name: &str) -> bool {
    name == "forwarded" || name == "x-real-ip" || name.starts_with(FORWARDED_PREFIX)
}
