//! Queues of event deliveries, and the loop that hands each delivery to its function.
//!
//! Invariants: an event is accepted for all its subscribers or for none; a full queue refuses and never drops; a lost lease cannot
//! settle a delivery; waiting costs no attempt; a function that is slow, fails or hangs does not use up the permits or the queue space of others.
//! This crate does not know what a function is or how to call one: the loop calls a [`Deliver`].

#[macro_use]
mod faults;

pub mod audit;
pub mod backend;
pub mod delivery;

#[cfg(feature = "jetstream")]
pub use backend::JetStreamQueue;
pub use backend::{
    Audit, Delivery, DeliveryGuarantee, DeliveryId, DlqEntry, EmbeddedQueue, Error, EtcdQueue,
    GroupTicket, Handling, Lease, LeasedDelivery, Location, MemoryQueue, Origin, Outcome, Permits,
    Priority, Queue, Stats,
};
pub use delivery::{Attempt, Completion, Deliver, DeliveryLoop};
