//! Runs queued executions.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use actors::calls::Trigger;
use actors::invoker::{CompletedInvocation, FailedInvocation, Request, StartGate};
use blob_store::JobBlobRecord;
use boxed_async::boxed_async;
use bytes::Bytes;
use protocol::execution::Status;
use protocol::function::Contract;
use protocol::{
    Component, Effect, ErrorCode, ExecutionId, Failure, Function, Qualifier, Reply, Space, api,
};
use queue::delivery::{attempts_exhausted, is_capacity_rejection};
use queue::{Attempt, Completion, Delivery, Outcome};

use crate::destinations::Payloads;
use crate::emit::Emitter;
use crate::executions::{
    BeginOutcome, EndOutcome, Error, Executions, PendingNotification, QueuedInvocation, Run,
    Success, concurrent_change, conversion,
};
use crate::groups::postponed;
use crate::memory_budget::MemoryBudget;
use crate::node::{admit, check_reserved, failed_before_call, loaded};
use crate::{content, destinations, loops};

/// The retry delay if an execution's failure could not be recorded.
const RECORD_RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Records the start of a run in its queue and in its execution.
struct RunGate<'a> {
    executions: &'a Executions,
    attempt: &'a Attempt<'a>,
    run: &'a Run,
}

#[boxed_async]
impl StartGate for RunGate<'_> {
    fn trigger(&self) -> Trigger<'_> {
        Trigger::Execution
    }

    async fn start(&self) -> Result<(), Failure> {
        self.attempt.start().await?;
        match self
            .executions
            .start(self.run, attempts_max(self.attempt))
            .await
        {
            Ok(true) => Ok(()),
            Ok(false) => Err(concurrent_change()),
            Err(error) => Err(record_failure(&error, Effect::Refused)),
        }
    }

    fn attempt_number(&self) -> Option<u32> {
        Some(self.run.attempt()?.number)
    }

    fn awaits_end(&self) -> bool {
        true
    }

    fn is_cancelled(&self) -> bool {
        self.run.is_cancelled()
    }

    fn may_repeat(&self) -> bool {
        self.attempt.allows_retries()
    }

    fn is_stored(&self) -> bool {
        true
    }
}

/// Calls the function once and records the outcome, unless the execution has already finished.
///
/// # Errors
/// Fails if the invocation fails, or its notifications cannot be queued.
///
/// # Cancel safety
/// Dropping the future cancels the invocation. The next delivery restarts the execution.
pub(super) async fn run(
    emitter: &Emitter,
    attempt: &Attempt<'_>,
    id: ExecutionId,
    function: &Function,
    memory: Option<&MemoryBudget>,
) -> Result<Completion, Failure> {
    let node = emitter.node();
    let delivery = &*attempt.leased.delivery;
    let mut submitted = read(delivery)?;
    let executions = emitter.executions();
    let prepared = executions.prepare(
        &delivery.space,
        id,
        submitted.fencing_token,
        attempts_max(attempt),
    );
    let mut run = match prepared.await.map_err(requeue_failure)? {
        BeginOutcome::Run(run) => run,
        BeginOutcome::Exhausted(used) => {
            return Err(attempts_exhausted(used, attempts_max(attempt)));
        }
        // The execution has finished, but its node died or failed to queue the notifications.
        BeginOutcome::Ended(notification) => {
            notify(emitter, *notification, &submitted, None).await?;
            return Box::pin(skip(executions, delivery, id)).await;
        }
        BeginOutcome::Obsolete => return Box::pin(skip(executions, delivery, id)).await,
    };
    check_reserved(function)?;
    // A result is always stored, so the job waits here if its space has no storage for it.
    executions.check_output_capacity(&delivery.space)?;
    executions.load_payload(&mut submitted).await?;
    let request = request(emitter, (delivery, id), &mut submitted, function);
    if let Ok(request) = &request
        && conversion::is_needed(emitter.jobs(), request)
    {
        return Box::pin(conversion::convert(
            emitter.jobs(),
            (id, submitted.fencing_token),
            request,
        ))
        .await;
    }
    run.set_version(request.as_ref().ok().and_then(|request| request.version));
    let gate = RunGate {
        executions,
        attempt,
        run: &run,
    };
    let call = async {
        let before_call = |failure| Box::new(failed_before_call(failure));
        let mut request = request.map_err(before_call)?;
        Arc::make_mut(request.trace.chain.get_or_insert_default()).job = run.attempt().cloned();
        let _admitted = admit(node, function, attempt.leased)
            .await
            .map_err(before_call)?;
        let (outcome, ()) =
            tokio::join!(node.invoke_job(request, &gate), executions.read_ahead(&run));
        outcome
    };
    // Dropping the call kills a `stdio` run, and is all that this node can do about a remote one.
    let has_instances = matches!(function.contract(), Some(Contract::Http | Contract::Lambda));
    let abandoned = async {
        run.cancelled().await;
        let has_started = run.attempts_used().is_some();
        if has_started && has_instances && node.reports_stopped_jobs(executions.node_name()) {
            // The call returns once the run has ended.
            pending::<()>().await;
        }
    };
    let outcome = tokio::select! {
        biased;
        () = abandoned => None,
        outcome = call => Some(outcome),
    };
    let Some(outcome) = outcome.filter(|outcome| !is_cancelled(&run, outcome)) else {
        tracing::info!(execution = %id, space = %delivery.space, function = %delivery.function_id, "a running execution was cancelled");
        return Box::pin(finish_cancel(emitter, &delivery.space, id, &submitted)).await;
    };
    if let (Some(memory), Ok(completed)) = (memory, &outcome) {
        memory.record_result(delivery, completed.reply.body.expect_whole().len());
    }
    let completion = match outcome {
        Ok(completed) => succeed(emitter, &gate, &submitted, completed).await,
        Err(failed) => fail(&gate, *failed).await,
    };
    // A cancellation may have arrived while the outcome was being stored.
    if completion.is_err() && run.is_cancelled() {
        return Box::pin(finish_cancel(emitter, &delivery.space, id, &submitted)).await;
    }
    completion
}

/// Whether a run was cancelled. The node with its instance may have learned that before this one.
fn is_cancelled(run: &Run, outcome: &Result<CompletedInvocation, Box<FailedInvocation>>) -> bool {
    let failed = outcome.as_ref().err();
    run.is_cancelled() || failed.is_some_and(|failed| failed.failure.code == ErrorCode::Cancelled)
}

/// Records that a cancelled run has ended, and sends the notification.
async fn finish_cancel(
    emitter: &Emitter,
    space: &Space,
    id: ExecutionId,
    submitted: &QueuedInvocation,
) -> Result<Completion, Failure> {
    let finished = emitter.executions().finish_cancel(space, id).await;
    let notification = finished.map_err(requeue_failure)?;
    if let Some(notification) = notification {
        notify(emitter, notification, submitted, None).await?;
    }
    Ok(Completion::Void)
}

/// Drops a delivery that has nothing to run, unless it holds the only copy of a failed job's payload.
async fn skip(
    executions: &Executions,
    delivery: &Delivery,
    id: ExecutionId,
) -> Result<Completion, Failure> {
    let token = read(delivery)?.fencing_token;
    let moved = executions.move_payload(&delivery.space, id, token, &delivery.event);
    match moved.await {
        Ok(None) => Ok(Completion::Void),
        Ok(Some(pause)) => Err(postponed("the storage for failed jobs is full", pause)),
        Err(error) => Err(postponed(&error.to_string(), RECORD_RETRY_PAUSE)),
    }
}

fn request(
    emitter: &Emitter,
    (delivery, id): (&Delivery, ExecutionId),
    submitted: &mut QueuedInvocation,
    function: &Function,
) -> Result<Request, Failure> {
    let space = &delivery.space;
    let function_id = &delivery.function_id;
    submitted.trace.chain = Some(loops::next_hop(
        submitted.trace.chain.as_deref(),
        function,
        0,
    )?);
    let version = match &submitted.qualifier {
        // The original request's headers are not stored, so they cannot select a version.
        Some(qualifier) => loaded(emitter.node())?.resolve(
            space,
            function_id,
            qualifier,
            |_| None,
            rand::random(),
        )?,
        None => loaded(emitter.node())?.last_released_version(space, function_id),
    };
    Ok(Request {
        // The same id for each attempt, so that a function can recognize a repeated one.
        id: id.invocation_id(),
        space: space.clone(),
        function_id: function_id.clone(),
        version,
        payload: submitted.payload.clone(),
        content_type: submitted.content_type.clone(),
        call: None,
        trace: submitted.trace.clone(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: submitted.qualifier == Some(Qualifier::Latest),
    })
}

fn attempts_max(attempt: &Attempt<'_>) -> u32 {
    attempt.attempts_max.unwrap_or(u32::MAX)
}

async fn succeed(
    emitter: &Emitter,
    gate: &RunGate<'_>,
    submitted: &QueuedInvocation,
    completed: CompletedInvocation,
) -> Result<Completion, Failure> {
    let executions = gate.executions;
    let run = gate.run;
    let delivery = &gate.attempt.leased.delivery;
    let bytes_max = executions.settings().result_max.as_u64();
    let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
    let result = stored_result(&completed, bytes_max);
    let CompletedInvocation {
        reply,
        node: node_name,
        start,
        is_forwarded,
        phases,
        ..
    } = completed;
    let mut result = match result {
        Ok(result) => result,
        Err(failure) => {
            let failed = FailedInvocation {
                failure,
                is_forwarded,
                phases,
                rate_limit_status: None,
            };
            return fail(gate, failed).await;
        }
    };
    let mut upload = None;
    if result.truncated {
        let body = reply.body.expect_whole();
        upload = Box::pin(store_result(executions, &delivery.space, body)).await?;
    }
    let blob = upload.as_ref().map(|upload| &upload.blob);
    result.url = blob.map(|_| content::result_path(&delivery.space, run.id()));
    let qualifier = submitted.qualifier.as_ref();
    let has_destination =
        destinations::has_destination(emitter, delivery, qualifier, None, Status::Succeeded);
    let success = Success {
        node: &node_name,
        start,
        phases,
        result: &result,
        blob,
    };
    let recorded = executions.succeed(run, success, has_destination);
    // The function has run, so the attempt counts.
    let (outcome, notification) = recorded
        .await
        .map_err(|error| record_failure(&error, Effect::Interrupted))?;
    if outcome != EndOutcome::Recorded
        && let Some((storage, upload)) = executions.blob_storage().zip(upload.as_ref())
    {
        Box::pin(storage.blobs.abandon(upload)).await;
    }
    if let Some(notification) = notification {
        // Another attempt may have finished the execution, with another result.
        let result = (outcome == EndOutcome::Recorded).then_some((result, reply));
        notify(emitter, notification, submitted, result).await?;
    }
    match outcome {
        EndOutcome::Recorded => Ok(Completion::Delivered),
        EndOutcome::Superseded => Err(concurrent_change()),
        EndOutcome::Obsolete => Ok(Completion::Void),
    }
}

/// Writes a result that is too large for the config store to the blob store, if the cluster has one.
async fn store_result(
    executions: &Executions,
    space: &Space,
    body: &Bytes,
) -> Result<Option<JobBlobRecord>, Failure> {
    let Some(storage) = executions.blob_storage() else {
        return Ok(None);
    };
    let retry_for = executions.settings().record_timeout;
    let stored = storage.store_output(space, body, retry_for).await;
    // The function has run, so the attempt counts.
    stored.map_err(|failure| Failure {
        code: ErrorCode::StoreUnavailable,
        effect: Effect::Interrupted,
        ..failure
    })
}

/// Sends the notifications of an ended execution, with its payload.
async fn notify(
    emitter: &Emitter,
    notification: PendingNotification,
    submitted: &QueuedInvocation,
    result: Option<(api::ExecutionResult, Reply)>,
) -> Result<(), Failure> {
    let retry_for = emitter.executions().settings().record_timeout;
    let (result, reply) = result.unzip();
    let payload = match &submitted.blob {
        Some(blob) => emitter.executions().load_blob(blob).await?,
        None => submitted.payload.clone(),
    };
    let payloads = Payloads::new(payload, &submitted.content_type, reply);
    let payloads = Some((payloads, submitted.trace.clone()));
    let outcome =
        destinations::notify_execution_end(emitter, notification, payloads, result, retry_for);
    outcome.await.map(|_| ())
}

/// Records a failed attempt. Returns `Ok` if the execution has finished in the meantime.
async fn fail(gate: &RunGate<'_>, failed: FailedInvocation) -> Result<Completion, Failure> {
    let FailedInvocation {
        mut failure,
        phases,
        ..
    } = failed;
    if gate.run.attempts_used().is_none() {
        if is_capacity_rejection(&failure) {
            return Err(failure);
        }
        // A failure to start an instance also counts as an attempt.
        gate.start().await?;
    }
    // After a crash, the record may count more attempts than the queue does.
    failure.is_last |= gate.run.attempts_used() >= Some(attempts_max(gate.attempt));
    match gate
        .executions
        .attempt_failed(gate.run, &failure, phases)
        .await
    {
        Ok(EndOutcome::Recorded) => Err(failure),
        Ok(EndOutcome::Superseded) => Err(concurrent_change()),
        Ok(EndOutcome::Obsolete) => Ok(Completion::Void),
        Err(error) => {
            tracing::warn!(%error, "cannot record a failed attempt of an execution");
            Err(failure)
        }
    }
}

/// If `outcome` is a permanent failure, records it, sends the notifications and returns [`Outcome::Failed`]. No dead
/// letter is needed, because the execution's record holds the failure. The delivery stays queued while the store has no
/// capacity for its payload.
pub(super) async fn failed(
    emitter: &Emitter,
    delivery: &Delivery,
    id: ExecutionId,
    failure: &Failure,
    outcome: Outcome,
) -> Outcome {
    if let Outcome::Retry { after, .. } = outcome {
        let executions = emitter.executions();
        let input = read(delivery).ok().map(QueuedInvocation::into_excerpt);
        Box::pin(executions.record_backoff(&delivery.space, id, after, input)).await;
    }
    if !matches!(outcome, Outcome::DeadLetter { .. }) {
        return outcome;
    }
    match give_up(emitter, delivery, id, failure).await {
        Ok(None) => Outcome::Failed,
        Ok(Some(after)) => Outcome::Retry {
            after,
            counts: false,
        },
        // A damaged record cannot store the failure, so the payload is kept as a dead letter.
        Err(error) if error.code == ErrorCode::Internal && error.component == Component::Store => {
            outcome
        }
        Err(error) => {
            tracing::warn!(execution = %id, %error, "cannot record a failed execution or queue its notifications, retrying");
            Outcome::Retry {
                after: RECORD_RETRY_PAUSE,
                counts: false,
            }
        }
    }
}

/// Fails an execution. Returns a pause if its payload must stay in the queue.
async fn give_up(
    emitter: &Emitter,
    delivery: &Delivery,
    id: ExecutionId,
    failure: &Failure,
) -> Result<Option<Duration>, Failure> {
    let submitted = read(delivery).ok();
    // A malformed invocation never started, so it still has its first fencing token.
    let fencing_token = submitted
        .as_ref()
        .map_or(1, |submitted| submitted.fencing_token);
    let qualifier = submitted
        .as_ref()
        .and_then(|submitted| submitted.qualifier.as_ref());
    let has_destination =
        destinations::has_destination(emitter, delivery, qualifier, None, Status::Failed);
    let executions = emitter.executions();
    let space = &delivery.space;
    // Store the payload first, so that a crash cannot leave a failed execution without one.
    let kept = executions
        .move_payload(space, id, fencing_token, &delivery.event)
        .await;
    let pause = kept.map_err(|error| Failure::from(&error))?;
    let given_up = executions.give_up(space, id, fencing_token, failure, has_destination);
    let notification = given_up.await.map_err(|error| Failure::from(&error))?;
    match (notification, submitted) {
        (None, _) => {}
        (Some(notification), Some(submitted)) => {
            notify(emitter, notification, &submitted, None).await?;
        }
        (Some(notification), None) => {
            let retry_for = executions.settings().record_timeout;
            let outcome =
                destinations::notify_execution_end(emitter, notification, None, None, retry_for);
            outcome.await?;
        }
    }
    Ok(pause)
}

/// The version or alias of a queued execution.
pub(super) fn qualifier(delivery: &Delivery) -> Option<Qualifier> {
    read(delivery).ok()?.qualifier
}

fn read(delivery: &Delivery) -> Result<QueuedInvocation, Failure> {
    content::decode(delivery, "invocation")
}

/// The failure for the queue when an update of the record fails while nothing is running.
fn requeue_failure(error: Error) -> Failure {
    match error {
        Error::Failed(failure) => failure,
        error => record_failure(&error, Effect::Refused),
    }
}

/// The failure for the queue when the store is unreachable, or the record is damaged. Only the latter is permanent.
fn record_failure(error: &Error, effect: Effect) -> Failure {
    let code = match error {
        Error::Store(store::Error::Damaged { .. }) => ErrorCode::Internal,
        _ => ErrorCode::StoreUnavailable,
    };
    Failure::new(code, Component::Store, effect, error.to_string())
}

/// Converts a function's response to the stored result.
pub(super) fn stored_result(
    completed: &CompletedInvocation,
    bytes_max: usize,
) -> Result<api::ExecutionResult, Failure> {
    let body = completed.reply.body.expect_whole();
    let content_type = completed.reply.content_type.clone();
    let shown = content::shown(body, content_type.as_deref(), bytes_max).map_err(|error| {
        let message =
            format!("the function's response has a JSON content type but is not JSON: {error}");
        let code = ErrorCode::MalformedAnswer;
        let component = Component::Function;
        Failure::new(code, component, Effect::Finished, message).at_node(&completed.node)
    })?;
    Ok(api::ExecutionResult {
        status: completed.reply.status,
        content_type,
        bytes: body.len() as u64,
        truncated: shown.truncated,
        value: shown.value,
        encoding: shown.encoding,
        url: None,
    })
}

#[cfg(test)]
mod tests {
    use protocol::Phases;
    use protocol::invocation::{Body, StartKind};

    use super::*;

    fn check(content_type: Option<&str>, body: &'static [u8], max: usize, expected: &str) {
        let completed = CompletedInvocation {
            reply: Reply {
                status: 200,
                content_type: content_type.map(str::to_owned),
                body: Body::Whole(body.into()),
                ..Reply::default()
            },
            node: Arc::from("n1"),
            start: StartKind::Warm,
            is_forwarded: false,
            phases: Phases::default(),
            rate_limit_status: None,
        };
        let outcome = match stored_result(&completed, max) {
            Ok(result) => serde_json::to_string(&result).unwrap(),
            Err(failure) => failure.code.to_string(),
        };
        assert_eq!(outcome, expected, "{body:?}");
    }

    #[test]
    fn stored_result_keeps_type_and_is_truncated() {
        let json = Some("application/json");
        check(
            json,
            b" {\"a\" : 1.0}",
            99,
            r#"{"status":200,"contentType":"application/json","bytes":12,"value":{"a" : 1.0}}"#,
        );
        check(
            json,
            b"{\"a\":1}",
            4,
            r#"{"status":200,"contentType":"application/json","bytes":7,"truncated":true,"value":"{\"a\""}"#,
        );
        check(json, b"{", 99, "malformed_answer");
        check(None, b"", 99, r#"{"status":200,"bytes":0,"value":null}"#);
        check(
            None,
            "aé".as_bytes(),
            2,
            r#"{"status":200,"bytes":3,"truncated":true,"value":"a"}"#,
        );
        check(
            None,
            b"\xff\xfe\xfd",
            2,
            r#"{"status":200,"bytes":3,"truncated":true,"value":"//4=","encoding":"base64"}"#,
        );
    }
}
