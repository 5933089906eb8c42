//! `/api/v1/keys`: the API keys of the calling user. Only a session can create and revoke them.

use std::sync::Arc;

use accounts::{Caller, Key, NewKey};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use gateway_core::{AuditNote, Error, GatewayState, PathParams, routes};
use http::{HeaderValue, StatusCode, header};
use protocol::api::InvokeError;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::users::Message;
use crate::config_api::read_json;

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list, create))
        .routes(routes!(revoke))
}

/// A new key.
#[derive(Serialize, ToSchema)]
#[schema(as = KeyCreated)]
struct Created<'a> {
    /// The key: `Authorization: Bearer KEY`. It is shown here and never again. An access key has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    /// The secret of an access key, which signs requests together with its `accessKeyId`. It is shown here and never again.
    #[serde(rename = "secretAccessKey", skip_serializing_if = "Option::is_none")]
    secret_access_key: Option<&'a str>,
    #[serde(flatten)]
    record: Key,
}

/// The keys of a user.
#[derive(Serialize, ToSchema)]
struct Keys {
    /// The keys, oldest first.
    keys: Vec<Key>,
}

/// Create an API key.
#[utoipa::path(
    post,
    path = "/api/v1/keys",
    operation_id = "create_key",
    tag = "users",
    request_body = NewKey,
    responses(
        (status = 201, description = "The key, which is shown only once", body = Created),
        (status = 409, description = "The user has the maximum number of keys", body = InvokeError),
    ),
)]
async fn create(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let expected = r#"{"name","scopes","spaces"?,"expiresInSeconds"?,"aws"?}"#;
    let new: NewKey = read_json(&shared, request, expected).await?;
    let (record, key) = shared.accounts()?.create_key(&caller, new).await?;
    note.target(&record.name);
    note.detail("scopes", &record.scopes);
    note.detail("spaces", &record.spaces);
    let is_access_key = record.access_key_id.is_some();
    let created = Created {
        key: (!is_access_key).then(|| key.expose()),
        secret_access_key: is_access_key.then(|| key.expose()),
        record,
    };
    let uncached = [(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
    Ok((StatusCode::CREATED, uncached, Json(created)).into_response())
}

/// List the caller's API keys.
#[utoipa::path(
    get,
    path = "/api/v1/keys",
    operation_id = "list_keys",
    tag = "users",
    responses((status = 200, description = "The keys, without their secrets", body = Keys)),
)]
async fn list(
    State(shared): State<Arc<GatewayState>>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Keys>, Error> {
    let owner = caller.user_id().ok_or_else(Error::no_account)?;
    let keys = shared.accounts()?.keys(owner).await?;
    Ok(Json(Keys { keys }))
}

/// Revoke an API key.
#[utoipa::path(
    delete,
    path = "/api/v1/keys/{id}",
    operation_id = "revoke_key",
    tag = "users",
    params(("id" = String, Path, description = "The key's id")),
    responses(
        (status = 200, description = "The key is revoked: at once on this node, within a second on every node that reaches the config store", body = Message),
        (status = 404, description = "The caller has no such key", body = InvokeError),
    ),
)]
async fn revoke(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    Extension(caller): Extension<Caller>,
    PathParams(id): PathParams<String>,
) -> Result<Json<Message>, Error> {
    let owner = caller.user_id().ok_or_else(Error::no_account)?;
    let keys = shared.accounts()?.keys(owner).await?;
    if let Some(key) = keys.iter().find(|key| key.id == id) {
        note.target(&key.name);
    }
    shared.accounts()?.revoke_key(owner, &id).await?;
    Ok(Message::new("Key revoked successfully."))
}
