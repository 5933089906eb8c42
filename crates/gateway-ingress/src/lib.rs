//! The events API on port 4000: custom events, CloudEvents, `http` events and `invoke` events.
//!
//! Every request is read completely before it is routed, so that an unreadable body is refused whatever the route. There is no
//! router: the headers decide what kind of event a request is, unless a route takes precedence, and the subscriptions which
//! functions get it.

mod arrival;
mod call;
mod cors;
mod custom;
mod dispatch;
mod domain;
mod function_url;
mod http_event;
mod invoke;
mod jwt;
mod jwt_route;
mod lambda_request;
mod names;
mod plugins;
mod precedence;
mod proxy;
mod queueing;
mod request;
mod request_headers;
mod response;
mod sniff;
mod target;
mod typed;

pub use domain::{DomainLookup, answer_domain};
pub use function_url::{UrlCall, UrlLookup};
pub use jwt_route::JwtRoute;
pub use request::{answer, is_named, route_path};
pub use target::Target;
