//! Sets, restores, lists and deletes secrets. No route returns their values.

use std::collections::BTreeMap;
use std::sync::Arc;

use accounts::Caller;
use axum::Extension;
use axum::extract::{Query, Request, State};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use catalog::{PreviousSecrets, SecretPrecondition, Versioned, WrittenRecord};
use gateway_core::{AuditNote, Error, GatewayState, PathParams, warnings};
use http::{HeaderMap, StatusCode};
use protocol::api::{self, Errors};
use protocol::event::rfc3339;
use protocol::{Component, Effect, ErrorCode, Failure, SecretName, SecretRecord, Space};
use releases::{ChangeMode, SecretsChange};
use serde::Deserialize;
use serde_json::{Map, Value};
use support::clock::now_ms;
use utoipa::{IntoParams, ToSchema};
use vault::Plaintext;

use super::{JsonLine, etag, no_content_response, read_body};
use crate::graceful::{self, GracefulOption};

/// Each secret is one operation, and a request must fit into one etcd transaction.
const BATCH_LEN_MAX: usize = 100;

const EXPECTED: &str = r#"expected {"value": "TEXT"} or {"base64": "BYTES"}"#;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SetOptions {
    /// Stores the value at once, without a check and without waiting for new instances, like `graceful=false`.
    #[serde(default)]
    force: bool,
}

/// The value of a secret, in exactly one of the two fields.
#[derive(ToSchema)]
#[expect(
    dead_code,
    reason = "only describes the body, which is read field by field"
)]
pub(super) struct SecretValue {
    /// The value as text.
    value: Option<String>,
    /// The value in base64, for binary data.
    base64: Option<String>,
}

/// Set a secret.
///
/// Creates the secret or replaces its value. The value is tried first: running instances get replacements, which
/// must become ready. A function with `health` or a server with a domain is tried even if it is not running. Workers and
/// functions with volumes are not tried. No API returns the value.
#[utoipa::path(
    put,
    operation_id = "set_secret",
    path = "/v1/spaces/{space}/secrets/{name}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = SecretName, Path, description = "The secret's name"), ("if-match" = Option<String>, Header, description = "Only if the secret has this `version`, in double quotes"), ("if-none-match" = Option<String>, Header, description = "With `*`, only if the secret does not exist"), SetOptions, GracefulOption),
    request_body = SecretValue,
    responses(
        (status = 200, description = "The value is replaced", body = api::Secret),
        (status = 201, description = "The secret is created", body = api::Secret),
        (status = 409, description = "The secret exists despite `if-none-match`, a function fails its check with the value, or the space has the maximum number of secrets", body = Errors),
        (status = 412, description = "`if-match` does not match the current version", body = Errors),
    ),
)]
pub(super) async fn set(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(String, String)>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let space = parse_id(&space)?;
    let name = parse_id(&name)?;
    let mode = change_mode(&request)?;
    let (fields, body) = read_body(&shared, request).await?;
    let expected = precondition(&fields)?;
    let values = vec![(name, read(&body).map_err(Error::invalid)?)];
    let (mut written, notes) = store(&shared, &caller, &space, values, expected, mode).await?;
    let written = written.remove(0);
    let status = if written.is_new {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    let response = (status, JsonLine(secret_view(&shared, &written.stored))).into_response();
    Ok(warnings::attach(response, notes))
}

/// Set several secrets atomically.
///
/// The body maps up to 100 names to values. They are tried like a single secret, with all new values together. Other
/// secrets are unchanged.
#[utoipa::path(
    patch,
    operation_id = "set_secrets",
    path = "/v1/spaces/{space}/secrets",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), SetOptions, GracefulOption),
    request_body = BTreeMap<String, SecretValue>,
    responses(
        (status = 200, description = "The secrets that were set", body = api::Secrets),
        (status = 409, description = "A function fails its check with the values, or the space would have too many secrets", body = Errors),
    ),
)]
pub(super) async fn set_several(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams(space): PathParams<String>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let space = parse_id(&space)?;
    let mode = change_mode(&request)?;
    let (_, body) = read_body(&shared, request).await?;
    let sent: BTreeMap<String, Map<String, Value>> =
        serde_json::from_slice(&body).map_err(|_| {
            Error::invalid(r#"the body cannot be read, expected {"NAME": {"value": "TEXT"}}"#)
        })?;
    if !(1..=BATCH_LEN_MAX).contains(&sent.len()) {
        let count = sent.len();
        return Err(Error::invalid(format!(
            "the body has {count} secrets, expected 1 to {BATCH_LEN_MAX}"
        )));
    }
    let values = sent.into_iter().map(|(name, fields)| {
        let name: SecretName = parse_id(&name)?;
        let value = value_of(fields).map_err(|why| Error::invalid(format!("{name}: {why}")))?;
        Ok((name, value))
    });
    let values = values.collect::<Result<Vec<_>, Error>>()?;
    let names: Vec<_> = values.iter().map(|(name, _)| name.as_str()).collect();
    note.target(&names.join(","));
    let expected = SecretPrecondition::Any;
    let (written, notes) = store(&shared, &caller, &space, values, expected, mode).await?;
    let secrets = written
        .iter()
        .map(|secret| secret_view(&shared, &secret.stored))
        .collect();
    let response = JsonLine(api::Secrets { secrets }).into_response();
    Ok(warnings::attach(response, notes))
}

/// Restore the previous value of a secret.
///
/// A replaced value is kept for a week. It is tried like a new value, and the current one becomes the previous value.
#[utoipa::path(
    post,
    operation_id = "restore_secret",
    path = "/v1/spaces/{space}/secrets/{name}/restore",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = SecretName, Path, description = "The secret's name"), ("if-match" = Option<String>, Header, description = "Only if the secret has this `version`, in double quotes"), SetOptions, GracefulOption),
    responses(
        (status = 200, description = "The value is restored", body = api::Secret),
        (status = 404, description = "There is no such secret", body = Errors),
        (status = 409, description = "The secret has no previous value, or a function fails its check with it", body = Errors),
        (status = 412, description = "`if-match` does not match the current version", body = Errors),
    ),
)]
pub(super) async fn restore(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(String, String)>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let space = parse_id(&space)?;
    let name = parse_id(&name)?;
    let mode = change_mode(&request)?;
    let expected = precondition(request.headers())?;
    let Some(value) = PreviousSecrets(shared.catalog())
        .open(&space, &name)
        .await?
    else {
        let message =
            format!("secret {name} has no previous value; a replaced value is kept for a week");
        return Err(Failure::new(
            ErrorCode::Conflict,
            Component::Gateway,
            Effect::Refused,
            message,
        )
        .into());
    };
    let values = vec![(name, value)];
    let (written, notes) = store(&shared, &caller, &space, values, expected, mode).await?;
    let response = JsonLine(secret_view(&shared, &written[0].stored)).into_response();
    Ok(warnings::attach(response, notes))
}

/// Returns the stored secrets, and notes for the user.
async fn store(
    shared: &GatewayState,
    caller: &Caller,
    space: &Space,
    values: Vec<(SecretName, Plaintext)>,
    expected: SecretPrecondition,
    mode: ChangeMode,
) -> Result<(Vec<WrittenRecord<SecretRecord>>, Vec<String>), Error> {
    let catalog = shared.catalog().on_behalf_of(caller);
    let mut secrets = Vec::new();
    for (name, value) in values {
        secrets.push(catalog.secrets().seal(space, &name, &value).await?);
    }
    let change = SecretsChange::new(space.clone(), secrets, expected);
    let applied = Box::pin(shared.changes.apply(caller, change, mode)).await?;
    Ok((applied.stored, applied.notes))
}

fn precondition(fields: &HeaderMap) -> Result<SecretPrecondition, Error> {
    if etag::must_be_new(fields)? {
        return Ok(SecretPrecondition::Absent);
    }
    Ok(etag::listed_tags(fields).map_or(SecretPrecondition::Any, SecretPrecondition::Version))
}

fn change_mode(request: &Request) -> Result<ChangeMode, Error> {
    let options = Query::<SetOptions>::try_from_uri(request.uri());
    let options =
        options.map_err(|_| Error::invalid("force is not valid, expected true or false"))?;
    match graceful::mode(request.uri())? {
        ChangeMode::Cancellable if options.force => Err(Error::invalid(
            "force and graceful are both true, expected only one of them",
        )),
        _ if options.force => Ok(ChangeMode::Immediate),
        mode => Ok(mode),
    }
}

/// List the secrets of a space, without their values.
#[utoipa::path(
    get,
    operation_id = "list_secrets",
    path = "/v1/spaces/{space}/secrets",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses((status = 200, description = "The secrets", body = api::Secrets)),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
) -> Result<JsonLine<api::Secrets>, Error> {
    let stored = shared.catalog().list::<SecretRecord>(&space).await?;
    let secrets = stored
        .iter()
        .map(|stored| secret_view(&shared, stored))
        .collect();
    Ok(JsonLine(api::Secrets { secrets }))
}

/// Delete a secret that no function uses.
#[utoipa::path(
    delete,
    operation_id = "delete_secret",
    path = "/v1/spaces/{space}/secrets/{name}",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = SecretName, Path, description = "The secret's name")),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "There is no such secret", body = Errors),
        (status = 409, description = "Functions use the secret", body = Errors),
    ),
)]
pub(super) async fn delete(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    shared
        .catalog()
        .delete::<SecretRecord>(&space, &name, None)
        .await?;
    Ok(no_content_response())
}

fn parse_id<T: std::str::FromStr<Err = protocol::id::InvalidId>>(text: &str) -> Result<T, Error> {
    text.parse()
        .map_err(|error: protocol::id::InvalidId| Error::invalid(error.to_string()))
}

/// Parses the value. Errors quote nothing of the body, which may be the secret.
fn read(body: &[u8]) -> Result<Plaintext, String> {
    let fields = serde_json::from_slice(body).map_err(|error| {
        let line = error.line();
        let column = error.column();
        format!("the body is not a JSON object, {EXPECTED} (line {line}, column {column})")
    })?;
    value_of(fields)
}

fn value_of(mut fields: Map<String, Value>) -> Result<Plaintext, String> {
    let mut take = |field: &str| match fields.remove(field) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text)),
        Some(_) => Err(format!("{field} is not a string, {EXPECTED}")),
    };
    let value = take("value")?;
    let base64 = take("base64")?;
    if !fields.is_empty() {
        return Err(format!("the body has unknown fields, {EXPECTED}"));
    }
    match (value, base64) {
        (Some(text), None) => Ok(text.into_bytes().into()),
        (None, Some(text)) => {
            let bytes = STANDARD.decode(Plaintext::from(text.into_bytes()).expose());
            let bytes = bytes.map_err(|_| format!("base64 is not padded base64, {EXPECTED}"));
            bytes.map(Plaintext::from)
        }
        _ => Err(format!(
            "the body has both or none of value and base64, {EXPECTED}"
        )),
    }
}

/// A secret without its value, with the functions and domains that use it as far as this node knows.
fn secret_view(shared: &GatewayState, stored: &Versioned<SecretRecord>) -> api::Secret {
    let secret = &stored.record;
    api::Secret {
        name: secret.name.clone(),
        version: secret.version.clone(),
        created_at: rfc3339(secret.created_at_ms),
        updated_at: rfc3339(secret.updated_at_ms),
        restorable_until: secret
            .restorable(now_ms())
            .map(|previous| rfc3339(previous.expires_at_ms)),
        functions: shared.catalog().secrets().functions_using(secret),
        workers: shared.catalog().secrets().residents_using(secret),
        domains: shared.catalog().secrets().domains_using(secret),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_value_is_text_or_base64() {
        for (body, expected) in [
            (r#"{"value":"a\nb"}"#, &b"a\nb"[..]),
            (r#"{"base64":"AP8="}"#, &[0, 255]),
            (r#"{"base64":"AP8=","value":null}"#, &[0, 255]),
            (r#"{"value":""}"#, b""),
        ] {
            assert_eq!(read(body.as_bytes()).unwrap().expose(), expected, "{body}");
        }
    }

    #[test]
    fn refusal_does_not_reveal_secret_body() {
        for (body, expected) in [
            ("hunter2", "the body is not a JSON object"),
            (r#""hunter2""#, "the body is not a JSON object"),
            (r#"{"value":["hunter2"]}"#, "value is not a string"),
            (r#"{"hunter2":"hunter2"}"#, "unknown fields"),
            (
                r#"{"value":"hunter2","base64":"aHVudGVyMg=="}"#,
                "both or none",
            ),
            ("{}", "both or none"),
            (r#"{"base64":"hunter2!"}"#, "not padded base64"),
        ] {
            let refused = read(body.as_bytes()).unwrap_err();
            assert!(refused.contains(expected), "{body}: {refused}");
            assert!(!refused.contains("hunter2"), "{body}: {refused}");
        }
    }
}
