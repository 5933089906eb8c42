//! `hearth function invoke --batch` without `--async`: runs a job for each line, and prints the results in order.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::time::Duration;

use indicatif::ProgressFinish;
use protocol::api::{BATCH_ITEMS_MAX, BatchItem, BatchResults, RESULT_IDS_MAX, ReadResults};
use protocol::{ExecutionId, Space};
use reqwest::StatusCode;
use serde::{Deserialize, Serialize};
use support::Backoff;
use tokio::time::{Instant, sleep_until};

use super::batch::with_line;
use super::{InvokeTarget, failure};
use crate::api::{Api, paths};
use crate::bulk::{counting_bar, ctrl_c};
use crate::console::Console;
use crate::execution::result::{BACKOFF, Finished, OUTAGE_MAX, RetryingClient};
use crate::failure::{Exit, Failure};
use crate::options::Options;

mod output;
#[cfg(test)]
mod tests;

use output::Output;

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
    /// Since when the nodes have rejected jobs, while none of this batch was queued or running.
    stalled_since: Option<Instant>,
    backoff: Backoff,
}

struct Job {
    line: usize,
    state: JobState,
}

enum JobState {
    Unqueued(BatchItem),
    Queued(ExecutionId),
    /// The job has finished or was rejected.
    Finished(Output),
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
    // Without a handler, Ctrl-C would leave the temporary files behind.
    let mut interrupt = pin!(ctrl_c());
    let mut printed = 0;
    let mut failed = 0;
    while printed < total {
        let free = in_flight - window.jobs.len();
        window.jobs.extend(inputs.by_ref().take(free));
        let advanced = tokio::select! {
            advanced = Box::pin(window.advance()) => advanced,
            () = &mut interrupt => Err(Failure::new(Exit::Interrupted, "stopped by Ctrl-C")),
        };
        let finished = window.jobs.iter().filter_map(Job::output).count();
        bar.set_position((printed + finished) as u64);
        while let Some(output) = window.jobs.front().and_then(Job::output) {
            printed += 1;
            failed += usize::from(output.has_failed());
            bar.suspend(|| output.print(console))?;
            window.jobs.pop_front();
        }
        advanced.map_err(|failure| window.with_hint(failure))?;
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
            stalled_since: None,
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
        self.stalled_since = None;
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
            // A large payload is sent alone, and need not stop the other jobs.
            if response.status == StatusCode::PAYLOAD_TOO_LARGE
                && lines.len() == 1
                && let Some(job) = self.jobs.iter_mut().find(|job| job.item().is_some())
            {
                let output =
                    Output::new(job.line, None, Err(rejection.message), self.options.json)?;
                job.state = JobState::Finished(output);
                return Ok(());
            }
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
                    self.stalled_since = None;
                }
                (_, error) => {
                    let why = error.map_or_default(|error| with_line(&error.message, &lines));
                    let output = Output::new(job.line, None, Err(why), self.options.json)?;
                    job.state = JobState::Finished(output);
                }
            }
        }
        if let Some(why) = overload {
            if self
                .stalled_since
                .get_or_insert_with(Instant::now)
                .elapsed()
                > OUTAGE_MAX
            {
                return Err(Failure::new(Exit::Failed, why));
            }
            self.queue_at = Instant::now() + REJECTION_PAUSE;
        }
        Ok(())
    }

    /// Reads the results of these jobs, and returns whether any has finished. A result is read as soon as it exists,
    /// also out of order, because the cluster may remove it while an earlier job is still running.
    async fn read(&mut self, ids: Vec<ExecutionId>, wait: Duration) -> Result<bool, Failure> {
        let wait = Some(format!("{}ms", wait.as_millis()));
        let body = ReadResults { ids, wait };
        let space = &self.options.space;
        let path = paths::execution_results(space);
        let response = self.client.call(|_| path.post().json(&body)).await?;
        let Results { finished, missing } = response.accept()?.json()?;
        let finished: HashMap<_, _> = finished.into_iter().map(|job| (job.id, job)).collect();
        for job in &mut self.jobs {
            let JobState::Queued(id) = job.state else {
                continue;
            };
            // Lines with the same key share an execution.
            let outcome = match finished.get(&id).cloned() {
                Some(execution) => match execution.whole_result(&mut self.client, space).await {
                    Err(failure) if failure.exit != Exit::Failed => return Err(failure),
                    outcome => outcome.map_err(|failure| failure.message),
                },
                None if missing.contains(&id) => Err(format!(
                    "execution {id} is no longer stored, so its result is unknown"
                )),
                None => continue,
            };
            let output = Output::new(job.line, Some(id), outcome, self.options.json)?;
            job.state = JobState::Finished(output);
        }
        Ok(!finished.is_empty() || !missing.is_empty())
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

    fn output(&self) -> Option<&Output> {
        match &self.state {
            JobState::Finished(output) => Some(output),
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
