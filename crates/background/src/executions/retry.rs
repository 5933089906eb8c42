//! Runs a failed execution again, as a new one with the same payload, or ends the backoff of an unfinished one.

use std::time::{Duration, UNIX_EPOCH};

use actors::invoker::Request;
use protocol::execution::{Retried, Status};
use protocol::invocation::TraceContext;
use protocol::{Component, ErrorCode, Execution, ExecutionId, Space};
use tokio::time::{Instant, sleep};

use super::{
    Error, JobContext, Options, QualifiedRequest, QueuedInvocation, StartTime, not_found, submit,
};

/// How long a retry waits for a payload to move from the queue to the store, and how often it asks for that.
const PAYLOAD_WAIT_MAX: Duration = Duration::from_secs(3);
const PAYLOAD_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The delay of a retry for which the queue has no capacity.
const FULL_QUEUE_DELAY: Duration = Duration::from_secs(1);

/// Resubmits a failed or expired execution with the same payload, function, qualifier, callback, group and due time, and
/// frees the stored payload. This is idempotent: another call returns the same new execution. See [`submit()`] for
/// `age_max`.
///
/// A job in backoff instead gets its next attempt now, and keeps its ID and its place in its group.
///
/// # Errors
/// Returns [`Error::NotFound`], [`Error::NotRetryable`], or any error of [`submit()`].
pub async fn retry(
    jobs: &JobContext,
    space: &Space,
    id: ExecutionId,
    age_max: Duration,
) -> Result<Retried, Error> {
    let executions = jobs.executions();
    let until = Instant::now() + PAYLOAD_WAIT_MAX;
    let mut was_missing = false;
    loop {
        let stored = executions.read(space, id).await?;
        let record = stored.ok_or_else(|| not_found(space, id))?.record;
        let failed = &record.execution;
        if failed.is_in_backoff() {
            return end_backoff(jobs, space, id).await;
        }
        if let Some(new) = failed.retried_as {
            let stored = executions.read(space, new).await?;
            return Ok(Retried {
                execution: new,
                status: stored.map(|stored| stored.record.execution.status),
                already_retried: true,
            });
        }
        let status = failed.status;
        let why = if !matches!(status, Status::Failed | Status::Expired) {
            format!("its status is {status}, expected failed or expired, or a job in backoff")
        } else if let Some(submitted) = executions.read_payload(failed).await? {
            return resubmit(jobs, record.execution, submitted, age_max).await;
        } else if executions.request_payload(&record).await? {
            if Instant::now() < until {
                sleep(PAYLOAD_POLL_INTERVAL).await;
                continue;
            }
            "its payload is still in the queue, because the storage for failed jobs is full or the function is \
             paused: retry or delete older failed jobs first"
                .to_owned()
        } else if std::mem::replace(&mut was_missing, true) {
            "its payload is not kept".to_owned()
        } else {
            // The payload may just have been stored, or freed by a concurrent retry.
            continue;
        };
        return Err(Error::NotRetryable { id, why });
    }
}

async fn end_backoff(jobs: &JobContext, space: &Space, id: ExecutionId) -> Result<Retried, Error> {
    // If the backoff has just ended by itself, the attempt has started as requested.
    Ok(Retried {
        execution: id,
        status: jobs.executions().end_backoff(space, id).await?,
        already_retried: false,
    })
}

async fn resubmit(
    jobs: &JobContext,
    failed: Execution,
    submitted: QueuedInvocation,
    age_max: Duration,
) -> Result<Retried, Error> {
    let executions = jobs.executions();
    let id = failed.id;
    let space = &failed.space;
    // The new job gets its own blob, so that each can be deleted without the other.
    let payload = executions.payload_of(&submitted).await?;
    let request = Request {
        id: id.invocation_id(),
        space: space.clone(),
        function_id: failed.function_id,
        version: None,
        payload,
        content_type: submitted.content_type,
        call: None,
        // The retry continues the trace, but starts a new chain of deliveries.
        trace: TraceContext {
            chain: None,
            ..submitted.trace
        },
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    };
    let due = failed.not_before_ms.map(Duration::from_millis);
    let mut options = Options {
        start: due.map_or(StartTime::Now, |due| StartTime::At(UNIX_EPOCH + due)),
        // The key deduplicates concurrent retries. It cannot collide with a client's key, because headers cannot
        // contain line breaks.
        key: Some(format!("retry\n{id}")),
        callback: failed.callback,
        retry_of: Some(id),
        group: failed.group,
    };
    let call = || QualifiedRequest {
        request: request.clone(),
        qualifier: submitted.qualifier.clone(),
    };
    let (new, status) = match submit(jobs, call(), &options, age_max).await {
        // The queue may be full of failed jobs that wait for the storage which this retry frees. A delayed job waits
        // outside the queue.
        Err(Error::Failed(failure))
            if failure.code == ErrorCode::Overloaded && failure.component == Component::Queue =>
        {
            options.start = StartTime::After(FULL_QUEUE_DELAY);
            Box::pin(submit(jobs, call(), &options, age_max)).await?
        }
        submitted => submitted?,
    };
    let linking = async {
        let linked = executions.change(space, id, Duration::ZERO, |record| {
            let is_first = record.execution.retried_as.replace(new).is_none();
            is_first.then(|| Vec::from_iter(record.release_payload_blob()))
        });
        let already_retried = matches!(linked.await?, Some((_, false)));
        executions.release_payload(space, id).await?;
        Ok::<_, Error>(already_retried)
    };
    let already_retried = linking.await.unwrap_or_else(|error| {
        tracing::info!(execution = %id, retried_as = %new, %error, "an execution was retried, but its record could not be updated");
        false
    });
    Ok(Retried {
        execution: new,
        status,
        already_retried,
    })
}
