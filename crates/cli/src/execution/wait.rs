//! `hearth execution wait`: polls until an execution finishes, tolerating node restarts and store outages.

use std::time::Duration;

use clap::Args;
use protocol::Execution;
use protocol::execution::{Status, Trouble};
use reqwest::StatusCode;
use support::Backoff;
use tokio::time::Instant;

use super::timeline::lacks_details;
use super::{ExecutionContent, Reference, accept, print_result, resume, shown_status};
use crate::api::{Api, ApiResponse, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::{self, Options};

const WAIT_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(50), Duration::from_secs(2));

/// How long to tolerate consecutive failures. The first request is not retried, because the address may be wrong.
const OUTAGE_MAX: Duration = Duration::from_mins(1);

#[derive(Debug, Clone, Args)]
pub struct WaitArgs {
    /// Execution ID from `invoke --async` or `execution list`, or a workflow's `FUNCTION/NAME`
    #[arg(value_name = "ID")]
    execution: Reference,

    /// How long to wait, such as `30s` [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = options::duration)]
    within: Option<Duration>,
}

pub(super) async fn run(
    api: &Api,
    options: &Options,
    args: &WaitArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if options.timeout.is_some() && args.within.is_none() {
        options
            .warnings
            .add("--timeout limits each request; to limit the wait, use --within");
        options.warnings.print(console);
    }
    let give_up = args.within.map(|within| Instant::now() + within);
    let mut backoff = WAIT_BACKOFF;
    let mut read_at = None::<Instant>;
    let id = args.execution.resolve(api, options).await?;
    loop {
        let response = api.call(paths::execution(&options.space, id).get()).await;
        let may_retry = is_outage(&response) && read_at.is_some_and(|at| at.elapsed() < OUTAGE_MAX);
        let unfinished = match response.and_then(accept) {
            Ok(response) => {
                let execution: Execution = response.json()?;
                let is_moving = execution
                    .workflow
                    .as_ref()
                    .is_some_and(|workflow| workflow.is_moving);
                if execution.status.is_end() && !is_moving {
                    return ended(&execution, &response, options, console);
                }
                read_at = Some(Instant::now());
                let status = shown_status(&execution);
                Failure::new(Exit::Failed, format!("execution {id} is still {status}"))
            }
            Err(failure) if may_retry => failure,
            Err(failure) => return Err(failure),
        };
        let pause = backoff.next_pause();
        if give_up.is_some_and(|moment| Instant::now() + pause > moment) {
            return Err(unfinished);
        }
        tokio::time::sleep(pause).await;
    }
}

/// Whether the node or its store is unavailable. A proxy in front of the node reports this as 502 or 504.
fn is_outage(response: &Result<ApiResponse, Failure>) -> bool {
    match response {
        Ok(response) => matches!(
            response.status,
            StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
        ),
        Err(failure) => failure.exit == Exit::Unreachable,
    }
}

fn ended(
    execution: &Execution,
    response: &ApiResponse,
    options: &Options,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if options.json {
        console.json(&response.text())?;
    } else {
        print_result(response, console)?;
    }
    if execution.status == Status::Succeeded {
        if lacks_details(execution) && response.json::<ExecutionContent>()?.result.is_none() {
            writeln!(
                console.err,
                "the result was removed along with the workflow's history"
            )?;
        }
        return Ok(());
    }
    let Execution { id, status, .. } = execution;
    let why = match &execution.error {
        Some(Trouble { code, message, .. }) => format!(": {message} ({code})"),
        None => String::new(),
    };
    let message = format!("execution {id} is {status}{why}");
    let mut failure = Failure::new(Exit::Failed, message);
    failure.hints.extend(resume::hint(execution, options));
    Err(failure)
}
