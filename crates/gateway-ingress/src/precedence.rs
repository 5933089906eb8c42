//! Decides between an event and a route, for a request that could be either.
//!
//! A function that receives requests unchanged is sent all requests on its route, because webhook senders also use
//! CloudEvents and `Event` headers. Events take precedence on the path `/`, and on paths with a subscription to that
//! event.

use catalog::Registry;
use gateway_core::GatewayState;
use gateway_core::access::named_space;
use http::Method;
use http::request::Parts;
use protocol::Space;
use protocol::event::INVOKE;
use protocol::event::cloudevents::{self, Invalid, Mode};

use crate::arrival::BufferedRequest;
use crate::dispatch::{self, Kind};
use crate::jwt::AdmittedRoute;
use crate::target::Target;
use crate::{http_event, typed};

/// Decides the kind of a request by its head and the subscriptions. Plain requests and the path `/` cost no lookup.
///
/// # Errors
/// When the headers declare CloudEvents in an unsupported format, and no route takes the request.
pub(crate) fn decide(shared: &GatewayState, parts: &Parts) -> Result<Kind, Invalid> {
    if parts.extensions.get::<AdmittedRoute>().is_some() {
        return Ok(Kind::Http);
    }
    let declared = dispatch::decide(&parts.method, &parts.headers);
    if matches!(declared, Ok(Kind::Http | Kind::HttpOrTyped(_))) || parts.uri.path() == "/" {
        return declared;
    }
    kind_on_route(shared, parts, declared.as_ref().ok()).map_or(declared, Ok)
}

/// Whether a subscription on the path of a request is for one of its CloudEvents.
pub(crate) fn carries_subscribed_event(
    shared: &GatewayState,
    arrival: &BufferedRequest,
    mode: Mode,
) -> bool {
    let events = match (mode, arrival.plain_body()) {
        (Mode::Batch, Ok(body)) => {
            cloudevents::read_batch(body, arrival.received_at_ms).unwrap_or_default()
        }
        _ => Vec::from_iter(typed::parse_cloud_event(arrival, mode)),
    };
    let space = named_space(&arrival.parts.headers).ok().flatten();
    let registry = shared.node.registry();
    let mut names = events.iter().map(|event| event.event_type.as_str());
    names.any(|name| is_subscribed(&registry, space.as_ref(), name, &arrival.target))
}

/// The kind of a request that declares an event, if a route changes it. `declared` is `None` for an invalid event.
fn kind_on_route(shared: &GatewayState, parts: &Parts, declared: Option<&Kind>) -> Option<Kind> {
    let target = Target::of(&parts.uri, &parts.headers).ok()?;
    let space = named_space(&parts.headers).ok()?;
    let space = space.as_ref();
    let registry = shared.node.registry();
    if !http_event::has_raw_route(shared, &registry, parts, &target, space) {
        return None;
    }
    let is_event = match declared {
        // The event types may be in the body, which has not been read yet.
        Some(Kind::CloudEvents(mode)) => return Some(Kind::HttpOrCloudEvents(*mode)),
        Some(Kind::Custom(name)) => {
            parts.method == Method::POST && is_subscribed(&registry, space, name, &target)
        }
        // A preflight does not name the event.
        Some(Kind::CustomPreflight) => {
            let subscriptions = &registry.subscriptions;
            subscriptions.has_events_at(space, &target.event_path(), &target.route_path())
        }
        _ => false,
    };
    (!is_event).then_some(Kind::Http)
}

/// Whether a subscription to an event that comes with POST has the path of the request. Filters are not applied.
fn is_subscribed(registry: &Registry, space: Option<&Space>, name: &str, target: &Target) -> bool {
    let subscriptions = &registry.subscriptions;
    let path = target.event_path();
    let route_path = target.route_path();
    if name == INVOKE {
        return subscriptions.has_invoke_at(space, &path);
    }
    let scope = registry.scope(space);
    let typed = subscriptions.async_subscribers(scope, name, "POST", &path);
    let mut queued = subscriptions.subscribers(scope, name, &path).chain(typed);
    let sync_subscriber = subscriptions.sync_route(scope, name, "POST", &route_path);
    queued.next().is_some() || sync_subscriber.is_some()
}
