//! Volumes: their list, backups, restores, moves and deletion. Only admins choose nodes.

use std::sync::Arc;

use accounts::Caller;
use accounts::audit::AuditOutcome;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::Response;
use gateway_core::{AuditNote, Error, GatewayState, PathParams, Query, routes};
use http::StatusCode;
use protocol::api::{
    Errors, VolumeBackups, VolumeList, VolumeMove, VolumeOperation, VolumeRestore,
};
use protocol::{Space, VolumeName};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::{JsonLine, no_content_response, read_json};

mod audit;

type Accepted = (StatusCode, JsonLine<VolumeOperation>);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct DeleteQuery {
    /// Delete the volume even if its node is down. Requires an admin.
    force: Option<bool>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct BackupsQuery {
    /// A copy of the backups to list instead of the scheduled destination. Requires an admin.
    from: Option<String>,
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list_all))
        .routes(routes!(list))
        .routes(routes!(delete))
        .routes(routes!(list_backups, back_up))
        .routes(routes!(restore))
        .routes(routes!(relocate))
        .routes(routes!(read_operation))
}

/// List the volumes of all spaces.
#[utoipa::path(
    get,
    path = "/v1/volumes",
    operation_id = "list_all_volumes",
    tag = "config",
    responses(
        (status = 200, description = "The volumes", body = VolumeList),
    ),
)]
async fn list_all(State(shared): State<Arc<GatewayState>>) -> Result<JsonLine<VolumeList>, Error> {
    let volumes = shared.services()?.volumes.list(None).await?;
    Ok(JsonLine(VolumeList { volumes }))
}

/// List a space's volumes, with their usage and latest backups.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/volumes",
    operation_id = "list_volumes",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses(
        (status = 200, description = "The volumes", body = VolumeList),
    ),
)]
async fn list(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
) -> Result<JsonLine<VolumeList>, Error> {
    let volumes = shared.services()?.volumes.list(Some(&space)).await?;
    Ok(JsonLine(VolumeList { volumes }))
}

/// Delete a volume and its data.
///
/// Backups of the volume are kept.
#[utoipa::path(
    delete,
    path = "/v1/spaces/{space}/volumes/{name}",
    operation_id = "delete_volume",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = VolumeName, Path, description = "The volume's name"), DeleteQuery),
    responses(
        (status = 204, description = "The volume is deleted"),
        (status = 404, description = "There is no such volume", body = Errors),
        (status = 409, description = "A function uses the volume, or its node is down", body = Errors),
    ),
)]
async fn delete(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(Space, VolumeName)>,
    Extension(caller): Extension<Caller>,
    note: AuditNote,
    Query(query): Query<DeleteQuery>,
) -> Result<Response, Error> {
    note.detail("force", query.force);
    let force = query.force == Some(true);
    if force {
        require_admin(&caller)?;
    }
    let catalog = shared.catalog().on_behalf_of(&caller);
    catalog.volumes().authorize(&space, &name).await?;
    shared
        .services()?
        .volumes
        .delete(&space, &name, force)
        .await?;
    Ok(no_content_response())
}

/// List the backups of an existing or deleted volume.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/volumes/{name}/backups",
    operation_id = "list_volume_backups",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = VolumeName, Path, description = "The volume's name"), BackupsQuery),
    responses(
        (status = 200, description = "The backups", body = VolumeBackups),
        (status = 404, description = "There is neither such a volume nor a backup of one", body = Errors),
        (status = 409, description = "No backups are scheduled", body = Errors),
    ),
)]
async fn list_backups(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(Space, VolumeName)>,
    Extension(caller): Extension<Caller>,
    Query(BackupsQuery { from }): Query<BackupsQuery>,
) -> Result<JsonLine<VolumeBackups>, Error> {
    authorize_source(&caller, from.as_deref())?;
    let backups = shared
        .services()?
        .volumes
        .list_backups(space, name, from)
        .await?;
    Ok(JsonLine(VolumeBackups { backups }))
}

/// Back up a volume, together with its functions' other volumes.
#[utoipa::path(
    post,
    path = "/v1/spaces/{space}/volumes/{name}/backups",
    operation_id = "back_up_volume",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = VolumeName, Path, description = "The volume's name")),
    responses(
        (status = 202, description = "The operation has begun", body = VolumeOperation),
        (status = 404, description = "There is no such volume", body = Errors),
        (status = 409, description = "No backups are scheduled, or the volume's node is down", body = Errors),
    ),
)]
async fn back_up(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(Space, VolumeName)>,
    note: AuditNote,
) -> Result<Accepted, Error> {
    Ok(accepted(
        &shared,
        space.clone(),
        &note,
        shared.services()?.volumes.begin_backup(space, name).await?,
    ))
}

/// Restore a volume from a backup, together with its functions' other volumes.
///
/// The replaced data is kept as a volume with a different name. Without `replaceOthers`, the operation fails before it
/// changes anything if a shared volume would make it replace an unshared volume of another function.
#[utoipa::path(
    post,
    path = "/v1/spaces/{space}/volumes/{name}/restore",
    operation_id = "restore_volume",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = VolumeName, Path, description = "The volume's name")),
    request_body = VolumeRestore,
    responses(
        (status = 202, description = "The operation has begun", body = VolumeOperation),
        (status = 400, description = "A field is invalid", body = Errors),
        (status = 404, description = "There is neither such a volume nor a backup of one", body = Errors),
        (status = 409, description = "No backups are scheduled", body = Errors),
    ),
)]
async fn restore(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(Space, VolumeName)>,
    Extension(caller): Extension<Caller>,
    note: AuditNote,
    request: Request,
) -> Result<Accepted, Error> {
    let expected = r#"{"backup"?: NUMBER, "newName"?: NAME, "node"?: NODE, "nodeIsOff"?: NODE, "from"?: LOCATION, "replaceOthers"?: BOOLEAN}"#;
    let wanted: VolumeRestore = read_json(&shared, request, expected).await?;
    note.detail("backup", wanted.backup);
    note.detail("newName", &wanted.new_name);
    note.detail("node", &wanted.node);
    note.detail("nodeIsOff", &wanted.node_is_off);
    note.detail("from", &wanted.from);
    note.detail("replaceOthers", wanted.replace_others.then_some(true));
    authorize_source(&caller, wanted.from.as_deref())?;
    if wanted.node.is_some() || wanted.node_is_off.is_some() {
        require_admin(&caller)?;
    }
    let catalog = shared.catalog().on_behalf_of(&caller);
    catalog.volumes().authorize(&space, &name).await?;
    let volumes = &shared.services()?.volumes;
    Ok(accepted(
        &shared,
        space.clone(),
        &note,
        volumes
            .begin_restore(space, name, wanted, caller.is_admin())
            .await?,
    ))
}

/// Move a volume to another node, together with its functions' other volumes.
///
/// The functions are down during the copy. Requires an admin.
#[utoipa::path(
    post,
    path = "/v1/spaces/{space}/volumes/{name}/move",
    operation_id = "move_volume",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("name" = VolumeName, Path, description = "The volume's name")),
    request_body = VolumeMove,
    responses(
        (status = 202, description = "The operation has begun", body = VolumeOperation),
        (status = 400, description = "A field is invalid", body = Errors),
        (status = 404, description = "There is no such volume", body = Errors),
        (status = 409, description = "The volume's node is down", body = Errors),
    ),
)]
async fn relocate(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, name)): PathParams<(Space, VolumeName)>,
    Extension(caller): Extension<Caller>,
    note: AuditNote,
    request: Request,
) -> Result<Accepted, Error> {
    require_admin(&caller)?;
    let VolumeMove { node } = read_json(&shared, request, r#"{"node": NODE}"#).await?;
    note.detail("node", &node);
    Ok(accepted(
        &shared,
        space.clone(),
        &note,
        shared
            .services()?
            .volumes
            .begin_move(space, name, node)
            .await?,
    ))
}

/// Read the progress of a backup, restore or move.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}/volume-operations/{id}",
    operation_id = "read_volume_operation",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("id" = String, Path, description = "The operation's ID")),
    responses(
        (status = 200, description = "The operation", body = VolumeOperation),
        (status = 404, description = "There is no such operation, or its node has restarted", body = Errors),
        (status = 502, description = "The operation's node is unreachable", body = Errors),
    ),
)]
async fn read_operation(
    State(shared): State<Arc<GatewayState>>,
    PathParams((space, id)): PathParams<(Space, String)>,
) -> Result<JsonLine<VolumeOperation>, Error> {
    Ok(JsonLine(
        shared.services()?.volumes.operation(space, id).await?,
    ))
}

fn accepted(
    shared: &Arc<GatewayState>,
    space: Space,
    note: &AuditNote,
    operation: VolumeOperation,
) -> Accepted {
    note.outcome(AuditOutcome::Accepted);
    let record = audit::record_end(Arc::clone(shared), space, operation.id.clone());
    shared
        .tasks
        .spawn(shared.closing.clone().run_until_cancelled_owned(record));
    (StatusCode::ACCEPTED, JsonLine(operation))
}

/// Only admins may make a node read a path or bucket.
fn authorize_source(caller: &Caller, from: Option<&str>) -> Result<(), Error> {
    if from.is_some() {
        require_admin(caller)?;
    }
    Ok(())
}

fn require_admin(caller: &Caller) -> Result<(), Error> {
    caller.is_admin().ok_or_else(Error::admin_required)
}
