//! Space settings: who may emit events, limits, allowed domains, and the groups that have access.

use std::sync::Arc;

use accounts::{Events, SpaceSettings};
use axum::extract::{Request, State};
use axum::response::Response;
use gateway_core::{AuditNote, Error, GatewayState, PathParams};
use protocol::api::Errors;
use protocol::domain::pattern;
use protocol::{Space, SpaceLimits};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{JsonLine, etag, read_json};

const GROUPS_MAX: usize = 100;

/// The changes to the settings of a space.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SpaceChange {
    /// Who may emit its events.
    events: Option<Events>,
    /// The new limits, which replace all earlier ones. A limit that is omitted has its default from the node's settings.
    limits: Option<SpaceLimits>,
    /// The hosts that members may use as domains. Replaces the current list. `*.example.com` matches all subdomains.
    domains: Option<Vec<String>>,
    /// The identity provider groups whose users become members at their next sign-in. Replaces the current list. The
    /// users of a removed group lose their access within 5 seconds.
    member_groups: Option<Vec<String>>,
    /// The identity provider groups whose users become viewers at their next sign-in. Replaces the current list.
    viewer_groups: Option<Vec<String>>,
}

/// The settings of a space.
#[derive(Serialize, ToSchema)]
#[schema(as = SpaceShown)]
pub(super) struct SpaceView {
    /// The space.
    space: Space,
    #[serde(flatten)]
    settings: SpaceSettings,
}

/// Read the settings of a space.
#[utoipa::path(
    get,
    path = "/v1/spaces/{space}",
    operation_id = "read_space",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses((status = 200, description = "The settings, or the defaults", body = SpaceView)),
)]
pub(super) async fn read(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<Space>,
) -> Result<Response, Error> {
    let settings = shared.accounts()?.space(&space).await?;
    let tag = etag::of_content(&settings);
    let settings = settings.public();
    Ok(etag::tagged(SpaceView { space, settings }, tag))
}

/// Change the settings of a space.
#[utoipa::path(
    patch,
    path = "/v1/spaces/{space}",
    operation_id = "change_space",
    tag = "config",
    params(("space" = Space, Path, description = "The space"), ("if-match" = Option<String>, Header, description = "The `ETag` that the settings must still have")),
    request_body = SpaceChange,
    responses(
        (status = 200, description = "The new settings", body = SpaceView),
        (status = 412, description = "`if-match` does not match the settings", body = Errors),
    ),
)]
pub(super) async fn change(
    State(shared): State<Arc<GatewayState>>,
    note: AuditNote,
    PathParams(space): PathParams<Space>,
    request: Request,
) -> Result<JsonLine<SpaceView>, Error> {
    let expected = r#"{"events"?: "open" or "authenticated", "limits"?: {"rate"?: {"perSecond", "burst"?}, "concurrent"?, "functions"?, "queued"?, "volumesMb"?, "protectedMb"?}, "domains"?: [HOST], "memberGroups"?: [GROUP], "viewerGroups"?: [GROUP]}"#;
    let fields = request.headers().clone();
    let change: SpaceChange = read_json(&shared, request, expected).await?;
    if change.events.is_none()
        && change.limits.is_none()
        && change.domains.is_none()
        && change.member_groups.is_none()
        && change.viewer_groups.is_none()
    {
        return Err(Error::invalid(format!(
            "the body contains no changes, expected {expected}"
        )));
    }
    if let Some(limits) = &change.limits {
        limits.check().map_err(Error::invalid)?;
    }
    for host in change.domains.iter().flatten() {
        pattern::check(host).map_err(|why| Error::invalid(format!("domains has {why}")))?;
    }
    note.detail("events", change.events);
    note.detail("limits", change.limits);
    note.detail("domains", &change.domains);
    for (field, groups) in [
        ("memberGroups", &change.member_groups),
        ("viewerGroups", &change.viewer_groups),
    ] {
        let Some(groups) = groups else { continue };
        note.detail(field, groups);
        if groups.len() > GROUPS_MAX {
            return Err(Error::invalid(format!(
                "{field} has {} entries, expected at most {GROUPS_MAX}",
                groups.len()
            )));
        }
        groups
            .iter()
            .try_for_each(|group| protocol::jwt::check_text(field, group))
            .map_err(Error::invalid)?;
    }
    let accounts = shared.accounts()?;
    let before = accounts.space(&space).await?;
    let is_conditional = etag::check_content(&fields, &before)?;
    let changed = accounts.try_change_space(&space, |settings| {
        if is_conditional && *settings != before {
            return Err(accounts::Error::Changed);
        }
        settings.events = change.events.unwrap_or(settings.events);
        settings.limits = change.limits.unwrap_or(settings.limits);
        for (list, new) in [
            (&mut settings.domains, &change.domains),
            (&mut settings.member_groups, &change.member_groups),
            (&mut settings.viewer_groups, &change.viewer_groups),
        ] {
            if let Some(new) = new {
                list.clone_from(new);
            }
        }
        Ok(())
    });
    let settings = changed.await?.public();
    Ok(JsonLine(SpaceView { space, settings }))
}
