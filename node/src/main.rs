//! Entry point of the `hearth` binary.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, Parser};
use config::Settings;
use futures_util::future::OptionFuture;
use machines::RunningAgent;
use node::args::{Arguments, Command, event_gateway};
use node::shutdown::Signals;
use node::socket_store::{self, StoredSockets};
use node::telemetry::Telemetry;
use node::{Node, dev, open_files};
use protocol::ErrorCode;
use sd_notify::NotifyState;
use tokio::time::Instant;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A setting is invalid (sysexits: EX_USAGE).
const EXIT_SETTINGS: u8 = 64;

/// A resource that the node needs is not available, such as a port (sysexits: EX_UNAVAILABLE).
const EXIT_UNAVAILABLE: u8 = 69;

fn main() -> ExitCode {
    let first = std::env::args_os().nth(1).unwrap_or_default();
    #[cfg(feature = "native-standalone")]
    if first == providers_local::native::INIT_COMMAND {
        return providers_local::native::init();
    }
    if first == machines::ETCD_COMMAND {
        return machines::exec_etcd(std::env::args_os().skip(2));
    }
    if first == dev::GUARD {
        // Dispatch before setting up the runtime and the parser. Every instance has a guard, so guards must use little
        // memory, and the remaining arguments belong to the guarded command.
        let arguments = open_files::restore_limit(std::env::args_os().skip(2));
        return providers_local::process::guard::main(arguments);
    }
    let arguments = match event_gateway::translate(std::env::args_os()) {
        Ok(arguments) => arguments,
        Err(error) => return fail(&error.to_string(), EXIT_SETTINGS),
    };
    if arguments.len() == 1 {
        return cli::usage_error(&cli::missing_command(&Arguments::command()));
    }
    let arguments = match Arguments::try_parse_from(arguments) {
        Ok(arguments) => arguments,
        Err(error) => return cli::usage_error(&error),
    };
    let sockets = match arguments.command {
        Command::Node(_) => StoredSockets::take(),
        _ => StoredSockets::default(),
    };
    support::tls::install_provider();
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            return fail(
                &format!("cannot start the runtime: {error}"),
                EXIT_UNAVAILABLE,
            );
        }
    };
    runtime.block_on(run(arguments, sockets))
}

async fn run(arguments: Arguments, sockets: StoredSockets) -> ExitCode {
    if !matches!(arguments.command, Command::Operator(_)) {
        warn_of_ignored_flags(&arguments.options);
    }
    match arguments.command {
        Command::Operator(command) => {
            let options = arguments
                .options
                .with_local_settings(node::addresses::local_settings)
                .with_setup(node::setup::run);
            #[cfg(feature = "aws")]
            let options = options.with_aws(node::aws_account::connect);
            cli::run(options, command).await
        }
        Command::Completions(arguments) => print(&arguments.script(Arguments::command())),
        Command::Man(arguments) => arguments.write(Arguments::command()),
        Command::Settings(node) => match node.load() {
            Ok(settings) => print(&settings.to_toml()),
            Err(error) => fail(&error.to_string(), EXIT_SETTINGS),
        },
        Command::Node(node) => match node.load() {
            Ok(settings) => Box::pin(run_node(settings, node.settings.as_deref(), sockets)).await,
            Err(error) => fail(&error.to_string(), EXIT_SETTINGS),
        },
        Command::Dev(mut dev) => {
            dev.space.clone_from(&arguments.options.selected_space);
            match Box::pin(dev::run(&dev, &arguments.options)).await {
                Ok(code) => code,
                Err(error) => fail(&format!("{error:#}"), dev::exit_code(&error)),
            }
        }
    }
}

/// How long a starting node may continue after a signal to stop.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// How much longer than the drain systemd is asked to wait. It covers the time until the next request, and stopping etcd.
const STOP_MARGIN: Duration = Duration::from_secs(30);

const STOP_EXTENSION_INTERVAL: Duration = Duration::from_secs(10);

/// The socket of a container engine that runs as a service.
const DOCKER_SOCKET: &str = "/var/run/docker.sock";

async fn run_node(settings: Settings, file: Option<&Path>, sockets: StoredSockets) -> ExitCode {
    let telemetry = match Telemetry::install(&settings) {
        Ok(telemetry) => telemetry,
        Err(error) => return fail(&format!("{error:#}"), EXIT_SETTINGS),
    };
    open_files::raise_limit();
    // Install the handlers first, because a signal must drain the node as soon as it accepts clients.
    let mut signals = match Signals::take() {
        Ok(signals) => signals,
        Err(error) => return fail(&format!("cannot handle signals: {error}"), EXIT_UNAVAILABLE),
    };
    let sockets = sockets.claim(&settings).await;
    let agent = if settings.machine.managed {
        match Box::pin(RunningAgent::start(&settings, file)).await {
            Ok(agent) => Some(agent),
            Err(error) if error.code() == ErrorCode::InvalidRequest => {
                return fail(&error.to_string(), EXIT_SETTINGS);
            }
            Err(error) => return fail(&error.to_string(), EXIT_UNAVAILABLE),
        }
    } else {
        None
    };
    let node = Node::new(settings)
        .with_settings_file(file.map(Path::to_owned))
        .with_inherited_sockets(sockets);
    let code = Box::pin(serve(node, agent.as_ref(), &telemetry, &mut signals)).await;
    // Stop the agent last, because the drain needs its etcd.
    if let Some(agent) = agent {
        agent.stop().await;
    }
    telemetry.shutdown().await;
    code
}

/// Runs the node until a signal, a failure or the removal of its machine.
async fn serve(
    mut node: Node,
    agent: Option<&RunningAgent>,
    telemetry: &Telemetry,
    signals: &mut Signals,
) -> ExitCode {
    if let Some(agent) = agent {
        node = node.with_agent(agent.agent());
    }
    // A service must not switch engines when a user changes their Docker context.
    if Path::new(DOCKER_SOCKET).exists() {
        node = node.with_default_engine(format!("unix://{DOCKER_SOCKET}"));
    }
    let starting = Box::pin(node.start(&telemetry.metrics));
    let Some((started, is_requested)) = start(starting, signals).await else {
        return ExitCode::SUCCESS;
    };
    let mut handle = match started {
        Ok(handle) => handle,
        Err(error) if error.is_settings_error() => return fail(&error.to_string(), EXIT_SETTINGS),
        Err(error) => return fail(&error.to_string(), EXIT_UNAVAILABLE),
    };
    agent.inspect(|agent| agent.admit_machines());
    notify_systemd(NotifyState::Ready);
    let removed = OptionFuture::from(agent.map(RunningAgent::removed));
    let ousted = OptionFuture::from(agent.map(RunningAgent::ousted));
    let (has_failed, finishes_jobs, is_member) = tokio::select! {
            () = std::future::ready(()), if is_requested => (false, true, true),
            () = signals.next() => (false, true, true),
            Some(()) = removed => (false, true, false),
            Some(()) = ousted => (false, false, false),
            () = handle.failed() => (true, false, true),
            never = dev::report_readiness(&handle) => match never {},
    never = ping_watchdog() => match never {},
        };
    notify_systemd(NotifyState::Stopping);
    let mut drain_time = handle.drain_timeout();
    let mut work_deadline = handle.work_deadline().filter(|_| finishes_jobs);
    if let Some(until) = work_deadline {
        let report = |jobs: &str| {
            notify_systemd(NotifyState::Status(&format!(
                "waiting for running jobs: {jobs}"
            )));
        };
        tokio::select! {
        () = handle.finish_jobs(until, report) => {}
        never = extend_stop_timeout(until, drain_time) => match never {},
        () = signals.next() => {
        tracing::info!("second signal, no longer waiting for running jobs");
        work_deadline = None;
        }
        }
    }
    if is_member && signals.expects_restart().await {
        handle.keep_volumes_running();
        socket_store::store(handle.sockets_to_keep());
    } else if let Some(timeout) = handle.volumes_stop_timeout() {
        drain_time += timeout;
    }
    if has_failed || !is_member {
        handle.mark_unfit_to_serve();
    }
    let start_error = handle.late_start_error();
    let until = work_deadline.unwrap_or_else(Instant::now);
    tokio::select! {
    () = handle.stop_after_calls(work_deadline) => {}
    never = extend_stop_timeout(until, drain_time) => match never {},
            // Another signal stops the process at once.
            () = signals.next() => return ExitCode::FAILURE,
        }
    if let Some(error) = start_error {
        fail(&error.to_string(), EXIT_SETTINGS)
    } else if has_failed {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    }
}

/// Keeps systemd from killing the node `until` a deadline, and then for the time that the drain may take.
async fn extend_stop_timeout(until: Instant, drain_time: Duration) -> ! {
    // `NotifyState::ExtendTimeoutUsec` holds at most 71 minutes.
    let micros = (drain_time + STOP_MARGIN).as_micros();
    let request = format!("EXTEND_TIMEOUT_USEC={micros}");
    loop {
        notify_systemd(NotifyState::Custom(&request));
        tokio::time::sleep(STOP_EXTENSION_INTERVAL).await;
        if Instant::now() >= until {
            std::future::pending::<!>().await;
        }
    }
}

/// Reports the state of the node to systemd, if it runs as a service with `Type=notify`.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot report the state to systemd");
    }
}

/// Tells systemd that the node still runs its tasks, if the service has `WatchdogSec=`. systemd watches only between the
/// states `Ready` and `Stopping`.
async fn ping_watchdog() -> ! {
    let Some(timeout) = sd_notify::watchdog_enabled() else {
        std::future::pending::<!>().await;
    };
    loop {
        notify_systemd(NotifyState::Watchdog);
        // The workers of the runtime drive this timer, so it does not fire while they all hang.
        tokio::time::sleep(timeout / 4).await;
    }
}

/// Waits for the start of the node. Returns its result, and whether a signal arrived meanwhile; `None` if the start did not
/// complete in time after the signal, so that no client was accepted.
async fn start<T>(starting: impl Future<Output = T>, signals: &mut Signals) -> Option<(T, bool)> {
    let mut starting = std::pin::pin!(starting);
    tokio::select! {
        biased;
        started = &mut starting => Some((started, false)),
        () = signals.next() => {
            let started = tokio::time::timeout(START_TIMEOUT, starting).await;
            started.ok().map(|started| (started, true))
        }
    }
}

fn warn_of_ignored_flags(options: &cli::Options) {
    use std::io::Write;
    // The tutorials add `--dev` to every command, with an alias.
    for flag in options
        .request_flags()
        .iter()
        .filter(|flag| *flag != "--dev")
    {
        let _ = writeln!(
            std::io::stderr(),
            "warning: {flag} has no effect, because it applies only to client commands"
        );
    }
}

fn print(text: &str) -> ExitCode {
    use std::io::Write;
    // Writing fails only if the reader has closed the pipe.
    let _ = std::io::stdout().write_all(text.as_bytes());
    ExitCode::SUCCESS
}

fn fail(why: &str, code: u8) -> ExitCode {
    use std::io::Write;
    let why = support::printable::text(why);
    let _ = writeln!(std::io::stderr(), "hearth: {why}");
    ExitCode::from(code)
}
