//! Jobs in groups. A job joins its group in the commit that accepts it, or when its delay is over, and leaves in the
//! commit that finishes it. The fencing token in its record decides which delivery may run.

use std::time::Duration;

use boxed_async::boxed_async;
use config::store::{Transaction, Write};
use protocol::execution::Status;
use protocol::{ExecutionId, Failure, Space};
use queue::Delivery;

use super::delayed::Timer;
use super::{Error, Executions, JobContext, Record, VersionedRecord, count, execution_key, timers};
use crate::groups::{self, GroupId, GroupedJobs, Member, MemberState, Position};

impl Executions {
    /// Stores a new execution as a member of its group, together with the transaction.
    pub(super) async fn store_grouped(
        &self,
        mut record: Record,
        mut transaction: Transaction,
        delivery: Delivery,
        position: Position,
    ) -> Result<(), Error> {
        let id = record.execution.id;
        let encoded = delivery.encode();
        self.check_parked_size(encoded.len())?;
        let member = member_of(&record, position, encoded.len());
        let parking = self.groups.park(&member, &encoded).await?;
        transaction.preconditions.extend(parking.preconditions);
        transaction.writes.extend(parking.writes);
        let wakeup = member.join(Some(id), record.fencing_token, &mut transaction.writes);
        record.execution.status = Status::Queued;
        record.member = Some(Box::new(member));
        let key = execution_key(&record.execution.space, id);
        transaction.writes.push(Write::Put(key, record.write()));
        let revision = self.commits.commit(transaction).await?;
        count(Status::Accepted);
        self.recent
            .insert(VersionedRecord { record, revision })
            .await;
        self.groups.wake(wakeup);
        Ok(())
    }

    /// Adds a delayed execution that is due to its group; false if it is no longer parked.
    pub(super) async fn join_group(
        &self,
        timer: &Timer,
        position: Position,
    ) -> Result<bool, Error> {
        let id = timer.id;
        let mut wakeup = None;
        let changed = self.change(&timer.space, id, Duration::ZERO, |record| {
            let bytes = record.parked_bytes.filter(|_| record.is_unstarted())?;
            let member = Member {
                delayed: Some(id),
                ..member_of(record, position, bytes)
            };
            let mut writes = Vec::new();
            record.fencing_token += 1;
            wakeup = Some(member.join(Some(id), record.fencing_token, &mut writes));
            (record.parked_bytes, record.member) = (None, Some(Box::new(member)));
            Some(writes)
        });
        let has_joined = matches!(changed.await?, Some((_, true)));
        if let Some(wakeup) = wakeup {
            self.groups.wake(wakeup);
        }
        Ok(has_joined)
    }
}

#[boxed_async]
impl GroupedJobs for JobContext {
    fn with_fencing_token(
        &self,
        parked: Delivery,
        id: ExecutionId,
        fencing_token: u32,
    ) -> Option<Delivery> {
        timers::with_fencing_token(parked, id, fencing_token)
    }

    async fn give_up(
        &self,
        space: &Space,
        id: ExecutionId,
        fencing_token: u32,
        failure: &Failure,
    ) -> Result<(), groups::Error> {
        let given_up = self
            .executions()
            .give_up(space, id, fencing_token, failure, true);
        given_up.await.map(drop).map_err(group_error)
    }

    async fn examine(
        &self,
        space: &Space,
        id: ExecutionId,
        idle_since_ms: u64,
    ) -> Result<MemberState, groups::Error> {
        let changed = self
            .executions()
            .change(space, id, Duration::ZERO, |record| {
                let last = record.execution.attempts.last();
                let is_idle = last.is_none_or(|last| last.started_at_ms < idle_since_ms);
                (is_idle && !record.execution.status.is_end()).then(|| {
                    record.fencing_token += 1;
                    Vec::new()
                })
            });
        Ok(match changed.await.map_err(group_error)? {
            // The job may have become a workflow.
            None => examine_workflow(self, space, id).await?,
            Some((record, true)) => MemberState::Lost(record.fencing_token),
            Some((record, false)) if record.execution.status.is_end() => MemberState::Gone,
            Some(_) => MemberState::Active,
        })
    }
}

/// Checks whether a workflow still runs. Workflows recover through their own timers, but one that was deleted with its
/// space never ran the hook that leaves its group.
async fn examine_workflow(
    jobs: &JobContext,
    space: &Space,
    id: ExecutionId,
) -> Result<MemberState, Failure> {
    let Ok(service) = jobs.workflows() else {
        return Ok(MemberState::Gone);
    };
    match service.head(space, id).await {
        Ok(head) if head.status == workflows::Status::Running => Ok(MemberState::Active),
        Ok(_) | Err(workflows::Error::NotFound(_)) => Ok(MemberState::Gone),
        Err(error) => Err(error.into()),
    }
}

fn group_error(error: Error) -> groups::Error {
    match error {
        Error::Store(error) => error.into(),
        error => Failure::from(&error).into(),
    }
}

fn member_of(record: &Record, position: Position, bytes: usize) -> Member {
    let execution = &record.execution;
    let name = execution.group.as_deref().unwrap_or_default();
    Member {
        group: GroupId::new(&execution.space, &execution.function_id, name),
        name: position.name(0, execution.id),
        bytes,
        delayed: None,
    }
}
