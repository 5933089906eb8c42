//! Runs a failed execution again, as a new one with the same payload, or ends the backoff of an unfinished one.

use std::time::Duration;

use actors::invoker::Request;
use protocol::execution::Status;
use protocol::invocation::TraceContext;
use protocol::{ExecutionId, Feature, Space};

use super::{Error, JobContext, Options, QualifiedRequest, not_found, submit};

/// Resubmits a failed or expired execution with the same payload, function, qualifier, callback and group. This is
/// idempotent: another call returns the same new execution. See [`submit()`] for `age_max` and the result.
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
) -> Result<(ExecutionId, Option<Status>), Error> {
    let executions = jobs.executions();
    let stored = executions.read(space, id).await?;
    let failed = stored.ok_or_else(|| not_found(space, id))?.record.execution;
    if failed.is_in_backoff() {
        if !jobs.node().cluster_supports(Feature::GroupBacklog) {
            let why =
                "it is in backoff, which can be ended only after all nodes are upgraded".to_owned();
            return Err(Error::NotRetryable { id, why });
        }
        // If the backoff has just ended by itself, the attempt has started as requested.
        let status = executions.end_backoff(space, id).await?;
        return Ok((id, status));
    }
    if let Some(new) = failed.retried_as {
        let stored = executions.read(space, new).await?;
        return Ok((new, stored.map(|stored| stored.record.execution.status)));
    }
    let Some(submitted) = executions.read_payload(&failed).await? else {
        let why = match failed.status {
            Status::Failed | Status::Expired => "its payload is not kept (executions.payloads_len_max, executions.payloads_bytes_max)".to_owned(),
            status => format!("its status is {status}, expected failed or expired, or a job in backoff"),
        };
        return Err(Error::NotRetryable { id, why });
    };
    let request = Request {
        id: id.invocation_id(),
        space: failed.space,
        function_id: failed.function_id,
        version: None,
        payload: submitted.payload,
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
    let options = Options {
        // The key deduplicates concurrent retries. It cannot collide with a client's key, because headers cannot
        // contain line breaks.
        key: Some(format!("retry\n{id}")),
        callback: failed.callback,
        retry_of: Some(id),
        group: failed.group,
        ..Options::default()
    };
    let call = QualifiedRequest {
        request,
        qualifier: submitted.qualifier,
    };
    let (new, status) = submit(jobs, call, &options, age_max).await?;
    let linked = executions.change(space, id, Duration::ZERO, |record| {
        record.execution.retried_as = Some(new);
        Some(Vec::new())
    });
    if let Err(error) = linked.await {
        tracing::info!(execution = %id, retried_as = %new, %error, "an execution was retried, but its record could not be updated");
    }
    Ok((new, status))
}
