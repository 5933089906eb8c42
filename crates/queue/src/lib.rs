//! Queues of deliveries, and the loop that hands each delivery to its function.
//!
//! [`backend`] defines the [`Queue`] trait and implements it in memory, on disk, in etcd and in NATS. [`delivery`]
//! leases deliveries fairly across functions, and decides on retries. This crate does not know how to call a function:
//! the loop delegates that to a [`Deliver`].
//!
//! # Invariants
//! - A batch is accepted atomically, so that a client can retry a rejected event without some subscribers receiving it
//!   twice.
//! - A full queue rejects new deliveries rather than dropping accepted ones, because their senders will not retry. Only
//!   the memory queue loses waiting deliveries, when its process exits.
//! - A dead letter is kept for its whole retention period. Beyond the limits on dead letters, it counts toward its
//!   function's backlog.
//! - A full queue can still drain. Finishing a delivery may need extra space, so backends keep a reserve.
//! - A delivery cannot be settled after its lease expires, because another task or node may own it by then.
//! - No function is called before [`Attempt::start`], and waiting uses no attempt. Otherwise a backlog or a crash could
//!   exhaust the attempts of deliveries that never ran (ADR 0012).
//! - No function or space can use all permits or all capacity, so one that hangs or fails does not block the others.
//! - Each change is counted under the lock that makes it, so that [`audit`] can detect lost deliveries by comparing the
//!   counters with the storage (ADR 0012).

#[macro_use]
mod faults;

pub mod audit;
pub mod backend;
pub mod delivery;

#[cfg(feature = "jetstream")]
pub use backend::JetStreamQueue;
pub use backend::{
    Audit, Capacity, Delivery, DeliveryGuarantee, DeliveryId, DlqEntry, EmbeddedQueue, Error,
    EtcdQueue, GroupTicket, Handling, Lease, LeasedDelivery, Location, MemoryQueue, Origin,
    Outcome, Permits, Priority, Queue, Slots, Stats,
};
pub use delivery::{Attempt, Completion, Deliver, DeliveryLoop};
