//! Function URLs: the host name selects a function, which gets every request in payload format 2.0.

use std::sync::Arc;

use catalog::quotas::Admitted;
use http::request::Parts;
use http::{HeaderMap, Request, Response, header};
use http1::server::Incoming;
use protocol::function_url::{AuthType, URL_ID_LEN};
use protocol::{FunctionUrl, InvocationId};
use support::clock::now_ms;
use tokio::sync::SemaphorePermit;

mod call;
mod cors;

use super::target::Target;
use super::{Arrival, Compressed, Kind, check_head, http_event, streamed};
use crate::auth::UnverifiedCaller;
use crate::body::{self, AnswerBody};
use crate::error::{Error, Shape};
use crate::headers;
use crate::shares::Holder;
use crate::surface::{Shared, Surface};

/// The address at which clients reach a URL.
pub(crate) fn address(shared: &Shared, url: &FunctionUrl) -> String {
    let (settings, [_, (scheme, port), _]) = (&shared.lambda, shared.places);
    let scheme = settings.url_scheme.as_deref().unwrap_or(scheme);
    let host = format!("{}.{}", url.url_id, settings.url_domain);
    match (scheme, settings.url_port.unwrap_or(port)) {
        ("http", 80) | ("https", 443) => format!("{scheme}://{host}/"),
        (_, port) => format!("{scheme}://{host}:{port}/"),
    }
}

/// The id in the host of a request, if that is the host of a function URL. Runs for every request to the events listener.
pub(crate) fn url_id<B>(shared: &Shared, request: &Request<B>) -> Option<String> {
    let host = match request.uri().authority() {
        Some(authority) => authority.as_str().as_bytes(),
        None => request.headers().get(header::HOST)?.as_bytes(),
    };
    let (id, rest) = host.split_at_checked(URL_ID_LEN)?;
    let domain = rest
        .strip_prefix(b".")?
        .split(|byte| *byte == b':')
        .next()?;
    let domain = domain.strip_suffix(b".").unwrap_or(domain);
    let is_url = domain.eq_ignore_ascii_case(shared.lambda.url_domain.as_bytes());
    is_url.then(|| String::from_utf8_lossy(id).to_ascii_lowercase())
}

/// Answers a request to a function URL.
pub(crate) async fn answer(
    surface: &Surface,
    id: &InvocationId,
    url_id: String,
    request: Request<Incoming>,
) -> Response<AnswerBody> {
    let shared = &surface.shared;
    let (parts, mut body) = request.into_parts();
    let url = find(shared, &url_id);
    let rules = url.as_ref().ok().and_then(|url| url.cors.as_ref());
    let is_preflight = rules.is_some() && crate::cors::is_preflight(&parts.method, &parts.headers);
    let cors_fields = rules.map(|rules| cors::headers(rules, &parts.headers, is_preflight));
    let answered = match url {
        Ok(url) if !is_preflight => read_and_call(surface, id, &url, parts, body).await,
        found => {
            body::discard(&parts.headers, &mut body).await;
            found.map(|_| http_event::preflight(HeaderMap::new()))
        }
    };
    let mut response =
        answered.unwrap_or_else(|error| error.answer(Shape::Aws, id, shared.node.name()));
    let fields = response.headers_mut();
    if let Some(cors_fields) = cors_fields {
        cors::apply(fields, cors_fields);
    }
    fields.insert("x-amzn-requestid", headers::text(id.as_str()));
    response
}

fn find(shared: &Shared, url_id: &str) -> Result<Arc<FunctionUrl>, Error> {
    if shared.closing.is_cancelled() {
        return Err(Error::draining());
    }
    let registry = shared.node.registry();
    match registry.table::<FunctionUrl>().by_global_id(url_id) {
        Some(stored) => Ok(Arc::clone(&stored.record)),
        None if registry.is_loaded => Err(Error::url_forbidden()),
        None => Err(Error::not_loaded()),
    }
}

/// Checks all that needs no body.
async fn admit<'a>(
    shared: &'a Shared,
    url: &FunctionUrl,
    parts: &Parts,
) -> Result<(Target, Option<UnverifiedCaller>, SemaphorePermit<'a>), Error> {
    let target = check_head(parts, &Kind::Http)?;
    let permit = shared.in_flight.try_acquire();
    let permit = permit.map_err(|_| Error::in_flight(shared.limits.in_flight_max))?;
    let caller = match url.auth_type {
        AuthType::None if shared.lambda.public_urls => None,
        AuthType::None => return Err(Error::url_forbidden()),
        AuthType::AwsIam => Some(
            shared
                .guard
                .enter_url(parts, shared.lambda.clock_skew_max)
                .await?,
        ),
    };
    Ok((target, caller, permit))
}

async fn read_and_call(
    surface: &Surface,
    id: &InvocationId,
    url: &FunctionUrl,
    mut parts: Parts,
    mut body: Incoming,
) -> Result<Response<AnswerBody>, Error> {
    let shared = &surface.shared;
    let admission = async {
        let share = shared.enter_call(|| Some(Holder::Space(url.space.to_string())))?;
        Ok((share, admit(shared, url, &parts).await?))
    };
    let (share, (target, unverified, permit)) = match admission.await {
        Ok(admitted) => admitted,
        Err(error) => {
            body::discard(&parts.headers, &mut body).await;
            return Err(error);
        }
    };
    let body = body::read(&parts.headers, &mut body, &shared.limits).await?;
    let (identity, admitted) = match unverified {
        None => (None, Admitted::default()),
        Some(unverified) => {
            let (caller, identity) = unverified.verify_for_url(&parts, &body, &url.space).await?;
            parts.headers.remove(header::AUTHORIZATION);
            (Some(identity), surface.count(&caller).await?)
        }
    };
    let arrival = Arrival {
        compressed: Compressed::read(&Kind::Http, &parts.headers, &body, &shared.limits),
        parts,
        target,
        body,
        received_at_ms: now_ms(),
        is_trusted: true,
    };
    shared.events.received_http.increment(1);
    let answered = Box::pin(call::run(shared, id, url, arrival, identity.as_ref())).await;
    shared.events.processed(url.space.as_str(), "http");
    let response = answered.map_err(Error::bad_gateway)?;
    let mut response = response.map(|body| share.hold(streamed::hold(body, shared, permit)));
    if let Some(rate_limit_status) = &admitted.rate_limit_status {
        headers::rate_limit(response.headers_mut(), rate_limit_status);
    }
    Ok(match admitted.holds_permit() {
        true => response.map(|body| AnswerBody::Counted(Box::new(body), admitted)),
        false => response,
    })
}
