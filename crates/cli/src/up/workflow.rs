//! Tests a durable function. An execution may wait for days, so only its first invocation is judged.

use std::time::Duration;

use protocol::execution::Status;
use protocol::workflow::{OperationStatus, OperationType, Timeline};
use protocol::{Execution, ExecutionId};
use reqwest::Method;
use support::Backoff;
use tokio::time::{Instant, sleep};

use super::candidate;
use crate::api::{Api, ApiResponse};
use crate::console::Console;
use crate::execution::{self, timeline};
use crate::failure::Failure;
use crate::function::invoke::space_option;
use crate::options::Options;

const PAUSES: Backoff = Backoff::capped(Duration::from_millis(50), Duration::from_millis(500));

/// A first invocation that is still running passes after this time, if it has made a checkpoint.
const RUNS_FOR: Duration = Duration::from_secs(10);

/// How long to wait for any progress, allowing for a cold start on a busy node.
const STARTS_WITHIN: Duration = Duration::from_mins(2);

/// How far the execution of a trial got.
pub(super) enum Progress {
    Succeeded,
    /// The execution passed, and is still waiting or running.
    StillRunning,
    /// The execution passed, and was cancelled.
    Stopped,
    /// The execution failed for this reason, and is no longer running.
    Failed(String),
}

/// Polls an execution until it passes or fails, and returns its last state. Cancels it unless it passed and
/// `keeps_running` is set.
pub(super) async fn observe(
    options: &Options,
    id: ExecutionId,
    keeps_running: bool,
) -> Result<(ApiResponse, Progress), Failure> {
    let api = Api::config(options)?;
    let began = Instant::now();
    let mut pauses = PAUSES;
    loop {
        // Read the timeline first, so that the execution reflects every invocation that the timeline shows as
        // finished.
        let timeline = timeline::read(&api, options, id).await?;
        let response = execution::request_execution(&api, options, Method::GET, id).await?;
        let progress = match classify(&response.json()?, &timeline, began.elapsed()) {
            Some(Progress::StillRunning) if !keeps_running => Progress::Stopped,
            Some(progress) => progress,
            None => {
                sleep(pauses.next_pause()).await;
                continue;
            }
        };
        if matches!(progress, Progress::Stopped | Progress::Failed(_)) {
            execution::stop(&api, options, id).await?;
        }
        return Ok((response, progress));
    }
}

/// Prints the result of a successful trial, or the next step.
pub(super) fn print(
    options: &Options,
    response: &ApiResponse,
    progress: &Progress,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let execution: Execution = response.json()?;
    if !options.json {
        execution::print_result(response, console)?;
    }
    let id = execution.id;
    let space = space_option(options);
    let function = execution.function_id.as_str();
    let function = function.trim_suffix(candidate::SUFFIX);
    let status = execution::shown_status(&execution);
    let state = match progress {
        Progress::StillRunning => {
            format!("is {status}; follow it with `hearth execution show {id}{space}`")
        }
        Progress::Stopped => format!(
            "was only a check, and is stopped; start one with `hearth invoke {function} --async{space}`"
        ),
        Progress::Succeeded | Progress::Failed(_) => status.to_owned(),
    };
    Ok(writeln!(console.err, "execution {id} {state}")?)
}

/// Returns the trial's outcome, or `None` while it is undecided.
fn classify(execution: &Execution, timeline: &Timeline, elapsed: Duration) -> Option<Progress> {
    if execution.status == Status::Succeeded {
        return Some(Progress::Succeeded);
    }
    if let Some(error) = &execution.error {
        return Some(Progress::Failed(error.message.clone()));
    }
    if execution.status.is_end() {
        return Some(Progress::Failed(format!(
            "the execution is {}",
            execution.status
        )));
    }
    // The SDKs retry a step that throws, so a bug in the step would look like a wait.
    let retried = timeline.operations.iter().find_map(|operation| {
        let error = operation.attempts.last()?.error.as_ref()?;
        let is_retried = operation.status == OperationStatus::Pending;
        is_retried.then(|| format!("step {} failed: {error}", timeline::name(operation)))
    });
    if let Some(why) = retried {
        return Some(Progress::Failed(why));
    }
    let mut invocations = timeline.invocations.iter();
    let mut operations = timeline.operations.iter();
    let has_answered = invocations
        .any(|invocation| invocation.ended_at_ms.is_some() && invocation.error.is_none());
    let has_checkpoint = operations.any(|operation| operation.kind != OperationType::Execution);
    if has_answered || (has_checkpoint && elapsed >= RUNS_FOR) {
        return Some(Progress::StillRunning);
    }
    (elapsed >= STARTS_WITHIN).then(|| {
        Progress::Failed(format!(
            "the execution made no checkpoint within {STARTS_WITHIN:?}"
        ))
    })
}
