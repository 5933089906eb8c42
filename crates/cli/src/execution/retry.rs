//! `hearth execution retry`: runs failed and expired executions again, each as a new execution.

use std::time::Duration;

use clap::Args;
use protocol::execution::Status;
use protocol::{ExecutionId, FunctionId, Space, api};
use reqwest::{Method, StatusCode};
use serde::Serialize;

use super::ListArgs;
use crate::api::{Api, Call};
use crate::bulk::{self, Tally};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::{self, Options};

pub(super) const AFTER_HELP: &str = "\
An execution is retried only once, so it is safe to repeat the command. It goes on after an execution that cannot be retried, for \
example because its payload is no longer kept; that is a failure only if its ID was given. Any other error and Ctrl-C stop the command \
after the requests in flight. It always prints how many executions it has retried.

Exit codes:
  0 success, 1 refused, 64 invalid usage, 69 no response, 77 not authorised, 130 stopped by Ctrl-C";

/// The statuses of executions that can be retried.
const RETRYABLE: [Status; 2] = [Status::Failed, Status::Expired];

/// Arguments of `hearth execution retry`.
#[derive(Debug, Clone, Args)]
pub struct RetryArgs {
    /// IDs of the executions, as `list` prints them
    #[arg(value_name = "ID", required_unless_present = "all")]
    ids: Vec<ExecutionId>,

    /// Select all failed and expired executions of the space that were not retried yet
    #[arg(long, conflicts_with = "ids")]
    all: bool,

    /// With --all: only executions of this function
    #[arg(long, value_name = "ID", conflicts_with = "ids")]
    function: Option<FunctionId>,

    /// With --all: only executions with this status: failed or expired
    #[arg(long, value_name = "STATUS", value_parser = retryable_status, conflicts_with = "ids")]
    status: Option<Status>,

    /// With --all: only executions that were accepted within this time, such as `1h`
    #[arg(long, value_name = "DURATION", value_parser = options::duration, conflicts_with = "ids")]
    since: Option<Duration>,
}

/// What the command did. `--json` prints it.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    retried: Vec<Retried>,
    refused: Vec<Refused>,
    /// Executions that `--all` skipped.
    already_retried: usize,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Retried {
    id: ExecutionId,
    retried_as: ExecutionId,
}

#[derive(Serialize)]
struct Refused {
    id: ExecutionId,
    message: String,
}

/// The node's answer for one execution.
enum Outcome {
    Retried(Retried),
    Refused(Refused),
}

/// Retries the executions that the arguments name.
///
/// # Errors
/// When a request failed, a named execution cannot be retried, or the user stopped the command. The report is printed before.
pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &RetryArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let (ids, already_retried) = if args.all {
        find_matching(api, options, args).await?
    } else {
        (args.ids.clone(), 0)
    };
    let (space, count) = (&options.space, ids.len());
    let bar = bulk::progress_bar("retried", count, console.is_watched);
    let tally = bulk::send_all(&ids, move |id| retry(api, space, *id), &bar, bulk::ctrl_c()).await;
    bar.finish_and_clear();
    let (mut report, failure) = summarize(tally, count);
    report.already_retried = already_retried;
    if options.json {
        let text = serde_json::to_string(&report).expect("a report has a JSON form");
        console.json(&text)?;
    } else {
        print_report(&report, !args.all, console)?;
    }
    if let Some(failure) = failure {
        return Err(failure);
    }
    if args.all || report.refused.is_empty() {
        return Ok(());
    }
    let message = format!("{} of {count} could not be retried", report.refused.len());
    Err(Failure::new(Exit::Failed, message))
}

/// The executions that `--all` selects, oldest first, and how many more match but were already retried. All are listed before the
/// first retry, because a new execution may fail and match too.
async fn find_matching(
    api: &Api,
    options: &Options,
    args: &RetryArgs,
) -> Result<(Vec<ExecutionId>, usize), Failure> {
    let (mut ids, mut already_retried) = (Vec::new(), 0);
    for status in RETRYABLE {
        if args.status.is_some_and(|wanted| wanted != status) {
            continue;
        }
        let filter = ListArgs {
            function: args.function.clone(),
            status: Some(status.into()),
            since: args.since,
            limit: usize::MAX,
        };
        for execution in super::all(api, options, &filter).await? {
            if execution.retried_as.is_some() {
                already_retried += 1;
            } else {
                ids.push(execution.id);
            }
        }
    }
    if let Some(function) = args
        .function
        .as_ref()
        .filter(|_| ids.is_empty() && already_retried == 0)
    {
        // A misspelt name is not the same as nothing to do.
        let path = [
            "v1",
            "spaces",
            options.space.as_str(),
            "functions",
            function.as_str(),
        ];
        api.call(Call::new(Method::GET, &path, None))
            .await?
            .accept()?;
    }
    ids.sort_unstable();
    Ok((ids, already_retried))
}

/// Sends the request for one execution. An error that concerns only this execution is an outcome.
async fn retry(api: &Api, space: &Space, id: ExecutionId) -> Result<Outcome, Failure> {
    let text = id.to_string();
    let path = ["v1", "spaces", space.as_str(), "executions", &text, "retry"];
    let answer = api.call(Call::new(Method::POST, &path, None)).await?;
    if matches!(answer.status, StatusCode::NOT_FOUND | StatusCode::CONFLICT) {
        let message = answer.failure().message;
        return Ok(Outcome::Refused(Refused { id, message }));
    }
    let accepted: api::Accepted = answer.accept()?.json()?;
    let retried_as = accepted.execution;
    if accepted
        .status
        .is_some_and(|status| RETRYABLE.contains(&status))
    {
        let message =
            format!("it was retried as {retried_as}, which did not succeed: retry that one");
        return Ok(Outcome::Refused(Refused { id, message }));
    }
    Ok(Outcome::Retried(Retried { id, retried_as }))
}

/// Returns the report, and why the command stopped before it had an answer for all `count` executions.
fn summarize(tally: Tally<Outcome>, count: usize) -> (Report, Option<Failure>) {
    let left = count - tally.outcomes.len();
    let mut report = Report::default();
    for outcome in tally.outcomes {
        match outcome {
            Outcome::Retried(retried) => report.retried.push(retried),
            Outcome::Refused(refused) => report.refused.push(refused),
        }
    }
    let failure = match tally.failure {
        // With `--json`, the body would be a second document after the report.
        Some(failure) => Failure {
            body: None,
            ..failure
        },
        None if left > 0 => Failure::new(Exit::Interrupted, "stopped by Ctrl-C"),
        None => return (report, None),
    };
    if failure.exit == Exit::Unauthorised {
        return (report, Some(failure));
    }
    let hint = format!("{left} of {count} left: repeat the command, which retries none twice");
    (report, Some(failure.hint(hint)))
}

fn print_report(
    report: &Report,
    lists_new_ids: bool,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if lists_new_ids {
        for Retried { id, retried_as } in &report.retried {
            console.text(&format!("{id} is retried as {retried_as}"))?;
        }
    }
    for Refused { id, message } in &report.refused {
        writeln!(console.err, "{id}: {message}")?;
    }
    console.text(&format!("retried: {}", report.retried.len()))?;
    if report.already_retried > 0 {
        writeln!(console.err, "already retried: {}", report.already_retried)?;
    }
    if !report.refused.is_empty() {
        writeln!(console.err, "refused: {}", report.refused.len())?;
    }
    Ok(())
}

fn retryable_status(text: &str) -> Result<Status, String> {
    let found = RETRYABLE.into_iter().find(|status| status.as_str() == text);
    found.ok_or_else(|| "expected failed or expired".to_owned())
}

#[cfg(test)]
mod tests;
