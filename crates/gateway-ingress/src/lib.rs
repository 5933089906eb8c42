//! Routes incoming traffic to functions: the events API (port 4000), custom domains and function URLs.
//!
//! - `request` is the entry point of the events API: custom events, CloudEvents, `http` events and `invoke` events. The
//!   headers determine the kind of event, unless a route takes precedence, and subscriptions select the functions.
//!   `custom` passes emitted events to `background` for queueing.
//! - `domain` looks up host and path, chooses the version, calls the authorizer and invokes the function (ADR 0068). Its
//!   submodules redirect, check passwords and compress responses (ADR 0068).
//!   `proxy` passes requests to web servers, with uploads and WebSockets, and shields them from slow clients (ADR 0016).
//! - `plain_url` serves `/function/NAME/PATH` through `proxy`.
//! - `function_url` finds a function URL by its host, and invokes the function once `gateway` has admitted the request.
//! - `jwt` verifies identity providers' tokens for routes and domains (ADR 0084).
//!
//! # Invariants
//!
//! - The events API reads the whole body before routing, so that an unreadable body is rejected regardless of the
//!   route.
//! - There is no router or middleware, because these are warm paths.
//! - This crate knows neither the listeners nor the other APIs, so that they can change independently.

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
pub mod plain_url;
mod plugins;
mod precedence;
mod proxy;
mod queueing;
mod request;
mod request_headers;
mod response;
mod restrictions;
mod sniff;
mod target;
mod typed;

pub use domain::{DomainLookup, answer_domain};
pub use function_url::{UrlCall, UrlLookup};
pub use jwt_route::JwtRoute;
pub use request::{answer, is_named, route_path};
pub use target::Target;
