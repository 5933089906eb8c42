//! Detects whether a container was OOM-killed.
//!
//! The engine learns of the exit and the kill separately. If the exit comes first, `OOMKilled` is false (permanently in
//! Docker 20.10), and only an `oom` event follows.

use std::collections::HashMap;
use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::EventsOptionsBuilder;
use futures_util::StreamExt;
use protocol::InstanceId;

use super::{Docker, launch, now_seconds};
use crate::Error;

/// The exit code after SIGKILL.
const KILLED: i64 = 128 + 9;
/// How long the event may follow the exit. The error for a container that something else has killed is late by this time.
const EVENT_TIMEOUT: Duration = Duration::from_millis(500);
/// How far back to replay the engine's events, since the `oom` event may already have been sent.
const REPLAY_SECONDS: u64 = 60;

/// Like [`launch::inspect`], but `oom_killed` also covers a kill that the engine reports after the exit.
pub(super) async fn inspect(
    docker: &Docker,
    id: &InstanceId,
) -> Result<ContainerInspectResponse, Error> {
    let mut inspected = launch::inspect(docker, id).await?;
    if let Some(state) = &mut inspected.state
        && state.exit_code == Some(KILLED)
        && state.oom_killed != Some(true)
    {
        let event = tokio::time::timeout(EVENT_TIMEOUT, wait_for_event(docker, id));
        state.oom_killed = Some(Box::pin(event).await.unwrap_or(false));
    }
    Ok(inspected)
}

/// Returns false if the engine's events cannot be read.
async fn wait_for_event(docker: &Docker, id: &InstanceId) -> bool {
    let Ok(client) = docker.shared.engine.stream_client().await else {
        return false;
    };
    let filters = HashMap::from([("container", vec![id.as_str()]), ("event", vec!["oom"])]);
    let options = EventsOptionsBuilder::new()
        .since(&now_seconds().saturating_sub(REPLAY_SECONDS).to_string())
        .filters(&filters)
        .build();
    let mut events = std::pin::pin!(client.events(Some(options)));
    matches!(events.next().await, Some(Ok(_)))
}
