//! The task that starts an instance.

use std::sync::Arc;
use std::time::Duration;

use catalog::registry::RegisteredFunction;
use cluster::PeerClient;
use futures_util::future::join_all;
use protocol::{Deadline, Failure, Function, InstanceId, Workload};
use providers::{Error as ProviderError, Launch, LaunchSpec};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{Incarnation, Kind, Message, StartId, budget, state};
use crate::failures::FailureKind;
use crate::function_log;
use crate::health::{HealthProbe, StartProgress, start_healthy};
use crate::router::RouteTable;

/// How long a peer, which may be overloaded, has to report its replicas of a worker.
const COPIES_TIMEOUT: Duration = Duration::from_secs(10);

impl Incarnation {
    pub(super) fn start(
        &self,
        id: StartId,
        registered: Arc<RegisteredFunction>,
        reservation: budget::Reservation,
        is_for_min: bool,
        cancel: CancellationToken,
    ) {
        let record = state::function_of(&registered);
        let start_timeout = self.args.start_timeout;
        let client = Arc::clone(&self.args.client);
        let routes = self.args.routes.get();
        let launch = self.args.launchers.get(Kind::of(&record)).cloned();
        let space = record.space.clone();
        let function = record.function_id.clone();
        let span = tracing::info_span!("start_instance", %space, %function);
        let actor = self.mailbox.clone();
        let secret_resolver = self.args.secrets.clone();
        let condition = self.args.site_reader.condition.clone();
        let outputs = self.args.outputs.clone();
        let registry = self.args.registry.clone();
        let tracker = self.args.tracker.clone();
        let volumes = self.args.volumes.clone();
        let grace = state::short_grace(&self.args.settings);
        let task = async move {
            if Workload::of(&record).is_exclusive_worker()
                && has_copy_on_peer(&*client, &routes, &record).await
            {
                actor.cast(Message::StartWithdrawn(id, reservation));
                return;
            }
            let now = Instant::now();
            let listens_within = record.own_start_timeout().unwrap_or(start_timeout);
            let listens_within = listens_within.max(registered.start_timeout_min());
            let deadline = Deadline::at((now + start_limit(listens_within)).into_std());
            let ready_by = now + start_limit(registered.start_timeout(start_timeout));
            let started = async {
                let launch = launch.ok_or_else(|| ProviderError::EngineUnavailable {
                    why: "this node has no provider for the function's type".into(),
                })?;
                let spec = LaunchSpec {
                    function: Arc::clone(&record),
                    key: id.key(),
                    secrets: secret_resolver.open(&registered).await?,
                    deadline,
                    is_for_min,
                    terminal: None,
                    volumes: volumes.mounts(&registered, &record, deadline).await?,
                };
                let health = HealthProbe::of(&record, &registry.load());
                let report = |progress| {
                    actor.cast(match progress {
                        StartProgress::Activity(activity) => {
                            Message::StartActivityChanged(id, activity)
                        }
                        StartProgress::Listening => Message::InstanceListens(id),
                    });
                };
                let started =
                    start_healthy(&*launch, spec, health, ready_by, &cancel, report).await;
                started.map_err(|(mut error, unhealthy)| {
                    let limit = match unhealthy {
                        Some(_) => registered.start_timeout(start_timeout),
                        None => listens_within,
                    };
                    name_start_timeout(&mut error, now.elapsed(), limit);
                    // Stop in the background, so that waiting calls fail at once. If the stop fails, the next listing
                    // finds the instance.
                    if let Some(launched) = unhealthy {
                        tracker
                            .spawn(async move { stop_within(&*launch, &launched.id, grace).await });
                    }
                    error
                })
            };
            let result = started.await;
            match &result {
                Ok(launched) => {
                    tracing::info!(%space, %function, instance = %launched.id, phases = ?launched.phases, "instance started");
                    condition.pool_failures().clear(id.key());
                    Box::pin(volumes.finish_first_start(&registered)).await;
                }
                Err(error) => {
                    tracing::warn!(%space, %function, %error, "instance did not start");
                    let failures = condition.pool_failures();
                    failures.add(id.key(), FailureKind::Start, error.summary());
                    function_log::add_failed_start(
                        &outputs,
                        &registry.load(),
                        &record,
                        None,
                        error,
                    );
                }
            }
            condition.note_start(&record, result.as_ref().err());
            let result = result.map_err(|error| Failure::from(&error));
            actor.cast(Message::InstanceStarted(id, Box::new(result), reservation));
        };
        self.spawn(task.instrument(span));
    }
}

/// Stops an instance that never served. Its reservation is already released, so the grace period is short.
async fn stop_within(
    launch: &dyn Launch,
    id: &InstanceId,
    grace: Duration,
) -> Result<(), ProviderError> {
    let mut stop = launch.stop(id);
    if let Ok(stopped) = timeout(grace, &mut stop).await {
        return stopped;
    }
    let (stopped, killed) = tokio::join!(stop, launch.kill_stopping(id));
    stopped.and(killed)
}

/// Asks the peers for replicas of a worker, since the gossip of an overloaded node can be many seconds old. This node
/// already counts its own start, so if two nodes ask at once, at least one sees the other. Gossip decides for peers
/// that do not respond.
async fn has_copy_on_peer(client: &dyn PeerClient, routes: &RouteTable, worker: &Function) -> bool {
    let deadline = Deadline::at((Instant::now() + COPIES_TIMEOUT).into_std());
    let calls = routes.peers.values().map(|route| async move {
        let space = &worker.space;
        let id = &worker.function_id;
        match client.scaling(&route.peer, space, id, deadline).await {
            Ok(report) => report.copies.is_some(),
            Err(error) => {
                tracing::warn!(peer = %route.peer.name, %error, "peer did not report its copies of a worker");
                false
            }
        }
    });
    join_all(calls).await.contains(&true)
}

/// How long a start may take: a little less than `start_timeout`, so that invocations that wait for it still learn why it failed.
pub(super) fn start_limit(start_timeout: Duration) -> Duration {
    start_timeout - (start_timeout / 16).min(Duration::from_millis(500))
}

/// Adds the start timeout to the error of a start that has used it up. Starts give up a little early, to report why.
fn name_start_timeout(error: &mut ProviderError, elapsed: Duration, limit: Duration) {
    if elapsed + (limit / 4).min(Duration::from_secs(2)) >= limit {
        error.add_to_cause(&format!(
            "; the start timeout is {limit:?}, and limits.startTimeoutSeconds changes it"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_late_failure_names_the_start_timeout() {
        let named = "silent; the start timeout is 30s, and limits.startTimeoutSeconds changes it";
        for (seconds, expected) in [(3, "silent"), (28, named)] {
            let mut error = ProviderError::NotReady {
                why: "silent; output: a".into(),
                cause: "silent".into(),
            };
            let elapsed = Duration::from_secs(seconds);
            name_start_timeout(&mut error, elapsed, Duration::from_secs(30));
            assert!(error.without_output().ends_with(expected), "{error}");
            let whole = format!("{expected}; output: a");
            assert!(error.to_string().ends_with(&whole), "{error}");
        }
    }
}
