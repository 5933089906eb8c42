//! A supervisor process that kills a command and all its descendants when the node exits.
//!
//! The guard's stdin is a socket to the node. The node first sends the payload, if any, and then only single-byte
//! commands. The socket closes when the node dies, even by `kill -9`, or wants the instance killed. The guard responds
//! with reports.

mod descendants;
mod memory;
pub(crate) mod report;
pub(super) mod usage;

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::prctl::set_child_subreaper;
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{WaitStatus, wait};
use nix::unistd::Pid;
use support::terminal::{Relay, Terminal, TerminalSize};

use self::memory::Memory;
use self::report::{KILLED, Report};

pub use self::report::{TERMINATE, started_process_id};

/// The guard's command line: `[--memory-mb N] [--payload-bytes N | --session | --terminal ROWS COLUMNS] -- PROGRAM [ARGUMENT..]`.
#[derive(Debug, Default)]
struct Task {
    memory_mb: Option<u64>,
    payload_bytes: Option<usize>,
    /// Whether standard output is a socket, which also has the command's input.
    is_session: bool,
    /// The terminal size, for a session whose socket carries terminal frames.
    terminal: Option<TerminalSize>,
    command: Vec<OsString>,
}

/// Why the command did not start, and the exit code that a shell has for that.
type NotRun = (Report, u8);

/// An event that wakes the guard.
enum Event {
    NodeGone,
    Terminate,
    CommandEnded(i64),
}

/// How often the memory of the command and its descendants is measured.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The exit code for a wrong command line, as in sysexits.h.
const EXIT_USAGE: u8 = 64;
/// The exit codes of shells for a program that cannot be run, and for one that is missing.
const EXIT_CANNOT_RUN: u8 = 126;
const EXIT_NOT_FOUND: u8 = 127;

/// Runs the guard until its command is gone, and returns the command's exit code.
pub fn main(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let Some(task) = parse(arguments) else {
        return ExitCode::from(EXIT_USAGE);
    };
    let link = io::stdin()
        .as_fd()
        .try_clone_to_owned()
        .map(UnixStream::from);
    let Ok(mut link) = link else {
        return ExitCode::from(EXIT_USAGE);
    };
    if ignore_signals().is_err() {
        return ExitCode::from(EXIT_USAGE);
    }
    match spawn_command(&task, &mut link) {
        Ok((command, relay)) => {
            let code = watch(&task, &mut link, command);
            drop(relay);
            send_report(&mut link, Report::Exited(code));
            ExitCode::from(u8::try_from(code).unwrap_or(u8::MAX))
        }
        Err((report, code)) => {
            send_report(&mut link, report);
            send_report(&mut link, Report::Exited(code.into()));
            ExitCode::from(code)
        }
    }
}

/// Handles the signals of a terminal by doing nothing: they are for the node, and the guard ends with its link. They are neither
/// blocked nor ignored, because the command would inherit that and could not be asked to stop.
fn ignore_signals() -> io::Result<()> {
    for signal in [
        Signal::SIGINT,
        Signal::SIGTERM,
        Signal::SIGHUP,
        Signal::SIGQUIT,
    ] {
        signal_hook::flag::register(signal as i32, Arc::default())?;
    }
    Ok(())
}

/// Sends a report in one write. If the link is broken, the node is gone.
fn send_report(link: &mut UnixStream, report: Report) {
    let _ = link.write_all(format!("{report}\n").as_bytes());
}

fn parse(arguments: impl IntoIterator<Item = OsString>) -> Option<Task> {
    let mut task = Task::default();
    let mut arguments = arguments.into_iter();
    loop {
        match arguments.next()?.to_str()? {
            "--memory-mb" => task.memory_mb = Some(arguments.next()?.to_str()?.parse().ok()?),
            "--payload-bytes" => {
                task.payload_bytes = Some(arguments.next()?.to_str()?.parse().ok()?);
            }
            "--session" => task.is_session = true,
            "--terminal" => {
                let mut number = || arguments.next()?.to_str()?.parse().ok();
                task.terminal = Some(TerminalSize {
                    rows: number()?,
                    columns: number()?,
                });
            }
            "--" => break,
            _ => return None,
        }
    }
    task.command = arguments.collect();
    (!task.command.is_empty()).then_some(task)
}

fn spawn_command(task: &Task, link: &mut UnixStream) -> Result<(Child, Option<Relay>), NotRun> {
    let mut payload = vec![0; task.payload_bytes.unwrap_or(0)];
    link.read_exact(&mut payload)
        .map_err(|error| failure("reading the payload", &error))?;
    // A descendant whose parent ends becomes a child of the guard, whatever group or session it moved to.
    set_child_subreaper(true).map_err(|errno| failure("becoming the subreaper", &errno.into()))?;
    let (program, arguments) = task
        .command
        .split_first()
        .ok_or_else(|| (Report::Failed("no command".into()), EXIT_NOT_FOUND))?;
    let spawned = spawn(task, Command::new(program).args(arguments));
    let (mut command, relay) =
        spawned.map_err(|error| failure(&format!("running {}", program.display()), &error))?;
    if let Some(mut stdin) = command.stdin.take() {
        // A command that does not read its input must not keep the guard from noticing that the node is gone.
        if let Err(error) = thread::Builder::new().spawn(move || stdin.write_all(&payload)) {
            let _ = command.kill().and_then(|()| command.wait());
            return Err(failure("starting the instance guard's threads", &error));
        }
    }
    let _ = writeln!(
        link,
        "{}",
        Report::Started(i32::try_from(command.id()).unwrap_or(i32::MAX))
    );
    Ok((command, relay))
}

fn spawn(task: &Task, command: &mut Command) -> io::Result<(Child, Option<Relay>)> {
    let socket = || io::stdout().as_fd().try_clone_to_owned();
    command.process_group(0);
    if let Some(size) = task.terminal {
        let terminal = Terminal::open(size)?;
        terminal.connect(command)?;
        let child = command.spawn()?;
        let relay = terminal.relay(&child, socket()?.into(), socket()?.into())?;
        return Ok((child, Some(relay)));
    }
    let stdin = match task.payload_bytes {
        Some(_) => Stdio::piped(),
        None if task.is_session => socket()?.into(),
        None => Stdio::null(),
    };
    Ok((command.stdin(stdin).spawn()?, None))
}

/// The report of a failed step. The limits of the function do not apply to the guard, so a lack of resources is the machine's.
fn failure(step: &str, error: &io::Error) -> NotRun {
    let why = format!("{step}: {error}");
    match error.raw_os_error().map(Errno::from_raw) {
        Some(Errno::EAGAIN | Errno::ENOMEM | Errno::EMFILE | Errno::ENFILE | Errno::EIO) => {
            (Report::NodeFault(why), EXIT_CANNOT_RUN)
        }
        Some(Errno::ENOENT) => (Report::Failed(why), EXIT_NOT_FOUND),
        _ => (Report::Failed(why), EXIT_CANNOT_RUN),
    }
}

/// Waits until the command ends or must be killed, and leaves no process behind.
fn watch(task: &Task, link: &mut UnixStream, command: Child) -> i64 {
    let group = Pid::from_raw(i32::try_from(command.id()).unwrap_or(i32::MAX));
    let mut memory = task
        .memory_mb
        .map(|limit_mb| Memory::bound(group, limit_mb));
    let (events, received) = mpsc::channel();
    let threads = spawn_threads(link, group, events);
    let code = loop {
        if let Err(error) = &threads {
            send_report(
                link,
                failure("starting the instance guard's threads", error).0,
            );
            break KILLED;
        }
        match received.recv_timeout(SAMPLE_INTERVAL) {
            Ok(Event::CommandEnded(code)) => {
                if let Some(why) = memory.as_ref().and_then(Memory::oom_kill_reason) {
                    send_report(link, Report::Killed(why));
                }
                break code;
            }
            Ok(Event::Terminate) => {
                let _ = killpg(group, Signal::SIGTERM);
            }
            Ok(Event::NodeGone) | Err(RecvTimeoutError::Disconnected) => break KILLED,
            Err(RecvTimeoutError::Timeout) => {
                if let Some(why) = memory.as_mut().and_then(Memory::exceeded) {
                    send_report(link, Report::Killed(why));
                    break KILLED;
                }
            }
        }
    };
    descendants::kill(group);
    if let Some(memory) = memory {
        memory.release();
    }
    code
}

fn spawn_threads(link: &UnixStream, group: Pid, events: Sender<Event>) -> io::Result<()> {
    let link = link.try_clone()?;
    let of_link = events.clone();
    thread::Builder::new().spawn(move || listen(link, &of_link))?;
    thread::Builder::new().spawn(move || reap(group, &events))?;
    Ok(())
}

fn listen(mut link: UnixStream, events: &Sender<Event>) {
    let mut byte = [0];
    loop {
        let event = match link.read(&mut byte) {
            Ok(1) if byte[0] == TERMINATE => Event::Terminate,
            Ok(1) => continue,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Ok(_) | Err(_) => Event::NodeGone,
        };
        let is_last = matches!(event, Event::NodeGone);
        if events.send(event).is_err() || is_last {
            return;
        }
    }
}

/// Reaps all descendants, and reports the exit of the command itself.
fn reap(command: Pid, events: &Sender<Event>) {
    loop {
        let (pid, code) = match wait() {
            Ok(WaitStatus::Exited(pid, code)) => (pid, i64::from(code)),
            Ok(WaitStatus::Signaled(pid, signal, _)) => (pid, 128 + signal as i64),
            Ok(_) | Err(Errno::EINTR) => continue,
            // No child is left.
            Err(_) => return,
        };
        if pid == command && events.send(Event::CommandEnded(code)).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &str, expected: Option<(Option<u64>, Option<usize>, usize)>) {
        let parsed = parse(line.split_whitespace().map(OsString::from));
        assert_eq!(
            parsed.map(|task| (task.memory_mb, task.payload_bytes, task.command.len())),
            expected,
            "{line}"
        );
    }

    #[test]
    fn only_a_lack_of_resources_is_a_fault_of_the_node() {
        for (errno, expected) in [
            (Errno::EAGAIN, true),
            (Errno::ENOMEM, true),
            (Errno::EMFILE, true),
            (Errno::ENOENT, false),
            (Errno::EACCES, false),
            (Errno::E2BIG, false),
        ] {
            let (report, _) = failure("running a", &errno.into());
            assert_eq!(matches!(report, Report::NodeFault(_)), expected, "{errno}");
        }
    }

    #[test]
    fn command_that_does_not_start_has_the_exit_code_of_a_shell() {
        for (errno, code) in [(Errno::ENOENT, 127), (Errno::EACCES, 126)] {
            assert_eq!(failure("running a", &errno.into()).1, code, "{errno}");
        }
    }

    #[test]
    fn the_command_line_is_read() {
        check("-- sleep 5", Some((None, None, 2)));
        check(
            "--memory-mb 64 --payload-bytes 3 -- cat",
            Some((Some(64), Some(3), 1)),
        );
        check("-- cmd --memory-mb 1", Some((None, None, 3)));
        check("--memory-mb x -- cat", None);
        check("--", None);
        check("", None);
    }
}
