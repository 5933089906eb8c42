//! Records of synchronous runs, whose caller waits for them. They are in no queue: the node that begins one ends it, and if that
//! node dies, the sweep does.

use std::time::Duration;

use bytes::Bytes;
use config::store::{Precondition, Write};
use protocol::execution::{Status, Trouble};
use protocol::invocation::StartKind;
use protocol::time::unix_ms;
use protocol::{Execution, ExecutionId, FunctionId, Phases, Space, api};

use super::{EndOutcome, Error, Executions, Record, Run, count, end, execution_key, result_key};

/// The end of a synchronous run.
#[derive(Debug, Clone)]
pub struct SynchronousRunEnd {
    /// The final status.
    pub status: Status,
    /// The name of the node that ran it, if it is another one.
    pub node: Option<String>,
    /// Whether it was a warm or a cold start.
    pub start: Option<StartKind>,
    /// How long each phase took.
    pub phases: Phases,
    /// Its response or output.
    pub result: Option<api::ExecutionResult>,
    /// Why it did not succeed.
    pub error: Option<Trouble>,
}

impl Executions {
    /// Records that a run begins on this node; it ends within `limit`.
    ///
    /// # Errors
    /// The store's; then the run was not recorded, or the sweep ends it.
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
            is_delayed: false,
            stored: Bytes::new(),
        };
        record.begin(&self.node_name, unix_ms(now));
        // Registered before the record is written: a cancellation after that finds the run.
        let run = self.enter(space, id, record.fencing_token);
        run.note_start(&record);
        let absent = Some(Precondition::Absent);
        let key = execution_key(space, id);
        self.store.put(&key, record.write(), absent).await?;
        count(Status::Accepted);
        Ok(run)
    }

    /// Ends a synchronous run; `false` if it has already ended. Retries for `retry_for` while the store is unreachable.
    ///
    /// # Errors
    /// The store's.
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
