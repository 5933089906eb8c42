//! The plain URL of a function: `/function/NAME/PATH` passes a request and its response through, as a domain does.
//!
//! The responses come from the origin of the functions API and the console, so nothing in them may act on a browser.

use std::sync::Arc;

use gateway_core::access::named_space;
use gateway_core::invoke::CallerIdentity;
use gateway_core::{AnswerBody, Error, GatewayState, InFlight, body, headers, qualified};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, Uri, header};
use http1::server::Incoming;
use percent_encoding::percent_decode_str;
use protocol::function::Contract;
use protocol::invocation::Chain;
use protocol::subscription::HTTP_REQUEST;
use protocol::{Function, FunctionId, InvocationId, Qualifier, Space, Version, Workload};

use crate::http_event;
use crate::proxy::{self, Entry, ProxyTarget, VersionRule};
use crate::request::is_named;
use crate::target::Target;

const PREFIX: &str = "/function/";

/// The function that a request names, and its version.
struct Callee {
    space: Space,
    function: Arc<Function>,
    function_id: FunctionId,
    qualifier: Option<Qualifier>,
    version: Option<Version>,
    /// Whether the calling function's release selected the version.
    is_of_caller: bool,
    chain: Option<Arc<Chain>>,
}

/// Whether a path is below `/function/`.
pub fn is_path(path: &str) -> bool {
    path.starts_with(PREFIX)
}

/// Whether a function's request to `HEARTH_URL` is for a plain URL. Events and the routes of its space take precedence.
pub fn is_requested_inside(shared: &GatewayState, parts: &Parts) -> bool {
    if !is_path(parts.uri.path()) || is_named(&parts.method, &parts.headers) {
        return false;
    }
    let (Ok(target), Ok(space)) = (Target::read(parts), named_space(&parts.headers)) else {
        return true;
    };
    let registry = shared.node.registry();
    let path = target.event_path();
    let mut queued = registry.subscriptions.async_subscribers(
        registry.scope(space.as_ref()),
        HTTP_REQUEST,
        parts.method.as_str(),
        &path,
    );
    queued.next().is_none()
        && http_event::route_of(shared, &registry, parts, &target, space.as_ref()).is_none()
}

/// Rejects what a browser requests for a page of another origin, or as a script, a frame or any other part of a page. A `GET`
/// has no `Origin`, so only the `Sec-Fetch-` headers show that.
///
/// # Errors
/// Fails with 403.
pub fn reject_pages(fields: &HeaderMap) -> Result<(), Error> {
    let is_one_of = |name: &str, allowed: [&str; 2]| {
        fields
            .get_all(name)
            .iter()
            .all(|value| allowed.iter().any(|text| value == text))
    };
    let is_allowed = is_one_of("sec-fetch-site", ["none", "same-origin"])
        && is_one_of("sec-fetch-dest", ["empty", "document"])
        && !fields.contains_key("service-worker");
    is_allowed.ok_or_else(Error::browser_request)
}

/// Handles a request to a plain URL, whose credential has been checked and removed.
///
/// # Errors
/// Fails if the call is rejected or fails.
pub async fn answer(
    shared: &Arc<GatewayState>,
    id: &InvocationId,
    mut parts: Parts,
    mut body: Incoming,
    caller: CallerIdentity,
) -> Result<Response<AnswerBody>, Error> {
    let callee =
        take_name(&mut parts).and_then(|name| Callee::find(shared, &name, &parts.headers, caller));
    let callee = match callee {
        Ok(callee) => callee,
        Err(error) => {
            body::discard(&parts.headers, &mut body).await;
            return Err(error);
        }
    };
    parts.headers.remove(headers::SPACE);
    if callee.function.contract() == Some(Contract::Lambda) {
        // Runtimes parse only JSON, and AWS gives them an empty object for an empty payload.
        parts.headers.insert(header::CONTENT_TYPE, headers::JSON);
        if body.length() == Some(0) {
            body = bytes::Bytes::from_static(b"{}").into();
        }
    }
    let mut in_flight = InFlight::default();
    let mut response =
        proxy::forward(shared, id, &parts, body, callee.target(), &mut in_flight).await?;
    let fields = response.headers_mut();
    let policy = HeaderValue::from_static("sandbox; default-src 'none'; frame-ancestors 'none'");
    fields.insert(header::CONTENT_SECURITY_POLICY, policy);
    if callee.qualifier.is_some() {
        qualified::set_version_header(fields, callee.version);
    }
    shared.in_flight.hold(&in_flight, response).await
}

/// Removes `/function/NAME` from the request's target, and returns the name. The rest is not decoded.
fn take_name(parts: &mut Parts) -> Result<String, Error> {
    let path = parts.uri.path();
    let below = path.strip_prefix(PREFIX).unwrap_or_default();
    let (name, rest) = below.split_once('/').unwrap_or((below, ""));
    let prefix = headers::text(&format!("{PREFIX}{name}"));
    let name = percent_decode_str(name).decode_utf8_lossy().into_owned();
    let target = match parts.uri.query() {
        Some(query) => format!("/{rest}?{query}"),
        None => format!("/{rest}"),
    };
    let mut uri = parts.uri.clone().into_parts();
    uri.path_and_query = target.parse().ok();
    parts.uri = Uri::from_parts(uri)
        .map_err(|error| Error::invalid(format!("the path is invalid: {error}")))?;
    parts.headers.insert("x-forwarded-prefix", prefix);
    Ok(name)
}

impl Callee {
    fn find(
        shared: &GatewayState,
        name: &str,
        fields: &HeaderMap,
        caller: CallerIdentity,
    ) -> Result<Self, Error> {
        let (function_id, qualifier) = Qualifier::split(name).map_err(|error| {
            Error::invalid(format!("the function's name in /function/NAME: {error}"))
        })?;
        let space = caller.select_space(None, fields, &mut Vec::new())?;
        caller.check(shared, &space)?;
        let mut chain = match caller {
            CallerIdentity::Function(_, chain) => chain,
            CallerIdentity::Client(_) => None,
        };
        let registry = shared.node.registry();
        let release = chain.as_ref().and_then(|chain| chain.release.as_ref());
        let of_caller =
            release.and_then(|release| registry.version_in(release, &space, &function_id));
        let selected = match &qualifier {
            Some(qualifier) => qualifier.clone(),
            None => of_caller
                .or_else(|| registry.live_version(&space, &function_id))
                .map_or(Qualifier::Latest, Qualifier::Version),
        };
        let version = qualified::resolve(&registry, &space, &function_id, &selected, fields)?;
        // A call of `$LATEST` leaves the release of its caller.
        if let Some(chain) = chain
            .as_mut()
            .filter(|_| qualifier.is_some() && version.is_none())
        {
            Arc::make_mut(chain).release = None;
        }
        let registered = registry.at(&space, &function_id, version);
        let function = Arc::clone(
            &registered
                .ok_or_else(|| Error::function_not_found(function_id.as_str()))?
                .function,
        );
        check_kind(&function)?;
        Ok(Self {
            space,
            function,
            function_id,
            qualifier,
            version,
            is_of_caller: of_caller.is_some(),
            chain,
        })
    }

    fn target(&self) -> ProxyTarget<'_> {
        ProxyTarget {
            entry: Entry::PlainUrl(self.chain.as_ref()),
            space: &self.space,
            function_id: &self.function_id,
            version: self.version,
            version_rule: match &self.qualifier {
                Some(Qualifier::Alias(alias)) => VersionRule::Alias(alias),
                None if !self.is_of_caller => VersionRule::Live,
                _ => VersionRule::Fixed,
            },
            edits_headers: true,
            begun: None,
            authorization: None,
        }
    }
}

/// Rejects the functions that cannot respond to a request.
fn check_kind(function: &Function) -> Result<(), Error> {
    let id = &function.function_id;
    if function.is_durable() {
        return Err(Error::invalid(format!(
            "function {id} is a workflow: start it with POST /invoke"
        )));
    }
    if !Workload::of(function).takes_calls() {
        return Err(Error::invalid(format!(
            "function {id} is a worker, which takes no calls: connect to its port at {id}.internal from another function, or use `hearth exec {id}`"
        )));
    }
    Ok(())
}
