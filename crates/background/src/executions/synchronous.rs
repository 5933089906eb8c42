//! Records synchronous runs, whose callers wait for the result. They are never queued. The node that starts a run also
//! finishes it, and the sweep does so if that node dies.

use std::time::Duration;

use bytes::Bytes;
use protocol::execution::{Status, Trouble};
use protocol::invocation::StartKind;
use protocol::time::unix_ms;
use protocol::{Execution, ExecutionId, FunctionId, Phases, Space, api};
use store::{Precondition, Write};

use super::{EndOutcome, Error, Executions, Record, Run, count, end, execution_key, result_key};

/// The outcome of a synchronous run.
#[derive(Debug, Clone)]
pub struct SynchronousRunEnd {
    /// The final status.
    pub status: Status,
    /// The node that ran the function, if it was not this one.
    pub node: Option<String>,
    /// Whether it was a warm or a cold start.
    pub start: Option<StartKind>,
    /// How long each phase took.
    pub phases: Phases,
    /// The function's response or output.
    pub result: Option<api::ExecutionResult>,
    pub error: Option<Trouble>,
}

impl Executions {
    /// Records the start of a run on this node, which must finish within `limit`.
    ///
    /// # Errors
    /// Returns [`Error::Store`]. If the record was written anyway, the sweep marks it as failed.
    pub async fn begin_synchronous_run(
        &self,
        space: &Space,
        function_id: &FunctionId,
        limit: Duration,
    ) -> Result<Run, Error> {
        let now = support::clock::now();
        let id = ExecutionId::at(now);
        let mut record = Record {
            execution: Execution {
                id,
                space: space.clone(),
                function_id: function_id.clone(),
                qualifier: None,
                group: None,
                status: Status::Accepted,
                accepted_at_ms: unix_ms(now),
                accepted_by: self.node_name.to_string(),
                not_before_ms: None,
                ended_at_ms: None,
                attempts_made: 0,
                attempts: Vec::new(),
                error: None,
                callback: None,
                told: Vec::new(),
                retry_of: None,
                retried_as: None,
                cancel_requested_at_ms: None,
                idempotency_key: None,
                workflow: None,
            },
            fencing_token: 1,
            attempts_used: 0,
            expires_at_ms: unix_ms(now + limit),
            is_synchronous: true,
            key: None,
            has_pending_notifications: false,
            parked_bytes: None,
            member: None,
            workflow_name: None,
            attempts_before_turn: None,
            input: None,
            result_bytes: None,
            payload_blob: None,
            result_blob: None,
            progress: None,
            is_delayed: false,
            stored: Bytes::new(),
        };
        record.begin(&self.node_name, unix_ms(now));
        // Register before writing the record, so that any later cancellation finds the run.
        let run = self.enter(space, id, record.fencing_token);
        run.note_start(&record);
        let absent = Some(Precondition::Absent);
        let key = execution_key(space, id);
        self.store.put(&key, record.write(), absent).await?;
        count(Status::Accepted);
        Ok(run)
    }

    /// Records the outcome of a synchronous run. Returns `false` if it has already finished.
    ///
    /// # Errors
    /// Fails if the store is unavailable for longer than `retry_for`.
    pub async fn end_synchronous_run(
        &self,
        run: &Run,
        ended: &SynchronousRunEnd,
        retry_for: Duration,
    ) -> Result<bool, Error> {
        let result = ended.result.as_ref().map(|result| {
            let json = serde_json::to_vec(result).expect("a result can be serialized");
            Bytes::from(json)
        });
        let now = support::clock::now_ms();
        let changed = self.close(run, retry_for, |record| {
            let execution = &mut record.execution;
            end(execution, ended.status, now);
            execution.error.clone_from(&ended.error);
            if let Some(attempt) = execution.attempts.last_mut() {
                if let Some(node) = &ended.node {
                    attempt.node.clone_from(node);
                }
                (attempt.start, attempt.phases) = (ended.start, ended.phases);
                attempt.error.clone_from(&ended.error);
            }
            record.result_bytes = result.as_ref().map(Bytes::len);
            let key = result_key(&run.space, run.id);
            let result = result.clone().map(|result| Write::Put(key, result));
            result.into_iter().collect()
        });
        let is_ended = changed.await?.0 == EndOutcome::Recorded;
        if is_ended {
            count(ended.status);
        }
        Ok(is_ended)
    }
}
