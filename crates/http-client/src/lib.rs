//! Builds HTTP clients with the right proxy, root certificates and outbound rules.
//!
//! # Invariants
//!
//! - Every `reqwest` client is built here with a [`UrlSource`], so no caller can forget the outbound rules.
//! - A user's URL never goes through a proxy, because the address that the proxy connects to cannot be checked. A
//!   caller may treat a host that `outbound.allow` lists as the operator's.

mod builder;
mod outbound;
mod proxy;

pub use builder::{USER_AGENT, UrlSource, build};
pub use outbound::{ForbiddenAddress, OutboundPolicy, OwnAddresses, find_forbidden};
pub use proxy::proxy_for;
