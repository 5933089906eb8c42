//! `hearth run` and `hearth exec`: run a command in a new or a running instance of a function, with the user's input and terminal.

use std::io::{self, Read};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::{Stream, StreamExt, stream};
use protocol::FunctionId;
use protocol::one_off::{
    CommandExit, ExecCommand, JsonLines, RunCommand, RunInput, RunOutput, TerminalSize, json_line,
};
use support::terminal::{self, RawMode};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::api::{Api, ApiPath, paths};
use crate::app::select_environment;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

const EXAMPLES: &str = "\
The command runs in a new instance of the live version, on any node, and is never retried. It gets a terminal if both standard \
input and output are terminals. It is killed when `hearth run` exits, or after 24 hours.

Examples:
  hearth run web -- python manage.py shell
  hearth run web -- sh -c 'psql \"$DATABASE_URL\"' < query.sql

Exit codes:
  The command's own exit code. If it did not finish:
  1 rejected or failed, 64 invalid usage, 69 no response, 77 not authorised";

const EXEC_EXAMPLES: &str = "\
The command runs inside an instance of the live version, on any node, with that instance's user, variables, files and \
limits. It gets a terminal if both standard input and output are terminals. It is killed when `hearth exec` exits, when the \
instance stops, or after 24 hours.

Examples:
  hearth exec db -- psql -U postgres
  hearth exec web --node n2 -- sh

Exit codes:
  The command's own exit code. If it did not finish:
  1 rejected or failed, 64 invalid usage, 69 no response, 77 not authorised";

/// How often to poll the terminal size.
const RESIZE_INTERVAL: Duration = Duration::from_millis(200);
/// After this much silence an empty line keeps proxies from closing the connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Args)]
#[command(after_help = EXAMPLES)]
pub struct RunArgs {
    /// ID of the function
    #[arg(value_name = "FUNCTION")]
    function: FunctionId,

    /// Program and arguments to run instead of the image's entry point
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<String>,

    /// Mount the function's volumes; this stops its instance until the command exits, unlike `hearth exec`
    #[arg(long)]
    volumes: bool,

    /// Use the space of this environment from ./hearth.toml
    #[arg(long, value_name = "NAME")]
    pub(crate) environment: Option<String>,
}

#[derive(Debug, Clone, Args)]
#[command(after_help = EXEC_EXAMPLES)]
pub struct ExecArgs {
    /// ID of the function
    #[arg(value_name = "FUNCTION")]
    function: FunctionId,

    /// Program and arguments to run
    #[arg(value_name = "COMMAND", last = true, required = true)]
    command: Vec<String>,

    /// Enter this instance; `hearth function scaling` lists the IDs, and a unique prefix is enough
    #[arg(long, value_name = "ID")]
    instance: Option<String>,

    /// Enter an instance on this node
    #[arg(long, value_name = "NAME")]
    node: Option<String>,

    /// Use the space of this environment from ./hearth.toml
    #[arg(long, value_name = "NAME")]
    pub(crate) environment: Option<String>,
}

/// Runs the command in a new instance until it ends.
///
/// # Errors
/// When it does not run, or its exit code is not 0.
pub(crate) async fn run(
    options: &Options,
    args: &RunArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let options = &select_environment(options, args.environment.as_deref(), console)?;
    let terminal = terminal::own_size().filter(|_| console.is_terminal);
    let request = Request {
        path: paths::run_command(&options.space, &args.function),
        first_line: json_line(&RunCommand {
            command: args.command.clone(),
            terminal,
            volumes: args.volumes,
        }),
        terminal,
    };
    attach(options, request, console).await
}

/// Runs the command inside a running instance until it ends.
///
/// # Errors
/// When it does not run, or its exit code is not 0.
pub(crate) async fn exec(
    options: &Options,
    args: &ExecArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let options = &select_environment(options, args.environment.as_deref(), console)?;
    let terminal = terminal::own_size().filter(|_| console.is_terminal);
    let request = Request {
        path: paths::exec_command(&options.space, &args.function),
        first_line: json_line(&ExecCommand {
            command: args.command.clone(),
            terminal,
            instance: args.instance.clone(),
            node: args.node.clone(),
        }),
        terminal,
    };
    attach(options, request, console).await
}

/// The request that starts a command.
struct Request {
    path: ApiPath,
    first_line: Bytes,
    terminal: Option<TerminalSize>,
}

/// Sends the request, and connects the command with the user's input and output.
async fn attach(
    options: &Options,
    request: Request,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let terminal = request.terminal;
    let lines = stream::iter([request.first_line]).chain(input_lines(terminal)?);
    let body = reqwest::Body::wrap_stream(lines.map(Ok::<_, io::Error>));
    let api = Api::config(options)?;
    let call = request.path.post().body("application/x-ndjson", body);
    let response = api.open(call).await?;
    let _raw = terminal.map(|_| RawMode::enter()).transpose()?;
    let CommandExit { code, reason } = print_output(&api, response, console).await?;
    if code == 0 {
        return Ok(());
    }
    let exit = Exit::Command(u8::try_from(code).unwrap_or(u8::MAX));
    Err(Failure::new(exit, reason.unwrap_or_default()))
}

async fn print_output(
    api: &Api,
    mut response: reqwest::Response,
    console: &mut Console<'_>,
) -> Result<CommandExit, Failure> {
    let lost = |why: &str| {
        Failure::new(
            Exit::Unreachable,
            format!("the command's output was interrupted: {why}"),
        )
        .hint("the command may have partially run; it will not be retried")
    };
    let mut lines = JsonLines::default();
    loop {
        let line = api.next_line(&mut response, &mut lines).await;
        let (stream, bytes) = match line.map_err(|why| lost(&why))? {
            RunOutput::Stdout(bytes) => (&mut *console.out, bytes),
            RunOutput::Stderr(bytes) => (&mut *console.err, bytes),
            RunOutput::Exit(exit) => return Ok(exit),
            RunOutput::Error(why) => return Err(Failure::new(Exit::Failed, why)),
        };
        stream.write_raw(&bytes)?;
        stream.flush()?;
    }
}

/// Streams stdin and terminal resize events as JSON lines.
fn input_lines(
    size: Option<TerminalSize>,
) -> io::Result<impl Stream<Item = Bytes> + Send + 'static> {
    let (sender, receiver) = mpsc::channel(4);
    // Use a plain thread: the runtime would wait for a blocking task, and so for a key press, before exiting.
    std::thread::Builder::new().spawn(move || {
        let mut buffer = [0; 16 * 1024];
        while let Ok(length @ 1..) = io::stdin().read(&mut buffer) {
            if sender
                .blocking_send(Bytes::copy_from_slice(&buffer[..length]))
                .is_err()
            {
                return;
            }
        }
    })?;
    Ok(stream::unfold(
        (receiver, size),
        |(mut receiver, size)| async move {
            let silent_since = Instant::now();
            loop {
                if let Some(new) =
                    size.and_then(|old| terminal::own_size().filter(|new| *new != old))
                {
                    return Some((json_line(&RunInput::Resize(new)), (receiver, Some(new))));
                }
                let line = match timeout(RESIZE_INTERVAL, receiver.recv()).await {
                    Ok(bytes) => json_line(&RunInput::Stdin(bytes?)),
                    Err(_) if silent_since.elapsed() < KEEP_ALIVE_INTERVAL => continue,
                    Err(_) => Bytes::from_static(b"\n"),
                };
                return Some((line, (receiver, size)));
            }
        },
    ))
}
