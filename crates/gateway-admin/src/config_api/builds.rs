//! Runs the steps of image builds. See docs/adr/0098.

use std::sync::Arc;
use std::time::Duration;

use accounts::Caller;
use accounts::audit::AuditOutcome;
use actors::builds::Builds;
use actors::requests::Step;
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use futures_util::stream;
use gateway_core::revocation::Interactive;
use gateway_core::{AuditNote, Endless, Error, GatewayState, PathParams};
use http::header;
use protocol::Space;
use protocol::api::Errors;
use protocol::build::{BuildSupport, StepEvent, StepRequest};
use protocol::one_off::json_line;
use tokio::time::timeout;

use super::stored_images::parse_space;
use super::{JsonLine, read_json};

/// An empty line is sent after this much silence, to keep proxies from closing the connection and to detect dead clients.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

const EXPECTED: &str = r#"{"layers": ["HEX"], "architecture": "amd64", "command": ["PROGRAM"]}"#;

/// Check whether the cluster can run build steps.
#[utoipa::path(
    get,
    operation_id = "read_build_support",
    path = "/v1/spaces/{space}/images/build",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    responses(
        (status = 200, description = "Whether it can, or why not", body = BuildSupport),
        (status = 503, description = "A node that might run steps did not respond", body = Errors),
    ),
)]
pub(super) async fn support(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
) -> Result<JsonLine<BuildSupport>, Error> {
    parse_space(&space)?;
    Ok(JsonLine(builds(&shared)?.support().await?))
}

/// Run a build step, or take its result from the cache.
///
/// The step's changes become a layer, which counts as an upload of the space. The response is JSON Lines, and empty lines
/// are ignored. The server sends `{"output": "BASE64"}` and `{"note": "TEXT"}`, and finally `{"built": {"layer": "HEX",
/// "isCached": false, "directories": {}}}` or `{"error": "TEXT"}`. Closing the connection kills the step.
#[utoipa::path(
    post,
    operation_id = "run_build_step",
    path = "/v1/spaces/{space}/images/build",
    tag = "config",
    params(("space" = Space, Path, description = "The space")),
    request_body = StepRequest,
    responses(
        (status = 200, description = "The step's output and result", content_type = "application/x-ndjson", body = String),
        (status = 409, description = "The cluster still has nodes of an earlier version", body = Errors),
        (status = 429, description = "The space has too many steps in progress", body = Errors),
    ),
)]
pub(super) async fn run_step(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    note: AuditNote,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Error> {
    let space = parse_space(&space)?;
    let request: StepRequest = read_json(&shared, request, EXPECTED).await?;
    // Record only the program, because the arguments may contain secrets.
    note.detail("program", request.command.first());
    let step = Step {
        space,
        request,
        is_admin: shared.catalog().on_behalf_of(&caller).has_admin_rights(),
    };
    let events = builds(&shared)?.start(step)?;
    note.outcome(AuditOutcome::Accepted);
    let lines = stream::unfold(events, |mut events| async move {
        let line = match timeout(KEEP_ALIVE_INTERVAL, events.recv()).await {
            Ok(event) => json_line(&event?),
            Err(_) => Bytes::from_static(b"\n"),
        };
        Some((Ok::<_, !>(line), events))
    });
    // Kills the step of a caller who loses access, even if the client has stopped reading.
    let interactive = Interactive {
        authorize: Arc::new(|_: &Caller| Ok(())),
        last_piece: |failure| json_line(&StepEvent::Error(failure.message.clone())),
    };
    let headers = [(header::CONTENT_TYPE, "application/x-ndjson")];
    // A node that stops ends the step instead of waiting for it.
    Ok((
        headers,
        Extension(interactive),
        Extension(Endless),
        Body::from_stream(lines),
    )
        .into_response())
}

fn builds(shared: &GatewayState) -> Result<&Arc<Builds>, Error> {
    let builds = shared.node.builds();
    builds.ok_or_else(|| Error::invalid("this node runs no build steps"))
}
