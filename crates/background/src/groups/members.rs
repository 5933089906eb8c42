//! Lists the members of groups, and removes events from them.

use protocol::execution::Trouble;
use protocol::time::unix_ms;
use protocol::{ExecutionId, FunctionId, Space};
use queue::{Delivery, DeliveryId};
use serde::{Deserialize, Serialize};
use store::{
    Entry, Error as StoreError, Precondition, Revision, Transaction, Write, unless_conflict,
};

use super::view::HEAD;
use super::{GroupId, Groups, MemberRecord, PREFIX};

/// Some groups of a space.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Selection {
    pub(super) space: Space,
    pub(super) function_id: Option<FunctionId>,
    /// Hash of the group name.
    pub(super) hash: Option<String>,
}

/// A member as it was read from the store.
#[derive(Debug)]
pub(crate) struct StoredMember {
    record: MemberRecord,
    revision: Revision,
}

/// The selected members among consecutive keys.
#[derive(Debug)]
pub(crate) struct MemberPage {
    pub(crate) members: Vec<StoredMember>,
    /// The cursor for the next page, unless this is the last one.
    pub(crate) next: Option<String>,
}

impl Selection {
    pub(crate) fn new(space: &Space, function_id: Option<&FunctionId>, name: Option<&str>) -> Self {
        Self {
            space: space.clone(),
            function_id: function_id.cloned(),
            hash: name.map(GroupId::hash_of),
        }
    }

    /// Whether a cursor can come from a page of this selection.
    pub(crate) fn accepts_cursor(&self, cursor: &str) -> bool {
        cursor.split(':').count() == 3 && key_of(&self.space, cursor).starts_with(&self.prefix())
    }

    pub(super) fn contains(&self, group: &GroupId) -> bool {
        let function_id = self.function_id.as_ref();
        self.space == group.space
            && function_id.is_none_or(|id| *id == group.function_id)
            && self.hash.as_ref().is_none_or(|hash| *hash == group.hash)
    }

    /// The longest prefix that the keys of all selected groups share.
    pub(super) fn prefix(&self) -> String {
        let space = &self.space;
        match (&self.function_id, &self.hash) {
            (Some(id), Some(hash)) => format!("{PREFIX}{space}/{id}/{hash}/"),
            (Some(id), None) => format!("{PREFIX}{space}/{id}/"),
            (None, _) => format!("{PREFIX}{space}/"),
        }
    }
}

impl StoredMember {
    /// Returns `None` for an entry that is a group's head, or damaged.
    pub(crate) fn parse(entry: &Entry) -> Option<Self> {
        if entry.key.ends_with(HEAD) {
            return None;
        }
        Some(Self {
            record: entry.decode().ok()?,
            revision: entry.revision,
        })
    }

    /// Identifies the member within its space, and is also the cursor for the members after it.
    pub(crate) fn id(&self) -> String {
        id_of(&self.record.member.key())
    }

    /// The store key of the member's record.
    pub(crate) fn key(&self) -> String {
        self.record.member.key()
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// The name, which sorts by the order of joining across all groups.
    pub(crate) fn name(&self) -> &str {
        &self.record.member.name
    }

    pub(crate) fn space(&self) -> &Space {
        &self.record.member.group.space
    }

    pub(crate) fn function_id(&self) -> &FunctionId {
        &self.record.member.group.function_id
    }

    /// The job or workflow; `None` for an event that has not started a workflow.
    pub(crate) fn execution(&self) -> Option<ExecutionId> {
        self.record.execution
    }

    /// When the last attempt of an event started.
    pub(crate) fn started_at_ms(&self) -> Option<u64> {
        self.record.started_at_ms
    }

    /// Why the latest attempt of an event failed.
    pub(crate) fn error(&self) -> Option<&Trouble> {
        self.record.error.as_deref()
    }

    /// When the backoff of an event ends.
    pub(crate) fn next_attempt_at_ms(&self) -> Option<u64> {
        self.record.next_attempt_at_ms
    }

    /// The size of the parked delivery.
    pub(crate) fn bytes(&self) -> usize {
        self.record.member.bytes
    }

    /// The ID that an event's delivery has in a queue, once it is released.
    pub(crate) fn delivery_id(&self) -> Option<DeliveryId> {
        let parked = self.record.member.parked_id()?;
        let token = self.record.fencing_token;
        Some(super::admission::delivery_id(parked, token))
    }
}

impl Groups {
    /// Reads `len` keys after a cursor that the selection accepts.
    pub(crate) async fn members(
        &self,
        selection: &Selection,
        after: Option<&str>,
        len: usize,
    ) -> Result<MemberPage, StoreError> {
        let prefix = selection.prefix();
        let after = after.map(|cursor| key_of(&selection.space, cursor));
        let entries = self.store.list_page(&prefix, after.as_deref(), len).await?;
        let last = entries.last().filter(|_| entries.len() == len);
        let members = entries.iter().filter_map(StoredMember::parse);
        let members = members.filter(|member| selection.contains(&member.record.member.group));
        Ok(MemberPage {
            members: members.collect(),
            next: last.map(|entry| id_of(&entry.key)),
        })
    }

    /// Finds a member by its [ID](StoredMember::id).
    pub(crate) async fn member(
        &self,
        space: &Space,
        id: &str,
    ) -> Result<Option<StoredMember>, StoreError> {
        let entry = self.store.get(&key_of(space, id)).await?;
        Ok(entry.as_ref().and_then(StoredMember::parse))
    }

    /// Whether the member with this store key is still in its group.
    pub(crate) async fn has_member(&self, key: &str) -> Result<bool, StoreError> {
        Ok(self.reads.get(key).await?.is_some())
    }

    /// Reads a member's parked delivery, unless the member has left.
    pub(crate) async fn delivery_of(
        &self,
        member: &StoredMember,
    ) -> Result<Option<Delivery>, StoreError> {
        let parked = member.record.member.parked();
        parked.load_shared(&*self.store, &self.reads).await
    }

    /// Removes an event from its group, together with these writes. Returns `false` if it has changed since it was read.
    pub(crate) async fn remove_event(
        &self,
        member: &StoredMember,
        mut writes: Vec<Write>,
    ) -> Result<bool, StoreError> {
        let unchanged = Precondition::At(member.revision);
        let member = &member.record.member;
        let wakeup = member.leave(&mut writes);
        let transaction = Transaction {
            preconditions: vec![(member.key(), unchanged)],
            writes,
        };
        let is_removed = unless_conflict(self.commits.commit(transaction).await)?.is_some();
        if is_removed {
            self.wake(wakeup);
        }
        Ok(is_removed)
    }
}

/// When a parked delivery began to wait. A requested delay does not count.
pub(crate) fn waiting_since_ms(parked: &Delivery) -> u64 {
    unix_ms(parked.not_before.unwrap_or(parked.accepted_at))
}

/// Turns `groups/<space>/<function>/<hash>/<name>` into `<function>:<hash>:<name>`, which fits in one path segment.
fn id_of(key: &str) -> String {
    key.split('/').skip(2).collect::<Vec<_>>().join(":")
}

fn key_of(space: &Space, id: &str) -> String {
    format!("{PREFIX}{space}/{}", id.replace(':', "/"))
}
