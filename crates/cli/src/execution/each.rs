//! Cancels, retries, deletes or resumes executions concurrently, and reports the outcomes.

use std::collections::HashMap;

use protocol::{Execution, ExecutionId};
use reqwest::StatusCode;
use serde::Serialize;
use serde_json::json;

use crate::api::ApiResponse;
use crate::bulk;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;

const HELP: &str = "\
With --all, executions are selected up front, so none is processed twice. If one is rejected, the command continues, \
and then exits with 1. Any other error, or Ctrl-C, stops it once the requests in flight finish. It always prints how many \
executions it changed, and shows a progress bar for more than 500 if standard error is a terminal.

Exit codes:
  0 success, 1 rejected, 64 invalid usage, 69 no response, 77 not authorised, 130 stopped by Ctrl-C";

/// The labels in a command's report.
#[derive(Clone, Copy)]
pub(super) struct ReportLabels {
    /// The action in the past tense, such as `cancelled`.
    pub(super) done: &'static str,
    /// The JSON field and the text label for skipped executions.
    pub(super) skipped: (&'static str, &'static str),
}

/// The outcome for one execution.
pub(super) enum Outcome {
    Done(Done),
    Refused(Refused),
    /// The node accepted a request to switch the workflow's code, and will verify it later.
    Pending(ExecutionId),
    /// The execution no longer needs the change.
    Skipped,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Done {
    pub(super) id: ExecutionId,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) retried_as: Option<ExecutionId>,
}

#[derive(Serialize)]
pub(super) struct Refused {
    pub(super) id: ExecutionId,
    pub(super) message: String,
}

/// What a command did.
pub(super) struct Report {
    labels: ReportLabels,
    /// The number of selected executions.
    count: usize,
    pub(super) done: Vec<Done>,
    refused: Vec<Refused>,
    pending: Vec<ExecutionId>,
    pub(super) skipped: usize,
    /// The events in groups that were changed together with the executions.
    pub(super) events: usize,
    /// Why the command stopped early.
    failure: Option<Failure>,
}

/// Appends the help text that `cancel`, `retry`, `delete` and `resume` share.
pub(super) fn after_help(own: &str) -> String {
    format!("{own}\n\n{HELP}")
}

/// The function and group of each execution that has a group, as one name.
pub(super) fn groups_of(executions: &[Execution]) -> HashMap<ExecutionId, String> {
    let grouped = executions.iter().filter_map(|execution| {
        let group = execution.group.as_ref()?;
        Some((execution.id, format!("{}/{group}", execution.function_id)))
    });
    grouped.collect()
}

/// Sends a request for each execution, several at once.
pub(super) async fn send_all<Request>(
    labels: ReportLabels,
    ids: &[ExecutionId],
    request: impl Fn(ExecutionId) -> Request,
    is_watched: bool,
) -> Report
where
    Request: Future<Output = Result<Outcome, Failure>>,
{
    send_in_order(labels, ids, &HashMap::new(), request, is_watched).await
}

/// Like [`send_all`], but sends the executions of each of these groups one at a time.
pub(super) async fn send_in_order<Request>(
    labels: ReportLabels,
    ids: &[ExecutionId],
    groups: &HashMap<ExecutionId, String>,
    request: impl Fn(ExecutionId) -> Request,
    is_watched: bool,
) -> Report
where
    Request: Future<Output = Result<Outcome, Failure>>,
{
    let count = ids.len();
    let bar = bulk::progress_bar(labels.done, count, is_watched);
    let tally = bulk::send_all(
        ids,
        |id| groups.get(id),
        move |id| request(*id),
        &bar,
        bulk::ctrl_c(),
    )
    .await;
    bar.finish_and_clear();
    let mut report = Report {
        labels,
        count,
        done: Vec::new(),
        refused: Vec::new(),
        pending: Vec::new(),
        skipped: 0,
        events: 0,
        failure: stop_reason(tally.failure, count - tally.outcomes.len(), count),
    };
    for outcome in tally.outcomes {
        match outcome {
            Outcome::Done(done) => report.done.push(done),
            Outcome::Refused(refused) => report.refused.push(refused),
            Outcome::Pending(id) => report.pending.push(id),
            Outcome::Skipped => report.skipped += 1,
        }
    }
    report
}

impl Outcome {
    /// The outcome for an execution that was changed in place.
    pub(super) fn done(id: ExecutionId) -> Self {
        let retried_as = None;
        Self::Done(Done { id, retried_as })
    }

    /// Returns a rejection if the error affects only this execution, and `None` for any other response.
    pub(super) fn refusal(id: ExecutionId, response: &ApiResponse) -> Option<Self> {
        matches!(
            response.status,
            StatusCode::NOT_FOUND | StatusCode::CONFLICT
        )
        .then(|| {
            let message = response.failure().message;
            Self::Refused(Refused { id, message })
        })
    }
}

impl Report {
    /// Prints the report.
    ///
    /// # Errors
    /// When a request failed, an execution was rejected, or the user stopped the command.
    pub(super) fn finish(
        self,
        options: &Options,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        if options.json {
            console.json(&self.to_json())?;
        } else {
            self.print(console)?;
        }
        if let Some(failure) = self.failure {
            return Err(failure);
        }
        if self.refused.is_empty() {
            return Ok(());
        }
        let refused = self.refused.len();
        let count = self.count;
        let done = self.labels.done;
        let message = format!("{refused} of {count} could not be {done}");
        Err(Failure::new(Exit::Failed, message))
    }

    fn to_json(&self) -> String {
        let mut report = json!({});
        report[self.labels.done] = json!(self.done);
        report["refused"] = json!(self.refused);
        report[self.labels.skipped.0] = json!(self.skipped);
        if !self.pending.is_empty() {
            report["pending"] = json!(self.pending);
        }
        if self.events > 0 {
            report[format!("{}Events", self.labels.done)] = json!(self.events);
        }
        report.to_string()
    }

    fn print(&self, console: &mut Console<'_>) -> Result<(), Failure> {
        for Refused { id, message } in &self.refused {
            writeln!(console.err, "{id}: {message}")?;
        }
        console.text(&format!("{}: {}", self.labels.done, self.done.len()))?;
        if self.events > 0 {
            console.text(&format!("{} events: {}", self.labels.done, self.events))?;
        }
        if !self.pending.is_empty() {
            let count = self.pending.len();
            console.text(&format!("waiting for the check of the live code: {count}"))?;
        }
        if self.skipped > 0 {
            writeln!(console.err, "{}: {}", self.labels.skipped.1, self.skipped)?;
        }
        if !self.refused.is_empty() {
            writeln!(console.err, "refused: {}", self.refused.len())?;
        }
        Ok(())
    }
}

/// Why `left` of `count` executions have no outcome.
fn stop_reason(failure: Option<Failure>, left: usize, count: usize) -> Option<Failure> {
    let failure = match failure {
        // With `--json`, the body would be a second document after the report.
        Some(failure) => Failure {
            body: None,
            ..failure
        },
        None if left > 0 => Failure::new(Exit::Interrupted, "stopped by Ctrl-C"),
        None => return None,
    };
    if failure.exit == Exit::Unauthorised {
        return Some(failure);
    }
    Some(failure.hint(format!("{left} of {count} left: repeat the command")))
}
