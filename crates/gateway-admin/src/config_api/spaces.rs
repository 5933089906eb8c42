//! The settings of a space: who may emit its events, its limits, and the domains that it may take.

use std::sync::Arc;

use accounts::{Events, SpaceSettings};
use axum::extract::{Request, State};
use gateway_core::{AuditNote, Error, Segments, Shared};
use protocol::domain::pattern;
use protocol::{Space, SpaceLimits};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{JsonLine, read_json};

/// The changes to the settings of a space.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = SpaceChange)]
struct Change {
    /// Who may emit its events.
    events: Option<Events>,
    /// The new limits, which replace all earlier ones. A limit that is omitted has its default from the node's settings.
    limits: Option<SpaceLimits>,
    /// The host names that its members may take as domains, which replace all earlier ones. `*.example.com` means all names below that one.
    domains: Option<Vec<String>>,
}

/// The settings of a space.
#[derive(Serialize, ToSchema)]
#[schema(as = SpaceShown)]
pub(super) struct Shown {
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
    responses((status = 200, description = "The settings, or the defaults", body = Shown)),
)]
pub(super) async fn read(
    State(shared): State<Arc<Shared>>,
    Segments(space): Segments<Space>,
) -> Result<JsonLine<Shown>, Error> {
    let settings = shared.accounts()?.space(&space).await?;
    Ok(JsonLine(Shown { space, settings }))
}

/// Change the settings of a space.
#[utoipa::path(
    patch,
    path = "/v1/spaces/{space}",
    operation_id = "change_space",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    request_body = Change,
    responses((status = 200, description = "The new settings", body = Shown)),
)]
pub(super) async fn change(
    State(shared): State<Arc<Shared>>,
    note: AuditNote,
    Segments(space): Segments<Space>,
    request: Request,
) -> Result<JsonLine<Shown>, Error> {
    let expected = r#"{"events"?: "open" or "authenticated", "limits"?: {"rate"?: {"perSecond", "burst"?}, "concurrent"?, "functions"?, "queued"?}, "domains"?: [HOST]}"#;
    let change: Change = read_json(&shared, request, expected).await?;
    if change.events.is_none() && change.limits.is_none() && change.domains.is_none() {
        return Err(Error::invalid(format!(
            "nothing changes, expected {expected}"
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
    let accounts = shared.accounts()?;
    let changed = accounts.change_space(&space, |settings| {
        settings.events = change.events.unwrap_or(settings.events);
        settings.limits = change.limits.unwrap_or(settings.limits);
        if let Some(domains) = &change.domains {
            settings.domains.clone_from(domains);
        }
    });
    let settings = changed.await?;
    Ok(JsonLine(Shown { space, settings }))
}
