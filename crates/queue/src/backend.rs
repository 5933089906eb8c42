//! The [`Queue`] trait, its types, and the backends that implement it.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use boxed_async::boxed_async;
use bytes::Bytes;
use protocol::{
    AliasName, Component, Effect, ErrorCode, ExecutionId, Failure, FunctionId, Space,
    SubscriptionId,
};
use store::{Revision, Transaction};
use tokio::time::Instant;

mod backlog;
mod clock;
#[cfg(any(test, feature = "test-util"))]
pub mod conformance;
mod counters;
mod dead_usage;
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
mod permits;
mod record;
pub mod transfer;

pub use backlog::Backlog;
pub use counters::{Audit, Change, Counters, DeliveryCounters};
pub use dead_usage::DeadLetterShare;
pub(crate) use dead_usage::overflow_reason;
pub use embedded::EmbeddedQueue;
pub use etcd::EtcdQueue;
pub use failure_detector::FailureDetector;
pub use group_ticket::GroupTicket;
#[cfg(feature = "jetstream")]
pub use jetstream::JetStreamQueue;
pub use limits::Limits;
pub use memory::MemoryQueue;
pub use permits::{Capacity, NoSlots, Permits, Slots};

/// The id of a delivery, unique across all queues and never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeliveryId(uuid::Uuid);

/// The string is not a valid delivery ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a delivery id must be a UUID, got \"{0}\"")]
pub struct InvalidDeliveryId(String);

/// One event on its way to one subscriber, or one invocation on its way to its function.
#[derive(Debug, Clone)]
pub struct Delivery {
    pub id: DeliveryId,
    /// The event or invocation, encoded by the caller of [`Queue::enqueue`]. All deliveries of an event share these bytes.
    pub event: Bytes,
    pub space: Space,
    /// The function to call.
    pub function_id: FunctionId,
    /// The alias that selects the function's version. An execution has its qualifier in `event` instead.
    pub alias: Option<AliasName>,
    pub origin: Origin,
    /// The zero-based index among the deliveries of the same event. For a workflow, this is the number of its timer.
    pub ordinal: u32,
    /// When the event was accepted.
    pub accepted_at: SystemTime,
    /// The earliest time at which the delivery may be leased. `None` means immediately.
    pub not_before: Option<SystemTime>,
    pub priority: Priority,
    /// Set for an event that was released from a group. A job's execution record names its group instead.
    pub group_ticket: Option<Box<GroupTicket>>,
    /// If the function is failing and has used its share of the queue, dead-letter this delivery instead of rejecting
    /// the whole event, as long as its dead letters are within their limits. Only [`Queue::enqueue`]
    /// reads this flag, and it is not stored.
    pub may_overflow: bool,
    /// Whether [`Queue::redrive`] has requeued this delivery.
    pub is_redriven: bool,
}

impl Delivery {
    fn is_of_workflow(&self) -> bool {
        matches!(self.origin, Origin::Workflow(_))
    }

    /// Whether this is accepted work that waited in the config store for its group or its delay.
    fn is_released(&self) -> bool {
        let was_delayed = matches!(self.origin, Origin::Execution(_)) && self.not_before.is_some();
        was_delayed
            || matches!(
                self.priority,
                Priority::FirstInGroup | Priority::FurtherInGroup
            )
    }

    /// Computes [`LeasedDelivery::age`] from the time spent in the queue.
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
    /// Released from a group in which no other member is queued or running. Stored as [`Priority::Normal`].
    FirstInGroup,
    /// An earlier member of the same group is queued or running. These deliveries wait in a separate lane, so that a large
    /// group does not delay the first member of another group.
    FurtherInGroup,
    /// Becomes a dead letter without an attempt, because its function's groups are full. Stored as
    /// [`Priority::Normal`].
    Overflow,
}

/// What a delivery belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// An event for this subscription.
    Subscription(SubscriptionId),
    /// An asynchronous invocation, whose status is recorded in this execution.
    Execution(ExecutionId),
    /// A notification to a destination that the delivery or execution with this ID has finished.
    End(DeliveryId),
    /// A signal that this workflow has work due. There is no payload.
    Workflow(ExecutionId),
}

/// Time-limited ownership of a delivery. A lease lasts until [`Queue::settle`], and expires unless it is extended in
/// time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Lease {
    pub id: DeliveryId,
    /// Increases with each lease of a delivery, so that an expired lease cannot settle it.
    pub epoch: u64,
}

/// A delivery with its lease.
#[derive(Debug, Clone)]
pub struct LeasedDelivery {
    pub lease: Lease,
    pub delivery: Arc<Delivery>,
    /// Attempts used since the delivery was accepted or redriven.
    pub attempts: u32,
    /// Time since the delivery was accepted or redriven, by the queue's clock. For an execution that was queued late,
    /// the age counts from [`Delivery::not_before`].
    pub age: Duration,
    pub handling: Handling,
}

/// Flags that tell the delivery loop how to treat a leased delivery.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Handling {
    /// The delivery is near the front of its lane, so it may wait for a rate or concurrency limit. Other deliveries are
    /// settled with [`Outcome::Wait`] instead.
    pub may_wait: bool,
    /// The delivery was taken over from a crashed node and may have caused the crash, so the start of each attempt must
    /// be stored.
    pub is_suspect: bool,
    /// The delivery was accepted only to become a dead letter. See [`Delivery::may_overflow`].
    pub is_overflow: bool,
}

/// How a lease is settled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The function accepted the event.
    Delivered,
    /// There was nothing to do, for example because the execution had already finished.
    Void,
    /// The delivery failed permanently, and the caller has recorded the failure elsewhere.
    Failed,
    /// The delivery will be retried.
    Retry {
        /// The delay before the next lease.
        after: Duration,
        /// Whether this lease counts as an attempt in [`LeasedDelivery::attempts`].
        counts: bool,
    },
    /// The function cannot accept the delivery now. The delivery keeps its position and uses no attempt, and later
    /// deliveries to the function wait behind it.
    Wait {
        /// The minimum delay before the function's next delivery, unless a running one finishes sooner.
        at_least: Duration,
        cause: WaitCause,
    },
    /// The delivery failed permanently and becomes a dead letter.
    DeadLetter {
        reason: Failure,
        /// The function's last response, or empty if there was none. The caller encodes it and limits its size.
        answer: Bytes,
    },
}

/// Why a function cannot take a delivery now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitCause {
    /// The function is busy or at a limit, or a dependency of all its deliveries is unavailable.
    Busy,
    /// The function is failing, and is temporarily not called.
    Failing,
    /// No node accepts this delivery. The cause may be specific to its version, so other deliveries eventually overtake
    /// it.
    Unplaced,
}

/// An entry in the dead letter queue (DLQ): a permanently failed delivery that is kept for inspection.
#[derive(Debug, Clone)]
pub struct DlqEntry {
    /// The cursor for listing dead letters. Newer entries have higher positions.
    pub position: u64,
    pub delivery: Delivery,
    pub attempts: u32,
    /// When the delivery became a dead letter.
    pub died_at: SystemTime,
    pub reason: Failure,
    /// The function's last response, or empty if there was none.
    pub answer: Bytes,
}

/// What a queue does with a delivery whose lease was lost, or whose node died.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryGuarantee {
    /// The delivery is dropped, and its outcome is unknown. Dead letters are not kept.
    AtMostOnce,
    /// The delivery is leased again until it is settled. Dead letters are kept.
    AtLeastOnce,
}

/// Where a queue stores its deliveries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Location {
    /// On this node's disk. No other process leases them.
    Disk,
    /// In the same etcd as the config store. Such a queue supports [`Queue::enqueue_with`].
    Store,
    /// In memory, or on other servers.
    Other,
}

/// The current size of a queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Waiting deliveries, including delayed ones and pending retries.
    pub waiting: usize,
    /// The size of the waiting deliveries. Each counts for its event plus a fixed overhead.
    pub waiting_bytes: usize,
    pub leased: usize,
    /// Dead letters.
    pub dead: usize,
}

/// A queue of the deliveries that a node has accepted.
///
/// Every backend passes the same conformance suite. Backends differ in durability, and in whether a delivery is leased
/// again after its lease expires: see [`DeliveryGuarantee`].
#[boxed_async]
pub trait Queue: Send + Sync + fmt::Debug + 'static {
    fn guarantee(&self) -> DeliveryGuarantee;

    fn location(&self) -> Location {
        Location::Other
    }

    /// Returns the servers that the backend advertises, as `HOST:PORT`. These can include servers that are not in the
    /// settings.
    async fn announced_servers(&self, _timeout: Duration) -> Vec<String> {
        Vec::new()
    }

    /// Accepts all deliveries or none, and returns once they are as durable as the backend can make them.
    ///
    /// A delivery whose ID is already waiting or running on this node is ignored, so it is safe to retry a call whose
    /// result is unknown.
    ///
    /// # Errors
    /// After [`Error::Full`], [`Error::TooLarge`] or [`Error::Unavailable`], nothing was accepted. After
    /// [`Error::MayBeAccepted`], the result is unknown.
    async fn enqueue(&self, deliveries: Vec<Delivery>) -> Result<(), Error>;

    /// Atomically accepts new deliveries and commits a config store transaction. Returns the revision of the commit.
    ///
    /// Returns `None` and writes nothing if the backend does not support this, or if a precondition failed. That
    /// precondition may belong to a concurrent call.
    ///
    /// # Errors
    /// See [`Queue::enqueue`].
    async fn enqueue_with(
        &self,
        _deliveries: Vec<Delivery>,
        _transaction: Transaction,
    ) -> Result<Option<Revision>, Error> {
        Ok(None)
    }

    /// Leases due deliveries, without waiting. Functions are served round-robin within their share of the [`Permits`], and
    /// then as far as their [`Capacity`] allows.
    ///
    /// # Errors
    /// Fails if the backend times out. Deliveries that were already leased become available when those leases expire.
    async fn lease_with(
        &self,
        permits: Permits,
        slots: &dyn Slots,
    ) -> Result<Vec<LeasedDelivery>, Error>;

    /// Like [`Queue::lease_with`], but no function exceeds its share.
    ///
    /// # Errors
    /// See [`Queue::lease_with`].
    async fn lease(&self, permits: Permits) -> Result<Vec<LeasedDelivery>, Error> {
        self.lease_with(permits, &NoSlots).await
    }

    /// Waits until [`Queue::lease_with`] may find a delivery that it did not find before.
    ///
    /// # Cancel safety
    /// Safe: nothing is lost when the future is dropped. Only one task may wait at a time.
    async fn ready(&self);

    /// Counts an attempt just before the function is called. Losing the lease earlier uses no attempt. With
    /// `must_store`, waits until the attempt is persisted, so that it counts even if this node crashes.
    ///
    /// # Errors
    /// Returns [`Error::LeaseLost`] or [`Error::Unavailable`]. The function must not be called in either case.
    async fn start(&self, lease: &Lease, must_store: bool) -> Result<(), Error>;

    /// Extends a lease by another lease timeout.
    ///
    /// # Errors
    /// [`Error::LeaseLost`].
    async fn extend(&self, lease: &Lease) -> Result<(), Error>;

    /// Releases a lease and applies its outcome. If the node crashes right afterwards, the delivery may be repeated.
    ///
    /// # Errors
    /// Returns [`Error::LeaseLost`], and changes nothing, if the lease is no longer valid.
    async fn settle(&self, lease: &Lease, outcome: Outcome) -> Result<(), Error>;

    /// Cancels a waiting or leased delivery. Returns `false` if the ID is unknown. The holder of the lease finds out
    /// when it next extends or settles it.
    ///
    /// # Errors
    /// Returns [`Error::Unavailable`] if the delivery may reappear after a restart.
    async fn cancel(&self, id: DeliveryId) -> Result<bool, Error>;

    /// Lists the dead letters after a position, oldest first. Pass 0 for the first page. A page exceeds `max` only if
    /// several entries share its last position.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    async fn list_dlq(&self, after: u64, max: usize) -> Result<Vec<DlqEntry>, Error>;

    /// Like [`Queue::list_dlq`], but for one space. Entries of other spaces are not read, except that a shared queue
    /// reads each new entry to learn its space.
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

    /// Requeues a dead letter, resets its age and attempts, and sets [`Delivery::is_redriven`]. Returns `false` if the
    /// ID is unknown.
    ///
    /// # Errors
    /// After [`Error::Full`], nothing has changed. After [`Error::Unavailable`], the delivery may be a dead letter
    /// again after a restart.
    async fn redrive(&self, id: DeliveryId) -> Result<bool, Error>;

    /// Deletes a dead letter. Returns `false` if the ID is unknown.
    ///
    /// # Errors
    /// Returns [`Error::Unavailable`] if the entry may reappear after a restart.
    async fn purge(&self, id: DeliveryId) -> Result<bool, Error>;

    /// Returns the size of the queue as this node last saw it. Cheap.
    fn stats(&self) -> Stats;

    /// Describes what currently prevents this node from delivering, if anything. Cheap.
    fn problem(&self) -> Option<String> {
        None
    }

    /// Checks that the storage which the queue shares with the config store has space for new work. Cheap.
    ///
    /// # Errors
    /// [`Error::Full`].
    fn check_storage(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Checks that a function's dead letters have not filled its backlog. [`Queue::enqueue`] does this itself, so it is
    /// only needed for new work that waits elsewhere first. Cheap.
    ///
    /// # Errors
    /// [`Error::Full`].
    fn check_dead_letters(&self, _space: &Space, _function_id: &FunctionId) -> Result<(), Error> {
        Ok(())
    }

    /// Returns the function whose dead letters are closest to their limits, or furthest beyond them. Cheap.
    fn fullest_dead_letter_share(&self) -> Option<DeadLetterShare> {
        None
    }

    /// Returns the reason if the NATS stream was full and rejected deliveries in the last few minutes. Cheap.
    fn recent_overflow(&self) -> Option<String> {
        None
    }

    /// How many deliveries of a space wait on this node. Cheap.
    fn waiting_of(&self, space: &Space) -> usize;

    /// Whether this delivery waits on this node. Cheap.
    fn has_waiting(&self, id: DeliveryId) -> bool;

    /// Makes a delivery that waits on this node due now. Returns `false` if it does not wait here. The change is not
    /// stored, so a crash restores the earlier time. Cheap.
    fn promote(&self, id: DeliveryId) -> bool;

    /// The maximum size of a batch, as measured by [`Delivery::encode`]. Cheap.
    fn batch_bytes_max(&self) -> usize {
        usize::MAX
    }

    /// Summarizes this node's deliveries by function, in no particular order. Scans every delivery in memory.
    fn backlogs(&self) -> Vec<Backlog>;

    /// Returns this node's counters together with the number of deliveries that are actually stored. Expensive.
    ///
    /// # Errors
    /// [`Error::Unavailable`].
    async fn audit(&self) -> Result<Audit, Error>;

    /// Signals that this node will start no more deliveries. A shared queue offers the waiting ones to other nodes.
    fn pause(&self) {}

    /// Closes the queue by the deadline: flushes all changes, and leaves waiting deliveries to whichever node can
    /// deliver them. Nothing is accepted or leased afterwards. Dropping a queue without closing it is equivalent to a
    /// crash.
    async fn close(&self, _until: Instant) {}
}

/// Why an operation on a queue failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The queue has reached a limit. Nothing was accepted.
    #[error("the queue is full: {0}")]
    Full(Bound),
    /// The lease expired, or the delivery has finished or is leased to another task.
    #[error("the lease of delivery {} was lost", .0.id)]
    LeaseLost(Lease),
    /// A job, or an event with all of its deliveries, is larger than this kind of queue accepts; nothing was accepted.
    #[error(
        "the job or event is too large for the queue: it needs {bytes} bytes, expected at most {max}"
    )]
    TooLarge { bytes: usize, max: usize },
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
    /// The total size of the waiting events.
    Bytes(usize),
    /// The share of one function.
    Function(FunctionId),
    /// The share of one space.
    Space(Space),
    /// The share of all failing functions together.
    Failing(FunctionId),
    /// The share of one function, which includes its dead letters beyond their limits.
    DeadLetters(Space, FunctionId),
    /// The bytes on disk.
    Disk(u64),
    /// The bytes of all nodes together.
    Cluster(u64),
    /// A limit of the shared storage, described by this text.
    Storage(String),
}

impl Outcome {
    /// The counter that this outcome increments.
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

impl DeliveryId {
    pub fn random() -> Self {
        Self(uuid::Uuid::new_v4())
    }

    pub fn into_bytes(self) -> [u8; 16] {
        self.0.into_bytes()
    }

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
                    "the events waiting on this node have reached the limit of {max} bytes (queue.bytes_max)"
                )
            }
            Self::Function(id) => write!(
                f,
                "function {id} has used its share of this node's queue (queue.function_share); if its jobs have failed, \
                 free capacity with `hearth execution retry` or `hearth execution delete`"
            ),
            Self::Space(space) => write!(
                f,
                "space {space} has used its share of this node's queue (queue.space_share)"
            ),
            Self::Failing(id) => write!(
                f,
                "function {id} is failing, and failing functions have used their share of this node's queue"
            ),
            Self::DeadLetters(space, id) => write!(
                f,
                "function {id} has no capacity left for dead letters (queue.dead_len_max, queue.dead_bytes_max), and its \
                 backlog is full; fix it and run `hearth dead-letter redrive --all --space {space}`, or delete dead \
                 letters with `hearth dead-letter purge`"
            ),
            Self::Disk(max) => write!(
                f,
                "its files have reached the limit of {max} bytes (queue.disk_max)"
            ),
            Self::Cluster(max) => write!(
                f,
                "the events waiting in the cluster have reached the limit of {max} bytes (queue.cluster_bytes_max)"
            ),
            Self::Storage(reason) => f.write_str(reason),
        }
    }
}

impl Error {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Full(_) => ErrorCode::Overloaded,
            Self::LeaseLost(_) => ErrorCode::Conflict,
            Self::TooLarge { .. } => ErrorCode::PayloadTooLarge,
            Self::Unavailable(_) | Self::MayBeAccepted(_) => ErrorCode::StoreUnavailable,
        }
    }

    /// Whether the failed operation may have changed the queue.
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
