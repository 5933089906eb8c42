//! Routes and domains that require the token of an identity provider.

use std::sync::Arc;

use gateway_core::{Error, GatewayState};
use http::request::Parts;
use oidc::VerifiedToken;
use protocol::{JwtRequirement, Subscription};

use crate::restrictions;

mod location;
mod origins;

pub(crate) use location::move_query_token;
pub(crate) use origins::{CredentialPolicy, listed_preflight, preflight};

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
    if let Some(route) = route {
        restrictions::require_met(&route.unmet)?;
    }
    let required = route.and_then(|route| route.jwt.as_deref());
    match parts.extensions.get::<AdmittedRoute>() {
        Some(admitted) if route.is_some_and(|route| Arc::ptr_eq(route, &admitted.subscription)) => {
            Ok(Some(Arc::clone(&admitted.token)))
        }
        Some(_) if required.is_none() => Err(Error::unauthorized()),
        _ => verify(shared, required, parts).await,
    }
}

/// Verifies the token of a request, if one is required.
pub(crate) async fn verify(
    shared: &GatewayState,
    required: Option<&JwtRequirement>,
    parts: &Parts,
) -> Result<Option<Arc<VerifiedToken>>, Error> {
    let Some(required) = required else {
        return Ok(None);
    };
    let admitted = match location::find_token(required, parts) {
        Ok(token) => {
            let verified = shared.verifier.verify_request(token, required).await;
            check_access(required, verified)
        }
        Err(error) => Err(error),
    };
    admitted
        .map(Some)
        .map_err(|error| error.with_fields(origins::rejection_fields(required, &parts.headers)))
}

fn check_access(
    required: &JwtRequirement,
    verified: Result<Arc<VerifiedToken>, oidc::Error>,
) -> Result<Arc<VerifiedToken>, Error> {
    let token = verified.map_err(|error| match error {
        // The cause may contain addresses that the client should not see.
        oidc::Error::Unavailable(_) => {
            oidc::Error::Unavailable("see the node's log for the cause".to_owned())
        }
        error => error,
    })?;
    if !token.has_scopes(&required.scopes) {
        return Err(Error::insufficient_scope(&required.scopes));
    }
    match token.unmet_claim(&required.claims) {
        Some(name) => Err(Error::unmet_claim(name)),
        None => Ok(token),
    }
}
