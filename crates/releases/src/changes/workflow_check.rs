//! Checks a single durable function with a workflow. An execution may wait for days, so only its first invocation is judged.
//!
//! A standby instance cannot serve this check, because the invocations of a workflow go through the queue and need a stored
//! record. The new record is therefore published as a version. A container keeps it, since its executions run on a version anyway.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use protocol::execution::Status;
use protocol::workflow::{OperationStatus, OperationType, Timeline};
use protocol::{Component, Effect, ErrorCode, Execution, ExecutionId, Failure, Function, Version};
use support::Backoff;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{ChangeService, lost};
use crate::node::Invocation;

/// `hearth up` deletes the older versions that have this description.
const DESCRIPTION: &str = "published by hearth up";

const PAUSES: Backoff = Backoff::capped(Duration::from_millis(50), Duration::from_millis(500));

/// A first invocation that is still running passes after this time, if it has made a checkpoint.
const RUNS_FOR: Duration = Duration::from_secs(10);

/// How long to wait for any progress, allowing for a cold start on a busy node.
const STARTS_WITHIN: Duration = Duration::from_mins(2);

pub(super) struct WorkflowCheck {
    pub(super) service: ChangeService,
    pub(super) function: Arc<Function>,
    pub(super) payload: Bytes,
    pub(super) is_stored: bool,
    /// Whether an execution that has passed continues. Otherwise it is stopped.
    pub(super) keeps_running: bool,
}

impl WorkflowCheck {
    /// Returns the execution that passed. The check runs in a task, so that it cleans up even if this future is dropped.
    pub(super) async fn run(self) -> Result<ExecutionId, Failure> {
        let (sender, receiver) = oneshot::channel();
        let tasks = self.service.tasks.clone();
        tasks.spawn(Box::pin(async move {
            let result = self.run_on_version(&sender).await;
            // Nobody receives the result if the deploy was cancelled.
            let _ = sender.send(result);
        }));
        receiver.await.map_err(|_| failure_of(&lost()))?
    }

    async fn run_on_version(
        &self,
        deploy: &oneshot::Sender<Result<ExecutionId, Failure>>,
    ) -> Result<ExecutionId, Failure> {
        let function = &self.function;
        // A version of a process would not keep its code, because that is in the files on disk.
        let is_container = function.image_digest().is_some();
        if self.is_stored && !is_container {
            return self.run_workflow(None).await;
        }
        let catalog = self.service.catalog();
        let published = catalog.publish_previewed(function, DESCRIPTION.to_owned());
        let published = published.await.map_err(|error| failure_of(&error))?;
        let version = published.stored.record.version;
        let result = self.run_workflow(Some(version)).await;
        let will_serve = self.is_stored || (result.is_ok() && !deploy.is_closed());
        if published.is_new && !(is_container && will_serve) {
            let space = function.space.as_str();
            let id = function.function_id.as_str();
            if let Err(error) = catalog.delete_version(space, id, version).await {
                tracing::warn!(space, function = id, %version, %error, "version of a check not deleted");
            }
        }
        result
    }

    async fn run_workflow(&self, version: Option<Version>) -> Result<ExecutionId, Failure> {
        let node = &self.service.node;
        let invocation = Invocation {
            version,
            payload: Some(self.payload.clone()),
            ..Invocation::new(None, &self.function)
        };
        let id = node.start_workflow(invocation).await?;
        let result = self.observe(id).await;
        if result.is_err() || !self.keeps_running {
            let stopped = node.stop_workflow(&self.function.space, id).await;
            return result.and(stopped).map(|()| id);
        }
        Ok(id)
    }

    async fn observe(&self, id: ExecutionId) -> Result<(), Failure> {
        let began = Instant::now();
        let mut pauses = PAUSES;
        loop {
            let read = self.service.node.read_workflow(&self.function.space, id);
            let (execution, timeline) = read.await?;
            let Some(verdict) = classify(&execution, &timeline, began.elapsed()) else {
                pauses.sleep().await;
                continue;
            };
            return verdict.map_err(|why| {
                Failure::new(
                    ErrorCode::FunctionFailed,
                    Component::Function,
                    Effect::Finished,
                    format!("execution {id} of the new version failed: {why}"),
                )
            });
        }
    }
}

fn failure_of(error: &catalog::Error) -> Failure {
    let message = error.to_string();
    Failure::new(error.code(), Component::Gateway, Effect::Refused, message)
}

/// Returns whether the check has passed, or `None` while that is undecided.
fn classify(
    execution: &Execution,
    timeline: &Timeline,
    elapsed: Duration,
) -> Option<Result<(), String>> {
    if execution.status == Status::Succeeded {
        return Some(Ok(()));
    }
    if let Some(error) = &execution.error {
        return Some(Err(error.message.clone()));
    }
    if execution.status.is_end() {
        return Some(Err(format!("it is {}", execution.status)));
    }
    // The SDKs retry a step that throws, so a bug in the step would look like a wait.
    let retried = timeline.operations.iter().find_map(|operation| {
        let error = operation.attempts.last()?.error.as_ref()?;
        let name = operation.name.as_deref().unwrap_or(&operation.id);
        let is_retried = operation.status == OperationStatus::Pending;
        is_retried.then(|| format!("step {name} failed: {error}"))
    });
    if let Some(why) = retried {
        return Some(Err(why));
    }
    let mut invocations = timeline.invocations.iter();
    let mut operations = timeline.operations.iter();
    let has_responded = invocations
        .any(|invocation| invocation.ended_at_ms.is_some() && invocation.error.is_none());
    let has_checkpoint = operations.any(|operation| operation.kind != OperationType::Execution);
    if has_responded || (has_checkpoint && elapsed >= RUNS_FOR) {
        return Some(Ok(()));
    }
    (elapsed >= STARTS_WITHIN)
        .then(|| Err(format!("it made no checkpoint within {STARTS_WITHIN:?}")))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn workflow_passes_once_it_waits_and_fails_with_its_first_error() {
        let error =
            json!({"code": "start_failed", "component": "provider", "message": "ImportError"});
        let step = |status: &str, error: Value| {
            let attempts = [json!({"number": 1, "startedAtMs": 1, "error": error})];
            json!({"invocations": [], "operations": [
                {"id": "1", "name": "pay", "type": "STEP", "status": status, "startedAtMs": 1, "attempts": attempts},
            ]})
        };
        let empty = json!({"operations": [], "invocations": []});
        let responded = json!({"operations": [], "invocations": [{"id": "i", "startedAtMs": 1, "endedAtMs": 2}]});
        let running = step("STARTED", Value::Null);
        let retried = step("PENDING", json!("KeyError"));
        for (status, error, timeline, seconds, expected) in [
            ("succeeded", None, &empty, 0, Some(Ok(()))),
            ("running", None, &responded, 0, Some(Ok(()))),
            ("running", None, &running, 9, None),
            ("running", None, &running, 10, Some(Ok(()))),
            ("running", None, &empty, 119, None),
            (
                "running",
                None,
                &empty,
                120,
                Some(Err("it made no checkpoint within 120s")),
            ),
            ("running", Some(&error), &empty, 0, Some(Err("ImportError"))),
            (
                "running",
                None,
                &retried,
                0,
                Some(Err("step pay failed: KeyError")),
            ),
            (
                "cancelled",
                None,
                &responded,
                0,
                Some(Err("it is cancelled")),
            ),
        ] {
            let execution = json!({
                "id": "01935b9e-7c1a-7000-8000-000000000001", "space": "default", "functionId": "f", "status": status,
                "acceptedAtMs": 0, "acceptedBy": "n1", "attemptsMade": 1, "attempts": [], "error": error,
            });
            let verdict = classify(
                &serde_json::from_value(execution).unwrap(),
                &serde_json::from_value(timeline.clone()).unwrap(),
                Duration::from_secs(seconds),
            );
            let expected = expected.map(|verdict| verdict.map_err(str::to_owned));
            assert_eq!(verdict, expected, "{status} {timeline} after {seconds} s");
        }
    }
}
