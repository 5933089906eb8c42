//! Runs a command inside a running container.

use std::io;
use std::os::fd::OwnedFd;
use std::process::{ExitStatus, Stdio};

use container::Exec;
use contracts::exit::KILLED;
use contracts::session::{relay_until_exit, stdin_bytes};
use protocol::InstanceId;
use protocol::one_off::{CommandExit, RunInput};
use providers::{ExecSpec, Session};
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::pipe::{self, Receiver, Sender};
use tokio::process::{Child, Command};
use tokio_util::sync::CancellationToken;

use super::{Native, start_error};
use crate::Error;
use crate::output::Pipes;

pub(super) async fn run(
    native: &Native,
    id: &InstanceId,
    spec: ExecSpec,
    session: Session,
) -> Result<CommandExit, Error> {
    let instance = native.instance(id)?;
    let (mut program, _token) = instance.command(native, &spec).await?;
    program.args = spec.command;
    if let Some(size) = spec.terminal {
        program.terminal = Some((size.rows, size.columns));
        program.env.insert(0, "TERM=xterm".to_owned());
    }
    let exec = native.0.runtime.exec(instance.exec_target.clone(), program);
    let exec = exec.map_err(start_error)?;
    let status = if spec.terminal.is_some() {
        run_in_terminal(exec, session).await
    } else {
        run_with_pipes(exec, session).await
    };
    let status =
        status.map_err(|error| Error::node_fault(format!("running a command: {error}")))?;
    let code = status.code().map_or(KILLED, i64::from);
    Ok(instance.end.command_exit(code).await)
}

async fn run_with_pipes(exec: Exec, session: Session) -> io::Result<ExitStatus> {
    let (mut stdin, childs_stdin) = pipe::pipe()?;
    let (child, stdout, stderr) = spawn(exec.command, childs_stdin.into_blocking_fd()?)?;
    stdin.write_all(&exec.request).await?;
    let exited = CancellationToken::new();
    let pipes = Pipes::new(stdout, stderr);
    let relay = relay_until_exit(session, stdin_bytes, stdin, pipes, &exited);
    tokio::join!(relay, wait(child, &exited)).1
}

async fn run_in_terminal(exec: Exec, session: Session) -> io::Result<ExitStatus> {
    let (socket, childs_socket) = std::os::unix::net::UnixStream::pair()?;
    socket.set_nonblocking(true)?;
    let mut socket = UnixStream::from_std(socket)?;
    let (child, stdout, stderr) = spawn(exec.command, childs_socket.into())?;
    socket.write_all(&exec.request).await?;
    let receive = || container::receive_terminal(&socket);
    let exited = CancellationToken::new();
    let Some(master) = socket.async_io(Interest::READABLE, receive).await? else {
        // Standard error says why the command did not start.
        let pipes = Pipes::new(stdout, stderr);
        let relay = relay_until_exit(session, stdin_bytes, tokio::io::sink(), pipes, &exited);
        return tokio::join!(relay, wait(child, &exited)).1;
    };
    let input = Sender::from_owned_fd_unchecked(master.try_clone()?)?;
    let output = Receiver::from_owned_fd_unchecked(master.try_clone()?)?;
    let encode = |next| {
        if let RunInput::Resize(size) = next {
            // The command may have exited.
            let _ = support::terminal::resize(&master, size);
        }
        stdin_bytes(next)
    };
    let relay = relay_until_exit(session, encode, input, Pipes::new(output, stderr), &exited);
    tokio::join!(relay, wait(child, &exited)).1
}

/// Returns the process with its standard output and standard error. Dropping the latter kills the command.
fn spawn(
    command: std::process::Command,
    stdin: OwnedFd,
) -> io::Result<(Child, Receiver, Receiver)> {
    let (childs_stdout, stdout) = pipe::pipe()?;
    let (childs_stderr, stderr) = pipe::pipe()?;
    let child = Command::from(command)
        .stdin(Stdio::from(stdin))
        .stdout(childs_stdout.into_blocking_fd()?)
        .stderr(childs_stderr.into_blocking_fd()?)
        .spawn()?;
    Ok((child, stdout, stderr))
}

async fn wait(mut child: Child, exited: &CancellationToken) -> io::Result<ExitStatus> {
    let status = child.wait().await;
    exited.cancel();
    status
}
