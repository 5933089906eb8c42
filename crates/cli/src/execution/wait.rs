//! `hearth execution wait`: waits until an execution finishes, and prints its whole result.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use indicatif::{ProgressBar, ProgressFinish};
use protocol::api::ExecutionResult;
use protocol::execution::Status;
use protocol::{Execution, ExecutionId, Space, media_type};
use serde_json::value::{RawValue, to_raw_value};
use support::printable;
use tokio::time::{Instant, sleep_until};

use super::result::{BACKOFF, BASE64, Finished, RetryingClient};
use super::timeline::one_line;
use super::{ExecutionContent, Reference, accept, print_result, resume, shown_status};
use crate::api::{Api, ApiResponse, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::function::invoke;
use crate::options::{self, Options};

/// How often a terminal's progress is refreshed. A job stores its progress no more often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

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
    let deadline = args.within.map(|within| Instant::now() + within);
    let id = args.execution.resolve(api, options).await?;
    let space = &options.space;
    let client = &mut RetryingClient::new(api, deadline);
    let response = until_finished(client, space, id, console.is_watched).await?;
    let execution: Execution = response.json()?;
    let finished: Finished = response.json()?;
    match finished.whole_result(client, space).await {
        Ok(result) if options.json => Ok(console.json(&with_result(&response, &result)?)?),
        Ok(result) => print(&result, console),
        Err(mut failure) => {
            if options.json {
                console.json(&response.text())?;
            } else if execution.status != Status::Succeeded {
                print_result(&response, console)?;
            }
            failure.hints.extend(resume::hint(&execution, options));
            Err(failure)
        }
    }
}

/// Returns the response that describes the finished execution. Meanwhile, shows its progress if `is_watched` is set.
async fn until_finished(
    client: &mut RetryingClient<'_>,
    space: &Space,
    id: ExecutionId,
    is_watched: bool,
) -> Result<ApiResponse, Failure> {
    let line = is_watched.then(|| ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear));
    let path = paths::execution(space, id);
    let mut backoff = BACKOFF;
    // The first request does not wait, so that an outage after it is not mistaken for a wrong address.
    let mut wait_max = Duration::ZERO;
    loop {
        let earliest_repeat =
            Instant::now() + backoff.next_pause().min(client.wait()).min(wait_max);
        let response = client.call(|wait| {
            let millis = wait.min(wait_max).as_millis();
            path.get().query(&format!("wait={millis}ms"))
        });
        let response = accept(response.await?)?;
        let execution: Execution = response.json()?;
        if execution.is_finished() {
            return Ok(response);
        }
        let status = shown_status(&execution);
        if client.wait().is_zero() {
            let message = format!("execution {id} is still {status}");
            return Err(Failure::new(Exit::Failed, message));
        }
        wait_max = Duration::MAX;
        if let Some(line) = &line {
            let progress = response.json::<ExecutionContent>()?.progress;
            let progress = progress.map_or_default(|value| format!(": {}", one_line(value.get())));
            line.set_message(printable::line(&format!("{status}{progress}")));
            line.tick();
            wait_max = PROGRESS_INTERVAL;
        }
        sleep_until(earliest_repeat).await;
    }
}

/// Returns the JSON of a response, with the whole result in place of a truncated one.
fn with_result(response: &ApiResponse, result: &ExecutionResult) -> Result<String, Failure> {
    let stored = response.json::<ExecutionContent>()?.result;
    if stored.is_none_or(|stored| !stored.truncated) {
        return Ok(response.text());
    }
    let mut fields: BTreeMap<String, Box<RawValue>> = response.json()?;
    let result = to_raw_value(result).expect("a result has a JSON form");
    fields.insert("result".to_owned(), result);
    Ok(serde_json::to_string(&fields).expect("the keys are strings"))
}

/// Prints a result. Bytes are written unchanged, except to a terminal.
fn print(result: &ExecutionResult, console: &mut Console<'_>) -> Result<(), Failure> {
    match bytes_of(result).filter(|_| !console.is_terminal) {
        Some(bytes) => {
            console.out.write_raw(&bytes)?;
            Ok(console.out.flush()?)
        }
        None => invoke::print(&result.value, console),
    }
}

/// Decodes a result that is binary data. The API shows such data as text if it happens to be valid UTF-8.
fn bytes_of(result: &ExecutionResult) -> Option<Vec<u8>> {
    let is_encoded = result.encoding.as_deref() == Some(BASE64);
    let content_type = result.content_type.as_deref().unwrap_or_default();
    if !is_encoded && media_type::essence(content_type) != "application/octet-stream" {
        return None;
    }
    // An empty body is shown as `null`.
    let text: Option<String> = serde_json::from_str(result.value.get()).ok()?;
    let text = text.unwrap_or_default();
    if is_encoded {
        BASE64_STANDARD.decode(text).ok()
    } else {
        Some(text.into_bytes())
    }
}
