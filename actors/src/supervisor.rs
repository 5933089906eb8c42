//! The supervisor starts the node's actors, restarts those that fail, and stops them in reverse order.
//!
//! It owns no state of its own: publishers, pools and the route table outlive the actors that write them, so readers keep the
//! last snapshot while an actor restarts. More than three restarts within a minute mean that restarts do not help: then the
//! process ends with an error.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::time::duration_ms;
use ractor::{Actor, ActorProcessingErr, ActorRef, SupervisionEvent};
use support::Backoff;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub mod handoff;
pub mod start;

pub use start::{RunningControlPlane, StartError, SupervisorArgs, start};

use crate::actor_table::{ActorTable, Name};
use crate::executor::{self, DrainStep, Executor};
use crate::registry_cache::{self, RegistryCache};
use crate::router::{self, Router};

/// How long a shutdown waits beyond an instance's stop timeout, for its provider to kill and remove it.
const KILL_MARGIN: Duration = Duration::from_secs(5);

/// The process exits if actors need more restarts than this within [`RESTART_WINDOW`].
const RESTARTS_MAX: usize = 3;

/// The time within which restarts are counted.
const RESTART_WINDOW: Duration = Duration::from_mins(1);

/// How long a request to an actor may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The supervisor's dependencies.
#[derive(Debug, Clone)]
pub(crate) struct Args {
    pub(crate) registry_cache: registry_cache::Args,
    pub(crate) executor: executor::Args,
    pub(crate) router: router::Args,
    pub(crate) actor_table: ActorTable,
    /// Cancelled when restarts do not help.
    pub(crate) broken: CancellationToken,
}

#[derive(Debug)]
pub(crate) enum Message {}

pub(crate) struct Supervisor;

pub(crate) struct Incarnation {
    args: Args,
    restarts: VecDeque<Instant>,
}

impl Actor for Supervisor {
    type Msg = Message;
    type State = Incarnation;
    type Arguments = Args;

    async fn pre_start(
        &self,
        myself: ActorRef<Message>,
        args: Args,
    ) -> Result<Incarnation, ActorProcessingErr> {
        let incarnation = Incarnation {
            args,
            restarts: VecDeque::new(),
        };
        for name in Name::CHILDREN {
            incarnation.spawn(name, &myself).await?;
        }
        Ok(incarnation)
    }

    async fn handle_supervisor_evt(
        &self,
        myself: ActorRef<Message>,
        event: SupervisionEvent,
        incarnation: &mut Incarnation,
    ) -> Result<(), ActorProcessingErr> {
        let (cell, why) = match event {
            SupervisionEvent::ActorFailed(cell, error) => (cell, error.to_string()),
            SupervisionEvent::ActorTerminated(cell, _, reason) => {
                (cell, reason.unwrap_or_else(|| "it ended".into()))
            }
            _ => return Ok(()),
        };
        let Some(name) = incarnation.args.actor_table.name_of(&cell) else {
            return Ok(());
        };
        if incarnation.args.actor_table.is_draining() {
            return Ok(());
        }
        incarnation.restart(name, &why, &myself).await
    }
}

impl Incarnation {
    async fn restart(
        &mut self,
        name: Name,
        why: &str,
        myself: &ActorRef<Message>,
    ) -> Result<(), ActorProcessingErr> {
        let now = Instant::now();
        self.restarts
            .retain(|at| now.duration_since(*at) < RESTART_WINDOW);
        self.restarts.push_back(now);
        if self.restarts.len() > RESTARTS_MAX {
            tracing::error!(
                actor = name.as_str(),
                why,
                "actor failed again after {RESTARTS_MAX} restarts within a minute, stopping the node"
            );
            self.args.broken.cancel();
            return Ok(());
        }
        tracing::error!(actor = name.as_str(), why, "actor failed, restarting it");
        metrics::counter!("hearth_actor_restarts_total", "actor" => name.as_str()).increment(1);
        if let Err(error) = self.spawn(name, myself).await {
            tracing::error!(actor = name.as_str(), %error, "actor cannot be restarted, stopping the node");
            self.args.broken.cancel();
        }
        Ok(())
    }

    async fn spawn(&self, name: Name, myself: &ActorRef<Message>) -> Result<(), ractor::SpawnErr> {
        let supervisor = myself.get_cell();
        let args = &self.args;
        let cell = match name {
            Name::Supervisor => supervisor,
            Name::RegistryCache => {
                let args = args.registry_cache.clone();
                Actor::spawn_linked(None, RegistryCache, args, supervisor)
                    .await?
                    .0
                    .get_cell()
            }
            Name::Executor => {
                let (actor, _) =
                    Actor::spawn_linked(None, Executor, args.executor.clone(), supervisor).await?;
                args.actor_table.set_executor(actor.clone());
                actor.get_cell()
            }
            Name::Router => Actor::spawn_linked(None, Router, args.router.clone(), supervisor)
                .await?
                .0
                .get_cell(),
        };
        args.actor_table.set(name, cell);
        Ok(())
    }
}

/// Stops admitting work: the node is no longer ready, and peers learn that it drains.
pub(crate) fn begin_drain(actor_table: &ActorTable) {
    actor_table.draining().store(true, Ordering::Release);
}

/// Stops the node's instances, and then its actors in reverse start order. Instances that remain at the deadline are
/// adopted or removed when the node next starts.
pub(crate) async fn stop(
    supervisor: &ActorRef<Message>,
    actor_table: &ActorTable,
    deadline: Instant,
) {
    actor_table.stop();
    drain(actor_table, DrainStep::Rest, deadline, None).await;
    for name in Name::CHILDREN.into_iter().rev() {
        if let Some(cell) = actor_table.cell(name) {
            let _ = cell.stop_and_wait(None, Some(CALL_TIMEOUT)).await;
        }
    }
    let _ = supervisor.stop_and_wait(None, Some(CALL_TIMEOUT)).await;
}

/// Begins a step of the shutdown, even after the deadline, and repeats it until it is complete or the deadline passes.
///
/// While an instance is within its stop timeout, the deadline moves, at most to `grace_limit`. Other delays, such as a start that
/// hangs, do not move it. Returns the final deadline.
async fn drain(
    actor_table: &ActorTable,
    step: DrainStep,
    mut deadline: Instant,
    grace_limit: Option<Instant>,
) -> Instant {
    let Some(executor) = actor_table.executor() else {
        return deadline;
    };
    let mut backoff = Backoff::capped(Duration::from_millis(10), Duration::from_millis(200));
    loop {
        let timeout = duration_ms(CALL_TIMEOUT);
        match ractor::call_t!(executor, executor::Message::Drain, timeout, step) {
            Ok(progress) if progress.remaining == 0 => return deadline,
            Ok(progress) => {
                tracing::debug!(?step, progress.remaining, "waiting for instances to stop");
                if let Some(limit) = grace_limit.filter(|_| progress.is_in_grace) {
                    deadline = deadline.max(limit.min(Instant::now() + KILL_MARGIN));
                }
            }
            // Giving up on a busy executor would stop databases before their clients.
            Err(ractor::RactorErr::Timeout) => {}
            Err(error) => {
                tracing::warn!(%error, "executor unreachable, leaving instances to the next start");
                return deadline;
            }
        }
        if Instant::now() >= deadline {
            return deadline;
        }
        backoff.sleep().await;
    }
}

impl std::fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Supervisor")
    }
}

/// Drains and stops a running supervisor; cheap to clone.
#[derive(Debug, Clone)]
pub struct Handle {
    supervisor: ActorRef<Message>,
    actor_table: ActorTable,
    broken: CancellationToken,
}

impl Handle {
    pub(crate) fn new(
        supervisor: ActorRef<Message>,
        actor_table: ActorTable,
        broken: CancellationToken,
    ) -> Self {
        Self {
            supervisor,
            actor_table,
            broken,
        }
    }

    /// Resolves when restarting an actor does not help; the process should end with an error.
    pub async fn broken(&self) {
        self.broken.cancelled().await;
    }

    /// Stops admitting forwarded invocations and reports the node as draining; running invocations continue.
    pub fn begin_drain(&self) {
        begin_drain(&self.actor_table);
    }

    /// Stops the workers that have no port, and waits for them until the deadline. Calls are served as before.
    ///
    /// Beyond the deadline, waits until `grace_limit` for workers that are within their stop timeout.
    pub async fn stop_workers(&self, deadline: Instant, grace_limit: Option<Instant>) {
        drain(&self.actor_table, DrainStep::Workers, deadline, grace_limit).await;
    }

    /// Stops the instances, each private name after its possible clients, and at the deadline all that remain. [`Handle::stop`]
    /// must follow.
    ///
    /// The deadline moves, at most to `grace_limit`, while an instance is within its stop timeout. Returns the final deadline.
    pub async fn stop_instances_in_order(
        &self,
        deadline: Instant,
        grace_limit: Option<Instant>,
    ) -> Instant {
        let actor_table = &self.actor_table;
        actor_table.stop();
        let deadline = drain(actor_table, DrainStep::InOrder, deadline, grace_limit).await;
        drain(actor_table, DrainStep::Rest, deadline, grace_limit).await
    }

    /// Stops the node's instances and actors, at most until the deadline.
    pub async fn stop(&self, deadline: Instant) {
        stop(&self.supervisor, &self.actor_table, deadline).await;
    }
}

#[cfg(test)]
mod tests;
