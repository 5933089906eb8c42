//! The engine client, which limits concurrency, applies timeouts, and tracks whether the engine responds.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bollard::models::ContainerInspectResponse;
use config::settings::DockerSettings;
use nix::sys::resource::{Resource, getrlimit};
use tokio::sync::{Notify, Semaphore, watch};

use super::discovery::{self, ClientEnvironment, DiscoveredEngine};
use crate::Error;

/// One engine.
#[derive(Debug)]
pub(crate) struct Engine {
    /// The URL of the engine, as set. Without it, the engine is searched for until one is found.
    host: Option<String>,
    client: OnceLock<Client>,
    calls: Semaphore,
    /// Limits image transfers and lookups at registries. They can take minutes, so they must not use the permits of `calls`.
    transfers: Semaphore,
    call_timeout: Duration,
    state: watch::Sender<State>,
    /// Wakes the monitor when a call got no answer.
    call_failed: Notify,
    /// The number of CPUs on the engine's machine. The engine rejects containers with a higher limit.
    cpus: OnceLock<f64>,
    /// The engine's data directory.
    dir: OnceLock<PathBuf>,
    /// Whether the files of containers have other owners on its machine than inside.
    remaps_users: OnceLock<bool>,
    architecture: OnceLock<String>,
    /// Whether containers get only 1,024 open files by default.
    limits_open_files: AtomicBool,
}

/// The client of an engine.
#[derive(Debug)]
struct Client {
    engine: DiscoveredEngine,
    docker: bollard::Docker,
}

/// Whether the engine answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    /// The engine has not been probed yet.
    Unknown,
    /// The engine responds.
    Up,
    /// The engine is missing, down or hung.
    Down,
}

/// Why a probe failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ProbeError {
    /// This machine has no engine that this user may use. The text lists where it was looked for.
    #[error("{0}")]
    NotFound(String),
    /// Nothing answers, or it is not an engine.
    #[error("{0}")]
    Failed(String),
    /// The engine did not respond in time.
    #[error("no response within {0:?}")]
    TimedOut(Duration),
}

/// Why a call has no result.
#[derive(Debug, Clone)]
pub(crate) enum CallError {
    /// The engine answered with an error.
    Answered {
        /// The HTTP status.
        status: u16,
        /// The engine's error message.
        message: String,
    },
    /// The engine did not answer.
    Unavailable(String),
}

/// bollard's timeout for an answer's head. Calls here have shorter ones, except that waiting for a container's exit may take as
/// long as its function's limit.
const CLIENT_TIMEOUT: Duration = Duration::from_hours(24);
/// How long a call waits for the first probe of the engine, right after the node started.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// systemd's default hard limit of open files, which the containers of Docker 29 inherit.
const OPEN_FILES_MAX: u64 = 524_288;

impl Engine {
    pub(crate) fn new(settings: &DockerSettings) -> Self {
        Self {
            host: settings.host.clone(),
            client: OnceLock::new(),
            calls: Semaphore::new(settings.calls_max.clamp(1, Semaphore::MAX_PERMITS)),
            transfers: Semaphore::new(settings.calls_max.clamp(1, Semaphore::MAX_PERMITS)),
            call_timeout: settings.call_timeout,
            state: watch::Sender::new(State::Unknown),
            call_failed: Notify::new(),
            cpus: OnceLock::new(),
            dir: OnceLock::new(),
            remaps_users: OnceLock::new(),
            architecture: OnceLock::new(),
            limits_open_files: AtomicBool::new(false),
        }
    }

    pub(crate) fn is_available(&self) -> bool {
        *self.state.borrow() == State::Up
    }

    /// Whether a probe failed. A call made before the first probe waits for it.
    pub(crate) fn is_down(&self) -> bool {
        *self.state.borrow() == State::Down
    }

    pub(crate) fn call_timeout(&self) -> Duration {
        self.call_timeout
    }

    /// Caps `wanted` at the number of CPUs on the engine's machine.
    pub(crate) fn cpus(&self, wanted: f64) -> f64 {
        self.cpus.get().map_or(wanted, |cpus| wanted.min(*cpus))
    }

    /// The architecture of the engine's machine; `None` if the engine has never responded.
    pub(super) fn architecture(&self) -> Option<&str> {
        self.architecture.get().map(String::as_str)
    }

    /// The open file limit to set for containers, if the engine's default is too low for a web server. An engine may be
    /// unable to exceed its own hard limit, and would then start no container. So this is at most the node's hard limit,
    /// and applies only to an engine on the same machine. It overrides Docker's `default-ulimits`.
    pub(super) fn open_files(&self) -> Option<i64> {
        self.local_dir()
            .filter(|_| self.limits_open_files.load(Ordering::Relaxed))?;
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).ok()?;
        hard.min(OPEN_FILES_MAX).try_into().ok()
    }

    /// Where the engine keeps containers, if it is on this machine.
    pub(super) fn local_dir(&self) -> Option<&Path> {
        let dir = self.dir.get().map(PathBuf::as_path);
        dir.filter(|_| self.host().starts_with("unix://"))
    }

    /// Whether this machine has the files of its volumes, with the owners that containers see.
    pub(super) fn has_plain_volumes(&self) -> bool {
        self.local_dir().is_some() && self.remaps_users.get() == Some(&false)
    }

    /// Waits until the engine answers.
    pub(crate) async fn wait_until_up(&self) {
        // The sender lives in `self`, so the wait cannot fail.
        let _ = self
            .state
            .subscribe()
            .wait_for(|state| *state == State::Up)
            .await;
    }

    /// Waits until a call gets no answer from the engine.
    pub(crate) async fn wait_for_failed_call(&self) {
        self.call_failed.notified().await;
    }

    /// Probes the engine, and also returns its previous state. A success marks the engine as up. Failures are left to
    /// the monitor, since a busy engine may respond late.
    pub(crate) async fn probe(&self, within: Duration) -> (State, Result<(), ProbeError>) {
        let before = *self.state.borrow();
        let outcome = match tokio::time::timeout(within, self.ping(before)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(ProbeError::TimedOut(within)),
        };
        if outcome.is_ok() && before != State::Up {
            self.state.send_replace(State::Up);
        }
        (before, outcome)
    }

    /// Marks the engine as down until a probe succeeds.
    pub(crate) fn mark_down(&self) {
        self.state.send_replace(State::Down);
    }

    async fn ping(&self, before: State) -> Result<(), ProbeError> {
        let failed = |error: bollard::errors::Error| ProbeError::Failed(error.to_string());
        let client = self.client()?;
        if before == State::Up {
            return client.ping().await.map(|_| ()).map_err(failed);
        }
        let info = client.info().await.map_err(failed)?;
        let mut options = info.security_options.iter().flatten();
        self.remaps_users.get_or_init(|| {
            options.any(|option| option == "name=userns" || option == "name=rootless")
        });
        if let Some(dir) = &info.docker_root_dir {
            self.dir.get_or_init(|| dir.into());
        }
        if let Some(cpus) = info
            .ncpu
            .filter(|cpus| *cpus > 0)
            .and_then(|cpus| i32::try_from(cpus).ok())
        {
            let _ = self.cpus.set(f64::from(cpus));
        }
        self.architecture
            .get_or_init(|| info.architecture.unwrap_or_default());
        // An engine that is back may have been upgraded.
        let version = info.server_version.unwrap_or_default();
        self.limits_open_files
            .store(limits_open_files(&version), Ordering::Relaxed);
        Ok(())
    }

    /// Makes a call within the default timeout.
    pub(crate) async fn call<'a, T, F>(
        &'a self,
        what: &'static str,
        make: impl FnOnce(&'a bollard::Docker) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, bollard::errors::Error>>,
    {
        self.call_with(true, self.call_timeout, what, make).await
    }

    /// Makes a call that transfers an image or waits for a registry. `timeout` includes the wait for a permit.
    pub(crate) async fn transfer<'a, T, F>(
        &'a self,
        timeout: Duration,
        what: &'static str,
        make: impl FnOnce(&'a bollard::Docker) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, bollard::errors::Error>>,
    {
        let transfer = |client| async move {
            let _permit = self.transfers.acquire().await;
            make(client).await
        };
        self.call_with(false, timeout, what, transfer).await
    }

    /// Makes a call within `timeout`, including the wait for a permit. A call that mostly waits for a container takes no
    /// permit, so that it delays no other.
    pub(super) async fn call_with<'a, T, F>(
        &'a self,
        needs_permit: bool,
        timeout: Duration,
        what: &'static str,
        make: impl FnOnce(&'a bollard::Docker) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, bollard::errors::Error>>,
    {
        let outcome = tokio::time::timeout(timeout, async {
            self.check().await?;
            let client = self.client()?;
            let _permit = self
                .calls
                .acquire_many(u32::from(needs_permit))
                .await
                .expect("the semaphore is never closed");
            make(client)
                .await
                .map_err(|error| self.classify(what, error))
        })
        .await;
        match outcome {
            Ok(outcome) => outcome,
            Err(_) => {
                self.call_failed.notify_one();
                metrics::counter!("hearth_engine_timeouts_total").increment(1);
                Err(CallError::Unavailable(format!(
                    "{what} took longer than {timeout:?}"
                )))
            }
        }
    }

    /// Inspects a container.
    pub(super) async fn inspect(
        &self,
        id_or_name: &str,
    ) -> Result<ContainerInspectResponse, CallError> {
        let inspected = self.call("inspecting a container", |client| {
            client.inspect_container(id_or_name, None)
        });
        inspected.await
    }

    /// Returns the client, for streams that last as long as a container.
    ///
    /// # Errors
    /// When the engine does not answer now.
    pub(crate) async fn stream_client(&self) -> Result<&bollard::Docker, CallError> {
        self.check().await?;
        Ok(self.client()?)
    }

    async fn check(&self) -> Result<(), CallError> {
        if *self.state.borrow() == State::Unknown {
            let mut state = self.state.subscribe();
            let _ = tokio::time::timeout(
                FIRST_PROBE_TIMEOUT,
                state.wait_for(|state| *state != State::Unknown),
            )
            .await;
        }
        match *self.state.borrow() {
            State::Up => Ok(()),
            State::Unknown | State::Down => Err(CallError::Unavailable(match self.host() {
                "" => "no container engine was found on the node's machine".to_owned(),
                host => format!("no engine responds at {host}"),
            })),
        }
    }

    /// The URL of the engine; empty while none was set or found.
    pub(crate) fn host(&self) -> &str {
        let found = self.client.get().map(|client| &client.engine.host);
        found.or(self.host.as_ref()).map_or("", String::as_str)
    }

    /// Why the node does not use the engine that Docker's client has selected.
    pub(crate) fn unusable_selection(&self) -> Option<&str> {
        self.client.get()?.engine.unusable.as_deref()
    }

    fn client(&self) -> Result<&bollard::Docker, ProbeError> {
        if let Some(client) = self.client.get() {
            return Ok(&client.docker);
        }
        let engine = match &self.host {
            Some(host) => DiscoveredEngine {
                host: host.clone(),
                unusable: None,
            },
            None => {
                discovery::find(&ClientEnvironment::of_process()).map_err(ProbeError::NotFound)?
            }
        };
        // This constructor names no API version in requests, so they work with any engine, also after it is upgraded.
        let docker = bollard::Docker::connect_with_host(&engine.host)
            .map_err(|error| ProbeError::Failed(error.to_string()))?
            .with_timeout(CLIENT_TIMEOUT);
        Ok(&self.client.get_or_init(|| Client { engine, docker }).docker)
    }

    pub(crate) fn classify(&self, what: &'static str, error: bollard::errors::Error) -> CallError {
        match error {
            bollard::errors::Error::DockerResponseServerError {
                status_code,
                message,
            } => CallError::Answered {
                status: status_code,
                message: message.trim().to_owned(),
            },
            // A failure after the head of an answer is reported in its body.
            bollard::errors::Error::DockerStreamError { error } => CallError::Answered {
                status: 200,
                message: error.trim().to_owned(),
            },
            error => {
                self.call_failed.notify_one();
                CallError::Unavailable(format!("{what} failed: {error}"))
            }
        }
    }
}

/// Returns the URL of the engine that a node with these settings uses, if it answers now.
pub async fn find_engine(settings: &DockerSettings) -> Option<String> {
    let engine = Engine::new(settings);
    let (_, outcome) = engine.probe(FIRST_PROBE_TIMEOUT).await;
    outcome.ok().map(|()| engine.host().to_owned())
}

/// Whether an engine of this version gives containers systemd's default soft limit of 1,024 open files, as Docker does
/// since version 29.
fn limits_open_files(version: &str) -> bool {
    let major = version.split('.').next().unwrap_or_default();
    major.parse().is_ok_and(|major: u32| major >= 29)
}

impl From<ProbeError> for CallError {
    fn from(error: ProbeError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl From<CallError> for std::io::Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Answered {
                status: 404,
                message,
            } => Self::new(std::io::ErrorKind::NotFound, message),
            CallError::Answered { message, .. } => {
                Self::other(format!("the engine reports: {message}"))
            }
            error => Self::other(Error::from(error)),
        }
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Answered { status, message } => Self::EngineUnavailable {
                why: format!("it responded with status {status}: {message}"),
            },
            CallError::Unavailable(why) => Self::EngineUnavailable { why },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_file_limit_is_set_only_for_a_local_docker_29() {
        let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
        let raised = i64::try_from(hard.min(524_288)).ok();
        for (host, version, expected) in [
            ("unix:///engine.sock", "29.0.0-rc.1", raised),
            ("unix:///engine.sock", "28.5.2", None),
            ("unix:///engine.sock", "5.4.2", None),
            ("unix:///engine.sock", "", None),
            ("tcp://192.0.2.1:2375", "29.1.3", None),
        ] {
            // No request is sent.
            let engine = Engine::new(&DockerSettings {
                host: Some(host.to_owned()),
                ..DockerSettings::default()
            });
            engine.dir.get_or_init(|| "/var/lib/docker".into());
            engine
                .limits_open_files
                .store(limits_open_files(version), Ordering::Relaxed);
            assert_eq!(engine.open_files(), expected, "{host} {version}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn call_without_a_permit_delays_no_other() {
        let engine = Engine::new(&DockerSettings {
            // No request is sent.
            host: Some("http://127.0.0.1:1".to_owned()),
            calls_max: 1,
            ..DockerSettings::default()
        });
        engine.state.send_replace(State::Up);
        let hangs = |_| std::future::pending::<Result<(), bollard::errors::Error>>();
        let stop = engine.call_with(false, Duration::from_mins(5), "stopping", hangs);
        let start = engine.call("starting", |_| std::future::ready(Ok(())));
        let (stopped, started) = tokio::join!(biased; stop, start);
        assert!(stopped.is_err() && started.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn slow_pulls_delay_no_other_call_and_end_at_their_timeout() {
        let settings = DockerSettings {
            // No request is sent.
            host: Some("http://127.0.0.1:1".to_owned()),
            ..DockerSettings::default()
        };
        let engine = Engine::new(&settings);
        engine.state.send_replace(State::Up);
        let hangs = |_| std::future::pending::<Result<(), bollard::errors::Error>>();
        let pulls = (0..2 * settings.calls_max)
            .map(|_| engine.transfer(settings.pull_timeout, "pulling", hangs));
        let pulls = futures_util::future::join_all(pulls);
        let start = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            engine
                .call("starting", |_| std::future::ready(Ok(())))
                .await
        };
        let (pulled, started) = tokio::join!(pulls, start);
        assert!(started.is_ok());
        assert!(pulled.iter().all(Result::is_err));
    }
}
