//! Converts a job to a workflow, if it has waited for its group, or its function became durable while it waited.
//!
//! One commit removes the job's record and stores the workflow under the same id, so no attempt or crash starts a second one.

use actors::invoker::Request;
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure};
use queue::Completion;
use store::{Error as StoreError, Precondition, Transaction, Write};
use workflows::{CompletionOptions, StartOptions};

use super::index::{CHECKS, IndexEntry, LOST_AFTER_MS};
use super::{JobContext, VersionedRecord, concurrent_change, execution_key};

/// Whether a request would start a workflow.
pub(crate) fn is_needed(jobs: &JobContext, request: &Request) -> bool {
    let registry = jobs.node().registry();
    let registered = registry.at(&request.space, &request.function_id, request.version);
    registered.is_some_and(|registered| registered.function.is_durable())
}

/// Replaces a job with its workflow, unless the job has finished or has a newer fencing token. Its idempotency key
/// still maps to the same ID.
///
/// # Errors
/// Fails if the write is not confirmed. That uses no attempt, unless the payload is invalid for a workflow.
pub(crate) async fn convert(
    jobs: &JobContext,
    (id, fencing_token): (ExecutionId, u32),
    request: &Request,
) -> Result<Completion, Failure> {
    let refused = |failure| Failure {
        effect: Effect::Refused,
        ..failure
    };
    let executions = jobs.executions();
    executions.recent.forget(id);
    let stored = executions.read(&request.space, id).await;
    let stored = stored.map_err(|error| refused(Failure::from(&error)))?;
    let Some(VersionedRecord {
        mut record,
        revision,
    }) = stored.filter(|stored| stored.record.is_open_for(fencing_token))
    else {
        return Ok(Completion::Void);
    };
    let key = execution_key(&request.space, id);
    let check = IndexEntry::of(&record, record.expires_at_ms + LOST_AFTER_MS);
    let mut writes = record.unpark();
    writes.extend(record.release_payload_blob());
    writes.extend([Write::Delete(key.clone()), check.delete(CHECKS)]);
    let removal = Transaction {
        preconditions: vec![(key, Precondition::At(revision))],
        writes,
    };
    let notify = CompletionOptions {
        callback: record.execution.callback,
        qualifier: record.execution.qualifier,
        depth: 0,
        group: record.execution.group,
        member: record.member.map(|member| member.key()),
    };
    let start = StartOptions {
        name: record.workflow_name,
        not_before: None,
        notify,
    };
    match jobs
        .workflows()?
        .start_with(id, request, start, removal)
        .await
    {
        Ok(_) => Ok(Completion::Delivered),
        Err(workflows::Error::Store(StoreError::Precondition { .. })) => Err(concurrent_change()),
        Err(workflows::Error::NameTaken { id, .. }) => {
            let why = format!(
                "another request with the same Idempotency-Key has already started workflow {id}"
            );
            let code = ErrorCode::InvalidRequest;
            let queue = Component::Queue;
            Err(Failure::new(code, queue, Effect::Refused, why))
        }
        Err(error) => Err(refused(error.into())),
    }
}
