//! Holds a workflow until it has its turn in a group. The caller manages the group.

use protocol::{ExecutionId, Space};
use store::Transaction;

use super::Workflows;
use super::storage::Read;
use crate::{Error, Status};

/// A workflow's new place in a group.
#[derive(Debug, Clone)]
pub struct Membership {
    /// The key of the member.
    pub key: String,
    /// The writes that add the member. They are committed together with the hold.
    pub transaction: Transaction,
}

impl Workflows {
    /// Holds a workflow that has neither run nor joined a group. Returns `false` for any other workflow.
    ///
    /// # Errors
    /// [`Error::NotFound`], or a store error.
    pub async fn hold_unstarted(
        &self,
        space: &Space,
        id: ExecutionId,
        membership: Membership,
    ) -> Result<bool, Error> {
        let Membership { key, transaction } = membership;
        let held = self.change_with((space, id), Read::First, transaction, |state, now_ms| {
            let is_held = state.head.is_unstarted_outside_group();
            if is_held {
                state.head.hold(&key, now_ms);
            }
            Ok(is_held)
        });
        held.await
    }

    /// Lets a held workflow continue. Returns `false` if it does not need the member with this key, because it has
    /// finished or has another one. Repeating the call has no further effect.
    ///
    /// # Errors
    /// [`Error::NotFound`], or a store error.
    pub async fn lift_hold(
        &self,
        space: &Space,
        id: ExecutionId,
        member_key: &str,
    ) -> Result<bool, Error> {
        let lifted = self.change((space, id), Read::First, |state, now_ms| {
            let head = &mut state.head;
            if head.notify().member.as_deref() != Some(member_key) {
                return Ok(false);
            }
            head.lift_hold(now_ms);
            Ok(head.status == Status::Running || head.is_moving())
        });
        lifted.await
    }
}
