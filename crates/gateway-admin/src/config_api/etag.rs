//! The revisions of records as `ETag`, and the revision that `If-Match` expects.

use std::future::Future;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use catalog::{Rules, Versioned};
use gateway_core::{Error, GatewayState, headers};
use http::{HeaderMap, header};
use protocol::Record;
use serde::Serialize;
use store::Revision;

use super::JsonLine;

/// A record with its revision as `ETag`.
pub(super) fn tagged(record: impl Serialize, revision: Revision) -> Response {
    let tag = headers::text(&format!("\"{}\"", revision.0));
    ([(header::ETAG, tag)], JsonLine(record)).into_response()
}

/// A record as the store has it, with its revision as `ETag`.
pub(super) fn record<R: Record>(stored: &Versioned<R>) -> Response {
    tagged(&*stored.record, stored.revision)
}

/// The records without their revisions.
pub(super) fn without_revisions<R: Record>(stored: Vec<Versioned<R>>) -> Vec<R> {
    let records = stored.into_iter().map(|stored| stored.record);
    records.map(Arc::unwrap_or_clone).collect()
}

/// The revision of a record that `If-Match` expects.
pub(super) async fn expected_revision<R: Rules>(
    shared: &GatewayState,
    space: &str,
    id: &str,
    fields: &HeaderMap,
) -> Result<Option<Revision>, Error> {
    let current = async { Ok(shared.catalog().get::<R>(space, id).await?.revision) };
    expected(fields, current, catalog::Error::changed::<R>(id)).await
}

/// A tag for settings whose revision is not at hand. It changes with their content.
pub(super) fn of_content(settings: &impl Serialize) -> Revision {
    let mut hasher = DefaultHasher::new();
    hasher.write(&serde_json::to_vec(settings).expect("settings have a JSON form"));
    Revision(hasher.finish())
}

/// Compares `If-Match` with [`of_content`], and returns whether the request is conditional.
pub(super) fn check_content(fields: &HeaderMap, settings: &impl Serialize) -> Result<bool, Error> {
    let Some(revisions) = listed_revisions(fields) else {
        return Ok(false);
    };
    if !revisions.contains(&of_content(settings)) {
        return Err(accounts::Error::Changed.into());
    }
    Ok(true)
}

/// Parses `If-Match`. If it lists several tags, one must equal the revision that `current` reads. A tag that is not a
/// revision never matches. Fails with `changed` if nothing matches.
pub(super) async fn expected(
    fields: &HeaderMap,
    current: impl Future<Output = Result<Revision, catalog::Error>>,
    changed: catalog::Error,
) -> Result<Option<Revision>, Error> {
    let Some(revisions) = listed_revisions(fields) else {
        return Ok(None);
    };
    if let [revision] = revisions[..] {
        return Ok(Some(revision));
    }
    let current = current.await?;
    if revisions.contains(&current) {
        Ok(Some(current))
    } else {
        Err(changed.into())
    }
}

/// Whether the request has `If-None-Match: *`, so that it may only create its record.
pub(super) fn must_be_new(fields: &HeaderMap) -> Result<bool, Error> {
    match fields.get(header::IF_NONE_MATCH) {
        Some(tag) if tag != "*" || fields.contains_key(header::IF_MATCH) => {
            let why = "if-none-match is not valid, expected * and no if-match";
            Err(Error::invalid(why))
        }
        tag => Ok(tag.is_some()),
    }
}

/// The tags in `If-Match`, without their quotes; `None` if it allows any.
pub(super) fn listed_tags(fields: &HeaderMap) -> Option<Vec<String>> {
    let mut tags = Vec::new();
    for value in fields.get_all(header::IF_MATCH) {
        tags.extend(value.to_str().unwrap_or("").split(',').map(str::trim));
    }
    if tags.is_empty() || tags == ["*"] {
        return None;
    }
    let unquoted = tags
        .into_iter()
        .filter_map(|tag| tag.strip_prefix('"')?.strip_suffix('"'));
    Some(unquoted.map(str::to_owned).collect())
}

/// The revisions in `If-Match`; `None` if it allows any.
fn listed_revisions(fields: &HeaderMap) -> Option<Vec<Revision>> {
    let tags = listed_tags(fields)?;
    let numbers = tags.iter().filter_map(|tag| tag.parse().ok());
    Some(numbers.map(Revision).collect())
}
