//! Jobs in groups. A job joins its group in the commit that accepts it, or when its delay is over, and leaves in the
//! commit that finishes it. The fencing token in its record decides which delivery may run.

use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use protocol::execution::Status;
use protocol::{ExecutionId, Failure, Space};
use queue::Delivery;
use store::{Error as StoreError, Revision, Transaction, Write};

use super::{
    Error, Executions, JobContext, Record, Run, VersionedRecord, count, execution_key, timers,
};
use crate::groups::{
    self, GroupId, GroupedJobs, Member, MemberState, Position, SerialGroups, Wakeup,
};
use crate::quota_queue::QuotaQueue;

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
        let name = position.name(0, id);
        let joining = self.add_member(&mut record, &mut transaction, &delivery, name);
        let (member, wakeup) = joining.await?;
        // A delivery that is queued with this commit waits for this lock before it looks for the record.
        let slot = self.recent.slot(id);
        let mut recent = slot.lock().await;
        let joined = match self.serial_groups(&member) {
            Some(serial) => {
                let parked = (delivery, record.fencing_token);
                Box::pin(serial.try_join(&member, parked, &transaction, &wakeup)).await?
            }
            None => None,
        };
        let revision = match joined {
            Some(revision) => revision,
            None => self.commit_and_wake(transaction, wakeup).await?,
        };
        count(Status::Accepted);
        *recent = Some(VersionedRecord { record, revision });
        Ok(())
    }

    /// Adds the writes of a new execution's record, membership and parked delivery to a transaction.
    pub(super) async fn add_member(
        &self,
        record: &mut Record,
        transaction: &mut Transaction,
        delivery: &Delivery,
        name: String,
    ) -> Result<(Member, Wakeup), Error> {
        let id = record.execution.id;
        let encoded = delivery.encode();
        self.check_parked_size(encoded.len())?;
        let member = member_of(record, name, encoded.len());
        let parking = self.groups.park(&member, &encoded).await?;
        transaction.preconditions.extend(parking.preconditions);
        transaction.writes.extend(parking.writes);
        let wakeup = member.join(Some(id), record.fencing_token, &mut transaction.writes);
        record.execution.status = Status::Queued;
        record.member = Some(Box::new(member.clone()));
        let key = execution_key(&record.execution.space, id);
        transaction.writes.push(Write::Put(key, record.write()));
        Ok((member, wakeup))
    }

    /// Commits the transaction in which a job ends with this status and leaves its group.
    pub(super) async fn commit_leave(
        &self,
        member: &Member,
        status: Status,
        transaction: Transaction,
        wakeup: Wakeup,
    ) -> Result<Revision, StoreError> {
        // Other ends are rare, or concern waiting jobs, whose concurrent cancellations should share commits.
        if status == Status::Succeeded
            && let Some(serial) = self.serial_groups(member)
            && let Some(revision) = serial.try_leave(member, &transaction, &wakeup).await?
        {
            return Ok(revision);
        }
        self.commit_and_wake(transaction, wakeup).await
    }

    /// Reads what the successor of a running job needs, so that no read delays it later.
    pub(crate) async fn read_ahead(&self, run: &Run) {
        if let Some(member) = run.member()
            && let Some(serial) = self.serial_groups(member)
            && let Some(next) = Box::pin(serial.read_ahead(member)).await
            && self.recent.inspect(next, |_| ()).await.is_none()
        {
            // This caches the record. The successor repeats a failed read, and reports its error.
            let _ = Box::pin(self.change(&run.space, next, Duration::ZERO, |_| None)).await;
        }
    }

    /// Returns `None` unless the member's group runs one member at a time.
    fn serial_groups(&self, member: &Member) -> Option<SerialGroups<'_>> {
        let node = self.node.as_ref()?;
        let queue = self.queue.as_ref()?;
        member.is_serial(&**node).then(|| SerialGroups {
            groups: &self.groups,
            queue: QuotaQueue::new(Arc::clone(node), Arc::clone(queue)),
            with_fencing_token: timers::with_fencing_token,
        })
    }

    async fn commit_and_wake(
        &self,
        transaction: Transaction,
        wakeup: Wakeup,
    ) -> Result<Revision, StoreError> {
        let revision = self.commits.commit(transaction).await?;
        self.groups.wake(wakeup);
        Ok(revision)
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
                let is_idle = last.is_none_or(|last| last.started_at_ms < idle_since_ms)
                    || record.attempts_before_turn == Some(record.execution.attempts_made);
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
) -> Result<MemberState, groups::Error> {
    let Ok(service) = jobs.workflows() else {
        return Ok(MemberState::Gone);
    };
    match service.head(space, id).await {
        Ok(head) if head.status == workflows::Status::Running || head.is_moving() => {
            Ok(MemberState::Active)
        }
        Ok(_) | Err(workflows::Error::NotFound(_)) => Ok(MemberState::Gone),
        Err(workflows::Error::Store(error)) => Err(error.into()),
        Err(error) => Err(Failure::from(error).into()),
    }
}

fn group_error(error: Error) -> groups::Error {
    match error {
        Error::Store(error) => error.into(),
        error => Failure::from(&error).into(),
    }
}

pub(super) fn member_of(record: &Record, name: String, bytes: usize) -> Member {
    let execution = &record.execution;
    let group = execution.group.as_deref().unwrap_or_default();
    Member {
        group: GroupId::new(&execution.space, &execution.function_id, group),
        name,
        bytes,
        delayed: None,
    }
}
