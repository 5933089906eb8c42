//! `?metadata.<key>=<value>` on lists: only records whose metadata has all these values.

use std::collections::BTreeMap;

use accounts::Caller;
use axum::extract::{FromRequestParts, RawPathParams};
use gateway_core::{Error, Query};
use http::request::Parts;
use protocol::{Space, redaction};
use serde_json::json;

/// Keys and values that a record's metadata must have; other parameters of the query are ignored.
pub(super) struct MetadataFilter {
    wanted: Vec<(String, String)>,
    is_for_viewer: bool,
}

impl MetadataFilter {
    /// Whether the metadata of a record, as the caller may see it, matches every pair.
    pub(super) fn accepts(&self, metadata: Option<&BTreeMap<String, String>>) -> bool {
        if self.wanted.is_empty() {
            return true;
        }
        let mut shown = json!(metadata);
        if self.is_for_viewer {
            redaction::redact(&mut shown);
        }
        self.wanted.iter().all(|(key, value)| shown[key] == *value)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for MetadataFilter {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Error> {
        let Query(query): Query<Vec<(String, String)>> =
            Query::from_request_parts(parts, state).await?;
        let wanted = query
            .into_iter()
            .filter_map(|(name, value)| Some((name.strip_prefix("metadata.")?.to_owned(), value)));
        let path = RawPathParams::from_request_parts(parts, state).await.ok();
        let named = path.iter().flatten().find(|(name, _)| *name == "space");
        let space = named.and_then(|(_, space)| space.parse().ok());
        let space = space.unwrap_or_else(Space::default_space);
        let caller = parts.extensions.get::<Caller>();
        Ok(Self {
            wanted: wanted.collect(),
            is_for_viewer: caller.is_some_and(|caller| caller.is_viewer(&space)),
        })
    }
}
