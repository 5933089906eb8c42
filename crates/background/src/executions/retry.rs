//! Runs a failed execution again, as a new one with the same payload.

use std::time::Duration;

use actors::invoker::Request;
use protocol::execution::Status;
use protocol::invocation::TraceContext;
use protocol::{ExecutionId, Space};

use super::{Error, JobContext, Options, not_found, submit};

/// Submits the payload of an execution that failed or expired once more, to the same function and version or alias, and with the same
/// callback and group. An execution is retried once: a repeated call returns the same new one. The result and `age_max` are those of
/// [`submit()`].
///
/// # Errors
/// [`Error::NotFound`], [`Error::NotRetryable`], or why the new execution is not accepted.
pub async fn retry(
    jobs: &JobContext,
    space: &Space,
    id: ExecutionId,
    age_max: Duration,
) -> Result<(ExecutionId, Option<Status>), Error> {
    let executions = jobs.executions();
    let stored = executions.read(space, id).await?;
    let failed = stored.ok_or_else(|| not_found(space, id))?.record.execution;
    if let Some(new) = failed.retried_as {
        let stored = executions.read(space, new).await?;
        return Ok((new, stored.map(|stored| stored.record.execution.status)));
    }
    let Some(submitted) = executions.read_payload(&failed).await? else {
        let why = match failed.status {
            Status::Failed | Status::Expired => "its payload is not kept (executions.payloads_len_max, executions.payloads_bytes_max)".to_owned(),
            status => format!("its status is {status}, expected failed or expired"),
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
        trace: TraceContext::default(),
        begun: None,
    };
    let options = Options {
        // Concurrent retries get one execution. No client's key is equal to this one, as a header has no line break.
        key: Some(format!("retry\n{id}")),
        callback: failed.callback,
        retry_of: Some(id),
        group: failed.group,
        ..Options::default()
    };
    let (new, status) = submit(jobs, (request, submitted.qualifier), &options, age_max).await?;
    let linked = executions.change(space, id, Duration::ZERO, |record| {
        record.execution.retried_as = Some(new);
        Some(Vec::new())
    });
    if let Err(error) = linked.await {
        tracing::info!(execution = %id, retried_as = %new, %error, "an execution was retried, but its record could not be updated");
    }
    Ok((new, status))
}
