//! Custom domains. Host and path select a function, which receives the request regardless of event headers. See
//! docs/adr/0068.

use std::sync::Arc;

use bytes::Bytes;
use catalog::registry::HostDomains;
use gateway_core::client::Client;
use gateway_core::{AnswerBody, Error, GatewayState, InFlight, body, headers, qualified};
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, header};
use http1::server::Incoming;
use percent_encoding::percent_decode_str;
use protocol::event::Payload;
use protocol::function::EventFormat;
use protocol::subscription::HTTP_REQUEST;
use protocol::{
    Domain, Event, Function, FunctionId, InvocationId, JwtRequirement, Qualifier, Version,
};
use support::clock::now_ms;
use tokio::time::Instant;

use crate::arrival::BufferedRequest;
use crate::proxy::{self, Entry, ProxyTarget, VersionRule};
use crate::target::Target;
use crate::typed::authorizer::{AuthorizedCaller, AuthorizerCall};
use crate::{jwt, response, restrictions};

mod buffered;
mod compression;
mod password;
mod redirect;

use compression::Compression;

/// RFC 8555, section 8.3.
const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// The domains of the host that a request names.
#[derive(Debug)]
pub struct DomainLookup(Arc<HostDomains>);

/// The function version that serves a request to a domain.
struct Callee<'a> {
    domain: &'a Domain,
    /// The record of the version.
    function: Arc<Function>,
    version: Option<Version>,
    admitted: AuthorizedCaller,
}

impl DomainLookup {
    /// `None` unless the host of the request has a domain and is not reserved. Runs for every request to the events listener.
    pub fn of(shared: &GatewayState, parts: &Parts) -> Option<Self> {
        if !shared.node.has_domains() {
            return None;
        }
        let host = match parts.uri.host() {
            Some(host) => host,
            None => parts.headers.get(header::HOST)?.to_str().ok()?,
        };
        let registry = shared.node.registry();
        let domains = registry.domains.host(host)?;
        (!shared.is_reserved_host(domains.host())).then(|| Self(Arc::clone(domains)))
    }

    /// The token of the ACME challenge that a request asks for.
    pub fn challenge_token(parts: &Parts) -> Option<&str> {
        let token = parts.uri.path().strip_prefix(CHALLENGE_PATH)?;
        (parts.method == Method::GET).then_some(token)
    }

    /// Responds to an ACME challenge, if it belongs to one of the cluster's certificate orders.
    pub async fn answer_challenge(
        &self,
        shared: &GatewayState,
        token: &str,
    ) -> Option<Response<AnswerBody>> {
        let proof = shared
            .certificates
            .challenge_response(self.0.host(), token)
            .await?;
        let mut response = Response::new(AnswerBody::full(proof));
        let bytes = HeaderValue::from_static("application/octet-stream");
        response.headers_mut().insert(header::CONTENT_TYPE, bytes);
        Some(response)
    }

    /// Redirects a client without TLS to `listen.https`, if the host has a certificate. The client is in the request's extensions.
    pub fn redirect(&self, shared: &GatewayState, parts: &Parts) -> Option<Response<AnswerBody>> {
        let host = self.0.host();
        let port = shared.https_port?;
        if parts.extensions.get::<Client>()?.is_https {
            return None;
        }
        shared.certificates.find(host)?;
        let target = parts.uri.path_and_query().map(|target| target.as_str());
        let target = target.filter(|target| target.starts_with(['/', '?']));
        let target = target.unwrap_or("/");
        let location = match port {
            443 => format!("https://{host}{target}"),
            _ => format!("https://{host}:{port}{target}"),
        };
        let location = HeaderValue::try_from(location).ok()?;
        let mut response = response::empty(StatusCode::PERMANENT_REDIRECT);
        response.headers_mut().insert(header::LOCATION, location);
        Some(response)
    }

    /// Finds the domain for a request.
    ///
    /// # Errors
    /// Fails if no domain covers the path, or the path could bypass an authorizer.
    pub fn domain(&self, parts: &Parts) -> Result<Arc<Domain>, Error> {
        if parts.method == Method::CONNECT {
            return Err(Error::invalid("domains do not support CONNECT"));
        }
        let path = parts.uri.path();
        let domain = self.0.find(path).ok_or_else(Error::plain_not_found)?;
        if self.0.authorizes_by_path() && self.is_ambiguous(path, domain) {
            return Err(Error::invalid(
                "the path is ambiguous: after normalization it could match another domain",
            ));
        }
        Ok(Arc::clone(domain))
    }

    /// Whether the path could match another domain once an application decodes or normalizes it, as with `/%61dmin`,
    /// `//admin`, `/public/../admin`, `/admin;a` and `/ADMIN`.
    fn is_ambiguous(&self, path: &str, domain: &Arc<Domain>) -> bool {
        if !path.contains(['%', '\\', ';']) && !path.contains("//") && !path.contains("/.") {
            return self.0.is_guarded_ignoring_case(path, domain);
        }
        // A proxy and the framework behind it may each decode the path.
        let decoded = percent_decode_str(path).decode_utf8_lossy();
        let decoded = percent_decode_str(&decoded).decode_utf8_lossy();
        let mut normalized = String::new();
        for segment in decoded.split(['/', '\\']) {
            // Servlet containers drop the parameters of a segment.
            let segment = segment.split_once(';').map_or(segment, |(name, _)| name);
            match segment {
                "" => {}
                "." | ".." => return true,
                _ => normalized.extend(["/", segment]),
            }
        }
        let found = self.0.find(&normalized);
        found.is_none_or(|found| !Arc::ptr_eq(found, domain))
            || self.0.is_guarded_ignoring_case(&normalized, domain)
    }
}

/// Handles a request to a domain.
///
/// # Errors
/// Fails if the call is rejected or fails.
pub async fn answer_domain(
    shared: &Arc<GatewayState>,
    id: &InvocationId,
    domain: &Domain,
    mut parts: Parts,
    mut body: Incoming,
) -> Result<Response<AnswerBody>, Error> {
    shared.events.received_http.increment(1);
    if is_grpc(&parts) {
        return Ok(refuse_grpc());
    }
    let is_public = domain.is_public(parts.uri.path());
    let jwt = domain.jwt.as_ref().filter(|_| !is_public);
    if let Some(answered) = answer_without_function(shared, domain, jwt, &parts) {
        Box::pin(body::discard(&parts.headers, &mut body)).await;
        return answered;
    }
    let callee = match Callee::choose(shared, id, domain, is_public, &mut parts).await {
        Ok(callee) => callee,
        Err(error) => {
            Box::pin(body::discard(&parts.headers, &mut body)).await;
            return Err(error);
        }
    };
    let credentials = jwt::CredentialPolicy::of(jwt, &parts.headers);
    let compression = domain.compress.then(|| Compression::prepare(&mut parts));
    let mut in_flight = InFlight::default();
    let mut answered = if callee.function.event_format() == EventFormat::Raw {
        let authorization = callee.admitted.json();
        let target = ProxyTarget {
            entry: Entry::Domain(domain),
            space: &domain.space,
            function_id: &domain.function_id,
            version: callee.version,
            version_rule: domain
                .alias
                .as_ref()
                .map_or(VersionRule::Fixed, VersionRule::Alias),
            edits_headers: credentials.is_some() || compression.is_some(),
            begun: callee.admitted.begun,
            authorization: authorization.as_deref(),
        };
        proxy::forward(shared, id, &parts, body, target, &mut in_flight).await
    } else {
        Box::pin(buffered::answer(
            shared,
            id,
            &callee,
            parts,
            body,
            &mut in_flight,
        ))
        .await
    };
    shared.events.processed_http(&domain.space);
    if let Some(policy) = credentials {
        answered = policy.apply(answered);
    }
    if let (Some(compression), Ok(response)) = (compression, &mut answered) {
        Box::pin(compression.apply(response)).await;
    }
    shared.in_flight.hold(&in_flight, answered?).await
}

/// Responds to the requests that must not reach the function.
fn answer_without_function(
    shared: &GatewayState,
    domain: &Domain,
    jwt: Option<&JwtRequirement>,
    parts: &Parts,
) -> Option<Result<Response<AnswerBody>, Error>> {
    if let Err(error) = restrictions::require_met(&domain.unmet) {
        return Some(Err(error));
    }
    if let Some(target) = &domain.redirect_to {
        return Some(redirect::answer(shared, &domain.space, target, parts));
    }
    let required = jwt.filter(|_| headers::is_preflight(&parts.method, &parts.headers))?;
    Some(Ok(jwt::preflight(required, &parts.headers)))
}

/// Detects native gRPC. gRPC-Web has a different media type, and is supported.
fn is_grpc(parts: &Parts) -> bool {
    let rest = (parts.headers.get(header::CONTENT_TYPE))
        .and_then(|value| value.as_bytes().strip_prefix(b"application/grpc"));
    matches!(rest, Some([] | [b'+' | b';', ..]))
}

/// Responds with the gRPC status `UNIMPLEMENTED` and a message that clients display. The request body may be endless,
/// so it is not read.
fn refuse_grpc() -> Response<AnswerBody> {
    let mut response = response::empty(StatusCode::OK);
    for (name, value) in [
        ("content-type", "application/grpc"),
        ("grpc-status", "12"),
        (
            "grpc-message",
            "gRPC is not supported: functions are called with HTTP/1.1; use gRPC-Web or Connect",
        ),
    ] {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

impl<'a> Callee<'a> {
    /// Verifies the password and the token, chooses the version, and asks the authorizer. A public path needs only the
    /// version.
    async fn choose(
        shared: &GatewayState,
        id: &InvocationId,
        domain: &'a Domain,
        is_public: bool,
        parts: &mut Parts,
    ) -> Result<Self, Error> {
        if is_public {
            if let Some(required) = &domain.basic_auth {
                password::remove(required, &mut parts.headers);
            }
            return Self::resolve(shared, domain, parts).ok_or_else(Error::not_loaded);
        }
        if let Some(required) = &domain.basic_auth {
            Box::pin(password::verify(shared, domain, required, parts)).await?;
        }
        if domain.jwt.is_some() {
            jwt::move_query_token(parts);
        }
        let token = jwt::verify(shared, domain.jwt.as_ref(), parts).await?;
        let mut callee = Self::resolve(shared, domain, parts).ok_or_else(Error::not_loaded)?;
        callee.admitted.token = token;
        if let Some(authorizer) = &domain.authorizer_id {
            let admitted = Box::pin(callee.authorize(shared, id, authorizer, parts)).await?;
            callee.admitted = admitted;
        }
        Ok(callee)
    }

    /// `None` if this node has loaded the domain before its function or alias.
    fn resolve(shared: &GatewayState, domain: &'a Domain, parts: &Parts) -> Option<Self> {
        let registry = shared.node.registry();
        let space = &domain.space;
        let id = &domain.function_id;
        let version = match &domain.alias {
            Some(alias) => {
                let alias = Qualifier::Alias(alias.clone());
                qualified::resolve(&registry, space, id, &alias, &parts.headers).ok()?
            }
            None => None,
        };
        let function = Arc::clone(&registry.at(space, id, version)?.function);
        Some(Self {
            domain,
            function,
            version,
            admitted: AuthorizedCaller::default(),
        })
    }

    /// Calls the authorizer with the request head. The time spent counts against the function's deadline.
    async fn authorize(
        &self,
        shared: &GatewayState,
        id: &InvocationId,
        authorizer: &FunctionId,
        parts: &Parts,
    ) -> Result<AuthorizedCaller, Error> {
        let in_flight = shared
            .in_flight
            .enter_function(&self.domain.space, authorizer)?;
        let begun = Instant::now();
        let arrival = BufferedRequest {
            target: Target::read(parts)?,
            parts: parts.clone(),
            body: Bytes::new(),
            compressed: None,
            received_at_ms: now_ms(),
            is_trusted: true,
            in_flight,
        };
        let mut event = Event {
            event_type: HTTP_REQUEST.to_owned(),
            data_type: "application/json".to_owned(),
            ..arrival.http_event(id, Payload::Bytes(Bytes::new()), None)
        };
        let token = self.admitted.token.as_ref();
        if let Some(token) = token {
            event.set_request_authorization(token.authorization_json());
        }
        let registry = shared.node.registry();
        let authorizer_call = AuthorizerCall {
            is_batch: false,
            shared,
            id,
            arrival: &arrival,
            registry: &registry,
            event: &event,
            until: Some(
                begun
                    + self.function.limits().timeout
                    + self.function.start_timeout(shared.start_timeout),
            ),
        };
        let authorizer_result = authorizer_call
            .authorize(&self.domain.space, authorizer)
            .await;
        let authorizer_result =
            authorizer_result.ok_or_else(|| Error::not_authorized(HTTP_REQUEST))?;
        Ok(AuthorizedCaller::by_authorizer(
            Some(authorizer_result),
            begun,
            token,
        ))
    }
}
