//! `/v1/users` of the config API, with which admins manage the accounts of others.

use std::sync::Arc;

use accounts::{Caller, Role, User, UserId};
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use config::settings::Secret;
use gateway_core::{AuditNote, Error, GatewayState, PathParams, Query};
use http::StatusCode;
use protocol::api::Errors;
use protocol::{Space, UserLimits};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{JsonLine, etag, no_content_response, read_json, removed};
use crate::confirmation::Confirmation;
use crate::deletion::begin_delete;

/// The default number of users on a page.
const PAGE_LEN: usize = 100;

const PAGE_LEN_MAX: usize = 1000;

/// A user that an admin creates.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewUser {
    /// The user's email.
    email: String,
    /// The user's password: 8 characters or more.
    #[schema(value_type = String)]
    password: Secret,
    /// The user's role; `member` if it is omitted.
    role: Option<Role>,
}

/// The changes to a user.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct UserChange {
    /// The new role.
    role: Option<Role>,
    /// The new password, which ends the user's sessions and revokes their API keys.
    #[schema(value_type = Option<String>)]
    password: Option<Secret>,
    /// Whether the user keeps their API keys despite a new password.
    #[serde(default)]
    keep_keys: bool,
    /// The new limits, which replace all earlier ones. A limit that is omitted has its default from the node's settings.
    limits: Option<UserLimits>,
}

/// A user after a change.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ChangedUser {
    #[serde(flatten)]
    user: User,
    /// The number of API keys that were revoked, if the password was changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    revoked_keys: Option<usize>,
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct Page {
    /// The maximum number of users to return. Defaults to 100.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// Only users after this one: `next` of the previous page.
    after: Option<UserId>,
}

/// A page of users.
#[derive(Serialize, ToSchema)]
pub(super) struct Users {
    /// The users, by id.
    users: Vec<User>,
    /// The `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<UserId>,
}

/// List the users.
#[utoipa::path(
    get,
    path = "/v1/users",
    operation_id = "list_users",
    tag = "config",
    params(Page),
    responses((status = 200, description = "A page of users", body = Users)),
)]
pub(super) async fn list(
    State(shared): State<Arc<GatewayState>>,
    Query(page): Query<Page>,
) -> Result<JsonLine<Users>, Error> {
    let limit = page.limit.unwrap_or(PAGE_LEN);
    if !(1..=PAGE_LEN_MAX).contains(&limit) {
        let message = format!("limit is {limit}, expected 1 to {PAGE_LEN_MAX}");
        return Err(Error::invalid(message));
    }
    let accounts = shared.accounts()?;
    let users = accounts.users(page.after.as_ref(), limit).await?;
    let next = if users.len() == limit {
        users.last().map(|user| user.id.clone())
    } else {
        None
    };
    Ok(JsonLine(Users { users, next }))
}

/// Create a user.
#[utoipa::path(
    post,
    path = "/v1/users",
    operation_id = "create_user",
    tag = "config",
    request_body = NewUser,
    responses(
        (status = 201, description = "The user is created", body = User),
        (status = 409, description = "There is an account with this email", body = Errors),
    ),
)]
pub(super) async fn create(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let expected = r#"{"email","password","role"?}"#;
    let new: NewUser = read_json(&shared, request, expected).await?;
    let accounts = shared.accounts()?;
    let created = accounts.sign_up(Some(&caller), &new.email, &new.password);
    let mut user = created.await?;
    note.target(&user.email);
    note.detail("role", new.role.unwrap_or(user.role));
    if let Some(role) = new.role.filter(|role| *role != user.role) {
        user = accounts.set_role(&user.id, role).await?;
    }
    Ok((StatusCode::CREATED, JsonLine(user)).into_response())
}

/// Read a user.
#[utoipa::path(
    get,
    path = "/v1/users/{id}",
    operation_id = "read_user",
    tag = "config",
    params(("id" = UserId, Path, description = "The user's id")),
    responses(
        (status = 200, description = "The user", body = User),
        (status = 404, description = "There is no such user", body = Errors),
    ),
)]
pub(super) async fn read(
    State(shared): State<Arc<GatewayState>>,
    PathParams(id): PathParams<UserId>,
) -> Result<Response, Error> {
    let user = shared.accounts()?.user(&id).await?;
    Ok(etag::tagged(&user, etag::of_content(&user)))
}

/// Change the role or the limits of a user, or give it a new password.
///
/// A new password ends the user's sessions.
#[utoipa::path(
    patch,
    path = "/v1/users/{id}",
    operation_id = "change_user",
    tag = "config",
    params(("id" = UserId, Path, description = "The user's id"), Confirmation, ("if-match" = Option<String>, Header, description = "The `ETag` that the user must still have")),
    request_body = UserChange,
    responses(
        (status = 200, description = "The user", body = ChangedUser),
        (status = 404, description = "There is no such user", body = Errors),
        (status = 409, description = "The user is being deleted, or demoting the last admin needs a confirmation", body = Errors),
        (status = 412, description = "`if-match` does not match the user", body = Errors),
    ),
)]
pub(super) async fn change(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams(id): PathParams<UserId>,
    Query(Confirmation { confirm }): Query<Confirmation>,
    request: Request,
) -> Result<JsonLine<ChangedUser>, Error> {
    let expected = r#"{"role"?,"password"?,"keepKeys"?,"limits"?:{"rate"?:{"perSecond","burst"?},"concurrent"?}}"#;
    let fields = request.headers().clone();
    let change: UserChange = read_json(&shared, request, expected).await?;
    if let Some(limits) = &change.limits {
        limits.check().map_err(Error::invalid)?;
    }
    let accounts = shared.accounts()?;
    let before = note_user(&shared, &note, &id).await?;
    let is_conditional = etag::check_content(&fields, &before)?;
    note.detail("role", change.role);
    note.detail("previousRole", change.role.map(|_| before.role));
    note.detail("password", change.password.as_ref().map(|_| "reset"));
    note.detail("limits", change.limits);
    if change.role == Some(Role::Member) && !confirm && accounts.is_last_admin(&before).await? {
        return Err(accounts::Error::LastAdmin(before.email).into());
    }
    let revoked_keys = match &change.password {
        Some(password) => Some(
            accounts
                .set_password(&id, password, change.keep_keys)
                .await?,
        ),
        None => None,
    };
    note.detail("revokedKeys", revoked_keys.filter(|count| *count > 0));
    if let Some(limits) = change.limits {
        let expected = is_conditional.then_some(before.limits);
        accounts.set_limits(&id, limits, expected).await?;
    }
    let user = match change.role {
        Some(role) if confirm => accounts.set_role(&id, role).await?,
        Some(role) => accounts.set_role_keeping_an_admin(&id, role).await?,
        None => accounts.user(&id).await?,
    };
    Ok(JsonLine(ChangedUser { user, revoked_keys }))
}

/// Delete a user and everything they own.
#[utoipa::path(
    delete,
    path = "/v1/users/{id}",
    operation_id = "delete_user",
    tag = "config",
    params(("id" = UserId, Path, description = "The user's id"), Confirmation),
    responses(
        (status = 204, description = "The user's tokens and keys are revoked, and the functions are being removed"),
        (status = 404, description = "There is no such user", body = Errors),
        (status = 409, description = "A confirmation is required, because the user's space is not empty or the user is the last admin", body = Errors),
    ),
)]
pub(super) async fn delete(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams(id): PathParams<UserId>,
    Query(Confirmation { confirm }): Query<Confirmation>,
) -> Result<Response, Error> {
    note_user(&shared, &note, &id).await?;
    begin_delete(&shared, &id, confirm).await?;
    Ok(no_content_response())
}

/// Add a user to a space.
#[utoipa::path(
    put,
    path = "/v1/spaces/{space}/members/{id}",
    operation_id = "join_space",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = UserId, Path, description = "The user's id")),
    responses(
        (status = 200, description = "The user", body = User),
        (status = 404, description = "There is no such user", body = Errors),
        (status = 409, description = "The user is being deleted", body = Errors),
    ),
)]
pub(super) async fn join(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams((space, id)): PathParams<(Space, UserId)>,
) -> Result<JsonLine<User>, Error> {
    note_user(&shared, &note, &id).await?;
    Ok(JsonLine(shared.accounts()?.join_space(&id, &space).await?))
}

/// Give a user read-only access to a space.
///
/// An existing member is downgraded to a viewer. Use `DELETE /v1/spaces/{space}/members/{id}` to remove a viewer.
#[utoipa::path(
    put,
    path = "/v1/spaces/{space}/viewers/{id}",
    operation_id = "join_space_as_viewer",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = UserId, Path, description = "The user's id")),
    responses(
        (status = 200, description = "The user", body = User),
        (status = 404, description = "There is no such user", body = Errors),
        (status = 409, description = "The user is being deleted", body = Errors),
    ),
)]
pub(super) async fn join_as_viewer(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams((space, id)): PathParams<(Space, UserId)>,
) -> Result<JsonLine<User>, Error> {
    note_user(&shared, &note, &id).await?;
    let user = shared.accounts()?.join_space_as_viewer(&id, &space).await?;
    Ok(JsonLine(user))
}

/// Remove a user from a space.
#[utoipa::path(
    delete,
    path = "/v1/spaces/{space}/members/{id}",
    operation_id = "leave_space",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = UserId, Path, description = "The user's id")),
    responses(
        (status = 204, description = "The user is neither a member nor a viewer of the space", headers(("x-hearth-unchanged" = Option<String>, description = "`true` if nothing changed"))),
        (status = 404, description = "There is no such user", body = Errors),
        (status = 409, description = "The user is being deleted", body = Errors),
    ),
)]
pub(super) async fn leave(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams((space, id)): PathParams<(Space, UserId)>,
) -> Result<Response, Error> {
    let before = note_user(&shared, &note, &id).await?;
    shared.accounts()?.leave_space(&id, &space).await?;
    Ok(removed(
        before.spaces.contains(&space) || before.viewer_spaces.contains(&space),
    ))
}

/// Reads a user before a change, and records the email in the audit entry, which outlives the user's ID.
async fn note_user(shared: &GatewayState, note: &AuditNote, id: &UserId) -> Result<User, Error> {
    let user = shared.accounts()?.user(id).await?;
    note.target(&user.email);
    note.detail(
        "label",
        Some(&user.label).filter(|label| **label != user.email),
    );
    Ok(user)
}
