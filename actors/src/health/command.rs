//! Runs a function's health command inside an instance.

use std::sync::Arc;
use std::time::Duration;

use protocol::Function;
use protocol::one_off::{CommandExit, RunOutput};
use providers::{Error, ExecSpec, Session};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::{ProbeTarget, Unhealthy, UnhealthyKind};

/// Docker's default. The tools of databases and brokers can take seconds just to start.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a command that passed.
pub(super) const INTERVAL: Duration = Duration::from_secs(10);

/// A command that prints more is killed, so that reading its output cannot occupy the node.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// How much of the end of the output a failure shows. Nodes gossip the cause of a failure, so it must be short.
const SHOWN_CHARS_MAX: usize = 200;

/// The exit codes of shells for a program that cannot be run, and for one that is missing.
const NOT_RUN: [i64; 2] = [126, 127];

/// Runs the command once, and kills it after [`TIMEOUT`] or at `until`.
pub(super) async fn run(
    function: &Arc<Function>,
    target: ProbeTarget<'_>,
    until: Instant,
) -> Result<(), Unhealthy> {
    let spec = ExecSpec {
        function: Arc::clone(function),
        secrets: Arc::clone(target.secrets),
        command: target.secrets.fill_all(&function.health_command),
        terminal: None,
    };
    let (_, input) = mpsc::channel(1);
    let (output, printed) = mpsc::channel(4);
    let mut text = Vec::new();
    let exec = target
        .launch
        .exec(target.id, spec, Session { input, output });
    let exchange = async { tokio::try_join!(async { Ok(exec.await) }, read(printed, &mut text)) };
    let outcome = timeout_at(until.min(Instant::now() + TIMEOUT), exchange).await;
    let (what, kind) = match outcome {
        Ok(Ok((Ok(CommandExit { code: 0, .. }), ()))) => return Ok(()),
        Ok(Ok((Ok(exit), ()))) => describe_exit(function, exit),
        Ok(Ok((Err(error), ()))) => describe_error(&error),
        Ok(Err(TooMuchOutput)) => ("printed more than 1 MiB".into(), UnhealthyKind::NotReady),
        Err(_) => ("did not exit in time".into(), UnhealthyKind::TimedOut),
    };
    let program = function.health_command.first().map(|word| word.as_str());
    let what = target.secrets.redact(&what);
    let mut why = format!("the health command {} {what}", program.unwrap_or_default());
    let shown = last_output(&target.secrets.redact(&String::from_utf8_lossy(&text)));
    if !shown.is_empty() {
        why = format!("{why}: {shown}");
    }
    Err(Unhealthy { why, kind })
}

struct TooMuchOutput;

async fn read(
    mut printed: mpsc::Receiver<RunOutput>,
    text: &mut Vec<u8>,
) -> Result<(), TooMuchOutput> {
    while let Some(line) = printed.recv().await {
        if let RunOutput::Stdout(bytes) | RunOutput::Stderr(bytes) = line {
            text.extend_from_slice(&bytes);
        }
        if text.len() > OUTPUT_BYTES_MAX {
            return Err(TooMuchOutput);
        }
    }
    Ok(())
}

fn describe_exit(function: &Function, exit: CommandExit) -> (String, UnhealthyKind) {
    // Stopping a database during its first start would leave its volume half initialised, so it gets the full time.
    let kind = if NOT_RUN.contains(&exit.code) && !function.has_volumes() {
        UnhealthyKind::Misconfigured
    } else {
        UnhealthyKind::NotReady
    };
    let reason = exit.reason.map(|reason| format!(" ({reason})"));
    let what = format!(
        "exited with code {}{}",
        exit.code,
        reason.unwrap_or_default()
    );
    (what, kind)
}

fn describe_error(error: &Error) -> (String, UnhealthyKind) {
    let kind = match error {
        Error::EngineUnavailable { .. } | Error::NodeFault { .. } => UnhealthyKind::Inconclusive,
        _ => UnhealthyKind::NotReady,
    };
    (format!("did not run ({error})"), kind)
}

/// The end of the output, as one line.
fn last_output(text: &str) -> String {
    let text = text.trim();
    let start = text.char_indices().rev().nth(SHOWN_CHARS_MAX - 1);
    let end = &text[start.map_or(0, |(index, _)| index)..];
    end.split_whitespace().collect::<Vec<_>>().join(" ")
}
