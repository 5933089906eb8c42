//! The agent runs alongside the node on a managed machine, and reconciles the machine's files and etcd member with the
//! roster.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use config::Settings;
use futures_util::future::join_all;
use parking_lot::Mutex;
use protocol::api::EtcdRole;
use rcgen::KeyPair;
use support::failure_log::FailureLog;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::authority::key_hash;
use crate::etcd::process::Launcher;
use crate::etcd::program::Program;
use crate::etcd::store::RosterStore;
use crate::layout::Layout;
use crate::messages::Status;
use crate::roster::{Machine, Roster};
use crate::state::State;
use crate::{Error, link, ports};

mod admin;
mod coordinator;
mod files;
mod health;
mod maintenance;
mod member;
mod notices;
mod original;
mod raft_log;
mod server;
mod sync;

pub(crate) use original::reject_clone;

/// How often each task looks for work.
const TICK: Duration = Duration::from_millis(500);

/// A machine is healthy for this long after it has read the roster.
const READ_VALIDITY: Duration = Duration::from_secs(3);

/// The agent of this machine.
#[derive(Debug)]
pub struct Agent {
    settings: Settings,
    layout: Layout,
    key: KeyPair,
    /// This machine. Its role is in the roster.
    machine: Machine,
    client: link::Client,
    store: RosterStore,
    /// Mirrors the state on disk. Only `change_state` writes it.
    state: watch::Sender<Arc<State>>,
    /// Locked while the state is changed.
    changing: tokio::sync::Mutex<()>,
    progress: Mutex<Progress>,
    is_admitting: AtomicBool,
    /// A random ID that distinguishes this process from one on a cloned machine.
    process: u64,
    /// Cancelled when the node must stop at once.
    is_ousted: CancellationToken,
    etcd: Option<Program>,
    _lock: File,
}

/// The progress reported by the agent's tasks.
#[derive(Debug, Default)]
struct Progress {
    /// The state that the files were last derived from, and when they reached its rotation step.
    files: Option<(Arc<State>, Instant)>,
    /// The CA certificate that the running etcd member trusts.
    etcd_trusts: Option<String>,
    read_at: Option<Instant>,
    /// When this machine's etcd member last responded.
    member_answered_at: Option<Instant>,
    /// Whether the cluster has removed this machine and rotated its credentials, so it no longer needs this member's
    /// vote.
    is_locked_out: bool,
    /// Whether too few voters are running for a quorum, and the member has not responded since the node started.
    is_cold_start: bool,
}

/// An agent and its tasks.
#[derive(Debug)]
pub struct RunningAgent {
    agent: Arc<Agent>,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl RunningAgent {
    /// Renews the certificate and starts the tasks, without waiting for etcd. `file` is the settings file.
    ///
    /// # Errors
    /// Fails if the machine is not in a cluster, its settings changed since it joined, or a port or etcd is
    /// unavailable.
    pub async fn start(settings: &Settings, file: Option<&Path>) -> Result<Self, Error> {
        let layout = Layout::new(&settings.node.data_dir);
        crate::setup::reject_commands_as_root(settings)?;
        let lock = layout.lock()?;
        let key = layout.key_or_new()?;
        let machine = Machine::new(settings, key_hash(&key));
        let mut state = load_state(&layout, &machine)?;
        let client = link::Client::new(&key)?;
        let process = rand::random();
        reject_clone(&client, &machine, process).await?;
        match file.map(|file| crate::setup::read_shared(file, state.roster().is_etcd_shared)) {
            Some(Ok(shared)) => state.membership.settings = shared,
            Some(Err(error)) => {
                tracing::warn!(%error, "settings file unreadable, joining machines will receive the previous settings");
            }
            None => {}
        }
        state.save(&layout)?;
        state.write_certificate(&layout, settings, &key)?;
        state.write_files(&layout, &key)?;
        let address = SocketAddr::new(settings.listen.peer.ip(), machine.port);
        let listener = TcpListener::bind(address)
            .await
            .map_err(|error| ports::bind_error("machine.port", address, &error))?;
        let launcher = if state.roster().is_etcd_shared {
            None
        } else {
            let program = Program::find(&settings.machine.etcd_program).await?;
            program.check_upgrade(&layout, state.roster().machines.len() > 1)?;
            Some(Launcher {
                program,
                layout: layout.clone(),
                machine: machine.clone(),
                listen: address.ip(),
                cluster_uid: state.roster().uid.clone(),
            })
        };
        let agent = Arc::new(Agent {
            settings: settings.clone(),
            client,
            process,
            is_ousted: CancellationToken::new(),
            store: RosterStore::new(settings).await?,
            state: watch::Sender::new(Arc::new(state)),
            changing: tokio::sync::Mutex::default(),
            progress: Mutex::default(),
            is_admitting: AtomicBool::new(false),
            etcd: launcher.as_ref().map(|launcher| launcher.program.clone()),
            layout,
            key,
            machine,
            _lock: lock,
        });
        let running = Self {
            agent,
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        running.spawn_tasks(listener, launcher);
        Ok(running)
    }

    fn spawn_tasks(&self, listener: TcpListener, launcher: Option<Launcher>) {
        let agent = || Arc::clone(&self.agent);
        self.spawn(server::run(agent(), listener));
        self.spawn(sync::run(agent()));
        self.spawn(files::run(agent()));
        self.spawn(coordinator::run(agent()));
        self.spawn(original::watch(agent()));
        self.spawn(notices::run(agent()));
        if let Some(launcher) = launcher {
            self.spawn(sync::watch_other_voters(agent()));
            self.spawn(health::run(agent()));
            self.spawn(health::record_quorums(agent()));
            self.spawn(health::watch_cold_start(agent()));
            self.spawn(maintenance::run(agent()));
            self.spawn(raft_log::run(agent()));
            self.tasks
                .spawn(member::run(agent(), launcher, self.stop.clone()));
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks
            .spawn(self.stop.clone().run_until_cancelled_owned(task));
    }

    /// Returns the agent, which handles admin requests.
    pub fn agent(&self) -> Arc<Agent> {
        Arc::clone(&self.agent)
    }

    /// Lets machines join. Call it when the node has started, since it may first move its records to etcd.
    pub fn admit_machines(&self) {
        self.agent.is_admitting.store(true, Ordering::Relaxed);
    }

    /// Resolves when the cluster has removed this machine, and no longer needs its member of etcd.
    pub async fn removed(&self) {
        while !self.agent.state().is_removed || self.agent.progress.lock().etcd_trusts.is_some() {
            sleep(TICK).await;
        }
    }

    /// Resolves when another machine has replaced this one. The node should then stop without finishing its jobs.
    pub async fn ousted(&self) {
        self.agent.is_ousted.cancelled().await;
    }

    /// Stops the tasks and etcd.
    pub async fn stop(self) {
        if self.agent.etcd.is_some()
            && let Err(error) = health::record_quorum(&self.agent).await
        {
            tracing::warn!(%error, "time of etcd's last quorum not recorded");
        }
        self.stop.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

fn load_state(layout: &Layout, machine: &Machine) -> Result<State, Error> {
    let join = "run `hearth cluster join` with a new token";
    let Some(state) = State::load(layout)? else {
        let cause = format!(
            "machine.managed is true, but {} does not exist",
            layout.state.display()
        );
        return Err(Error::invalid(
            cause,
            format!("remove this machine from its cluster, and {join}"),
        ));
    };
    if let Some(notice) = &state.replaced_by {
        return Err(notice.error());
    }
    let Some(known) = state
        .roster()
        .machine(&machine.key)
        .filter(|_| !state.is_removed)
    else {
        return Err(Error::invalid(
            "this machine was removed from its cluster",
            join,
        ));
    };
    let place = |machine: &Machine| {
        format!(
            "{} at {} with etcd at {} and {}",
            machine.name,
            machine.address(),
            machine.etcd_client_port,
            machine.etcd_peer_port
        )
    };
    if place(known) != place(machine) {
        let cause = format!(
            "the settings describe {}, but the cluster knows this machine as {}",
            place(machine),
            place(known)
        );
        return Err(Error::invalid(
            cause,
            format!(
                "change node.name, node.advertise and [machine] back, or tell the cluster the new address: `hearth cluster recover --advertise {}`",
                machine.host
            ),
        ));
    }
    Ok(state)
}

impl Agent {
    fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.borrow())
    }

    fn stop_node(&self, reason: &Error) {
        tracing::error!("the node stops: {reason}");
        self.is_ousted.cancel();
    }

    /// This machine's role. `None` once it is removed.
    fn role(&self, roster: &Roster) -> Option<EtcdRole> {
        roster
            .machine(&self.machine.key)
            .map(|machine| machine.role)
    }

    /// The client of this machine's member of etcd, once that is a voter.
    fn own_member(&self) -> Option<Arc<store::etcd::Member>> {
        let url = self.machine.etcd_client_url();
        self.store
            .members
            .all()
            .into_iter()
            .find(|member| member.url == url)
    }

    /// Saves a changed state, and then publishes it.
    async fn change_state(&self, change: impl FnOnce(&mut State)) -> Result<(), Error> {
        let _changing = self.changing.lock().await;
        let before = self.state();
        let mut state = State::clone(&before);
        change(&mut state);
        if state != *before {
            let state = Arc::new(state);
            let saved = Arc::clone(&state);
            let layout = self.layout.clone();
            blocking(move || saved.save(&layout)).await?;
            self.state.send_replace(state);
        }
        Ok(())
    }

    fn status(&self) -> Status {
        let state = self.state();
        let roster = state.roster();
        let progress = self.progress.lock();
        // The node has reloaded the files after this delay. It reloads the etcd files twice a second.
        let reload = self
            .settings
            .cluster
            .secret_reload_interval
            .max(self.settings.tls.reload_interval)
            + TICK;
        let runs_etcd = self
            .role(roster)
            .is_some_and(|role| role != EtcdRole::Client);
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| at.elapsed() < READ_VALIDITY);
        let is_healthy =
            is_recent(progress.read_at) && (!runs_etcd || is_recent(progress.member_answered_at));
        let has_files = progress.files.as_ref().is_some_and(|(written, since)| {
            files::is_same_step(written, &state) && since.elapsed() >= reload
        });
        let has_trust = progress
            .etcd_trusts
            .as_ref()
            .is_none_or(|trusted| trusted == state.trusted());
        Status {
            generation: roster.generation,
            step: (has_files && has_trust).then_some(roster.step),
            is_healthy,
            process: self.process,
            etcd_version: self.etcd.as_ref().map(|etcd| etcd.version),
        }
    }

    /// Queries the machines concurrently. The status is `None` for a machine that does not respond.
    async fn statuses<'a>(
        &self,
        machines: impl IntoIterator<Item = &'a Machine>,
    ) -> Vec<(&'a Machine, Option<Status>)> {
        let machines: Vec<_> = machines.into_iter().collect();
        let mut asked = Vec::new();
        for machine in &machines {
            asked.push(self.status_of(machine));
        }
        machines.into_iter().zip(join_all(asked).await).collect()
    }

    async fn status_of(&self, machine: &Machine) -> Option<Status> {
        if machine.key == self.machine.key {
            Some(self.status())
        } else {
            self.client.status(machine).await
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let failed = |error| {
        Err(Error::new(
            protocol::ErrorCode::Internal,
            error,
            "try again",
        ))
    };
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or_else(failed)
}

/// Logs the failures of a task that repeats, once they have lasted longer than etcd needs to start or to elect a leader.
#[derive(Debug)]
struct TaskLog {
    message: &'static str,
    failures: FailureLog,
}

impl TaskLog {
    fn new(message: &'static str) -> Self {
        Self {
            message,
            failures: FailureLog::default(),
        }
    }

    fn record(&mut self, outcome: Result<(), Error>) {
        let Err(error) = outcome else {
            self.failures.reset(Instant::now());
            return;
        };
        match self.failures.record(Instant::now()) {
            Some(summary) if summary.seconds > 0 => {
                tracing::warn!(%error, seconds = summary.seconds, "{}", self.message);
            }
            _ => tracing::debug!(%error, "{}", self.message),
        }
    }
}
