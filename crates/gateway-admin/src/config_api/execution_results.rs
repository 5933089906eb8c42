//! Reads the results of many executions, and waits for executions to finish.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use background::executions::{self, Waiter};
use futures_util::future::try_join_all;
use gateway_core::{Error, GatewayState, PathParams};
use protocol::api::{ExecutionDetail, ExecutionResults, RESULT_IDS_MAX, ReadResults, parse_wait};
use protocol::{ExecutionId, Space};
use tokio::time::{Instant, sleep, sleep_until};

use super::executions::parse_space;
use super::workflows::read_detail;
use super::{JsonLine, read_json};

/// The size at which a response takes no more executions.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

const CONCURRENT_READS: usize = 100;

/// A waiting request is delayed by a millisecond for this many IDs. While a batch runs, its client would otherwise send
/// all its IDs again for each result.
const IDS_PER_MILLISECOND: u64 = 20;

/// What the record of an execution says.
enum Lookup {
    Missing,
    Unfinished,
    FinishedJob(Box<ExecutionDetail>),
    /// A workflow's result is in its history. Histories can be large, so they are read one at a time.
    FinishedWorkflow,
}

/// Read the results of up to 1,000 executions, and optionally wait until one of them has finished.
#[utoipa::path(
    post,
    operation_id = "read_execution_results",
    path = "/v1/spaces/{space}/executions/results",
    tag = "executions",
    params(("space" = Space, Path, description = "The space")),
    request_body = ReadResults,
    responses((status = 200, description = "The finished executions, and the IDs of the others", body = ExecutionResults)),
)]
pub(super) async fn read_many(
    State(shared): State<Arc<GatewayState>>,
    PathParams(space): PathParams<String>,
    request: Request,
) -> Result<JsonLine<ExecutionResults>, Error> {
    let expected = "an object with ids, and optionally wait";
    let ReadResults { mut ids, wait } = read_json(&shared, request, expected).await?;
    let space = parse_space(&space)?;
    let len = ids.len();
    if !(1..=RESULT_IDS_MAX).contains(&len) {
        let why = format!("ids has {len} entries, expected 1 to {RESULT_IDS_MAX}");
        return Err(Error::invalid(why));
    }
    let wait = wait.as_deref().map(parse_wait).transpose();
    let wait = wait.map_err(Error::invalid)?.unwrap_or_default();
    let mut unreported = HashSet::new();
    ids.retain(|id| unreported.insert(*id));
    let mut results = Box::pin(wait_for_any(&shared, &space, &ids, wait)).await?;
    for detail in &mut results.finished {
        detail.payload = None;
        unreported.remove(&detail.execution.id);
    }
    for id in &results.missing {
        unreported.remove(id);
    }
    ids.retain(|id| unreported.contains(id));
    results.pending = ids;
    Ok(JsonLine(results))
}

/// Waits until one of the executions is finished or missing, and returns all that are. Returns early if the node shuts
/// down or has too many waiting requests. The list of pending executions is left empty.
///
/// # Errors
/// Fails if the store does.
pub(super) async fn wait_for_any(
    shared: &GatewayState,
    space: &Space,
    ids: &[ExecutionId],
    wait: Duration,
) -> Result<ExecutionResults, Error> {
    if wait.is_zero() {
        return read_finished(shared, space, ids, None).await;
    }
    let deadline = Instant::now() + wait;
    let completions = shared.emitter.jobs().completions();
    let permit = shared.shares.enter_wait(space);
    let Some((_permit, waiter)) = permit.zip(completions.waiter(space, ids)) else {
        metrics::counter!("hearth_execution_waits_skipped_total").increment(1);
        return read_finished(shared, space, ids, None).await;
    };
    let delay = Duration::from_millis(ids.len() as u64 / IDS_PER_MILLISECOND);
    if !delay.is_zero() {
        sleep(delay.min(wait)).await;
    }
    loop {
        let unknown = waiter.subscribe();
        let results = read_finished(shared, space, &unknown, Some(&waiter)).await?;
        if !results.finished.is_empty() || !results.missing.is_empty() {
            return Ok(results);
        }
        tokio::select! {
            biased;
            () = shared.ends_waits.cancelled() => break,
            () = sleep_until(deadline) => break,
            () = waiter.changed() => {}
        }
    }
    // The watch may lag behind the store.
    read_finished(shared, space, ids, None).await
}

/// Reads executions in order until the response is full, and tells the waiter which of them are unfinished.
async fn read_finished(
    shared: &GatewayState,
    space: &Space,
    ids: &[ExecutionId],
    waiter: Option<&Waiter<'_>>,
) -> Result<ExecutionResults, Error> {
    let mut results = ExecutionResults::default();
    let mut bytes = 0;
    for chunk in ids.chunks(CONCURRENT_READS) {
        let lookups = try_join_all(chunk.iter().map(|id| look_up(shared, space, *id))).await?;
        for (&id, lookup) in chunk.iter().zip(lookups) {
            let detail = match lookup {
                Lookup::Unfinished => {
                    if let Some(waiter) = waiter {
                        waiter.note_unfinished(id);
                    }
                    continue;
                }
                Lookup::Missing => None,
                Lookup::FinishedJob(detail) => Some(*detail),
                Lookup::FinishedWorkflow => Box::pin(read_detail(shared, space, id)).await?,
            };
            match detail {
                None => results.missing.push(id),
                // The workflow was resumed between the two reads.
                Some(detail) if !detail.execution.is_finished() => {}
                Some(detail) => {
                    bytes += serde_json::to_vec(&detail).map_or(0, |json| json.len());
                    if bytes > RESPONSE_BYTES_MAX && !results.finished.is_empty() {
                        return Ok(results);
                    }
                    results.finished.push(detail);
                }
            }
        }
    }
    Ok(results)
}

async fn look_up(shared: &GatewayState, space: &Space, id: ExecutionId) -> Result<Lookup, Error> {
    match shared.emitter.executions().detail(space, id).await {
        Ok(job) if job.execution.is_finished() => {
            return Ok(Lookup::FinishedJob(Box::new(job)));
        }
        Ok(_) => return Ok(Lookup::Unfinished),
        Err(executions::Error::NotFound { .. }) => {}
        Err(error) => return Err(error.into()),
    }
    let Ok(workflows) = shared.emitter.workflows() else {
        return Ok(Lookup::Missing);
    };
    match workflows.head(space, id).await {
        Ok(head) if head.to_execution().is_finished() => Ok(Lookup::FinishedWorkflow),
        Ok(_) => Ok(Lookup::Unfinished),
        Err(workflows::Error::NotFound(_)) => Ok(Lookup::Missing),
        Err(error) => Err(error.into()),
    }
}
