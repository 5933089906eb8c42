//! Starts a release for a deploy or rollback, and waits for it to finish.

use std::time::Duration;

use protocol::application::{RecordChange, ReleasePlan, ReleaseStatus, ReleaseView};
use protocol::hint::{QUOTED_OUTPUT, START_FAILED};
use protocol::{ApplicationName, FunctionId, Reason};
use tokio::time::{Instant, sleep};

use crate::api::{Api, Call, paths};
use crate::confirmation;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

/// The node resolves the image of each function before it responds.
const BEGIN_TIMEOUT: Duration = Duration::from_mins(5);
/// The interval between polls grows with the wait, so that polling adds little to the duration of a quick release.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);
/// After this time, the next request goes to another node of the context.
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long polling tolerates consecutive failures. A node may be restarting, or not have seen the release yet.
const FAILING_MAX: Duration = Duration::from_mins(1);
/// How long the command waits for a release.
const WAIT_MAX: Duration = Duration::from_hours(2);
/// Maximum lines printed after a failed check. Checks are retried, so their tracebacks repeat.
const CHECK_LINES_MAX: usize = 40;

/// Sends a deploy or rollback request, with a confirmation if the node requires one, and returns the resulting plan.
pub(crate) async fn begin(
    options: &Options,
    call: impl Fn() -> Call<ReleasePlan>,
    has_yes_flag: bool,
    console: &mut Console<'_>,
) -> Result<ReleasePlan, Failure> {
    match send(options, call()).await {
        Err(rejection) if rejection.has_reason(Reason::ConfirmationRequired) => {
            confirmation::obtain(rejection, has_yes_flag, console)?;
            send(options, call().confirmed()).await
        }
        result => result,
    }
}

async fn send(options: &Options, call: Call<ReleasePlan>) -> Result<ReleasePlan, Failure> {
    let call = call.timeout(BEGIN_TIMEOUT);
    Api::config(options)?.fetch(call).await
}

/// Prints the changes of a plan, waits for its release if it has one, and prints the result.
///
/// # Errors
/// When the release has failed, or its end is not known.
pub(crate) async fn finish(
    options: &Options,
    name: &ApplicationName,
    mut plan: ReleasePlan,
    is_dry_run: bool,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = &options.space;
    for change in plan.changes.iter().filter(|_| !options.json) {
        console.text(&describe(change))?;
    }
    for note in plan.notes.iter().filter(|_| !options.json) {
        writeln!(console.err, "note: {note}")?;
    }
    print_warnings(options, &plan, console);
    if !plan.invokes.is_empty() && !options.json {
        let ids: Vec<_> = plan.invokes.iter().map(FunctionId::as_str).collect();
        writeln!(
            console.err,
            "the release would invoke these functions to check them: {}",
            ids.join(", ")
        )?;
    }
    if let Some(begun) = plan.release.take() {
        plan.release = Some(follow(options, name, begun, console).await?);
    }
    if options.json {
        console.json(&serde_json::to_string(&plan).expect("its maps have texts as keys"))?;
    }
    if let Some(release) = &plan.release {
        print_output(release, console);
    }
    let is_cancelled = plan.changes.iter().any(|change| change.action == "cancel");
    let result = match &plan.release {
        Some(release) if release.status == ReleaseStatus::Failed => {
            return Err(failure_of(name, release));
        }
        Some(release) if release.status == ReleaseStatus::Superseded => format!(
            "release {} of {name} was live in space {space}; a later one has replaced it",
            release.number
        ),
        Some(release) => format!(
            "release {} of {name} is live in space {space}",
            release.number
        ),
        None if is_cancelled && !is_dry_run => {
            format!("the deploy of {name} in space {space} is cancelled; what is live stays")
        }
        None if plan.changes.is_empty() => format!("nothing changed for {name} in space {space}"),
        None => format!("dry run: {name} in space {space} stays as it is"),
    };
    if !options.json {
        console.text(&result)?;
    }
    Ok(())
}

/// Prints the warnings of a plan that the command has not printed yet.
pub(crate) fn print_warnings(options: &Options, plan: &ReleasePlan, console: &mut Console<'_>) {
    for warning in &plan.warnings {
        options.warnings.add(warning);
    }
    options.warnings.print(console);
}

fn describe(change: &RecordChange) -> String {
    let line = format!("{} {} {}", change.action, change.kind, change.name);
    if change.fields.is_empty() {
        line
    } else {
        format!("{line}: {}", change.fields.join(", "))
    }
}

/// Prints the steps of a release until it is no longer being checked.
async fn follow(
    options: &Options,
    name: &ApplicationName,
    mut release: ReleaseView,
    console: &mut Console<'_>,
) -> Result<ReleaseView, Failure> {
    let space = &options.space;
    let app = name.as_str();
    let number = release.number;
    let path = paths::release(space, name, number);
    let unknown_end = |failure: Failure| {
        failure.hint(format!(
            "release {number} continues in the cluster; check its status with `hearth releases {app} --space {space}`"
        ))
    };
    let api = Api::config(options)?;
    let began = Instant::now();
    let mut answered = began;
    let mut shown = String::new();
    while release.status == ReleaseStatus::Checking {
        if let Some(step) = release.step.take().filter(|step| *step != shown) {
            writeln!(console.err, "release {number}: {step}")?;
            shown = step;
        }
        if began.elapsed() >= WAIT_MAX {
            let limit = protocol::time::format_duration(WAIT_MAX);
            let message = format!("release {number} of {app} did not finish within {limit}");
            return Err(unknown_end(Failure::new(Exit::Failed, message)));
        }
        sleep((began.elapsed() / 20).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
        match api.fetch(path.get().timeout(POLL_TIMEOUT)).await {
            Ok(read) => {
                release = read;
                answered = Instant::now();
            }
            Err(failure)
                if failure.exit == Exit::Unauthorised || answered.elapsed() >= FAILING_MAX =>
            {
                return Err(unknown_end(failure));
            }
            Err(_) => {}
        }
    }
    Ok(release)
}

/// Prints the last output of the release command or of the failed step.
fn print_output(release: &ReleaseView, console: &mut Console<'_>) {
    let lines = output_lines(release);
    if !lines.is_empty() {
        // If the stream is broken, the exit code still reports the result.
        let _ = writeln!(console.err, "last output:\n  {}", lines.join("\n  "));
    }
}

/// The lines to print, without the node's notice that repeats the error.
fn output_lines(release: &ReleaseView) -> Vec<&str> {
    let error = release.error.as_deref().unwrap_or_default();
    let output = release.output.as_deref().unwrap_or_default();
    let mut lines: Vec<&str> = output.trim_end().lines().collect();
    lines.retain(|line| !(line.starts_with(START_FAILED) && error.contains(*line)));
    let field = release.error_field.as_ref();
    if field.is_some_and(|field| field.as_str().ends_with(".check"))
        && lines.len() > CHECK_LINES_MAX
    {
        lines = lines.split_off(lines.len() - CHECK_LINES_MAX);
        lines.insert(0, "(run `hearth logs FUNCTION` to see earlier lines)");
    }
    lines
}

/// Strips the output quoted in an error if all of it has already been printed.
fn without_printed_output(release: &ReleaseView) -> &str {
    let error = release.error.as_deref().unwrap_or("unknown error");
    let Some((cause, quoted)) = split_quoted_output(error) else {
        return error;
    };
    let printed = output_lines(release).join("\n");
    if quoted.lines().all(|line| printed.contains(line.trim())) {
        cause
    } else {
        error
    }
}

/// Splits an error into its cause and the output that it quotes, as in `exit code 1, out of memory: OUTPUT`.
fn split_quoted_output(error: &str) -> Option<(&str, &str)> {
    if let Some(parts) = error.split_once(QUOTED_OUTPUT) {
        return Some(parts);
    }
    let (_, rest) = error.split_once("exit code ")?;
    let (exit, quoted) = rest.split_once(": ")?;
    let cause = error.strip_suffix(quoted)?.strip_suffix(": ")?;
    // After a semicolon, the colon belongs to another clause.
    (!exit.contains(';')).then_some((cause, quoted))
}

fn failure_of(name: &ApplicationName, release: &ReleaseView) -> Failure {
    let number = release.number;
    let why = without_printed_output(release);
    // The API nests the record in `function`; hearth.toml does not.
    let why = why.replacen(".function.worker: ", ".worker: ", 1);
    let message = format!("release {number} of {name} failed, and nothing was switched: {why}");
    Failure::new(Exit::Failed, message)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn failed(error: &str, field: Option<&str>, output: &str) -> ReleaseView {
        let release = json!({
            "number": 1, "status": "failed", "author": "ada", "createdAtMs": 0,
            "error": error, "errorField": field, "output": output,
        });
        serde_json::from_value(release).unwrap()
    }

    #[test]
    fn quoted_output_stays_unless_it_is_printed() {
        let error = "exit code 2; the end of its output: a\nb";
        for (output, expected) in [("a\n\nb", "exit code 2"), ("a", error), ("", error)] {
            assert_eq!(
                without_printed_output(&failed(error, None, output)),
                expected
            );
        }
    }

    #[test]
    fn traceback_after_an_exit_code_is_not_repeated() {
        let error = "web: exit code 1: Traceback:\nKeyError: a";
        let clause = "exit code 1; it said: a";
        for (error, output, expected) in [
            (error, "Traceback:\nKeyError: a", "web: exit code 1"),
            (error, "KeyError: a", error),
            (clause, "a", clause),
        ] {
            let release = failed(error, None, output);
            assert_eq!(without_printed_output(&release), expected);
        }
    }

    #[test]
    fn only_the_output_of_a_check_is_shortened() {
        let output = "line\n".repeat(120);
        let count = |error, field| output_lines(&failed(error, field, &output)).len();
        assert_eq!(
            count("400", Some("functions.web.check")),
            CHECK_LINES_MAX + 1
        );
        assert_eq!(count("exit code 1", Some("functions.web.release")), 120);
    }
}
