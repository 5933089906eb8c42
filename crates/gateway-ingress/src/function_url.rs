//! Function URLs: the host name selects a function, which gets every request in payload format 2.0.

use std::sync::Arc;

use bytes::Bytes;
use gateway_core::{AnswerBody, Error, GatewayState, InFlight, headers};
use http::request::Parts;
use http::{HeaderMap, Response, header};
use protocol::event::lambda_proxy::IamCaller;
use protocol::function_url::URL_ID_LEN;
use protocol::{FunctionUrl, InvocationId};
use support::clock::now_ms;

use crate::arrival::{BufferedRequest, CompressedBody};
use crate::dispatch::Kind;
use crate::target::Target;

mod call;
mod cors;

/// The function URL that the host of a request names.
#[derive(Debug)]
pub struct UrlLookup {
    /// The record, or why the request cannot be served.
    pub url: Result<Arc<FunctionUrl>, Error>,
    /// Whether the request is a preflight that the URL's CORS rules handle.
    pub is_preflight: bool,
    cors_fields: Option<HeaderMap>,
}

impl UrlLookup {
    /// Returns `None` unless the request's host is a function URL.
    pub fn of(shared: &GatewayState, parts: &Parts) -> Option<Box<Self>> {
        let url = find(shared, &url_id(shared, parts)?);
        let rules = url.as_ref().ok().and_then(|url| url.cors.as_ref());
        let is_preflight = rules.is_some() && headers::is_preflight(&parts.method, &parts.headers);
        let cors_fields = rules.map(|rules| cors::headers(rules, &parts.headers, is_preflight));
        Some(Box::new(Self {
            url,
            is_preflight,
            cors_fields,
        }))
    }

    /// Adds the headers that every response of a function URL has.
    pub fn add_headers(self, fields: &mut HeaderMap, id: &InvocationId) {
        if let Some(cors_fields) = self.cors_fields {
            cors::apply(fields, cors_fields);
        }
        fields.insert(headers::AWS_REQUEST_ID, headers::text(id.as_str()));
    }
}

/// An admitted request to a function URL.
#[derive(Debug)]
pub struct UrlCall {
    pub url: Arc<FunctionUrl>,
    pub target: Target,
    pub body: Bytes,
    /// `None` if the URL is public.
    pub caller: Option<IamCaller>,
    pub in_flight: InFlight,
}

impl UrlCall {
    /// Calls the function.
    ///
    /// # Errors
    /// Fails if the call is rejected or fails.
    pub async fn answer(
        self,
        shared: &Arc<GatewayState>,
        id: &InvocationId,
        parts: Parts,
    ) -> Result<Response<AnswerBody>, Error> {
        let mut arrival = BufferedRequest {
            compressed: CompressedBody::read(
                &Kind::Http,
                &parts.headers,
                &self.body,
                &shared.limits,
            ),
            parts,
            target: self.target,
            body: self.body,
            received_at_ms: now_ms(),
            is_trusted: true,
            in_flight: self.in_flight,
        };
        shared.events.received_http.increment(1);
        let answered = call::run(shared, id, &self.url, &mut arrival, self.caller.as_ref()).await;
        shared.events.processed(self.url.space.as_str(), "http");
        let response = answered.map_err(Error::bad_gateway)?;
        shared.in_flight.hold(&arrival.in_flight, response).await
    }
}

/// Extracts the function URL's ID from the request's host, if there is one. Runs for every request to the events
/// listener.
fn url_id(shared: &GatewayState, parts: &Parts) -> Option<String> {
    let host = match parts.uri.authority() {
        Some(authority) => authority.as_str().as_bytes(),
        None => parts.headers.get(header::HOST)?.as_bytes(),
    };
    let (id, rest) = host.split_at_checked(URL_ID_LEN)?;
    let domain = rest
        .strip_prefix(b".")?
        .split(|byte| *byte == b':')
        .next()?;
    let domain = domain.trim_suffix(b".");
    let is_url = domain.eq_ignore_ascii_case(shared.lambda.url_domain.as_bytes());
    is_url.then(|| String::from_utf8_lossy(id).to_ascii_lowercase())
}

fn find(shared: &GatewayState, url_id: &str) -> Result<Arc<FunctionUrl>, Error> {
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
