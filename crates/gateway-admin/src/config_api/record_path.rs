//! Reads the space and the id of a record from the path of a request.

use std::marker::PhantomData;

use axum::extract::FromRequestParts;
use gateway_core::{Error, PathParams};
use http::request::Parts;

use super::records::ApiRecord;

/// The space and the id of a record.
pub(super) struct RecordPath<R> {
    pub(super) space: String,
    pub(super) id: String,
    pub(super) kind: PhantomData<R>,
}

impl<R: ApiRecord, S: Send + Sync> FromRequestParts<S> for RecordPath<R> {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let raw_id = parts.uri.path().rsplit('/').next().unwrap_or_default();
        let raw_id = raw_id.to_owned();
        let segments = PathParams::<(String, String)>::from_request_parts(parts, state).await;
        let (space, id) = match segments {
            Ok(PathParams((space, _))) if R::NAMES.is_id_raw => (space, raw_id),
            Ok(PathParams(segments)) => segments,
            // An id that cannot be decoded names no record.
            Err(_) if R::NAMES.is_id_raw => {
                return Err(catalog::Error::not_found::<R>(raw_id).into());
            }
            Err(error) => return Err(error),
        };
        Ok(Self {
            space,
            id,
            kind: PhantomData,
        })
    }
}
