//! Admits a request to the events API by the token that its route requires.

use std::sync::Arc;

use gateway_core::access::named_space;
use gateway_core::{Error, GatewayState, headers};
use http::HeaderValue;
use http::request::Parts;
use protocol::{Space, Subscription};

use crate::dispatch::Kind;
use crate::jwt::{AdmittedRoute, verify};
use crate::target::Target;
use crate::{cors, http_event, precedence, restrictions};

/// A route that accepts a JWT instead of a cluster credential.
#[derive(Debug)]
pub struct JwtRoute(Arc<Subscription>);

impl JwtRoute {
    /// The route of a request, if it requires a token or a restriction that this node cannot enforce. Runs for every request to the events API.
    pub fn of(shared: &GatewayState, parts: &Parts) -> Option<Self> {
        let registry = shared.node.registry();
        if !registry.subscriptions.has_jwt_routes()
            || cors::preflight_method(&parts.method, &parts.headers).is_some()
        {
            return None;
        }
        let target = Target::of(&parts.uri, &parts.headers).ok()?;
        let space = named_space(&parts.headers)
            .ok()?
            .or_else(|| shared.requires_token.then(Space::default_space));
        let route = http_event::route_of(shared, &registry, parts, &target, space.as_ref())?;
        if route.jwt.is_none() && route.unmet.is_empty() {
            return None;
        }
        let kind = precedence::decide(shared, parts).ok()?;
        matches!(
            kind,
            Kind::Http | Kind::HttpOrTyped(_) | Kind::HttpOrCloudEvents(_)
        )
        .then_some(Self(route))
    }

    /// The space of the route.
    pub fn space(&self) -> &Space {
        &self.0.space
    }

    /// Whether the route sets `jwt.from`, so that `Authorization` may hold something other than its token.
    pub fn has_token_location(&self) -> bool {
        self.0.jwt.as_ref().is_some_and(|jwt| jwt.from.is_some())
    }

    /// Verifies a request's token before the body is read.
    ///
    /// # Errors
    /// Fails if the token is missing or invalid, or lacks a scope or a claim.
    pub async fn admit(self, shared: &GatewayState, parts: &mut Parts) -> Result<(), Error> {
        restrictions::require_met(&self.0.unmet)?;
        let token = verify(shared, self.0.jwt.as_deref(), parts)
            .await?
            .ok_or_else(Error::jwt_required)?;
        if shared.requires_token
            && parts
                .headers
                .get(headers::SPACE)
                .is_none_or(HeaderValue::is_empty)
        {
            parts
                .headers
                .insert(headers::SPACE, headers::text(self.space().as_str()));
        }
        parts.extensions.insert(AdmittedRoute {
            subscription: self.0,
            token,
        });
        Ok(())
    }
}
