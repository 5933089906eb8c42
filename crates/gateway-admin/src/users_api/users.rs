//! `/api/v1/users`: sign up, log in and out, and manage one's own account. The statuses and texts are those that existing clients
//! of this API expect.

use std::sync::Arc;

use accounts::audit::{ActorKind, AuditActor};
use accounts::{Caller, Tokens, UserId};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use config::settings::Secret;
use gateway_core::client::Client;
use gateway_core::{AuditNote, Error, GatewayState, Query, routes};
use http::{HeaderValue, StatusCode, header};
use protocol::api::InvokeError;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use crate::config_api::read_json;
use crate::deletion::begin_delete;

/// The body that a sign-up and a login expect.
const CREDENTIALS: &str = r#"{"email","password"}"#;

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(sign_up))
        .routes(routes!(login))
        .routes(routes!(refresh))
        .routes(routes!(logout))
        .routes(routes!(me, delete))
        .routes(routes!(change_password))
}

/// The credentials of an account.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Credentials {
    /// The email.
    #[schema(example = "ada@example.com")]
    email: String,
    /// The password: 8 characters or more.
    #[schema(value_type = String, example = "password123")]
    password: Secret,
}

/// The token that a refresh needs.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Refresh {
    /// The refresh token of the last login or refresh.
    #[schema(value_type = String)]
    refresh_token: Secret,
}

/// The current password, and the new one.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Passwords {
    /// The current password.
    #[schema(value_type = String)]
    password: Secret,
    /// The new password: 8 characters or more.
    #[schema(value_type = String)]
    new_password: Secret,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DeleteOptions {
    /// If `false`, the request is rejected with the reason `confirmation_required` if the account's space is not empty
    /// or it is the last admin. Defaults to `true`.
    confirm: Option<bool>,
}

/// The confirmation of a change.
#[derive(Serialize, ToSchema)]
pub(super) struct Message {
    /// What was done.
    message: String,
}

impl Message {
    pub(super) fn new(message: impl Into<String>) -> Json<Self> {
        let message = message.into();
        Json(Self { message })
    }
}

/// The tokens of a session.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Tokens)]
pub(super) struct TokenResponse<'a> {
    /// `User logged successfully.`
    message: &'a str,
    /// The token to call with: `Authorization: Bearer TOKEN`.
    token: &'a str,
    /// How long the token is valid.
    expires_in_seconds: u64,
    /// A single-use token for obtaining the next `token`.
    refresh_token: &'a str,
}

/// The caller.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Me {
    /// The user's id.
    user_id: UserId,
    /// The user's email.
    email: String,
}

/// Create an account.
///
/// With `auth.sign_up` set to `admin`, only admins can.
#[utoipa::path(
    post,
    path = "/api/v1/users",
    operation_id = "sign_up",
    tag = "users",
    security((), ("bearer" = [])),
    request_body = Credentials,
    responses(
        (status = 201, description = "The account is created", body = Message),
        (status = 409, description = "There is an account with this email", body = InvokeError),
    ),
)]
async fn sign_up(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    caller: Option<Extension<Caller>>,
    request: Request,
) -> Result<Response, Error> {
    let Credentials { email, password } = read_json(&shared, request, CREDENTIALS).await?;
    let caller = caller.as_deref();
    let accounts = shared.accounts()?;
    accounts.sign_up(caller, &email, &password).await?;
    note.target(&email);
    let message = Message::new("User created successfully.");
    Ok((StatusCode::CREATED, message).into_response())
}

/// Log in.
#[utoipa::path(
    post,
    path = "/api/v1/users/login",
    operation_id = "login",
    tag = "users",
    security(()),
    request_body = Credentials,
    responses((status = 201, description = "The tokens of a new session", body = TokenResponse)),
)]
async fn login(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    client: Client,
    request: Request,
) -> Result<Response, Error> {
    let Credentials { email, password } = read_json(&shared, request, CREDENTIALS).await?;
    let accounts = shared.accounts()?;
    let tokens = accounts.login(&email, &password, client.address).await?;
    note.actor(AuditActor {
        kind: ActorKind::Session,
        user_id: Some(tokens.user.clone()),
        email: Some(email),
        ..AuditActor::default()
    });
    let message = "User logged successfully.";
    Ok(tokens_response(StatusCode::CREATED, message, &tokens))
}

/// Refresh the tokens of a session.
///
/// A refresh token works once: using it again ends its session.
#[utoipa::path(
    post,
    path = "/api/v1/users/refresh",
    operation_id = "refresh",
    tag = "users",
    security(()),
    request_body = Refresh,
    responses((status = 201, description = "The next tokens", body = TokenResponse)),
)]
async fn refresh(
    State(shared): State<Arc<GatewayState>>,
    request: Request,
) -> Result<Response, Error> {
    let body: Refresh = read_json(&shared, request, r#"{"refreshToken"}"#).await?;
    let tokens = shared.accounts()?.refresh(&body.refresh_token).await?;
    let message = "Token refreshed successfully.";
    Ok(tokens_response(StatusCode::CREATED, message, &tokens))
}

/// Log out: end the session of the token.
#[utoipa::path(
    post,
    path = "/api/v1/users/logout",
    operation_id = "logout",
    tag = "users",
    responses((status = 200, description = "The token is revoked: at once on this node, within a second on every node that reaches the config store", body = Message)),
)]
async fn logout(
    State(shared): State<Arc<GatewayState>>,
    Extension(caller): Extension<Caller>,
) -> Result<Json<Message>, Error> {
    shared.accounts()?.logout(&caller).await?;
    Ok(Message::new("User logged out successfully."))
}

/// Show the caller's account.
#[utoipa::path(
    get,
    path = "/api/v1/users/me",
    operation_id = "read_me",
    tag = "users",
    responses((status = 200, description = "The caller", body = Me)),
)]
async fn me(Extension(caller): Extension<Caller>) -> Result<Json<Me>, Error> {
    let account = caller.user_id().zip(caller.email());
    let (id, email) = account.ok_or_else(Error::no_account)?;
    Ok(Json(Me {
        user_id: id.clone(),
        email: email.to_owned(),
    }))
}

/// Delete the caller's account.
///
/// This node rejects the account's tokens and keys immediately, and every node that can reach the config store does so
/// within a second. The account's functions are then removed and their containers drained.
#[utoipa::path(
    delete,
    path = "/api/v1/users/me",
    operation_id = "delete_me",
    tag = "users",
    params(DeleteOptions),
    responses(
        (status = 200, description = "The account is deleted", body = Message),
        (status = 409, description = "The deletion needs a confirmation", body = InvokeError),
    ),
)]
async fn delete(
    State(shared): State<Arc<GatewayState>>,
    Extension(caller): Extension<Caller>,
    Query(options): Query<DeleteOptions>,
) -> Result<Json<Message>, Error> {
    let id = caller.user_id().ok_or_else(Error::no_account)?;
    let email = begin_delete(&shared, id, options.confirm != Some(false)).await?;
    let message = format!("User email {email} deleted successfully.");
    Ok(Message::new(message))
}

/// Change the caller's password.
///
/// Revokes all of the user's sessions, including this one.
#[utoipa::path(
    post,
    path = "/api/v1/users/me/password",
    operation_id = "change_password",
    tag = "users",
    request_body = Passwords,
    responses((status = 200, description = "The password is changed", body = Message)),
)]
async fn change_password(
    State(shared): State<Arc<GatewayState>>,
    Extension(caller): Extension<Caller>,
    client: Client,
    request: Request,
) -> Result<Json<Message>, Error> {
    let expected = r#"{"password","newPassword"}"#;
    let body: Passwords = read_json(&shared, request, expected).await?;
    let accounts = shared.accounts()?;
    accounts
        .change_password(&caller, &body.password, &body.new_password, client.address)
        .await?;
    Ok(Message::new("Password changed successfully. Log in again."))
}

/// A response with tokens, which no cache may store.
pub(super) fn tokens_response(status: StatusCode, message: &str, tokens: &Tokens) -> Response {
    let body = TokenResponse {
        message,
        token: tokens.token.expose(),
        expires_in_seconds: tokens.expires_in.as_secs(),
        refresh_token: tokens.refresh_token.expose(),
    };
    let uncached = [(header::CACHE_CONTROL, HeaderValue::from_static("no-store"))];
    (status, uncached, Json(body)).into_response()
}
