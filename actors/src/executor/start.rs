//! The task that starts an instance.

use std::sync::Arc;
use std::time::Duration;

use catalog::registry::Registered;
use protocol::{Deadline, Failure, InstanceKey};
use providers::{Error as ProviderError, LaunchSpec};
use tokio::time::Instant;
use tracing::Instrument;

use super::{Incarnation, Kind, Message, budget, state};
use crate::function_log;
use crate::health::{HealthRequest, start_healthy};

impl Incarnation {
    pub(super) fn start(
        &self,
        key: InstanceKey,
        registered: Arc<Registered>,
        reservation: budget::Reservation,
        is_for_min: bool,
    ) {
        let (record, now) = (state::function_of(&registered), Instant::now());
        let listens_within = record
            .own_start_timeout()
            .unwrap_or(self.args.start_timeout);
        let deadline = Deadline::at((now + start_limit(listens_within)).into_std());
        let ready_by = now + start_limit(record.start_timeout(self.args.start_timeout));
        let launch = self.args.launchers.get(Kind::of(&record)).cloned();
        let (space, function) = (record.space.clone(), record.function_id.clone());
        let span = tracing::info_span!("start_instance", %space, %function);
        let (actor, secret_resolver) = (self.mailbox.clone(), self.args.secrets.clone());
        let condition = self.args.site_reader.condition.clone();
        let (outputs, registry) = (self.args.outputs.clone(), self.args.registry.clone());
        let tracker = self.args.tracker.clone();
        let task = async move {
            let started = async {
                let launch = launch.ok_or_else(|| ProviderError::EngineUnavailable {
                    why: "this node has no provider for the type".into(),
                })?;
                let spec = LaunchSpec {
                    function: Arc::clone(&record),
                    key,
                    secrets: secret_resolver.open(&registered).await?,
                    deadline,
                    is_for_min,
                    terminal: None,
                };
                let health = HealthRequest::of(&record, &registry.load());
                let on_listening = || {
                    actor.cast(Message::InstanceListens(key));
                };
                let started = start_healthy(&*launch, spec, health, ready_by, on_listening).await;
                started.map_err(|(error, unhealthy)| {
                    // Those who wait learn the cause at once. If the stop fails, the next listing finds the instance.
                    if let Some(launched) = unhealthy {
                        tracker.spawn(async move { launch.stop(&launched.id).await });
                    }
                    error
                })
            };
            let result = started.await;
            match &result {
                Ok(launched) => {
                    tracing::info!(%space, %function, instance = %launched.id, phases = ?launched.phases, "instance started");
                }
                Err(error) => {
                    tracing::warn!(%space, %function, %error, "instance did not start");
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
            actor.cast(Message::InstanceStarted(key, Box::new(result), reservation));
        };
        self.spawn(task.instrument(span));
    }
}

/// How long a start may take: a little less than `start_timeout`, so that invocations that wait for it still learn why it failed.
pub(super) fn start_limit(start_timeout: Duration) -> Duration {
    start_timeout - (start_timeout / 16).min(Duration::from_millis(500))
}
