//! Starts the extensions of a Lambda function before its runtime.
//!
//! Each extension has a connection to the node, at the port of the Runtime API. It announces the extension, carries its output,
//! and closes when it has exited.

use std::fs::{self, DirEntry};
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::signal::SigSet;

use super::command::describe_failure;

const DIRECTORY: &str = "/opt/extensions";

/// Starts all extensions with the environment of `runtime`, and waits until they have registered. If that fails or takes too
/// long, the node kills the container. Returns their number.
pub(super) fn start(api: SocketAddr, runtime: &Command) -> io::Result<usize> {
    let entries = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    let is_file = |entry: &DirEntry| entry.file_type().is_ok_and(|kind| !kind.is_dir());
    // All are announced first: one of them may act as the runtime, and the instance would be ready without the others.
    let announced = entries.filter(is_file).map(|entry| {
        let connection = post(api, "process", &entry.file_name().to_string_lossy())?;
        Ok((entry.path(), connection))
    });
    let announced: Vec<_> = announced.collect::<io::Result<_>>()?;
    let count = announced.len();
    if count == 0 {
        return Ok(0);
    }
    for (path, connection) in announced {
        spawn(&path, runtime, connection)?;
    }
    post(api, "registered", "").map(|_| count)
}

fn spawn(path: &Path, runtime: &Command, mut connection: TcpStream) -> io::Result<()> {
    // A pipe rather than the connection itself, since /dev/stdout cannot be opened if it is a socket.
    let (mut output, writer) = io::pipe()?;
    let env = runtime
        .get_envs()
        .filter_map(|(name, value)| Some((name, value?)));
    let mut command = Command::new(path);
    command.env_clear().envs(env).process_group(0);
    command
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer);
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => return writeln!(connection, "{}", describe_failure(&command, &error)),
    };
    let forward = move || {
        // Signals are for the main thread, which may also reap the child first.
        let _ = SigSet::all().thread_block();
        let _ = io::copy(&mut output, &mut connection);
        let _ = child.wait();
    };
    std::thread::Builder::new().spawn(forward).map(drop)
}

fn post(api: SocketAddr, resource: &str, body: &str) -> io::Result<TcpStream> {
    let mut connection = TcpStream::connect(api)?;
    connection.set_nodelay(true)?;
    let request = format!(
        "POST /hearth/extension/{resource} HTTP/1.1\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    connection.write_all(request.as_bytes())?;
    // The body of the response is one line.
    let mut lines = BufReader::new(&connection).lines().map_while(Result::ok);
    let status = lines.next().unwrap_or_default();
    let body = lines.skip_while(|line| !line.is_empty()).nth(1);
    if status.starts_with("HTTP/1.1 202") {
        Ok(connection)
    } else {
        Err(io::Error::other(format!(
            "the node rejected the Lambda extensions: {}",
            body.unwrap_or_default()
        )))
    }
}
