//! The interface that every queue of deliveries implements, and its types.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use boxed_async::boxed_async;
use bytes::Bytes;
use config::Revision;
use config::store::Transaction;
use protocol::{
    AliasName, Component, Effect, ErrorCode, ExecutionId, Failure, FunctionId, Space,
    SubscriptionId,
};
use tokio::time::Instant;

mod backlog;
mod clock;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
mod counters;
pub mod embedded;
pub mod etcd;
mod failure_detector;
mod fair_queue;
mod group_ticket;
#[cfg(feature = "jetstream")]
pub mod jetstream;
mod lane;
mod lease_table;
pub mod limits;
pub mod memory;
mod record;
mod retention;
pub mod transfer;

pub use backlog::Backlog;
pub use counters::{Audit, Change, Counters, DeliveryCounters};
pub use embedded::EmbeddedQueue;
pub use etcd::EtcdQueue;
pub use failure_detector::FailureDetector;
pub use group_ticket::GroupTicket;
#[cfg(feature = "jetstream")]
pub use jetstream::JetStreamQueue;
pub use limits::Limits;
pub use memory::MemoryQueue;
pub(crate) use retention::overflow_reason;

/// The id of a delivery, unique across all queues and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeliveryId(uuid::Uuid);

/// A text is not the id of a delivery.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a delivery id must be a UUID, got \"{0}\"")]
pub struct InvalidDeliveryId(String);

/// One event on its way to one subscriber, or one invocation on its way to its function.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// Its id.
    pub id: DeliveryId,
    /// The event or invocation, encoded by the caller of [`Queue::enqueue`]. All deliveries of an event share these bytes.
    pub event: Bytes,
    /// The function's space.
    pub space: Space,
    /// The function to call.
    pub function_id: FunctionId,
    /// The alias that selects the function's version. An execution has its qualifier in `event` instead.
    pub alias: Option<AliasName>,
    /// What it belongs to.
    pub origin: Origin,
    /// Its index among the deliveries of its event, from 0.
    pub ordinal: u32,
    /// When the event was accepted.
    pub accepted_at: SystemTime,
    /// The earliest moment at which it may be leased; `None` for at once.
    pub not_before: Option<SystemTime>,
    pub priority: Priority,
    /// Set for an event that was released from a group. A job's execution record names its group instead.
    pub group_ticket: Option<Box<GroupTicket>>,
    /// Whether it becomes a dead letter, instead of its event being refused, when its function is failing and has no room. This
    /// matters only to [`Queue::enqueue`], and is not stored.
    pub may_overflow: bool,
    /// Whether [`Queue::redrive`] has requeued this delivery. Earlier versions do not store the flag, and drop it when they
    /// rewrite a record.
    pub is_redriven: bool,
}

impl Delivery {
    /// Whether it continues a running workflow.
    fn is_of_workflow(&self) -> bool {
        matches!(self.origin, Origin::Workflow(_))
    }

    /// Its [`LeasedDelivery::age`] after this many microseconds in a queue.
    fn age_after(&self, queued_us: u64) -> Duration {
        let due = self
            .not_before
            .filter(|_| matches!(self.origin, Origin::Execution(_)));
        let overdue = due.and_then(|due| self.accepted_at.duration_since(due).ok());
        Duration::from_micros(queued_us) + overdue.unwrap_or_default()
    }
}

/// The priority of an event or invocation among the deliveries of its function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    Normal,
    /// An earlier member of the same group is queued or running. These deliveries wait in a separate lane, so that a large
    /// group does not delay the first member of another group.
    FurtherInGroup,
}

/// What a delivery belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// It carries an event for this subscription.
    Subscription(SubscriptionId),
    /// It carries an asynchronous invocation, whose status this execution records.
    Execution(ExecutionId),
    /// It tells a destination that a delivery or an execution ended; this is the id of what ended.
    End(DeliveryId),
    /// It says that this workflow has work that is due, and carries nothing.
    Workflow(ExecutionId),
}

/// The right to make a delivery. It ends with [`Queue::settle`], or is lost when it is not extended in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Lease {
    /// The delivery.
    pub id: DeliveryId,
    /// Grows with each lease of a delivery, so that a lost lease cannot settle it.
    pub epoch: u64,
}

/// A delivery with its lease.
#[derive(Debug, Clone)]
pub struct LeasedDelivery {
    /// The lease.
    pub lease: Lease,
    /// The delivery.
    pub delivery: Arc<Delivery>,
    /// The attempts that it has used since it was accepted or redriven.
    pub attempts: u32,
    /// The time since it was accepted or redriven, by the queue's clock. That of an execution that was queued late counts from
    /// [`Delivery::not_before`].
    pub age: Duration,
    /// How it is to be handled.
    pub handling: Handling,
}

/// What the queue knows about a leased delivery besides its attempts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Handling {
    /// It is among the first in line for its function, so it may wait for a limit. Others are settled with [`Outcome::Wait`].
    pub may_wait: bool,
    /// It comes from a node that died, which it may have caused, so the start of each attempt must be stored.
    pub is_suspect: bool,
    /// It was accepted only to become a dead letter: see [`Delivery::may_overflow`].
    pub is_overflow: bool,
}

/// How a lease ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The function accepted the event.
    Delivered,
    /// There was nothing left to do, as its execution had ended.
    Void,
    /// It failed for good, and the caller has recorded that elsewhere.
    Failed,
    /// It waits for another attempt.
    Retry {
        /// The pause before it may be leased again.
        after: Duration,
        /// Whether this lease counts as an attempt in [`LeasedDelivery::attempts`].
        counts: bool,
    },
    /// Its function cannot take it now. It keeps its place in line and its attempts, and the function's other deliveries wait behind it.
    Wait {
        /// The least pause before the function gets its next delivery, unless one that runs ends before.
        at_least: Duration,
        /// Why.
        cause: WaitCause,
    },
    /// It failed for good and becomes a dead letter.
    DeadLetter {
        /// Why.
        reason: Failure,
        /// The function's last answer, as the caller encoded it; empty when there was none. The caller limits its size.
        answer: Bytes,
    },
}

/// Why a function cannot take a delivery now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitCause {
    /// It is busy or at a limit, or something that all its deliveries need is missing.
    Busy,
    /// It is failing, and is not called for a while.
    Failing,
    /// No node takes this delivery. That may be due to the version that it names, so others get their turn after a while.
    Unplaced,
}

/// An entry of the dead letter queue (DLQ): a delivery that was given up, kept for inspection.
#[derive(Debug, Clone)]
pub struct DlqEntry {
    /// Its position among the dead letters of a queue. Later ones have greater positions.
    pub position: u64,
    /// The delivery.
    pub delivery: Delivery,
    /// The attempts that it used.
    pub attempts: u32,
    /// When it ended.
    pub died_at: SystemTime,
    /// Why.
    pub reason: Failure,
    /// The function's last answer; empty when there was none.
    pub answer: Bytes,
}

/// What a queue does with a delivery whose lease was lost, or whose node died.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryGuarantee {
    /// It is dropped, and whether it was made is unknown. Dead letters are not kept.
    AtMostOnce,
    /// It is leased again until it is settled. Dead letters are kept.
    AtLeastOnce,
}

/// Where a queue stores its deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// On this node's disk. No other process leases them.
    Disk,
    /// In the etcd of the config store. It supports [`Queue::enqueue_with`].
    Store,
    /// In memory, or on other servers.
    Other,
}

/// How many deliveries may run at once, and how many more may start now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permits {
    /// Permits that are not in use.
    pub free: usize,
    /// All permits.
    pub total: usize,
}

/// How much a queue contains.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Deliveries that wait, including those that wait for a start time or another attempt.
    pub waiting: usize,
    /// Their size in bytes: for each delivery its event, and some overhead.
    pub waiting_bytes: usize,
    /// Deliveries that are leased.
    pub leased: usize,
    /// Dead letters.
    pub dead: usize,
}

/// The deliveries that a node accepted. Every backend passes the same conformance suite. Backends differ in how much survives the
/// process, and in whether a delivery is leased again when its lease was lost: see [`DeliveryGuarantee`].
#[boxed_async]
pub trait Queue: Send + Sync + fmt::Debug + 'static {
    /// What it guarantees for each delivery.
    fn guarantee(&self) -> DeliveryGuarantee;

    /// Where it stores its deliveries.
    fn location(&self) -> Location {
        Location::Other
    }

    /// The servers that its backend has told it about, as `HOST:PORT`. They may be more than the settings name.
    async fn announced_servers(&self, _timeout: Duration) -> Vec<String> {
        Vec::new()
    }

    /// Accepts all of these or none. When it returns, they are as durable as the backend makes them. A queue ignores a
    /// delivery whose id already waits or runs on this node, so a caller that does not know whether `enqueue` succeeded may repeat it.
    ///
    /// # Errors
    /// [`Error::Full`], [`Error::TooLarge`] and [`Error::Unavailable`]: nothing was accepted. [`Error::MayBeAccepted`]: that is unknown.
    async fn enqueue(&self, deliveries: Vec<Delivery>) -> Result<(), Error>;

    /// Accepts new deliveries and commits a transaction of the config store: both or neither. Returns the revision of the commit.
    /// `None` if nothing was written because the queue cannot do this, or a precondition failed, possibly that of a concurrent call.
    ///
    /// # Errors
    /// As [`Queue::enqueue`].
    async fn enqueue_with(
        &self,
        _deliveries: Vec<Delivery>,
        _transaction: Transaction,
    ) -> Result<Option<Revision>, Error> {
        Ok(None)
    }

    /// Leases deliveries that are due, at most one for each free permit. Functions take turns, within the share that
    /// [`Permits::allow_another`] gives each. Does not wait.
    ///
    /// # Errors
    /// When the backend does not answer in time. What it leased by then can be leased again when those leases expire.
    async fn lease(&self, permits: Permits) -> Result<Vec<LeasedDelivery>, Error>;

    /// Waits until [`Queue::lease`] may find a delivery that it did not find before.
    ///
    /// # Cancel safety
    /// Safe: nothing is lost when the future is dropped. Only one task may wait at a time.
    async fn ready(&self);

    /// Counts the attempt of a lease, whose function is about to be called. A lease that is lost before this costs no attempt. With
    /// `must_store`, the attempt counts even if this node dies, since this returns only when it is stored.
    ///
    /// # Errors
    /// [`Error::LeaseLost`] or [`Error::Unavailable`]: the function must not be called.
    async fn start(&self, lease: &Lease, must_store: bool) -> Result<(), Error>;

    /// Extends a lease by another lease timeout.
    ///
    /// # Errors
    /// [`Error::LeaseLost`].
    async fn extend(&self, lease: &Lease) -> Result<(), Error>;

    /// Ends a lease. If the node dies right afterwards, the delivery may be repeated.
    ///
    /// # Errors
    /// [`Error::LeaseLost`]; nothing was changed.
    async fn settle(&self, lease: &Lease, outcome: Outcome) -> Result<(), Error>;

    /// Cancels a delivery that waits or is leased; false when there is none with this id. A task that has it on lease learns of this
    /// when it extends or settles the lease.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when it may come back after a restart.
    async fn cancel(&self, id: DeliveryId) -> Result<bool, Error>;

    /// The dead letters after this position, oldest first; 0 is before all of them. A page has at most `max`, or more where several
    /// share the last position.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    async fn list_dlq(&self, after: u64, max: usize) -> Result<Vec<DlqEntry>, Error>;

    /// Like [`Queue::list_dlq`], for the dead letters of one space. Those of others are not read, except that a shared queue reads
    /// a new one to learn its space.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    async fn list_dlq_of(
        &self,
        space: &Space,
        after: u64,
        max: usize,
    ) -> Result<Vec<DlqEntry>, Error>;

    /// The dead letter with this id.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    async fn find_in_dlq(&self, id: DeliveryId) -> Result<Option<DlqEntry>, Error>;

    /// Queues a dead letter again, as if it had just been accepted; false when there is none with this id.
    ///
    /// # Errors
    /// [`Error::Full`]: nothing was changed. [`Error::Unavailable`]: it may be a dead letter again after a restart.
    async fn redrive(&self, id: DeliveryId) -> Result<bool, Error>;

    /// Deletes a dead letter; false when there is none with this id.
    ///
    /// # Errors
    /// [`Error::Unavailable`] when it may come back after a restart.
    async fn purge(&self, id: DeliveryId) -> Result<bool, Error>;

    /// How much it contains, as far as this node knows. Cheap.
    fn stats(&self) -> Stats;

    /// Why this node cannot deliver now, if it cannot. Cheap.
    fn problem(&self) -> Option<String> {
        None
    }

    /// Why the stream of NATS has refused deliveries for lack of room in the last minutes, if it has. Cheap.
    fn recent_overflow(&self) -> Option<String> {
        None
    }

    /// How many deliveries of a space wait on this node. Cheap.
    fn waiting_of(&self, space: &Space) -> usize;

    /// Whether this delivery waits on this node. Cheap.
    fn has_waiting(&self, id: DeliveryId) -> bool;

    /// The size of the largest batch that it accepts, as [`Delivery::encode`] measures it. Cheap.
    fn batch_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// The deliveries on this node by function, in any order. Visits each delivery, in memory.
    fn backlogs(&self) -> Vec<Backlog>;

    /// Counts what happened to this node's deliveries, and how many are really in the storage. Expensive.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    async fn audit(&self) -> Result<Audit, Error>;

    /// Notes that this node will start no more deliveries. A shared queue lets other nodes have those that wait.
    fn pause(&self) {}

    /// Closes the queue before this moment: stores what happened to its deliveries, and leaves those that wait to whichever node may
    /// make them. Nothing is accepted or leased afterwards. Dropping a queue without closing it has the effect of a crash.
    async fn close(&self, _until: Instant) {}
}

/// Why an operation on a queue failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// There is no room; nothing was accepted.
    #[error("the queue is full: {0}")]
    Full(Bound),
    /// The lease expired, or the delivery has ended or is leased to another task.
    #[error("the lease of delivery {} was lost", .0.id)]
    LeaseLost(Lease),
    /// The batch is larger than this kind of queue accepts; nothing was accepted.
    #[error("a batch of {bytes} bytes is too large for the queue, at most {max} are accepted")]
    TooLarge {
        /// The size of the batch.
        bytes: usize,
        /// The largest size that is accepted.
        max: usize,
    },
    /// The storage of the queue failed.
    #[error("the queue is not available: {0}")]
    Unavailable(String),
    /// The storage did not confirm whether it accepted the deliveries.
    #[error("the queue did not respond and may have accepted it: {0}")]
    MayBeAccepted(String),
}

/// The limit that a full queue has reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Bound {
    /// The number of deliveries.
    Len(usize),
    /// The size of their events.
    Bytes(usize),
    /// The share of one function.
    Function(FunctionId),
    /// The share of one space.
    Space(Space),
    /// The share of all failing functions together.
    Failing(FunctionId),
    /// The bytes on disk.
    Disk(u64),
    /// The bytes of all nodes together.
    Cluster(u64),
    /// A limit of the shared storage, described by this text.
    Storage(String),
}

impl Outcome {
    /// The change that is counted for it.
    fn change(&self) -> Change {
        match self {
            Self::Delivered => Change::Delivered,
            Self::Void => Change::Void,
            Self::Failed => Change::Failed,
            Self::Retry { .. } | Self::Wait { .. } => Change::Retried,
            Self::DeadLetter { .. } => Change::DeadLettered,
        }
    }
}

impl Permits {
    /// Whether a function with `leased` deliveries may have another one. Half of the permits are reserved for functions that have
    /// none. Of the other half, a function may take another permit while it has fewer than it leaves free. So one function that hangs
    /// holds a quarter of all permits, several that hang share them, and another function has to wait only when more than half as many
    /// functions hang as there are permits.
    pub fn allow_another(self, leased: usize) -> bool {
        match leased {
            0 => self.free > 0,
            leased => leased + self.total / 2 < self.free,
        }
    }

    /// Whether a space with `leased` deliveries may have another one. The last twentieth of the permits is reserved for spaces that have
    /// none, so that a space with many functions that hang cannot take them all.
    fn allow_another_of_space(self, leased: usize) -> bool {
        leased == 0 || self.free > self.total / 20
    }
}

impl DeliveryId {
    /// Makes a random id.
    pub fn random() -> Self {
        Self(uuid::Uuid::new_v4())
    }

    /// The id as 16 bytes.
    pub fn into_bytes(self) -> [u8; 16] {
        self.0.into_bytes()
    }

    /// The id with these bytes.
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(uuid::Uuid::from_bytes(bytes))
    }
}

impl FromStr for DeliveryId {
    type Err = InvalidDeliveryId;

    fn from_str(value: &str) -> Result<Self, InvalidDeliveryId> {
        let parsed = uuid::Uuid::parse_str(value);
        parsed
            .map(Self)
            .map_err(|_| InvalidDeliveryId(value.to_owned()))
    }
}

impl fmt::Display for DeliveryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Debug for DeliveryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subscription(id) => write!(f, "subscription {id}"),
            Self::Execution(id) => write!(f, "execution {id}"),
            Self::End(id) => write!(f, "the end of {id}"),
            Self::Workflow(id) => write!(f, "workflow {id}"),
        }
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Len(max) => write!(f, "{max} deliveries wait on this node (queue.len_max)"),
            Self::Bytes(max) => {
                write!(
                    f,
                    "events of {max} bytes wait on this node (queue.bytes_max)"
                )
            }
            Self::Function(id) => write!(
                f,
                "function {id} has used its share of this node's queue (queue.function_share)"
            ),
            Self::Space(space) => write!(
                f,
                "space {space} has used its share of this node's queue (queue.space_share)"
            ),
            Self::Failing(id) => write!(
                f,
                "function {id} is failing, and failing functions have used their share of this node's queue"
            ),
            Self::Disk(max) => write!(f, "its files take {max} bytes of disk (queue.disk_max)"),
            Self::Cluster(max) => write!(
                f,
                "events of {max} bytes wait in the cluster (queue.cluster_bytes_max)"
            ),
            Self::Storage(reason) => f.write_str(reason),
        }
    }
}

impl Error {
    /// The error's code.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Full(_) => ErrorCode::Overloaded,
            Self::LeaseLost(_) => ErrorCode::Conflict,
            Self::TooLarge { .. } => ErrorCode::PayloadTooLarge,
            Self::Unavailable(_) | Self::MayBeAccepted(_) => ErrorCode::StoreUnavailable,
        }
    }

    /// Whether something may have been changed.
    pub fn effect(&self) -> Effect {
        match self {
            Self::Full(_) | Self::LeaseLost(_) | Self::TooLarge { .. } | Self::Unavailable(_) => {
                Effect::Refused
            }
            Self::MayBeAccepted(_) => Effect::Interrupted,
        }
    }
}

impl From<&Error> for Failure {
    fn from(error: &Error) -> Self {
        Self::new(
            error.code(),
            Component::Queue,
            error.effect(),
            error.to_string(),
        )
    }
}
