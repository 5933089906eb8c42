//! Extracts the function name from a request's path. A handler can obtain the name only by checking a scope.

use accounts::Scope;
use axum::extract::FromRequestParts;
use gateway_core::{Error, PathParams};
use http::Uri;
use http::request::Parts;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::context::Context;
use crate::name::FunctionRef;

/// Selects a version or alias.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct QualifierQuery {
    /// A version or an alias. Defaults to `$LATEST`.
    #[serde(default, rename = "Qualifier")]
    pub(crate) qualifier: Option<String>,
}

/// A request whose path has one parameter, the name of a function.
pub(crate) struct FunctionRequest {
    context: Context,
    name: String,
    uri: Uri,
}

impl FunctionRequest {
    /// Checks that the caller has the scope, and parses the name.
    pub(crate) fn authorize(self, scope: Scope) -> Result<(Context, FunctionRef), Error> {
        self.context.may(scope)?;
        Ok((self.context, FunctionRef::read(&self.name, None)?))
    }

    /// Like [`Self::authorize`], but also reads the `Qualifier` query parameter.
    pub(crate) fn authorize_qualified(self, scope: Scope) -> Result<(Context, FunctionRef), Error> {
        let query = axum::extract::Query::<QualifierQuery>::try_from_uri(&self.uri);
        let query = query.map_err(|error| Error::invalid(error.body_text()))?;
        self.context.may(scope)?;
        let named = FunctionRef::read(&self.name, query.qualifier.as_deref())?;
        Ok((self.context, named))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for FunctionRequest {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let PathParams(name) = PathParams::from_request_parts(parts, state).await?;
        let context = Context::from_request_parts(parts, state).await?;
        let uri = parts.uri.clone();
        Ok(Self { context, name, uri })
    }
}
