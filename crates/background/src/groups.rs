//! Runs a function's jobs, events and workflows in order per group, or with limited concurrency. See ADR 0080.
//!
//! A member stays in the store with its parked delivery until it finishes. A group's keys are under
//! `groups/<space>/<function>/<hash>/`. The first key, `!`, lists the members that were released to a queue, and all
//! members follow in order. Joining and leaving write only the member's own keys, so they never conflict. Both also
//! store a timer, which ensures that some node advances the group.

use std::fmt;
use std::sync::Arc;

use boxed_async::boxed_async;
use bytes::Bytes;
use protocol::execution::Trouble;
use protocol::{
    Component, Effect, ErrorCode, ExecutionId, Failure, Function, FunctionId, Record, Space,
};
use queue::{Delivery, DeliveryId};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use store::retry::ContentionError;
use store::{
    Entry, Error as StoreError, GroupCommit, GroupRead, Precondition, Revision, Store, Transaction,
    Write,
};
use support::clock::now_ms;

use crate::damaged;
use crate::node::Node;
use crate::parked::{DELAYED_AREA, Parked, ParkedUsage, Reservation, Share, charge};
use crate::quota_queue::QuotaQueue;

mod admission;
mod advance;
mod check;
mod count;
mod events;
mod failing;
mod holds;
mod members;
mod placeholder;
mod rejoin;
mod sequence;
mod serial;
#[cfg(test)]
mod tests;
mod timers;
mod view;
mod wakeups;

pub(crate) use admission::{EventMember, GroupAdmission, requeue};
pub(crate) use check::MemberState;
pub(crate) use events::take_grouped;
use failing::FailingFunctions;
pub(crate) use members::{Selection, StoredMember, waiting_since_ms};
pub(crate) use rejoin::{Place, PreparedMember, postponed, postponement};
pub(crate) use sequence::Position;
use sequence::Sequence;
pub(crate) use serial::SerialGroups;
use timers::Timer;
pub(crate) use wakeups::Wakeup;
use wakeups::Wakeups;

const PREFIX: &str = "groups/";

/// The area of the parked deliveries.
const AREA: &str = "grouped";

/// How long storing the parts of a large delivery may take. After that, they are removed as abandoned.
const UPLOAD_TIMEOUT_MS: u64 = 60_000;

/// Stores the members of groups, and tracks which groups the [`GroupDispatcher`] must advance.
#[derive(Debug)]
pub(crate) struct Groups {
    store: Arc<dyn Store>,
    commits: GroupCommit,
    reads: GroupRead,
    usage: ParkedUsage,
    bytes_max: u64,
    sequence: Sequence,
    wakeups: Wakeups,
    holds: holds::Holds,
    states: view::GroupStates,
    first_checks: check::FirstChecks,
    pub(crate) failing: FailingFunctions,
    adoptions: rejoin::RecentAdoptions,
}

/// Queues the members of groups when it is their turn, and replaces lost deliveries.
#[derive(Debug)]
pub(crate) struct GroupDispatcher {
    groups: Arc<Groups>,
    node: Arc<dyn Node>,
    queue: QuotaQueue,
    jobs: Box<dyn GroupedJobs>,
}

/// Operations on the members that are jobs or workflows, whose state is stored outside their group.
#[boxed_async]
pub(crate) trait GroupedJobs: Send + Sync + fmt::Debug {
    /// Prepares a job's parked delivery for the queue. Returns `None` if the delivery is damaged.
    fn with_fencing_token(
        &self,
        parked: Delivery,
        id: ExecutionId,
        fencing_token: u32,
    ) -> Option<Delivery>;

    /// Fails a job that can never be queued.
    async fn give_up(
        &self,
        space: &Space,
        id: ExecutionId,
        fencing_token: u32,
        failure: &Failure,
    ) -> Result<(), Error>;

    /// Checks a job or workflow. A job that has started no attempt since `idle_since_ms` is given a new fencing token.
    async fn examine(
        &self,
        space: &Space,
        id: ExecutionId,
        idle_since_ms: u64,
    ) -> Result<MemberState, Error>;
}

/// Why a group could not be read or changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Contended(#[from] ContentionError),
    #[error(transparent)]
    Failed(#[from] Failure),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// One group of one function.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GroupId {
    space: Space,
    function_id: FunctionId,
    /// Hash of the group name, which is arbitrary client input.
    hash: String,
}

/// A job's or event's membership in a group.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Member {
    pub(crate) group: GroupId,
    /// Unique, and sorts by the order of acceptance.
    pub(crate) name: String,
    /// The size of its parked delivery.
    pub(crate) bytes: usize,
    /// The job, if it was delayed. Its delivery stays where it was parked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) delayed: Option<ExecutionId>,
}

/// The stored record of a member.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MemberRecord {
    member: Member,
    /// The token of a job's first delivery, or of an event's current one. Deliveries with an older token are skipped.
    #[serde(rename = "claim")]
    fencing_token: u32,
    /// The job, or the workflow that an event has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    execution: Option<ExecutionId>,
    /// When the last attempt of an event's current delivery started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    started_at_ms: Option<u64>,
    /// How many earlier deliveries of an event were lost after they had started. Each has used an attempt at least.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lost_attempts: Option<u32>,
    /// Why the latest attempt of an event failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<Box<Trouble>>,
    /// When the backoff after that attempt ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next_attempt_at_ms: Option<u64>,
}

impl Groups {
    pub(crate) fn new(store: Arc<dyn Store>, commits: GroupCommit, bytes_max: u64) -> Self {
        Self {
            usage: ParkedUsage::new(Arc::clone(&store), AREA),
            reads: GroupRead::new(Arc::clone(&store)),
            failing: FailingFunctions::new(Arc::clone(&store), commits.clone()),
            store,
            commits,
            bytes_max,
            sequence: Sequence::default(),
            wakeups: Wakeups::default(),
            holds: holds::Holds::default(),
            states: view::GroupStates::default(),
            first_checks: check::FirstChecks::default(),
            adoptions: rejoin::RecentAdoptions::default(),
        }
    }

    /// A position after those of all members that any node has stored so far.
    pub(crate) async fn next_position(&self) -> Result<Position, Error> {
        self.sequence.next(&*self.store).await
    }

    /// Like [`limit`], for work that another node may have accepted. The local registry may lag, so the absence of a
    /// limit is confirmed in the store.
    pub(crate) async fn confirmed_limit(
        &self,
        node: &dyn Node,
        space: &Space,
        function_id: &FunctionId,
    ) -> Result<Option<u32>, StoreError> {
        if let Some(limit) = limit(node, space, function_id) {
            return Ok(Some(limit));
        }
        let Some(entry) = self.read_function(space, function_id).await? else {
            return Ok(None);
        };
        let function = entry.decode::<Function>();
        Ok(function.map_or(Some(1), |function| function.concurrent_per_group()))
    }

    /// Like [`concurrency`], but `None` only if the store confirms that the function was deleted.
    async fn confirmed_concurrency(
        &self,
        node: &dyn Node,
        group: &GroupId,
    ) -> Result<Option<u32>, StoreError> {
        if let Some(concurrency) = concurrency(node, group) {
            return Ok(Some(concurrency));
        }
        let entry = self.read_function(&group.space, &group.function_id).await?;
        let function = entry.map(|entry| entry.decode::<Function>());
        Ok(function.map(|function| function.as_ref().map_or(1, concurrency_of)))
    }

    async fn read_function(
        &self,
        space: &Space,
        function_id: &FunctionId,
    ) -> Result<Option<store::Entry>, StoreError> {
        let key = Function::key_of(space.as_str(), function_id.as_str());
        self.store.get(&key).await
    }

    /// Reserves storage for a new member's delivery, and returns the transaction that parks it.
    pub(crate) async fn park(
        &self,
        member: &Member,
        encoded: &Bytes,
    ) -> Result<Transaction, Error> {
        self.reserve(&member.group, charge(member.bytes)).await?;
        self.upload(member, encoded).await
    }

    /// Reserves storage for the function of a group.
    async fn reserve(&self, group: &GroupId, bytes: u64) -> Result<(), Error> {
        let owner = match self.usage.reserve(self.reservation(group, bytes)).await? {
            None => return Ok(()),
            Some(Share::Space) => format!("space {}", group.space),
            Some(Share::Function) => format!("function {}", group.function_id),
        };
        let why = format!(
            "{owner} has used its share of the {} bytes for work in groups (executions.grouped_bytes_max)",
            self.bytes_max
        );
        let code = ErrorCode::Overloaded;
        Err(Failure::new(code, Component::Store, Effect::Refused, why).into())
    }

    fn reservation<'a>(&self, group: &'a GroupId, bytes: u64) -> Reservation<'a> {
        Reservation {
            space: &group.space,
            function_id: Some(&group.function_id),
            bytes,
            bytes_max: self.bytes_max,
        }
    }

    /// Returns the transaction that parks a delivery. All but the last part of a large one are written immediately.
    async fn upload(&self, member: &Member, encoded: &Bytes) -> Result<Transaction, Error> {
        let parked = member.parked();
        let mut parts = parked.writes(encoded);
        let mut transaction = Transaction::default();
        transaction.writes.extend(parts.pop());
        if parts.is_empty() {
            return Ok(transaction);
        }
        let keys = parts.iter().map(|part| part.key().to_owned()).collect();
        let guard = timers::key(now_ms() + UPLOAD_TIMEOUT_MS, &member.name);
        let removal = Timer::Remove(keys).encode();
        self.store.put(&guard, removal, None).await?;
        transaction.preconditions = vec![(guard.clone(), Precondition::Present)];
        for part in parts {
            let upload = Transaction {
                preconditions: transaction.preconditions.clone(),
                writes: vec![part],
            };
            self.store.commit(upload).await?;
        }
        transaction.writes.push(Write::Delete(guard));
        Ok(transaction)
    }

    /// Usage of `executions.grouped_bytes_max`.
    pub(crate) async fn used_percent(&self) -> Result<u64, StoreError> {
        Ok(self.usage.total().await? * 100 / self.bytes_max)
    }

    /// Makes this node advance a group, once the timer of the wakeup is stored.
    pub(crate) fn wake(&self, wakeup: Wakeup) {
        self.wakeups.push(wakeup.group, Some(wakeup.timer));
    }

    /// Removes the member with this key, unless it has left before.
    pub(crate) async fn leave(&self, key: &str) -> Result<(), StoreError> {
        let Some((record, _)) = self.read(key).await? else {
            return Ok(());
        };
        let mut transaction = Transaction::default();
        let wakeup = record.member.leave(&mut transaction.writes);
        self.commits.commit(transaction).await?;
        self.wake(wakeup);
        Ok(())
    }

    /// Reads a member. A damaged one is set aside, and has then left its group.
    async fn read(&self, key: &str) -> Result<Option<(MemberRecord, Revision)>, StoreError> {
        let Some(entry) = self.reads.get(key).await? else {
            return Ok(None);
        };
        let Ok(record) = entry.decode() else {
            self.set_aside(entry).await?;
            return Ok(None);
        };
        Ok(Some((record, entry.revision)))
    }

    /// Moves an unchanged member out of its group, which continues without it. Its parked delivery is kept.
    async fn set_aside(&self, member: Entry) -> Result<(), StoreError> {
        let group = GroupId::of_member_key(&member.key);
        let mut transaction = Transaction {
            preconditions: vec![(member.key.clone(), Precondition::At(member.revision))],
            writes: damaged::set_aside(member).into(),
        };
        let wakeup = group.map(|group| Wakeup::store(&group, &mut transaction.writes));
        self.commits.commit(transaction).await?;
        if let Some(wakeup) = wakeup {
            self.wake(wakeup);
        }
        Ok(())
    }

    /// Replaces the record of a member, if the store has it at this revision.
    async fn replace(
        &self,
        record: &MemberRecord,
        revision: Revision,
    ) -> Result<Revision, StoreError> {
        let transaction = Transaction {
            preconditions: vec![(record.member.key(), Precondition::At(revision))],
            writes: vec![record.put()],
        };
        self.commits.commit(transaction).await
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Failed(failure) => failure,
            Error::Contended(_) | Error::Store(StoreError::Precondition { .. }) => {
                let code = ErrorCode::Overloaded;
                Self::new(code, Component::Store, Effect::Refused, error.to_string())
            }
            Error::Store(error) => Self::from(&error),
        }
    }
}

impl GroupDispatcher {
    pub(crate) fn new(
        groups: Arc<Groups>,
        node: Arc<dyn Node>,
        queue: QuotaQueue,
        jobs: Box<dyn GroupedJobs>,
    ) -> Self {
        Self {
            groups,
            node,
            queue,
            jobs,
        }
    }
}

impl GroupId {
    pub(crate) fn new(space: &Space, function_id: &FunctionId, name: &str) -> Self {
        Self {
            space: space.clone(),
            function_id: function_id.clone(),
            hash: Self::hash_of(name),
        }
    }

    fn hash_of(name: &str) -> String {
        hex::encode(&Sha256::digest(name)[..16])
    }

    /// The group of the member with this key.
    pub(crate) fn of_member_key(key: &str) -> Option<Self> {
        let mut segments = key.strip_prefix(PREFIX)?.split('/');
        Some(Self {
            space: segments.next()?.parse().ok()?,
            function_id: segments.next()?.parse().ok()?,
            hash: segments.next()?.to_owned(),
        })
    }

    fn prefix(&self) -> String {
        let function = function_prefix(&self.space, &self.function_id);
        format!("{function}{}/", self.hash)
    }

    fn key(&self, name: &str) -> String {
        self.prefix() + name
    }
}

impl Member {
    /// The store key of the member's record.
    pub(crate) fn key(&self) -> String {
        self.group.key(&self.name)
    }

    /// Appends the writes that add this member to its group. `job` is `None` for an event.
    pub(crate) fn join(
        &self,
        job: Option<ExecutionId>,
        fencing_token: u32,
        writes: &mut Vec<Write>,
    ) -> Wakeup {
        let record = MemberRecord {
            member: self.clone(),
            fencing_token,
            execution: job,
            started_at_ms: None,
            lost_attempts: None,
            error: None,
            next_attempt_at_ms: None,
        };
        writes.push(record.put());
        Wakeup::store(&self.group, writes)
    }

    /// Appends the idempotent writes that remove this member and its parked delivery.
    pub(crate) fn leave(&self, writes: &mut Vec<Write>) -> Wakeup {
        writes.push(Write::Delete(self.key()));
        writes.extend(self.parked().deletions());
        Wakeup::store(&self.group, writes)
    }

    /// The ID of an event's parked delivery, with which its name ends.
    fn parked_id(&self) -> Option<DeliveryId> {
        self.name.split_once('-')?.1.parse().ok()
    }

    fn parked(&self) -> Parked {
        let function = (&self.group.space, &self.group.function_id);
        match self.delayed {
            Some(id) => Parked::new(DELAYED_AREA, function, id, self.bytes),
            None => Parked::new(AREA, function, &self.name, self.bytes),
        }
    }
}

impl MemberRecord {
    fn put(&self) -> Write {
        Write::Put(self.member.key(), to_json(self))
    }
}

/// Returns a function's `delivery.concurrentPerGroup`. The current record's value applies to all versions.
pub(crate) fn limit(node: &dyn Node, space: &Space, function_id: &FunctionId) -> Option<u32> {
    let registry = node.registry();
    let registered = registry.function(space, function_id)?;
    registered.function.concurrent_per_group()
}

/// How many members of a group may run at once, or `None` if this node does not know the function.
fn concurrency(node: &dyn Node, group: &GroupId) -> Option<u32> {
    let registry = node.registry();
    let registered = registry.function(&group.space, &group.function_id)?;
    Some(concurrency_of(&registered.function))
}

fn concurrency_of(function: &Function) -> u32 {
    function.concurrent_per_group().unwrap_or(1)
}

/// The prefix of all groups of a function.
fn function_prefix(space: &Space, function_id: &FunctionId) -> String {
    format!("{PREFIX}{space}/{function_id}/")
}

fn to_json(record: &impl Serialize) -> Bytes {
    let json = serde_json::to_vec(record).expect("a record can be serialized");
    json.into_boxed_slice().into()
}
