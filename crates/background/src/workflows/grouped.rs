//! Makes an existing workflow wait for its group: after a resume, or if its function got a limit before it first ran.
//!
//! The workflow is held in the commit that adds its member. That member's delivery has no payload. When the group releases
//! it, it lifts the hold and hands the membership to the workflow.

use bytes::Bytes;
use protocol::workflow::Resume;
use protocol::{ExecutionId, Failure, Space};
use queue::{Delivery, DeliveryId, LeasedDelivery, Origin, Priority};
use store::Transaction;
use support::clock;
use workflows::{EndHook, Error, Head, Membership};

use crate::emit::Emitter;
use crate::groups::{self, GroupAdmission, GroupId, Place, PreparedMember, Wakeup, requeue};

/// MessagePack's nil. A group ticket must follow an encoded value.
const NO_EVENT: &[u8] = &[0xc0];

impl Emitter {
    /// Resumes a failed workflow, or moves a workflow to the live code. A failed workflow with a group joins it at the
    /// end, and continues when its turn comes.
    ///
    /// # Errors
    /// As [`workflows::Workflows::resume`], and if the storage for groups is full.
    pub async fn resume_workflow(
        &self,
        space: &Space,
        id: ExecutionId,
        options: Resume,
    ) -> Result<Head, Error> {
        let workflows = self.workflows()?;
        let head = workflows.head(space, id).await?;
        let (membership, wakeup) = Box::pin(self.prepare_rejoin(&head)).await?.unzip();
        let head = workflows.request_resume(space, id, options, membership);
        let head = Box::pin(head).await?;
        if let Some(wakeup) = wakeup {
            self.jobs().groups().wake(wakeup);
        }
        workflows.await_trial(head).await
    }

    /// Prepares the membership that a workflow needs to be resumed, if any.
    async fn prepare_rejoin(&self, head: &Head) -> Result<Option<(Membership, Wakeup)>, Failure> {
        let Some(group) = group_of(head).filter(|_| head.status.is_failure() && !head.is_moving())
        else {
            return Ok(None);
        };
        let groups = self.jobs().groups();
        let limit = groups.confirmed_limit(self.node(), &head.space, &head.function_id);
        if !self.jobs().queue().is_durable()
            && limit.await.map_err(|error| requeue(&error))?.is_none()
        {
            return Ok(None);
        }
        // The new member replaces this one in the head, after which nothing would remove it.
        if let Some(member) = head.notify().member {
            self.leave_group(&member).await?;
        }
        Ok(Some(prepare(self, &group, head, Place::End).await?))
    }
}

/// Adds a workflow that has not run yet to its group, if its function has a limit by now. Returns `true` if it did.
pub(super) async fn adopt(
    emitter: &Emitter,
    delivery: &Delivery,
    id: ExecutionId,
) -> Result<bool, Failure> {
    let space = &delivery.space;
    if groups::limit(emitter.node(), space, &delivery.function_id).is_none() {
        return Ok(false);
    }
    let workflows = emitter.workflows()?;
    let head = match workflows.head(space, id).await {
        Err(Error::NotFound(_)) => return Ok(false),
        found => found.map_err(requeue)?,
    };
    let Some(group) = group_of(&head).filter(|_| head.is_unstarted_outside_group()) else {
        return Ok(false);
    };
    let place = match head.to_execution().not_before_ms {
        Some(_) => Place::End,
        None => Place::AcceptedAt(id.created_at()),
    };
    let prepared = prepare(emitter, &group, &head, place).await;
    let (membership, wakeup) = prepared.map_err(|error| requeue(error.postpone_if_full()))?;
    let is_held = workflows.hold_unstarted(space, id, membership).await;
    let is_held = is_held.map_err(requeue)?;
    let groups = emitter.jobs().groups();
    if is_held {
        // The member may be ahead of those that other nodes have cached.
        let rewriting = groups.commit_with_head(&group, Transaction::default(), None);
        rewriting.await.map_err(requeue)?;
    }
    groups.wake(wakeup);
    Ok(is_held)
}

/// Lets a held workflow continue, now that its group has released it. The member leaves if the workflow has finished.
pub(super) async fn take_turn(
    emitter: &Emitter,
    leased: &LeasedDelivery,
    id: ExecutionId,
) -> Result<(), Failure> {
    let delivery = &leased.delivery;
    let GroupAdmission::Admitted(member) = emitter.jobs().groups().admit(leased).await? else {
        return Ok(());
    };
    if let Some(limit) = groups::limit(emitter.node(), &delivery.space, &delivery.function_id)
        && member.defer(leased, limit).await?
    {
        return Ok(());
    }
    let key = member.key();
    match emitter
        .workflows()?
        .lift_hold(&delivery.space, id, &key)
        .await
    {
        Ok(true) => member.hand_over(id).await,
        Ok(false) | Err(Error::NotFound(_)) => emitter.leave_group(&key).await,
        Err(error) => Err(requeue(error)),
    }
}

async fn prepare(
    emitter: &Emitter,
    group: &GroupId,
    head: &Head,
    place: Place,
) -> Result<(Membership, Wakeup), groups::Error> {
    // Members of the same millisecond sort by this ID. The random end keeps each membership's deliveries distinct.
    let id = head.id.as_u128() ^ (u128::from(rand::random::<u32>()) << 16);
    let delivery = Delivery {
        id: DeliveryId::from_bytes(id.to_be_bytes()),
        event: Bytes::from_static(NO_EVENT),
        space: head.space.clone(),
        function_id: head.function_id.clone(),
        alias: None,
        origin: Origin::Workflow(head.id),
        ordinal: 0,
        accepted_at: clock::now(),
        not_before: None,
        priority: Priority::Normal,
        group_ticket: None,
        may_overflow: false,
        is_redriven: false,
    };
    let groups = emitter.jobs().groups();
    let PreparedMember {
        key,
        transaction,
        wakeup,
    } = groups.prepare_member(group, &delivery, place, 0).await?;
    Ok((Membership { key, transaction }, wakeup))
}

/// The group of a workflow. Its last membership also identifies a group whose `partitionkey` is not a valid name.
fn group_of(head: &Head) -> Option<GroupId> {
    let notify = head.notify();
    match (notify.member, notify.group) {
        (Some(key), _) => GroupId::of_member_key(&key),
        (None, Some(name)) => Some(GroupId::new(&head.space, &head.function_id, &name)),
        (None, None) => None,
    }
}
