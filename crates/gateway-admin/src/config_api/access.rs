//! Who has access: what the caller may see, and the members of a space.

use std::collections::BTreeSet;
use std::sync::Arc;

use accounts::{Accounts, Caller, Role, Scope, UserId};
use axum::Extension;
use axum::extract::State;
use gateway_core::{Error, GatewayState, PathParams, routes};
use protocol::Space;
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::JsonLine;

/// The number of users to read from the store per request.
const PAGE_LEN: usize = 1_000;

/// What a caller may see.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct CallerAccess {
    /// Whether the caller is an admin. Always true if auth is off.
    admin: bool,
    /// The user's email. Absent for the admin token, and if auth is off.
    #[serde(skip_serializing_if = "Option::is_none")]
    email: Option<String>,
    /// The spaces that the caller may read, limited to those that have records, settings or members.
    spaces: BTreeSet<Space>,
    /// The subset of `spaces` that the caller cannot change, as a viewer or because its key lacks the scope `write`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    viewer_spaces: BTreeSet<Space>,
}

/// The members of a space.
#[derive(Serialize, ToSchema)]
struct SpaceMembers {
    /// The members, sorted by ID.
    members: Vec<SpaceMember>,
    /// The viewers, sorted by ID.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    viewers: Vec<SpaceMember>,
}

/// A member of a space.
#[derive(Serialize, ToSchema)]
struct SpaceMember {
    /// The user's id.
    id: UserId,
    /// The user's email.
    email: String,
    /// The name and login that the identity provider reported, or else the email.
    label: String,
    /// The user's role.
    role: Role,
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(show_access))
        .routes(routes!(list_members))
}

/// Show the role and the spaces of the caller.
#[utoipa::path(
    get,
    path = "/v1/access",
    operation_id = "show_access",
    tag = "config",
    responses((status = 200, description = "What the caller may see", body = CallerAccess)),
)]
async fn show_access(
    State(shared): State<Arc<GatewayState>>,
    Extension(caller): Extension<Caller>,
) -> JsonLine<CallerAccess> {
    let configured = shared.accounts.iter().flat_map(Accounts::configured_spaces);
    let spaces: BTreeSet<_> = shared
        .catalog()
        .spaces()
        .into_iter()
        .chain(configured)
        .chain(caller.spaces().cloned())
        .filter(|space| caller.can_access(space, Scope::Read))
        .collect();
    let viewed = spaces
        .iter()
        .filter(|space| !caller.can_access(space, Scope::Write));
    JsonLine(CallerAccess {
        viewer_spaces: viewed.cloned().collect(),
        admin: caller.is_admin(),
        email: caller.email().map(str::to_owned),
        spaces,
    })
}

/// List the members and the viewers of a space.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/members",
    operation_id = "list_members",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses((status = 200, description = "The members", body = SpaceMembers)),
)]
async fn list_members(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
) -> Result<JsonLine<SpaceMembers>, Error> {
    let accounts = shared.accounts()?;
    let mut members = Vec::new();
    let mut viewers = Vec::new();
    let mut after = None;
    loop {
        let users = accounts.users(after.as_ref(), PAGE_LEN).await?;
        after = users.get(PAGE_LEN - 1).map(|last| last.id.clone());
        for user in users {
            let list = if user.spaces.contains(&space) {
                &mut members
            } else if user.viewer_spaces.contains(&space) {
                &mut viewers
            } else {
                continue;
            };
            list.push(SpaceMember {
                id: user.id,
                email: user.email,
                label: user.label,
                role: user.role,
            });
        }
        if after.is_none() {
            return Ok(JsonLine(SpaceMembers { members, viewers }));
        }
    }
}
