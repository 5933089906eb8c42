//! Spawning a command under its guard, and waiting until it listens.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use contracts::exit::BROKEN_RUNTIME;
use contracts::ready::{NotReady, micros, ready_until, wait_ready};
use contracts::stdio::describe_exit;
use contracts::worker::{WorkerInstance, wait_until_steady};
use contracts::{HttpInstance, InstanceExit};
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use protocol::function::{Provider, SECRETS_VARIABLE};
use protocol::hint::QUOTED_OUTPUT;
use protocol::{InstanceId, Phases, Workload};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::guard::report::{KILLED, Report, TERMINATE};
use super::port::ReservedPort;
use super::{Environment, Process, RunningProcess};
use crate::callers::InstanceToken;
use crate::output::{InstanceLog, Pipes, RunningInvocations, Writer, now_us};
use crate::secrets::{Readers, SecretDir};
use crate::{Error, Invoke, LaunchSpec, LaunchedInstance, ProviderEvent};

/// A guarded command. Dropping the handle closes its link to the guard, which then kills the command and all its descendants.
#[derive(Debug)]
pub(super) struct Handle {
    link: Mutex<Option<OwnedWriteHalf>>,
    state: watch::Receiver<State>,
    pub(super) guard: Option<u32>,
}

/// The state accumulated from the guard's reports.
#[derive(Debug, Clone, Default)]
pub(super) struct State {
    /// The command's process group.
    pub(super) group: Option<i32>,
    /// Why the guard killed it, or why it could not be started.
    pub(super) note: Option<String>,
    /// Whether the guard killed it, or found that the kernel did, for the memory it used.
    pub(super) is_over_memory: bool,
    /// Whether the machine lacked the resources to start it.
    pub(super) is_node_fault: bool,
    /// The exit code, once the command and its descendants have exited.
    pub(super) exit_code: Option<i64>,
}

impl State {
    /// The error of a command that the machine lacked the resources for.
    pub(super) fn node_fault(&self) -> Option<Error> {
        let why = self.note.as_ref().filter(|_| self.is_node_fault)?;
        Some(Error::node_fault(why))
    }
}

/// A command that was spawned, with its output still to be read.
#[derive(Debug)]
pub(super) struct Spawned {
    pub(super) handle: Handle,
    pub(super) stdout: ChildStdout,
    pub(super) stderr: ChildStderr,
}

/// Ports tried when another program takes the chosen one first.
const PORTS_MAX: u32 = 3;
/// How long a guard gets to kill its processes before it is killed itself.
const KILL_TIMEOUT: Duration = Duration::from_secs(3);
/// The variables that a command inherits from the node.
const INHERITED_ENV: [&str; 4] = ["PATH", "HOME", "LANG", "TMPDIR"];
/// The longest report of a guard.
const REPORT_BYTES_MAX: u64 = 64 * 1024;

pub(super) async fn start(process: &Process, spec: LaunchSpec) -> Result<LaunchedInstance, Error> {
    let until = Instant::from_std(spec.deadline.instant());
    let mut attempt = 1;
    loop {
        let reserved = Arc::new(ReservedPort::new()?);
        let port = reserved.number();
        match start_at(process, &spec, &reserved, until).await {
            Err(error) if attempt < PORTS_MAX && was_taken(port, &error) => {
                tracing::debug!(port, %error, "another program took the port, trying the next one");
                attempt += 1;
            }
            outcome => return outcome,
        }
    }
}

async fn start_at(
    process: &Process,
    spec: &LaunchSpec,
    reserved: &Arc<ReservedPort>,
    until: Instant,
) -> Result<LaunchedInstance, Error> {
    let port = reserved.number();
    let mut starting =
        StartingInstance::new(process, spec, &[("PORT", port.to_string())], until).await?;
    starting.port = Some(Arc::clone(reserved));
    let began = Instant::now();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let mut state = starting.handle.state();
    let ended = wait(&mut state, |state| state.exit_code.is_some());
    if !Workload::of(&spec.function).takes_calls() {
        if let Err(end) = wait_until_steady(ready_until(until), ended).await {
            return Err(starting.into_start_error(&end).await);
        }
        let end = Arc::new(InstanceExit::default());
        let invoke = Arc::new(WorkerInstance::new(Arc::clone(&end)));
        return Ok(starting.into_running(process, spec, (invoke, end, None), micros(began)));
    }
    let stream = match wait_ready(address, ready_until(until), ended).await {
        Ok(stream) => stream,
        Err(NotReady::Ended(end)) => return Err(starting.into_start_error(&end).await),
        Err(NotReady::TimedOut(last)) => {
            let why = format!("nothing listened on 127.0.0.1:$PORT (here {port}) in time ({last})");
            return Err(starting.kill_with_error(why).await);
        }
    };
    let end = Arc::new(InstanceExit::default());
    let invoke = HttpInstance::new(
        address,
        Some(stream),
        &spec.function,
        process.shared.setup.answer_limits,
        Arc::clone(&starting.running),
        Arc::clone(&end),
    );
    let ready = micros(began);
    Ok(starting.into_running(process, spec, (Arc::new(invoke), end, None), ready))
}

/// A command that runs, and is not ready yet.
pub(super) struct StartingInstance {
    id: InstanceId,
    pub(super) handle: Handle,
    pub(super) running: Arc<RunningInvocations>,
    pub(super) log: InstanceLog,
    output: JoinHandle<String>,
    environment: Environment,
    port: Option<Arc<ReservedPort>>,
    phases: Phases,
}

impl StartingInstance {
    /// Spawns a function's command with further variables, and waits until it runs.
    pub(super) async fn new(
        process: &Process,
        spec: &LaunchSpec,
        variables: &[(&'static str, String)],
        until: Instant,
    ) -> Result<Self, Error> {
        let setup = &process.shared.setup;
        let id = process.next_id();
        let began = Instant::now();
        let instance_token = setup.callers.issue_process_token(&spec.function);
        let secrets = setup
            .secrets
            .make(id.as_str(), &spec.secrets.files, Readers::Own)?;
        let Spawned {
            handle,
            stdout,
            stderr,
        } = spawn(
            process,
            spec,
            (&instance_token, secrets.as_ref()),
            variables,
            Input::Nothing,
        )?;
        let running = Arc::new(RunningInvocations::default());
        instance_token.set_running(&running);
        let writer = Writer::new(
            &setup.outputs,
            &spec.function,
            id.as_str(),
            Arc::clone(&running),
        );
        let log = writer.log().clone();
        let output = setup.tasks.spawn(read_output(stdout, stderr, writer));
        let mut state = handle.state.clone();
        let started = tokio::time::timeout_at(
            until,
            wait(&mut state, |state| {
                state.group.is_some() || state.exit_code.is_some()
            }),
        );
        if started.await.is_err() {
            return Err(Error::StartFailed {
                why: "the instance guard did not start in time".into(),
            });
        }
        Ok(Self {
            id,
            handle,
            running,
            log,
            output,
            environment: Environment {
                spec: spec.clone(),
                variables: variables.to_vec(),
                instance_token,
                secrets,
            },
            port: None,
            phases: Phases {
                start: Some(micros(began)),
                ..Phases::default()
            },
        })
    }

    /// Makes the error of a start whose command ended.
    pub(super) async fn into_start_error(self, end: &State) -> Error {
        if let Some(fault) = end.node_fault() {
            return fault;
        }
        let tail = tail(self.output).await;
        let describe =
            |tail: &str| describe_exit(end.exit_code.unwrap_or(-1), end.note.as_deref(), tail);
        Error::NotReady {
            why: describe(&tail),
            cause: describe(""),
        }
    }

    /// Kills a command that did not become ready.
    pub(super) async fn kill_with_error(self, cause: String) -> Error {
        self.handle.kill().await;
        let tail = tail(self.output).await;
        let why = if tail.is_empty() {
            cause.clone()
        } else {
            format!("{cause}{QUOTED_OUTPUT}{tail}")
        };
        Error::NotReady { why, cause }
    }

    /// Registers an instance that is ready, and waits for its end in a task. Cancelling `broken` kills it, for a breach of its
    /// contract.
    pub(super) fn into_running(
        self,
        process: &Process,
        spec: &LaunchSpec,
        (invoke, end, broken): (
            Arc<dyn Invoke>,
            Arc<InstanceExit>,
            Option<CancellationToken>,
        ),
        ready_us: u64,
    ) -> LaunchedInstance {
        let mut phases = self.phases;
        phases.ready = Some(ready_us);
        let state = self.handle.state();
        let instance = RunningProcess {
            handle: Arc::new(self.handle),
            space: spec.function.space.clone(),
            function_id: spec.function.function_id.clone(),
            key: spec.key,
            created_at: SystemTime::now(),
            stop_timeout: (spec.function.stop_timeout()).unwrap_or(process.shared.setup.stop_grace),
            environment: Arc::new(self.environment),
            _runtime_api: broken.is_some().then(|| Arc::clone(&invoke)),
            _port: self.port,
        };
        let id = self.id;
        let tasks = &process.shared.setup.tasks;
        if let Some(broken) = broken {
            let handle = Arc::clone(&instance.handle);
            let end = Arc::clone(&end);
            tasks.spawn(async move {
                tokio::select! {
                    () = broken.cancelled() => {
                        end.record_loss(BROKEN_RUNTIME);
                        handle.kill().await;
                    }
                    () = end.wait() => {}
                }
            });
        }
        process.shared.instances.lock().insert(id.clone(), instance);
        let output = (self.log, self.output);
        tasks.spawn(watch_exit(process.clone(), id.clone(), state, end, output));
        LaunchedInstance { id, invoke, phases }
    }
}

/// Waits for the end of a running instance, and reports it. If the node did not ask for it, the function's output gets the cause.
async fn watch_exit(
    process: Process,
    id: InstanceId,
    mut state: watch::Receiver<State>,
    end: Arc<InstanceExit>,
    (log, output): (InstanceLog, JoinHandle<String>),
) {
    let state = wait(&mut state, |state| state.exit_code.is_some()).await;
    let at_us = now_us();
    let was_idle = log.is_idle();
    let code = state.exit_code.unwrap_or(-1);
    let exit = describe_exit(code, state.note.as_deref(), "");
    let why = format!("the instance ended with {exit}");
    let was_up = process.shared.instances.lock().remove(&id).is_some();
    match was_up {
        true if state.is_over_memory => end.record_out_of_memory(&why),
        true => end.record_exit(code, &why),
        // The node stopped it.
        false => end.record_loss(&why),
    }
    if !was_up {
        return;
    }
    metrics::counter!("hearth_instances_lost_total").increment(1);
    process.shared.watchers.retry_notification();
    process.shared.watchers.notify(ProviderEvent::Gone(id));
    let is_regular = (code == 0 && was_idle) || process.shared.setup.stop.is_cancelled();
    if let (false, Some(why)) = (is_regular, end.why()) {
        // The instance's own last lines come first.
        tail(output).await;
        log.report_crash(at_us, why);
    } else if code == 0 && was_idle {
        log.report_clean_exit();
    }
}

/// The source of a command's input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Input {
    Nothing,
    /// A payload of this size, which the caller writes next.
    Payload(usize),
    /// Data that the caller writes to the command's standard output, which is a socket.
    Session,
}

/// Spawns a function's command under a guard.
pub(super) fn spawn(
    process: &Process,
    spec: &LaunchSpec,
    (instance_token, secrets): (&InstanceToken, Option<&SecretDir>),
    variables: &[(&'static str, String)],
    input: Input,
) -> Result<Spawned, Error> {
    let setup = &process.shared.setup;
    let function = &spec.function;
    let Provider::Process(provider) = &function.provider else {
        return Err(Error::StartFailed {
            why: format!("a function of type {} has no command", function.type_name()),
        });
    };
    let failed = |what: &str, error: &dyn std::fmt::Display| Error::NodeFault {
        why: format!("{what}: {error}"),
    };
    let (program, arguments) = setup
        .guard
        .split_first()
        .ok_or_else(|| failed("starting a guard", &"no program is set"))?;
    let (node_end, guard_end) = UnixStream::pair()
        .map_err(|error| failed("creating a socket for the instance guard", &error))?;
    let guard_end = guard_end
        .into_std()
        .and_then(|guard_end| guard_end.set_nonblocking(false).map(|()| guard_end));
    let guard_end =
        guard_end.map_err(|error| failed("creating a socket for the instance guard", &error))?;
    let secret_env = spec.secrets.env.iter();
    let secret_env = secret_env.map(|(name, value)| (name, OsStr::from_bytes(value.expose())));
    let mut command = Command::new(program);
    command
        .args(arguments)
        .arg("--memory-mb")
        .arg(function.limits().memory_mb.to_string())
        .args(match (input, spec.terminal) {
            (Input::Nothing, _) => Vec::new(),
            (Input::Payload(bytes), _) => vec!["--payload-bytes".to_owned(), bytes.to_string()],
            (Input::Session, None) => vec!["--session".to_owned()],
            (Input::Session, Some(size)) => vec![
                "--terminal".to_owned(),
                size.rows.to_string(),
                size.columns.to_string(),
            ],
        })
        .arg("--")
        .args(spec.secrets.fill_all(&provider.command))
        .env_clear()
        .envs(
            INHERITED_ENV
                .iter()
                .filter_map(|name| std::env::var_os(name).map(|value| (name, value))),
        )
        .envs(crate::callers::identity_variables(function))
        .envs(
            provider
                .env
                .iter()
                .map(|(name, value)| (name, spec.secrets.fill(value))),
        )
        .envs(secret_env)
        .envs(secrets.map(|dir| (SECRETS_VARIABLE, dir.path())))
        .envs(instance_token.variables())
        .envs(variables.iter().map(|(name, value)| (name, value)))
        .stdin(Stdio::from(OwnedFd::from(guard_end)))
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    // Use a separate process group, so that Ctrl-C reaches only the node, which then drains. Skip this with a
    // terminal, because the guard must start a session and a group leader cannot.
    if spec.terminal.is_none() {
        command.process_group(0);
    }
    let mut socket = None;
    if input == Input::Session {
        let pair = std::os::unix::net::UnixStream::pair().and_then(|(ours, theirs)| {
            command.stdout(OwnedFd::from(theirs));
            ChildStdout::from_std(OwnedFd::from(ours).into())
        });
        socket = Some(pair.map_err(|error| failed("making a socket for a command", &error))?);
    }
    let mut child = command.spawn().map_err(|error| {
        let why = format!("starting the guard {}: {error}", program.display());
        match error.kind() {
            // The guard gets the arguments and variables of the function.
            ErrorKind::ArgumentListTooLong | ErrorKind::InvalidInput => Error::StartFailed { why },
            _ => Error::NodeFault { why },
        }
    })?;
    let missing = || failed("starting a guard", &"it has no output");
    let stdout = socket.or_else(|| child.stdout.take()).ok_or_else(missing)?;
    let stderr = child.stderr.take().ok_or_else(missing)?;
    let (reports, link) = node_end.into_split();
    let (sender, state) = watch::channel(State::default());
    let guard = child.id();
    setup.tasks.spawn(
        setup
            .stop
            .clone()
            .run_until_cancelled_owned(read_reports(child, reports, sender)),
    );
    Ok(Spawned {
        handle: Handle {
            link: Mutex::new(Some(link)),
            state,
            guard,
        },
        stdout,
        stderr,
    })
}

impl Handle {
    /// The latest state that the guard reported.
    pub(super) fn state(&self) -> watch::Receiver<State> {
        self.state.clone()
    }

    /// Sends the payload. A command may end without reading it, so a broken link is no error here.
    pub(super) async fn write(&self, payload: &[u8]) {
        if let Some(link) = &mut *self.link.lock().await {
            let _ = link.write_all(payload).await;
        }
    }

    /// Asks the command to end, and kills it after `grace`.
    pub(super) async fn stop(&self, grace: Duration) {
        if let Some(link) = &mut *self.link.lock().await {
            let _ = link.write_all(&[TERMINATE]).await;
        }
        let mut state = self.state();
        let ended = wait(&mut state, |state| state.exit_code.is_some());
        if tokio::time::timeout(grace, ended).await.is_err() {
            self.kill().await;
        }
    }

    /// Kills the command and waits until it is gone.
    pub(super) async fn kill(&self) {
        *self.link.lock().await = None;
        let mut state = self.state();
        let ended = wait(&mut state, |state| state.exit_code.is_some());
        if tokio::time::timeout(KILL_TIMEOUT, ended).await.is_ok() {
            return;
        }
        tracing::warn!("a guard did not kill its instance, killing both");
        let group = self.state.borrow().group;
        kill_all(group, self.guard);
    }
}

fn kill_all(group: Option<i32>, guard: Option<u32>) {
    // An error means that it is already gone.
    if let Some(group) = group {
        let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
    }
    if let Some(guard) = guard.and_then(|guard| i32::try_from(guard).ok()) {
        let _ = kill(Pid::from_raw(guard), Signal::SIGKILL);
    }
}

/// Reads the guard's reports until it is gone.
async fn read_reports(mut guard: Child, reports: OwnedReadHalf, state: watch::Sender<State>) {
    let mut reports = BufReader::new(reports.take(REPORT_BYTES_MAX)).lines();
    let mut exit_code = None;
    while let Ok(Some(report)) = reports.next_line().await {
        match Report::parse(&report) {
            Some(Report::Started(group)) => {
                state.send_modify(|state| state.group = Some(group));
            }
            Some(Report::Killed(why)) => state.send_modify(|state| {
                state.note = Some(why);
                state.is_over_memory = true;
            }),
            Some(Report::Failed(why)) => state.send_modify(|state| state.note = Some(why)),
            Some(Report::NodeFault(why)) => state.send_modify(|state| {
                state.note = Some(why);
                state.is_node_fault = true;
            }),
            Some(Report::Exited(code)) => exit_code = Some(code),
            None => tracing::warn!(report, "guard sent an unknown report"),
        }
    }
    let status = guard.wait().await;
    if exit_code.is_none() {
        // The guard itself was killed, so the node kills its command.
        let group = state.borrow().group;
        kill_all(group, None);
        state.send_modify(|state| {
            state.note.get_or_insert_with(|| {
                format!(
                    "the instance guard died ({})",
                    status.map_or_else(|error| error.to_string(), |status| status.to_string())
                )
            });
        });
    }
    state.send_modify(|state| state.exit_code = Some(exit_code.unwrap_or(KILLED)));
}

async fn read_output(stdout: ChildStdout, stderr: ChildStderr, mut writer: Writer) -> String {
    let mut pipes = Pipes::new(stdout, stderr);
    while let Some((stream, piece)) = pipes.next().await {
        writer.write_paced(stream, piece, now_us()).await;
    }
    writer.flush();
    writer.tail()
}

/// The end of the output of a command that is gone. This does not wait long, since no process holds the pipes any more.
async fn tail(output: JoinHandle<String>) -> String {
    match tokio::time::timeout(KILL_TIMEOUT, output).await {
        Ok(Ok(tail)) => tail,
        Ok(Err(_)) | Err(_) => String::new(),
    }
}

/// Waits until the state matches, or the guard is gone without having reported it.
pub(super) async fn wait(
    state: &mut watch::Receiver<State>,
    is_match: impl FnMut(&State) -> bool,
) -> State {
    if let Ok(state) = state.wait_for(is_match).await {
        return state.clone();
    }
    state.borrow().clone()
}

/// Whether another program has the port, or had it for the moment in which the command failed to listen.
fn was_taken(port: u16, error: &Error) -> bool {
    let text = error.to_string().to_lowercase();
    text.contains("address already in use")
        || TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_err()
}
