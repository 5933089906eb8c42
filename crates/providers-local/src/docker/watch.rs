//! Monitors the engine's availability, and follows its events about function containers and images.

use std::collections::HashMap;
use std::time::Duration;

use bollard::models::EventMessage;
use bollard::query_parameters::EventsOptionsBuilder;
use contracts::exit::out_of_memory;
use futures_util::StreamExt;
use protocol::InstanceId;

use super::engine::{ProbeError, State};
use super::name::labels;
use super::{Docker, RunningContainer, now_seconds, oom};
use crate::ProviderEvent;
use crate::output::{InstanceLog, now_us};

/// How often to probe an engine that answers.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// How long a probe may take, and how many in a row must time out: an engine that starts many containers answers late.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const FAILED_PROBES_MAX: u32 = 2;

/// Probes the engine forever, and reports when it is lost and restored.
pub(super) async fn monitor(docker: Docker) {
    let engine = &docker.shared.engine;
    let settings = &docker.shared.setup.settings;
    let probe_timeout = PROBE_TIMEOUT.min(settings.call_timeout);
    let mut failed_probes = 0;
    let mut has_logged_missing = false;
    loop {
        let (before, outcome) = engine.probe(probe_timeout).await;
        docker.shared.watchers.retry_notification();
        metrics::gauge!("hearth_engine_up").set(if outcome.is_ok() { 1.0 } else { 0.0 });
        match (before, outcome) {
            (State::Up, Ok(())) => failed_probes = 0,
            (_, Ok(())) => {
                failed_probes = 0;
                has_logged_missing = false;
                tracing::info!(host = engine.host(), "container engine available");
                if let Some(why) = engine.unusable_selection() {
                    tracing::warn!(
                        why,
                        "the container engine that docker uses is not available to this node, which uses another one"
                    );
                }
                if before == State::Down {
                    docker.shared.spares.clear();
                }
                docker.shared.networks.forget().await;
                docker.shared.engine_location.forget().await;
                docker.shared.setup.callers.forget_failures();
                docker.shared.images.changed();
                docker.shared.watchers.notify(ProviderEvent::Restored);
            }
            (State::Up, Err(ProbeError::TimedOut(_))) if failed_probes + 1 < FAILED_PROBES_MAX => {
                failed_probes += 1;
            }
            (State::Up, Err(why)) => {
                has_logged_missing = true;
                engine.mark_down();
                tracing::error!(
                    host = engine.host(),
                    %why,
                    "container engine unavailable; running containers continue, new ones cannot start"
                );
                docker.shared.watchers.notify(ProviderEvent::Lost);
            }
            (_, Err(why)) => {
                engine.mark_down();
                if !std::mem::replace(&mut has_logged_missing, true) {
                    log_missing(engine.host(), &why);
                }
            }
        }
        if engine.is_available() && failed_probes == 0 {
            tokio::select! {
                () = tokio::time::sleep(PROBE_INTERVAL) => {}
                () = engine.wait_for_failed_call() => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        } else {
            tokio::time::sleep(settings.retry_interval).await;
        }
    }
}

/// Logs that there is no engine. A machine without one is an ordinary condition; one that was set or found should answer.
fn log_missing(host: &str, why: &ProbeError) {
    match why {
        ProbeError::NotFound(missing) => tracing::info!(
            %missing,
            "no container engine found; functions of the other types run. For functions of type container, start Docker, or Podman with \
             `systemctl --user start podman.socket`, or set docker.host: the node connects within seconds"
        ),
        why => tracing::warn!(
            host,
            %why,
            "no container engine available; functions of type container do not run on this node"
        ),
    }
}

/// Follows the engine's events forever.
pub(super) async fn follow_events(docker: Docker) {
    let mut since = now_seconds();
    loop {
        docker.shared.engine.wait_until_up().await;
        if let Ok(client) = docker.shared.engine.stream_client().await {
            let filters = HashMap::from([
                ("type", vec!["container", "image"]),
                (
                    "event",
                    vec![
                        "die", "destroy", "pause", "oom", "pull", "load", "import", "tag", "untag",
                        "delete",
                    ],
                ),
            ]);
            let options = EventsOptionsBuilder::new()
                .since(&since.to_string())
                .filters(&filters)
                .build();
            let mut events = std::pin::pin!(client.events(Some(options)));
            while let Some(Ok(event)) = events.next().await {
                since = event
                    .time
                    .and_then(|time| u64::try_from(time).ok())
                    .unwrap_or(since);
                handle_event(&docker, &event);
            }
        }
        // `since` makes the engine repeat the events after that time. Changes that it no longer remembers are found by listing.
        tokio::time::sleep(docker.shared.setup.settings.retry_interval).await;
    }
}

fn handle_event(docker: &Docker, event: &EventMessage) {
    let action = event.action.as_deref().unwrap_or_default();
    if matches!(
        action,
        "pull" | "load" | "import" | "tag" | "untag" | "delete"
    ) {
        docker.shared.images.changed();
        return;
    }
    let Some(actor) = &event.actor else { return };
    let attributes = actor.attributes.as_ref();
    let name = attributes.and_then(|attributes| attributes.get("name"));
    if let Some(name) = name.filter(|_| action == "die") {
        handle_sandbox_exit(docker, name);
    }
    let is_ours = attributes.is_some_and(|attributes| {
        attributes.get(labels::CLUSTER) == Some(&docker.shared.setup.cluster)
            && attributes.get(labels::NODE).map(String::as_str)
                == Some(docker.shared.setup.node.as_str())
    });
    let id = actor
        .id
        .as_deref()
        .and_then(|id| id.parse::<InstanceId>().ok());
    let (true, Some(id)) = (is_ours, id) else {
        return;
    };
    match action {
        "oom" => {
            if let Some(end) = docker.shared.instances.end(&id) {
                let log = docker.shared.instances.log(&id);
                end.record_out_of_memory(&describe_out_of_memory(log.as_ref()));
            }
        }
        "die" => {
            let code = attributes.and_then(|attributes| attributes.get("exitCode"));
            let code = code.and_then(|code| code.parse().ok());
            handle_loss(docker, id, name, LossCause::Exited(code.unwrap_or(-1)));
        }
        "pause" => docker.spawn(handle_pause(docker.clone(), id, name.cloned())),
        _ => handle_loss(
            docker,
            id,
            name,
            LossCause::Other("the instance was removed"),
        ),
    }
}

/// Does nothing unless the container is a sandbox of this process. The engine disconnects the namespace of one that exits.
fn handle_sandbox_exit(docker: &Docker, name: &str) {
    docker.shared.spares.discard(name);
    if let Some((id, user)) = docker.shared.instances.user_of(name) {
        let cause = LossCause::Other("the network sandbox of the instance was removed");
        handle_loss(docker, id, Some(&user), cause);
    }
}

/// An instance that someone else has paused is lost.
async fn handle_pause(docker: Docker, id: InstanceId, name: Option<String>) {
    let shared = &docker.shared;
    if let Ok(freezer) = shared.instances.freezer(&id)
        && freezer.is_paused_by_others(&shared.engine, &id).await
    {
        let cause = LossCause::Other("the instance was paused");
        handle_loss(&docker, id, name.as_ref(), cause);
    }
}

/// Why an instance was lost.
#[derive(Debug, Clone, Copy)]
enum LossCause {
    /// The container exited with this code.
    Exited(i64),
    /// The container was paused or removed.
    Other(&'static str),
}

fn describe_out_of_memory(log: Option<&InstanceLog>) -> String {
    match log {
        Some(log) => format!(
            "the instance was killed, {}",
            out_of_memory(log.memory_mb())
        ),
        None => "the instance ran out of memory".to_owned(),
    }
}

/// Handles the unexpected loss of a running instance: reports it, records the cause, also in the function's output, and removes
/// the container.
fn handle_loss(docker: &Docker, id: InstanceId, name: Option<&String>, loss: LossCause) {
    let at_us = now_us();
    let Some(RunningContainer { end, log, .. }) = docker.shared.instances.remove(&id) else {
        return;
    };
    if name.is_some_and(|name| docker.shared.instances.starting.lock().contains(name)) {
        // A `start` or `run` is in progress, and will detect the exit, report it and remove the container.
        return;
    }
    metrics::counter!("hearth_instances_lost_total").increment(1);
    docker
        .shared
        .watchers
        .notify(ProviderEvent::Gone(id.clone()));
    let was_idle = log.as_ref().is_some_and(InstanceLog::is_idle);
    let is_regular = matches!(loss, LossCause::Exited(0)) && was_idle;
    let docker = docker.clone();
    let stop = docker.shared.setup.stop.clone();
    let tasks = docker.shared.setup.tasks.clone();
    tasks.spawn(stop.run_until_cancelled_owned(async move {
        let inspected = oom::inspect(&docker, &id)
            .await
            .ok()
            .and_then(|inspected| inspected.state);
        let is_out_of_memory = inspected.is_some_and(|state| state.oom_killed == Some(true));
        match loss {
            LossCause::Exited(_) if is_out_of_memory => {
                end.record_out_of_memory(&describe_out_of_memory(log.as_ref()));
            }
            LossCause::Exited(code) => {
                end.record_exit(code, &format!("the instance ended with exit code {code}"));
            }
            LossCause::Other(why) => end.record_loss(why),
        }
        // Leaves time to read the last lines of its output.
        tokio::time::sleep(OUTPUT_GRACE).await;
        if let (false, Some(log), Some(why)) = (is_regular, &log, end.why()) {
            log.report_crash(at_us, why); } else if let (true, Some(log)) = (is_regular, &log) { log.report_clean_exit(); }
        if let Err(error) = docker.remove_by_force(id.as_str()).await {
            tracing::debug!(instance = %id, %error, "an instance that exited could not be removed yet");
        }
    }));
}

/// How long the container of an exited instance stays, so that its last output can be read.
const OUTPUT_GRACE: Duration = Duration::from_millis(300);
