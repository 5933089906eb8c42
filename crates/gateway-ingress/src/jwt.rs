//! Routes and domains that require the token of an identity provider.

use std::sync::Arc;

use gateway_core::access::bearer;
use gateway_core::{AnswerBody, Error, GatewayState};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use oidc::VerifiedToken;
use protocol::{JwtRequirement, Subscription};

use crate::response;

const ANY_ORIGIN: HeaderValue = HeaderValue::from_static("*");

/// A request extension that marks a request as admitted by its JWT alone. The request may reach only this route.
#[derive(Clone)]
pub(crate) struct AdmittedRoute {
    pub(crate) subscription: Arc<Subscription>,
    pub(crate) token: Arc<VerifiedToken>,
}

/// Returns the token verified for the request's current route. Routes may have changed while the body was read.
pub(crate) async fn token_for_route(
    shared: &GatewayState,
    route: Option<&Arc<Subscription>>,
    parts: &Parts,
) -> Result<Option<Arc<VerifiedToken>>, Error> {
    let required = route.and_then(|route| route.jwt.as_deref());
    match parts.extensions.get::<AdmittedRoute>() {
        Some(admitted) if route.is_some_and(|route| Arc::ptr_eq(route, &admitted.subscription)) => {
            Ok(Some(Arc::clone(&admitted.token)))
        }
        Some(_) if required.is_none() => Err(Error::unauthorized()),
        _ => verify(shared, required, &parts.headers).await,
    }
}

/// Verifies the bearer token of a request, if one is required.
pub(crate) async fn verify(
    shared: &GatewayState,
    required: Option<&JwtRequirement>,
    fields: &HeaderMap,
) -> Result<Option<Arc<VerifiedToken>>, Error> {
    let Some(required) = required else {
        return Ok(None);
    };
    let mut values = fields.get_all(header::AUTHORIZATION).iter();
    // Require a single header, because the function might read a second, unverified one.
    let only = values.next().filter(|_| values.next().is_none());
    let error = match only.and_then(|value| bearer(value.as_bytes())) {
        None => Error::jwt_required(),
        Some(token) => match shared
            .verifier
            .verify(token, &required.issuer, &required.audience)
            .await
        {
            Ok(token) if token.has_scopes(&required.scopes) => return Ok(Some(token)),
            Ok(_) => Error::insufficient_scope(&required.scopes),
            // The cause may contain addresses that the client should not see.
            Err(oidc::Error::Unavailable(_)) => {
                oidc::Error::Unavailable("see the node's log for the cause".to_owned()).into()
            }
            Err(error) => error.into(),
        },
    };
    // A page of another origin must be able to see that it needs a new token.
    Err(error.with_fields(HeaderMap::from_iter([
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, ANY_ORIGIN),
        (
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            header::WWW_AUTHENTICATE.into(),
        ),
    ])))
}

/// Responds to a preflight for a domain. Preflights carry no token, so they must not reach the function. Any origin may
/// send a token, but no cookies. The function's response decides whether the page may read it.
pub(crate) fn preflight(fields: &HeaderMap) -> Response<AnswerBody> {
    let mut response = response::empty(StatusCode::NO_CONTENT);
    let allowed = response.headers_mut();
    allowed.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, ANY_ORIGIN);
    allowed.insert(header::ACCESS_CONTROL_MAX_AGE, 600.into());
    for (asked, granted) in [
        (
            header::ACCESS_CONTROL_REQUEST_METHOD,
            header::ACCESS_CONTROL_ALLOW_METHODS,
        ),
        (
            header::ACCESS_CONTROL_REQUEST_HEADERS,
            header::ACCESS_CONTROL_ALLOW_HEADERS,
        ),
    ] {
        allowed.extend(fields.get(asked).map(|value| (granted, value.clone())));
    }
    response
}
