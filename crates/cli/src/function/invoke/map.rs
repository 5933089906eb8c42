//! `hearth function invoke --batch` without `--async`: runs a job for each line, and prints the results in order.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use indicatif::ProgressFinish;
use protocol::api::{
    BATCH_ITEMS_MAX, BatchItem, BatchResults, ExecutionResult, RESULT_IDS_MAX, ReadResults,
};
use protocol::{ExecutionId, Space};
use serde::{Deserialize, Serialize};
use support::Backoff;
use tokio::time::{Instant, sleep_until};

use super::batch::with_line;
use super::{InvokeTarget, failure};
use crate::api::{Api, paths};
use crate::bulk::counting_bar;
use crate::console::Console;
use crate::execution::result::{BACKOFF, Finished, OUTAGE_MAX, RetryingClient};
use crate::failure::{Exit, Failure};
use crate::options::Options;

#[cfg(test)]
mod tests;

/// The size of the payloads in one request, well below the default of `limits.body_max`. A larger payload is sent alone.
const REQUEST_BYTES_MAX: usize = 1 << 20;

/// The pause before jobs that a node has rejected as overload are sent again.
const REJECTION_PAUSE: Duration = Duration::from_secs(1);

/// The jobs whose results have not been printed yet, in the order of their lines.
struct Window<'a> {
    client: RetryingClient<'a>,
    options: &'a Options,
    function: &'a InvokeTarget,
    jobs: VecDeque<Job>,
    /// The earliest time for the next request that queues jobs.
    queue_at: Instant,
    /// When a job was last queued or running.
    active_at: Instant,
    backoff: Backoff,
}

struct Job {
    line: usize,
    state: JobState,
}

enum JobState {
    Unqueued(BatchItem),
    Queued(ExecutionId),
    Finished(Box<Finished>),
    /// The job was rejected, or its record was removed.
    Failed(Option<ExecutionId>, String),
}

/// The body of `POST /invoke/batch`. It borrows the items, which may have to be sent again.
#[derive(Serialize)]
struct Submission<'a> {
    function_name: &'a str,
    space: &'a Space,
    items: Vec<&'a BatchItem>,
}

/// The response to [`ReadResults`].
#[derive(Deserialize)]
struct Results {
    finished: Vec<Finished>,
    missing: Vec<ExecutionId>,
}

/// A line of the output of `--json`.
#[derive(Serialize)]
struct Output {
    line: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    execution: Option<ExecutionId>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<ExecutionResult>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// Runs the items, which come with their line numbers. At most `in_flight` have been queued but not printed.
///
/// # Errors
/// When a job has no result, the nodes reject the batch, or an outage lasts too long.
pub(super) async fn run(
    options: &Options,
    function: &InvokeTarget,
    items: Vec<(usize, BatchItem)>,
    in_flight: usize,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::functions(options)?;
    let total = items.len();
    let bar =
        counting_bar("finished", total, console.is_watched).with_finish(ProgressFinish::AndClear);
    bar.tick();
    // With keys, a request can be repeated after its response was lost.
    let run_id: u128 = rand::random();
    let mut inputs = items.into_iter().map(|(line, mut item)| {
        item.idempotency_key
            .get_or_insert_with(|| format!("batch-{run_id:032x}-{line}"));
        let state = JobState::Unqueued(item);
        Job { line, state }
    });
    let mut window = Window::new(&api, options, function);
    let mut printed = 0;
    let mut failed = 0;
    while printed < total {
        let free = in_flight - window.jobs.len();
        window.jobs.extend(inputs.by_ref().take(free));
        let advanced = Box::pin(window.advance()).await;
        advanced.map_err(|failure| window.with_hint(failure))?;
        bar.set_position((printed + window.finished_len()) as u64);
        while let Some(output) = Box::pin(window.pop_finished()).await? {
            printed += 1;
            failed += usize::from(output.error.is_some());
            bar.suspend(|| print(&output, options, console))?;
        }
    }
    if failed == 0 {
        return Ok(());
    }
    let message = format!("{failed} of {total} invocations have no result");
    Err(Failure::new(Exit::Failed, message))
}

impl<'a> Window<'a> {
    fn new(api: &'a Api, options: &'a Options, function: &'a InvokeTarget) -> Self {
        Self {
            client: RetryingClient::new(api, None),
            options,
            function,
            jobs: VecDeque::new(),
            queue_at: Instant::now(),
            active_at: Instant::now(),
            backoff: BACKOFF,
        }
    }

    /// Queues the new jobs, and waits until some job has finished or a rejected one can be sent again.
    async fn advance(&mut self) -> Result<(), Failure> {
        while self.has_unqueued() && Instant::now() >= self.queue_at {
            self.queue().await?;
        }
        let ids = Vec::from_iter(self.queued_ids().take(RESULT_IDS_MAX));
        if ids.is_empty() {
            sleep_until(self.queue_at).await;
            return Ok(());
        }
        let mut wait = self.client.wait();
        if self.has_unqueued() {
            wait = wait.min(REJECTION_PAUSE);
        }
        let earliest_repeat = Instant::now() + self.backoff.next_pause().min(wait);
        if self.read(ids, wait).await? {
            self.backoff.reset();
        } else {
            sleep_until(earliest_repeat).await;
        }
        self.active_at = Instant::now();
        Ok(())
    }

    /// Sends the first unqueued jobs. Later ones never overtake them, so each group keeps its order.
    async fn queue(&mut self) -> Result<(), Failure> {
        let (lines, items) = next_request(&self.jobs);
        let body = Submission {
            function_name: &self.function.text,
            space: &self.options.space,
            items,
        };
        let path = paths::invoke_batch();
        let response = self.client.call(|_| path.post().json(&body)).await?;
        if !response.status.is_success() {
            let mut rejection = failure(self.options, &self.function.id, &response);
            rejection.message = with_line(&rejection.message, &lines);
            return Err(rejection);
        }
        let BatchResults { results } = response.json()?;
        if results.len() != lines.len() {
            let why = format!(
                "the node returned {} results for {} jobs",
                results.len(),
                lines.len()
            );
            return Err(Failure::new(Exit::Failed, why));
        }
        let unqueued = self.jobs.iter_mut().filter(|job| job.item().is_some());
        let mut overload = None;
        for (job, result) in unqueued.zip(results) {
            match (result.execution, result.error) {
                (_, Some(error)) if error.status == 429 || error.status >= 500 => {
                    overload.get_or_insert_with(|| format!("line {}: {}", job.line, error.message));
                }
                (Some(id), None) => {
                    job.state = JobState::Queued(id);
                    self.active_at = Instant::now();
                }
                (_, error) => {
                    let why = error.map_or_default(|error| with_line(&error.message, &lines));
                    job.state = JobState::Failed(None, why);
                }
            }
        }
        match overload {
            Some(why) if self.active_at.elapsed() > OUTAGE_MAX => {
                return Err(Failure::new(Exit::Failed, why));
            }
            Some(_) => self.queue_at = Instant::now() + REJECTION_PAUSE,
            None => {}
        }
        Ok(())
    }

    /// Reads the results of these jobs, and returns whether any has finished. A result is read as soon as it exists,
    /// also out of order, because the cluster may remove it while an earlier job is still running.
    async fn read(&mut self, ids: Vec<ExecutionId>, wait: Duration) -> Result<bool, Failure> {
        let wait = Some(format!("{}ms", wait.as_millis()));
        let body = ReadResults { ids, wait };
        let path = paths::execution_results(&self.options.space);
        let response = self.client.call(|_| path.post().json(&body)).await?;
        let Results { finished, missing } = response.accept()?.json()?;
        let finished: HashMap<_, _> = finished.into_iter().map(|job| (job.id, job)).collect();
        for job in &mut self.jobs {
            let JobState::Queued(id) = job.state else {
                continue;
            };
            // Lines with the same key share an execution.
            if let Some(outcome) = finished.get(&id) {
                job.state = JobState::Finished(Box::new(outcome.clone()));
            } else if missing.contains(&id) {
                let why = format!("execution {id} is no longer stored, so its result is unknown");
                job.state = JobState::Failed(Some(id), why);
            }
        }
        Ok(!finished.is_empty() || !missing.is_empty())
    }

    /// Removes the first job if it has finished. A large result is downloaded only now, so that only one is in memory.
    async fn pop_finished(&mut self) -> Result<Option<Output>, Failure> {
        let Some(Job { line, state }) = self.jobs.pop_front() else {
            return Ok(None);
        };
        let (execution, outcome) = match state {
            JobState::Unqueued(_) | JobState::Queued(_) => {
                self.jobs.push_front(Job { line, state });
                return Ok(None);
            }
            JobState::Failed(id, why) => (id, Err(why)),
            JobState::Finished(finished) => {
                let id = finished.id;
                let space = &self.options.space;
                match finished.whole_result(&mut self.client, space).await {
                    Err(failure) if failure.exit != Exit::Failed => {
                        return Err(self.with_hint(failure));
                    }
                    outcome => (Some(id), outcome.map_err(|failure| failure.message)),
                }
            }
        };
        Ok(Some(Output {
            line,
            execution,
            error: outcome.as_ref().err().cloned(),
            result: outcome.ok(),
        }))
    }

    fn has_unqueued(&self) -> bool {
        self.jobs.iter().any(|job| job.item().is_some())
    }

    fn queued_ids(&self) -> impl Iterator<Item = ExecutionId> {
        self.jobs.iter().filter_map(|job| match job.state {
            JobState::Queued(id) => Some(id),
            _ => None,
        })
    }

    fn finished_len(&self) -> usize {
        let is_finished =
            |job: &&Job| matches!(job.state, JobState::Finished(_) | JobState::Failed(..));
        self.jobs.iter().filter(is_finished).count()
    }

    /// Explains what becomes of the queued jobs when the command fails.
    fn with_hint(&self, failure: Failure) -> Failure {
        match self.queued_ids().count() {
            0 => failure,
            count => failure.hint(format!(
                "{count} queued jobs keep running; if each line has an idempotency_key, run the command again to continue"
            )),
        }
    }
}

impl Job {
    /// The item, while it has not been queued.
    fn item(&self) -> Option<&BatchItem> {
        match &self.state {
            JobState::Unqueued(item) => Some(item),
            _ => None,
        }
    }
}

/// The first unqueued items that fit into one request, and their lines.
fn next_request(jobs: &VecDeque<Job>) -> (Vec<usize>, Vec<&BatchItem>) {
    let unqueued = jobs.iter().filter_map(|job| Some((job.line, job.item()?)));
    let mut lines = Vec::new();
    let mut items = Vec::new();
    let mut bytes = 0;
    for (line, item) in unqueued.take(BATCH_ITEMS_MAX) {
        bytes += item
            .payload
            .as_ref()
            .map_or(0, |payload| payload.get().len());
        if bytes > REQUEST_BYTES_MAX && !items.is_empty() {
            break;
        }
        lines.push(line);
        items.push(item);
    }
    (lines, items)
}

/// Prints one line of JSON, also for a failed job, so that the lines of the input and the output correspond.
fn print(output: &Output, options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    if let Some(error) = &output.error {
        writeln!(console.err, "line {}: {error}", output.line)?;
    }
    let json = if options.json {
        serde_json::to_string(output).expect("the output has a JSON form")
    } else {
        let result = output.result.as_ref();
        result
            .map_or("null", |result| result.value.get())
            .to_owned()
    };
    // In JSON, a line break can only be whitespace.
    Ok(console.text(&json.replace(['\r', '\n'], " "))?)
}
