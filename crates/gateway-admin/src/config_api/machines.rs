//! Manages the machines, join tokens and credentials of a cluster created with `hearth cluster init`.

use std::sync::Arc;
use std::time::Duration;

use accounts::Caller;
use axum::Extension;
use axum::extract::State;
use gateway_core::{Error, GatewayState, PathParams, Query, routes};
use http::StatusCode;
use protocol::Failure;
use protocol::api::{AdminToken, ClusterAuthority, Errors, JoinToken, JoinTokens, Machines};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::JsonLine;
use super::drain::{code_only_on, conflict, delete_drain_mark, volumes_on};

const DAY_SECONDS: u64 = 24 * 60 * 60;
const TOKEN_SECONDS_MAX: u64 = 365 * DAY_SECONDS;
/// The maximum number of functions listed when a removal is rejected.
const NAMED_MAX: usize = 5;

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct RemoveQuery {
    /// Remove the machine even if it stores the only copy of some code.
    force: Option<bool>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "camelCase")]
struct TokenQuery {
    /// Seconds until the token expires, up to a year. The default is a day.
    expires_in_seconds: Option<u64>,
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list))
        .routes(routes!(remove))
        .routes(routes!(list_tokens, create_token))
        .routes(routes!(revoke_token))
        .routes(routes!(authority))
        .routes(routes!(rotate))
        .routes(routes!(replace_admin_token))
}

fn machines(shared: &GatewayState) -> Result<&Arc<dyn gateway_core::Machines>, Error> {
    let message = "this cluster was not created with `hearth cluster init`, so it does not manage machines or a CA";
    shared.machines().ok_or_else(|| Error::not_found(message))
}

/// List the machines, and their roles in etcd.
#[utoipa::path(
    get,
    operation_id = "list_machines",
    path = "/v1/cluster/machines",
    tag = "config",
    responses(
        (status = 200, description = "The machines", body = Machines),
        (status = 404, description = "The cluster was set up by hand", body = Errors),
    ),
)]
async fn list(State(shared): State<Arc<GatewayState>>) -> Result<JsonLine<Machines>, Error> {
    Ok(JsonLine(machines(&shared)?.list().await))
}

/// Remove a machine and revoke its access.
///
/// Drain a running machine first. Access is revoked once `GET /v1/cluster/machines` no longer reports `isRotating`.
///
/// In a cluster that was set up by hand, this removes a stopped or dead node from the list of members, and revokes nothing.
#[utoipa::path(
    delete,
    operation_id = "remove_machine",
    path = "/v1/cluster/machines/{name}",
    tag = "config",
    params(("name" = String, Path, description = "The name of the machine's node"), RemoveQuery),
    responses(
        (status = 202, description = "The machine is no longer listed"),
        (status = 404, description = "There is no such machine", body = Errors),
        (status = 409, description = "The machine is serving this request, is needed for etcd's quorum, or stores volumes or the last copy \
         of code; another removal is in progress; or the node of a manual cluster is running", body = Errors),
    ),
)]
async fn remove(
    State(shared): State<Arc<GatewayState>>,
    PathParams(name): PathParams<String>,
    Query(query): Query<RemoveQuery>,
) -> Result<StatusCode, Error> {
    let member_list = &shared.services()?.member_list;
    let is_listed = match shared.machines() {
        Some(machines) => {
            let listed = machines.list().await.machines;
            listed.iter().any(|machine| machine.name == name)
        }
        None => {
            let listed = member_list.members().unwrap_or_default();
            listed.iter().any(|member| member.name == name)
        }
    };
    let is_other = is_listed && name != **shared.node.name();
    if is_other {
        let volumes = volumes_on(&shared, &name).await?.join(", ");
        if !volumes.is_empty() {
            return Err(conflict(format!(
                "{name} has the volumes {volumes}: move them with `hearth volume move`, or delete them; if the machine is lost, run `hearth volume restore --all --node-is-off {name}`"
            )));
        }
    }
    if is_other && query.force != Some(true) {
        let code = code_only_on(&shared, &name).await?;
        if !code.is_empty() {
            let named = code[..code.len().min(NAMED_MAX)].join(", ");
            let more = code.len().saturating_sub(NAMED_MAX);
            let more = if more > 0 {
                format!(" and {more} more")
            } else {
                String::new()
            };
            return Err(conflict(format!(
                "no running node other than {name} has the code of {named}{more}: start the nodes that are \
                 down, deploy it again, or discard the code with --force (?force=true)"
            )));
        }
    }
    match shared.machines() {
        Some(machines) => machines.remove(&name).await?,
        None => member_list.remove(&name).await.map_err(Failure::from)?,
    }
    // Otherwise a new machine with the same name would start out drained.
    if let Err(error) = delete_drain_mark(&shared, &name).await {
        tracing::warn!(
            ?error,
            node = name,
            "drain mark of a removed machine not deleted; `hearth cluster undrain` deletes it"
        );
    }
    Ok(StatusCode::ACCEPTED)
}

/// Rotate the cluster's secret and CA.
///
/// The rotation is complete once `GET /v1/cluster/machines` no longer reports `isRotating`. All join tokens are
/// revoked.
#[utoipa::path(
    post,
    operation_id = "rotate_cluster_credentials",
    path = "/v1/cluster/rotation",
    tag = "config",
    responses(
        (status = 202, description = "The rotation has started"),
        (status = 404, description = "The cluster was set up by hand", body = Errors),
    ),
)]
async fn rotate(State(shared): State<Arc<GatewayState>>) -> Result<StatusCode, Error> {
    machines(&shared)?.rotate().await?;
    Ok(StatusCode::ACCEPTED)
}

/// Create a join token, which any number of machines can use.
///
/// The token is revoked early if its creator loses their session, key or admin role.
#[utoipa::path(
    post,
    operation_id = "create_join_token",
    path = "/v1/cluster/tokens",
    tag = "config",
    params(TokenQuery),
    responses(
        (status = 200, description = "The token, which cannot be shown again", body = JoinToken),
        (status = 400, description = "The time is out of range", body = Errors),
        (status = 404, description = "The cluster was set up by hand", body = Errors),
        (status = 409, description = "There are too many tokens, or the CA is being rotated", body = Errors),
    ),
)]
async fn create_token(
    State(shared): State<Arc<GatewayState>>,
    Query(query): Query<TokenQuery>,
    Extension(caller): Extension<Caller>,
) -> Result<JsonLine<JoinToken>, Error> {
    let seconds = query.expires_in_seconds.unwrap_or(DAY_SECONDS);
    if !(1..=TOKEN_SECONDS_MAX).contains(&seconds) {
        return Err(Error::invalid(format!(
            "expiresInSeconds is {seconds}, expected 1 to {TOKEN_SECONDS_MAX}, which is a year"
        )));
    }
    Ok(JsonLine(
        machines(&shared)?
            .create_token(
                Duration::from_secs(seconds),
                caller.credential_id().as_deref(),
            )
            .await?,
    ))
}

/// List the join tokens that have not expired, without their secrets.
#[utoipa::path(
    get,
    operation_id = "list_join_tokens",
    path = "/v1/cluster/tokens",
    tag = "config",
    responses(
        (status = 200, description = "The tokens", body = JoinTokens),
        (status = 404, description = "The cluster was set up by hand", body = Errors),
    ),
)]
async fn list_tokens(
    State(shared): State<Arc<GatewayState>>,
) -> Result<JsonLine<JoinTokens>, Error> {
    Ok(JsonLine(machines(&shared)?.tokens().await?))
}

/// Revoke a join token. Machines that have joined with it stay.
#[utoipa::path(
    delete,
    operation_id = "revoke_join_token",
    path = "/v1/cluster/tokens/{id}",
    tag = "config",
    params(("id" = String, Path, description = "The token's ID")),
    responses(
        (status = 204, description = "The token is revoked"),
        (status = 404, description = "There is no such token", body = Errors),
    ),
)]
async fn revoke_token(
    State(shared): State<Arc<GatewayState>>,
    PathParams(id): PathParams<String>,
) -> Result<StatusCode, Error> {
    machines(&shared)?.revoke_token(&id).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Show the cluster's certificate authority.
#[utoipa::path(
    get,
    operation_id = "show_cluster_authority",
    path = "/v1/cluster/authority",
    tag = "config",
    security(()),
    responses(
        (status = 200, description = "The CA", body = ClusterAuthority),
        (status = 404, description = "The cluster was set up by hand", body = Errors),
    ),
)]
async fn authority(
    State(shared): State<Arc<GatewayState>>,
) -> Result<JsonLine<ClusterAuthority>, Error> {
    Ok(JsonLine(machines(&shared)?.authority()))
}

/// Replace the admin token that `hearth cluster init` made.
#[utoipa::path(
    post,
    operation_id = "replace_admin_token",
    path = "/v1/cluster/admin-token",
    tag = "config",
    responses(
        (status = 200, description = "The new token, which cannot be shown again", body = AdminToken),
        (status = 404, description = "The cluster was set up by hand", body = Errors),
    ),
)]
async fn replace_admin_token(
    State(shared): State<Arc<GatewayState>>,
) -> Result<JsonLine<AdminToken>, Error> {
    Ok(JsonLine(machines(&shared)?.replace_admin_token().await?))
}
