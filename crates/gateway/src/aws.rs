//! AWS Lambda's API, served by the functions listener at AWS's own paths, so that AWS's clients only need another endpoint
//! address.
//!
//! It creates and changes Hearth's own function records. AWS values that have no field there are stored in the record's metadata,
//! under names that begin with `aws:`; no AWS tag may begin with that.

use std::fmt;
use std::sync::Arc;

use accounts::{Caller, Scope};
use axum::extract::{DefaultBodyLimit, FromRequestParts};
use catalog::quotas::Admitted;
use config::settings::LambdaSettings;
use http::request::Parts;
use http::{HeaderName, Request, Response};
use http1::server::Incoming;
use protocol::{ErrorCode, FunctionId, InvocationId, Space};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use crate::auth;
use crate::body::{self, AnswerBody};
use crate::edge::Listener;
use crate::error::{Error, Shape};
use crate::shares::{Holder, SharePermit};
use crate::surface::{Shared, Surface};
use crate::{cors, headers};

mod account;
mod aliases;
mod attached;
mod code;
mod concurrency;
mod configuration;
mod controls;
mod deploy;
mod download;
mod event_invoke;
mod invoke;
mod layers;
mod log_tail;
mod mappings;
mod name;
mod permissions;
mod provisioned;
mod sent;
mod stream;
mod tags;
mod urls;
mod versions;

/// The request id that AWS's clients show.
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");

/// Whether a path is one of AWS's: each begins with the date of its operation's API version, such as `/2015-03-31/`.
pub(crate) fn is_path(path: &str) -> bool {
    let is_valid = |(position, byte): (usize, u8)| match position {
        0 | 11 => byte == b'/',
        5 | 8 => byte == b'-',
        _ => byte.is_ascii_digit(),
    };
    path.len() > 12 && path.bytes().take(12).enumerate().all(is_valid)
}

/// An error. `x-amzn-errortype` names its type, which decides the fields.
#[derive(ToSchema)]
#[schema(as = AwsError)]
#[expect(
    dead_code,
    reason = "it only describes the format: crates/gateway/src/error/aws.rs writes it"
)]
pub(crate) struct ErrorBody {
    /// `User` or `Service`, if the type has this field.
    #[schema(rename = "Type")]
    kind: Option<String>,
    /// What is wrong. Some types have it in `Message` instead.
    message: Option<String>,
    /// What is wrong, for the types that use this name.
    #[schema(rename = "Message")]
    other_message: Option<String>,
    /// Which limit was exceeded.
    #[schema(rename = "Reason")]
    reason: Option<String>,
}

/// The routes of the API.
pub(crate) fn routes() -> OpenApiRouter<Arc<Shared>> {
    OpenApiRouter::new()
        .routes(routes!(invoke::invoke))
        .routes(routes!(stream::invoke))
        .routes(routes!(deploy::list::list, deploy::create::create))
        .routes(routes!(deploy::get, deploy::delete))
        .routes(routes!(deploy::update_code))
        .routes(routes!(download::get))
        .merge(layers::routes())
        .routes(routes!(
            deploy::get_configuration,
            deploy::update_configuration
        ))
        .routes(routes!(versions::list, versions::publish))
        .routes(routes!(aliases::list, aliases::create))
        .routes(routes!(aliases::get, aliases::update, aliases::delete))
        .routes(routes!(concurrency::put, concurrency::delete))
        .routes(routes!(concurrency::get))
        .routes(routes!(account::get))
        .routes(routes!(
            provisioned::get,
            provisioned::put,
            provisioned::delete
        ))
        .routes(routes!(permissions::get, permissions::add))
        .routes(routes!(permissions::remove))
        .routes(routes!(
            controls::get_code_signing,
            controls::delete_code_signing
        ))
        .routes(routes!(controls::list_code_signing))
        .routes(routes!(controls::get_recursion, controls::put_recursion))
        .routes(routes!(
            controls::get_runtime_updates,
            controls::put_runtime_updates
        ))
        .routes(routes!(
            event_invoke::get,
            event_invoke::put,
            event_invoke::update,
            event_invoke::delete
        ))
        .routes(routes!(event_invoke::list))
        .routes(routes!(urls::create, urls::get, urls::update, urls::delete))
        .routes(routes!(urls::list))
        .routes(routes!(mappings::list, mappings::create))
        .routes(routes!(mappings::get, mappings::update, mappings::delete))
        .routes(routes!(tags::list, tags::add, tags::remove))
        // Bodies were read before, within the limits of this API.
        .layer(DefaultBodyLimit::disable())
}

/// Answers a request to one of AWS's paths. The body is read before the caller is known, because the signature covers it.
pub(crate) async fn answer(
    surface: &Surface,
    id: &InvocationId,
    request: Request<Incoming>,
) -> Response<AnswerBody> {
    if request.uri().path().starts_with(download::PATH_PREFIX) {
        return surface.route(id, request).await;
    }
    let shared = &surface.shared;
    let mut origin = None;
    let mut response = match accept(surface, request, &mut origin).await {
        Ok(None) => cors::preflight(),
        Ok(Some(accepted)) => {
            let AcceptedRequest {
                mut request,
                verified,
                admitted,
                in_flight,
                share,
            } = accepted;
            let context = Context::new(id, verified, &shared.lambda, in_flight);
            request.extensions_mut().insert(context);
            trim_trailing_slash(request.uri_mut());
            let mut response = surface
                .route(id, request)
                .await
                .map(|body| share.hold(body));
            if let Some(rate_limit_status) = &admitted.rate_limit_status {
                headers::rate_limit(response.headers_mut(), rate_limit_status);
            }
            match admitted.holds_permit() {
                true => response.map(|body| AnswerBody::Counted(Box::new(body), admitted)),
                false => response,
            }
        }
        Err(error) => error.answer(Shape::Aws, id, shared.node.name()),
    };
    let fields = response.headers_mut();
    let request_id = fields.get(headers::INVOCATION).cloned();
    let request_id = request_id.unwrap_or_else(|| headers::text(id.as_str()));
    fields.insert(REQUEST_ID, request_id);
    if let Some(origin) = origin {
        cors::allow(fields, origin);
    }
    response
}

/// Older SDKs end the paths of some collections with a slash, such as `/2015-03-31/event-source-mappings/`.
fn trim_trailing_slash(uri: &mut http::Uri) {
    if let Some(path) = uri.path().strip_suffix('/')
        && is_path(path)
        && let Ok(trimmed) = format!("{path}?{}", uri.query().unwrap_or_default()).parse()
    {
        *uri = trimmed;
    }
}

/// An authenticated request with its body.
struct AcceptedRequest {
    request: Request<axum::body::Body>,
    verified: auth::VerifiedCaller,
    /// Counts the request for its caller's quotas until it is dropped.
    admitted: Admitted,
    in_flight: InFlight,
    share: SharePermit,
}

/// A permit of `limits.in_flight_max`, given back when it is dropped.
struct InFlight(Arc<Shared>);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.add_permits(1);
    }
}

impl fmt::Debug for InFlight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("InFlight")
    }
}

/// Authenticates a request and checks the limits. `None` for a browser's preflight.
async fn accept(
    surface: &Surface,
    request: Request<Incoming>,
    page_origin: &mut Option<http::HeaderValue>,
) -> Result<Option<AcceptedRequest>, Error> {
    let shared = &surface.shared;
    let (parts, mut body) = request.into_parts();
    let admission = async {
        let origin = shared.guard.origin(Listener::Functions, &parts.headers)?;
        *page_origin = origin.cloned();
        if origin.is_some() && cors::is_preflight(&parts.method, &parts.headers) {
            return Ok(None);
        }
        let permit = shared.in_flight.try_acquire();
        let permit = permit.map_err(|_| Error::in_flight(shared.limits.in_flight_max))?;
        permit.forget();
        let in_flight = InFlight(Arc::clone(shared));
        let unverified = shared
            .guard
            .enter(&parts, shared.lambda.clock_skew_max)
            .await?;
        Ok(Some((unverified, in_flight)))
    };
    let (unverified, in_flight) = match admission.await {
        Ok(Some(admitted)) => admitted,
        Ok(None) => return Ok(None),
        Err(error) => {
            body::discard(&parts.headers, &mut body).await;
            return Err(error);
        }
    };
    let upload_limits = code::upload_limits(shared, &parts);
    let limits = upload_limits.as_ref().unwrap_or(&shared.limits);
    let body = body::read(&parts.headers, &mut body, limits).await;
    let body = body.map_err(|error| match error.code() {
        ErrorCode::PayloadTooLarge if upload_limits.is_some() => code::too_large(shared),
        ErrorCode::PayloadTooLarge if invoke::is_path(parts.uri.path()) => {
            let max = shared.limits.body_max.min(shared.lambda.payload_max);
            invoke::too_large(max.as_u64())
        }
        _ => error,
    })?;
    let verified = shared
        .guard
        .verify_signature(unverified, &parts, &body)
        .await?;
    let share = shared.enter_call(|| Holder::of(&verified.caller))?;
    let admitted = surface.count(&verified.caller).await?;
    let request = Request::from_parts(parts, axum::body::Body::from(body));
    Ok(Some(AcceptedRequest {
        request,
        verified,
        admitted,
        in_flight,
        share,
    }))
}

/// What every operation needs of its request.
#[derive(Debug, Clone)]
pub(crate) struct Context {
    id: InvocationId,
    caller: Caller,
    /// The space of everything that the request names.
    space: Space,
    region: Arc<str>,
    account_id: Arc<str>,
    /// Given back when the last clone of the context is dropped.
    _in_flight: Arc<InFlight>,
}

impl Context {
    fn new(
        id: &InvocationId,
        verified: auth::VerifiedCaller,
        settings: &LambdaSettings,
        in_flight: InFlight,
    ) -> Self {
        let is_region = |text: &&str| {
            let is_plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
            (1..=32).contains(&text.len()) && text.bytes().all(is_plain)
        };
        let region = verified.region.as_deref().filter(is_region);
        let region = region.unwrap_or(&settings.region);
        Self {
            id: id.clone(),
            space: verified.caller.home_space(),
            region: region.into(),
            account_id: settings.account_id.as_str().into(),
            caller: verified.caller,
            _in_flight: Arc::new(in_flight),
        }
    }

    /// Checks that the caller has the scope in its space.
    fn may(&self, scope: Scope) -> Result<(), Error> {
        auth::may(&self.caller, &self.space, scope)
    }

    /// The ARN of a function, with the region that the caller uses.
    fn arn(&self, id: &FunctionId, qualifier: Option<&str>) -> String {
        let (region, account) = (&self.region, &self.account_id);
        match qualifier {
            None => format!("arn:aws:lambda:{region}:{account}:function:{id}"),
            Some(qualifier) => {
                format!("arn:aws:lambda:{region}:{account}:function:{id}:{qualifier}")
            }
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Context {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Error> {
        let context = parts.extensions.get::<Self>().cloned();
        context.ok_or_else(Error::lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aws_paths_are_recognized_by_date_prefix() {
        assert!(is_path("/2015-03-31/functions"));
        assert!(is_path("/2015-03-31/x"));
        for other in [
            "/",
            "/2015-03-31/",
            "/2015-03-31",
            "/2015-03-3x/f",
            "/api/v1/functions",
            "/2015/03/31/f",
        ] {
            assert!(!is_path(other), "{other}");
        }
    }
}
