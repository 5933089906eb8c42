//! The one builder of HTTP clients. Who chose a URL decides whether the outbound rules or the environment's proxy apply.

mod builder;
mod outbound;
mod proxy;

pub use builder::{ChosenBy, USER_AGENT, build};
pub use outbound::{Forbidden, OutboundPolicy, OwnAddresses, find_forbidden};
pub use proxy::proxy_for;
