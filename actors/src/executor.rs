//! The executor owns this node's instances and publishes [`Pools`].
//!
//! It reacts to registry changes, provider events, check requests from pools, and timers. Tracked tasks start, adopt
//! and stop instances, and report back. The executor also deletes the local state of deleted functions. Taking a slot
//! never involves it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use catalog::registry::Registry;
use catalog::snapshot::{Publisher, Reader};
use cluster::PeerClient;
use config::settings::ExecutorSettings;
use futures_util::future::BoxFuture;
use protocol::{Failure, Generation, InstanceId, InstanceKey};
use providers::{
    Error as ProviderError, FoundInstance, Invoke, LaunchedInstance, Outputs, ProviderEvent,
    StartActivity,
};
use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
use support::Backoff;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

mod adopt;
mod health_checks;
pub(crate) mod joining;
mod placement;
mod prefetch;
mod start;
mod state;

pub use crate::instances::{
    Budget, Checkout, Journal, Kind, Launchers, Pool, PoolKind, Pools, Runs, WaitError, budget,
    journal, pool, pool_checks, runs, stop_reason, wait_queue,
};

use crate::instances::THAW_TIMEOUT;
use crate::instances::restart::{RestartReport, RestartRequest};
use crate::instances::standby::{StandbyReport, StandbyRequest};
use crate::log_sweep::LogSweep;
use crate::remotes::RemoteProviders;
use crate::router::RouteTable;
use crate::router::site_reader::SiteReader;
use crate::secrets::SecretResolver;
use crate::tasks::{AckGuard, Mailbox, MailboxDepth};
use crate::volumes::LocalVolumes;
use joining::Joining;
use placement::Routes;
use pool_checks::PoolChecks;
use state::{Action, Dependencies, FreezerTask, Shutdown, StartId, State, Turn};

/// The executor's dependencies; each incarnation gets a copy.
#[derive(Debug, Clone)]
pub(crate) struct Args {
    pub(crate) site_reader: SiteReader,
    pub(crate) generation: Generation,
    pub(crate) settings: ExecutorSettings,
    pub(crate) wait_limit: wait_queue::WaitLimit,
    pub(crate) start_timeout: Duration,
    /// The time by which gossip should have reported all peers after this node's start.
    pub(crate) joined_by: Option<Instant>,
    pub(crate) joining: Joining,
    pub(crate) launchers: Launchers,
    pub(crate) budget: Budget,
    pub(crate) pool_checks: PoolChecks,
    pub(crate) journal: Journal,
    pub(crate) outputs: Outputs,
    pub(crate) log_sweep: LogSweep,
    pub(crate) remotes: RemoteProviders,
    pub(crate) secrets: SecretResolver,
    pub(crate) volumes: LocalVolumes,
    pub(crate) client: Arc<dyn PeerClient>,
    pub(crate) registry: Reader<Registry>,
    pub(crate) routes: Reader<RouteTable>,
    pub(crate) publisher: Publisher<Pools>,
    pub(crate) tracker: TaskTracker,
    pub(crate) depth: MailboxDepth,
}

#[derive(Debug)]
#[expect(
    dead_code,
    reason = "an AckGuard is dropped when the message was handled, never read"
)]
pub(crate) enum Message {
    RegistryChanged(AckGuard),
    PoolChecksRequested(HashSet<InstanceKey>, AckGuard),
    CapacityFreed(AckGuard),
    SweepDue(AckGuard),
    PeerLeaves(AckGuard),
    ReconcileDue(AckGuard),
    ProviderUpdated(Kind, ProviderEvent, AckGuard),
    /// A start has stopped or resumed using the CPU.
    StartActivityChanged(StartId, StartActivity),
    /// An instance accepts connections, and waits for its first health check to pass.
    InstanceListens(StartId),
    InstanceStarted(
        StartId,
        Box<Result<LaunchedInstance, Failure>>,
        budget::Reservation,
    ),
    /// An exclusive worker was not started, because a peer has a replica.
    StartWithdrawn(StartId, budget::Reservation),
    InstanceStopped(InstanceId),
    /// A freeze, sleep or reclaim has ended. Evictions wait for these.
    TransitionEnded,
    InstancesListed(
        Kind,
        HashSet<InstanceId>,
        Result<Vec<FoundInstance>, ProviderError>,
    ),
    InstanceAdopted(Kind, Box<FoundInstance>, Result<Arc<dyn Invoke>, Failure>),
    /// Asks for the instances of a planned change. The reply has a report for each request.
    Standby(Vec<StandbyRequest>, RpcReplyPort<Vec<StandbyReport>>),
    /// Begins or continues to replace the instances of a function.
    Restart(RestartRequest, RpcReplyPort<RestartReport>),
    /// Begins or continues a step of the shutdown.
    Drain(DrainStep, RpcReplyPort<DrainProgress>),
}

/// How far a step of the shutdown is.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DrainProgress {
    /// The number of instances that the step waits for, which is 0 once it is complete.
    pub(crate) remaining: usize,
    /// Whether one of them has received its stop signal, and its stop timeout has not passed.
    pub(crate) is_in_grace: bool,
}

/// Which instances a shutdown stops next.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DrainStep {
    /// The workers without a port, while all other pools keep serving.
    Workers,
    /// All instances, each private name after its possible clients.
    InOrder,
    /// All instances at once.
    Rest,
}

pub(crate) struct Executor;

pub(crate) struct Incarnation {
    args: Args,
    mailbox: Mailbox<Message>,
    state: State,
    is_listing: HashSet<Kind>,
    /// Whether `state` knows the functions. Until then, a listing would remove all instances instead of adopting them.
    has_registry: bool,
    token: CancellationToken,
    _stops_tasks: DropGuard,
}

impl Actor for Executor {
    type Msg = Message;
    type State = Incarnation;
    type Arguments = Args;

    async fn pre_start(
        &self,
        myself: ActorRef<Message>,
        args: Args,
    ) -> Result<Incarnation, ActorProcessingErr> {
        let token = CancellationToken::new();
        let launchers = args.launchers.iter();
        let cpu_bound = launchers.filter(|(_, launch)| launch.has_cpu_bound_starts());
        let processors = args.site_reader.condition.processors();
        let dependencies = Dependencies {
            cpus: processors.total_millis.div_ceil(1000) as usize,
            cpu_bound_kinds: cpu_bound.map(|(kind, _)| kind).collect(),
            generation: args.generation,
            settings: args.settings.clone(),
            wait_limit: args.wait_limit,
            start_timeout: args.start_timeout,
            budget: args.budget.clone(),
            pool_checks: args.pool_checks.clone(),
            journal: args.journal.clone(),
        };
        let state = State::new(dependencies, &args.publisher.reader().load());
        let mailbox = Mailbox::new(myself, args.depth.clone());
        listen(&mailbox, &args, &token);
        let guard = token.clone().drop_guard();
        Ok(Incarnation {
            args,
            mailbox,
            state,
            is_listing: HashSet::new(),
            has_registry: false,
            token,
            _stops_tasks: guard,
        })
    }

    async fn handle(
        &self,
        _myself: ActorRef<Message>,
        message: Message,
        incarnation: &mut Incarnation,
    ) -> Result<(), ActorProcessingErr> {
        incarnation.args.depth.taken();
        let actions = incarnation.on_message(message);
        if incarnation.state.take_pool_changes() {
            let pools = Arc::new(incarnation.state.pools());
            incarnation.args.publisher.store(pools);
        }
        for action in actions {
            incarnation.execute(action);
        }
        Ok(())
    }
}

/// Spawns the tasks that turn events into messages. Each task has at most one message waiting in the mailbox.
fn listen(mailbox: &Mailbox<Message>, args: &Args, token: &CancellationToken) {
    let tracker = &args.tracker;
    let settings = &args.settings;
    let spawn = |task: BoxFuture<'static, ()>| {
        tracker.spawn(token.clone().run_until_cancelled_owned(task));
    };
    mailbox.every(tracker, token, settings.sweep_interval, Message::SweepDue);
    mailbox.every(
        tracker,
        token,
        settings.reconcile_interval,
        Message::ReconcileDue,
    );
    spawn(Box::pin(args.journal.clone().lower_records_later()));
    spawn(Box::pin(args.log_sweep.clone().run()));
    spawn(Box::pin(prefetch::run(
        args.site_reader.clone(),
        args.registry.clone(),
        args.routes.clone(),
    )));
    let executor = mailbox.clone();
    let mut changes = args.registry.changes();
    changes.mark_changed();
    spawn(Box::pin(async move {
        while changes.changed().await.is_ok() && executor.send(Message::RegistryChanged).await {}
    }));
    spawn(Box::pin(placement::report_leaving_peers(
        args.routes.clone(),
        mailbox.clone(),
    )));
    let executor = mailbox.clone();
    let pool_checks = args.pool_checks.clone();
    spawn(Box::pin(async move {
        let mut is_alive = true;
        while is_alive {
            let keys = pool_checks.next().await;
            is_alive = executor
                .send(|pending| Message::PoolChecksRequested(keys, pending))
                .await;
        }
    }));
    let executor = mailbox.clone();
    let budget = args.budget.clone();
    spawn(Box::pin(async move {
        let mut is_alive = true;
        let mut freed = Box::pin(budget.freed());
        while is_alive {
            freed.as_mut().await;
            // Subscribe again before sending, to notice capacity that is freed while the message is handled.
            freed.set(budget.freed());
            is_alive = executor.send(Message::CapacityFreed).await;
        }
    }));
    for (kind, launch) in args.launchers.iter() {
        let executor = mailbox.clone();
        let mut updates = launch.watch();
        spawn(Box::pin(async move {
            let mut is_alive = true;
            while is_alive {
                let Some(update) = updates.recv().await else {
                    return;
                };
                is_alive = executor
                    .send(|pending| Message::ProviderUpdated(kind, update, pending))
                    .await;
            }
        }));
    }
}

impl Incarnation {
    fn on_message(&mut self, message: Message) -> Vec<Action> {
        // The first listing begins before pools are scaled, or `scaling.min` would start instances in place of those to adopt.
        if matches!(message, Message::RegistryChanged(_))
            && !self.has_registry
            && self.args.registry.load().is_loaded
        {
            self.has_registry = true;
            self.list_all();
        }
        let now = Instant::now();
        let routes = self.args.routes.get();
        let awaits_peers = self.args.joining.awaits_peers(routes.peers.keys(), now);
        let site_reader = self.args.site_reader.clone();
        let volumes = self.args.volumes.clone();
        let placement = Routes {
            routes: &routes,
            site_reader: &site_reader,
            volumes: &volumes,
            is_joining: self.args.joined_by.is_some_and(|time| now < time),
            awaits_peers,
        };
        let mut turn = Turn::new(now, &placement);
        self.dispatch(message, &mut turn);
        turn.into_actions()
    }

    fn dispatch(&mut self, message: Message, turn: &mut Turn<'_>) {
        let state = &mut self.state;
        let launchers = &self.args.launchers;
        match message {
            Message::RegistryChanged(_) => {
                if self.has_registry {
                    state.on_registry(&self.args.registry.get(), turn);
                }
            }
            Message::PoolChecksRequested(keys, _) => state.check_pools(keys, turn),
            Message::CapacityFreed(_) => state.on_capacity_freed(turn),
            Message::TransitionEnded => state.on_transition_ended(turn),
            Message::SweepDue(_) => {
                state.on_sweep(turn);
                state.freeze_idle(|kind| launchers.can_run(kind), turn);
            }
            Message::PeerLeaves(_) => state.on_peer_leaves(turn),
            Message::ReconcileDue(_) => self.list_all(),
            Message::ProviderUpdated(kind, ProviderEvent::Gone(id), _) => {
                state.on_instance_gone(kind, &id, turn);
            }
            Message::ProviderUpdated(kind, ProviderEvent::Restored, _) => self.list(kind),
            Message::ProviderUpdated(kind, ProviderEvent::Lost, _) => {
                // The provider has already logged this, with the reason.
                tracing::debug!(?kind, "provider unreachable");
            }
            Message::StartActivityChanged(id, activity) => {
                state.on_start_activity(id, activity);
                state.on_capacity_freed(turn);
            }
            Message::InstanceListens(id) => {
                state.on_listening(id);
                state.on_capacity_freed(turn);
            }
            Message::InstanceStarted(id, result, reservation) => {
                state.on_started(id, *result, reservation, turn);
            }
            Message::StartWithdrawn(id, reservation) => {
                drop(reservation);
                state.on_start_withdrawn(id, turn);
                state.on_capacity_freed(turn);
            }
            Message::InstanceStopped(id) => {
                state.on_stopped(&id, turn);
                // Eviction pauses while an instance stops, so blocked pools must try again now.
                state.on_capacity_freed(turn);
            }
            Message::InstancesListed(kind, before, result) => {
                self.is_listing.remove(&kind);
                on_listed(state, kind, &before, result, turn);
            }
            Message::InstanceAdopted(kind, found, result) => {
                state.on_adopted(kind, &found, result, SystemTime::now(), turn);
            }
            Message::Standby(requests, reply) => {
                let reports = requests.iter().map(|request| {
                    let has_provider = launchers.can_run(Kind::of(&request.function));
                    state.on_standby_request(request, has_provider, turn)
                });
                // When the port is closed, the caller no longer waits.
                let _ = reply.send(reports.collect());
            }
            Message::Restart(request, reply) => {
                // When the port is closed, the caller no longer waits.
                let _ = reply.send(state.on_restart_request(&request, turn));
            }
            Message::Drain(step, reply) => {
                let shutdown = if self.args.volumes.is_kept_running() {
                    Shutdown::KeepPinned
                } else {
                    Shutdown::StopAll
                };
                // When the port is closed, the caller no longer waits.
                let _ = reply.send(state.shut_down(shutdown, step, turn));
            }
        }
    }

    fn list_all(&mut self) {
        let kinds: Vec<Kind> = self.args.launchers.iter().map(|(kind, _)| kind).collect();
        for kind in kinds {
            self.list(kind);
        }
    }

    fn list(&mut self, kind: Kind) {
        if let Some(launch) = self
            .args
            .launchers
            .get(kind)
            .filter(|launch| self.has_registry && launch.is_available())
            && self.is_listing.insert(kind)
        {
            let launch = Arc::clone(launch);
            let actor = self.mailbox.clone();
            let before = self.state.on_listing(kind);
            self.spawn(async move {
                let result = launch.list().await;
                actor.cast(Message::InstancesListed(kind, before, result));
            });
        }
    }

    fn execute(&self, action: Action) {
        match action {
            Action::Forget { name, keeps_logs } => {
                let (space, id) = name;
                if keeps_logs {
                    self.args.outputs.forget_in_memory(&space, &id);
                } else {
                    self.args.outputs.forget(&space, &id);
                }
                self.args.remotes.forget(&space, &id);
            }
            Action::Start {
                id,
                registered,
                reservation,
                is_for_min,
                cancel,
            } => self.start(id, registered, reservation, is_for_min, cancel),
            Action::Stop {
                kind,
                id,
                reservation,
            } => self.stop(kind, id, reservation),
            Action::Adopt {
                kind,
                found,
                registered,
            } => self.adopt(kind, found, &registered),
            Action::CheckHealth(registered, checks) => self.check_health(&registered, checks),
            Action::Freezer { kind, task } => self.run_freezer(kind, task),
        }
    }

    /// The task outlives this incarnation, as its pool does: cancelling it would leave the instance in an unknown state.
    fn run_freezer(&self, kind: Kind, task: FreezerTask) {
        let Some(launch) = self.args.launchers.get(kind).cloned() else {
            return;
        };
        let actor = self.mailbox.clone();
        self.args.tracker.spawn(async move {
            match task {
                FreezerTask::Freeze(transition) => transition.freeze(&*launch).await,
                FreezerTask::Sleep(transition, reason) => transition.sleep(&*launch, reason).await,
                FreezerTask::Reclaim(transition) => transition.reclaim(&*launch).await,
                FreezerTask::Thaw(mut checkout, reason) => {
                    let result = checkout.thaw(&*launch, THAW_TIMEOUT, reason).await;
                    return checkout.finish(result.is_ok());
                }
            }
            actor.cast(Message::TransitionEnded);
        });
    }

    fn stop(&self, kind: Kind, id: InstanceId, reservation: Option<budget::Reservation>) {
        let Some(launch) = self.args.launchers.get(kind).cloned() else {
            return;
        };
        let actor = self.mailbox.clone();
        self.spawn(async move {
            let mut backoff = Backoff::capped(Duration::from_millis(100), Duration::from_secs(5));
            let mut failures = FailureLog::default();
            while let Err(error) = launch.stop(&id).await {
                if let Some(FailureSummary { times, seconds }) = failures.record(Instant::now()) {
                    tracing::warn!(instance = %id, %error, times, seconds, "instance could not be stopped; trying again");
                }
                backoff.sleep().await;
            }
            match failures.reset(Instant::now()) {
                Some(seconds) => tracing::info!(instance = %id, seconds, "instance stopped after failed attempts"),
                None => tracing::debug!(instance = %id, "instance stopped"),
            }
            drop(reservation);
            actor.cast(Message::InstanceStopped(id));
        });
    }

    /// Spawns a task that is cancelled when the executor stops. After a restart, a listing finds the instances that it
    /// left behind.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.args
            .tracker
            .spawn(self.token.clone().run_until_cancelled_owned(task));
    }
}

fn on_listed(
    state: &mut State,
    kind: Kind,
    before: &HashSet<InstanceId>,
    result: Result<Vec<FoundInstance>, ProviderError>,
    turn: &mut Turn<'_>,
) {
    state.on_listing_ended(kind);
    match result {
        Ok(found) => state.on_listed(kind, found, before, turn),
        Err(error) => {
            tracing::warn!(?kind, %error, "listing instances failed, retrying at the next reconciliation");
        }
    }
    // Serve invocations that arrived before the first listing ended.
    state.on_capacity_freed(turn);
}

#[cfg(test)]
mod tests;
