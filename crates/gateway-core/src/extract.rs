//! Path and query extractors that reject requests in Hearth's error format.

use axum::extract::FromRequestParts;
use axum::extract::rejection::PathRejection;
use http::request::Parts;
use protocol::{FunctionId, Space};
use serde::de::DeserializeOwned;

use crate::error::Error;

/// The function whose instance has sent a request about executions. It is in the request's extensions.
#[derive(Debug, Clone)]
pub struct CallingFunction {
    pub space: Space,
    pub function_id: FunctionId,
}

/// The decoded parameters of the path.
#[derive(Debug)]
pub struct PathParams<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for PathParams<T> {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let segments: Result<axum::extract::Path<T>, PathRejection> =
            axum::extract::Path::from_request_parts(parts, state).await;
        segments
            .map(|axum::extract::Path(segments)| Self(segments))
            .map_err(|error| Error::invalid(error.body_text()))
    }
}

/// The parameters of the query.
#[derive(Debug)]
pub struct Query<T>(pub T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for Query<T> {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Error> {
        axum::extract::Query::try_from_uri(&parts.uri)
            .map(|axum::extract::Query(query)| Self(query))
            .map_err(|error| Error::invalid(error.body_text()))
    }
}
