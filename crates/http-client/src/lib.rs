//! The one builder of HTTP clients. Who chose a URL decides whether the outbound rules or the environment's proxy apply.

mod builder;
mod outbound;
mod proxy;

pub use builder::{USER_AGENT, UrlSource, build};
pub use outbound::{ForbiddenAddress, OutboundPolicy, OwnAddresses, find_forbidden};
pub use proxy::proxy_for;
