//! Runs background work from acceptance to completion: events, jobs, groups, schedules and SQS messages.
//!
//! This crate knows nothing about HTTP requests, status codes or providers. It calls functions through [`Node`].
//!
//! # Where to start
//! - **Events:** `emit.rs` queues a delivery per subscription, and `deliver.rs` invokes the version that `callee.rs`
//!   selects.
//! - **Jobs:** `executions/submit.rs` stores a record and queues a delivery, in one write where
//!   `executions/atomic_enqueue.rs` allows it. `deliver/execution.rs` marks the job as running once it has a slot, and
//!   stores the result. A delayed job waits in the store (`parked.rs`) until `executions/timers.rs` queues it.
//! - **Groups:** members wait in the store (`groups.rs`). `groups/advance.rs` queues the next ones when a member joins
//!   or leaves, and `groups/check.rs` replaces lost deliveries.
//! - **Backlogs:** `backlog.rs` counts, lists and cancels the work in groups.
//! - **Notifications:** `destinations.rs` queues them, and `destinations/deliver.rs` posts or emits them.
//! - **Schedules:** `scheduler.rs` claims each due slot in the store, queues its event, and records the progress.
//! - **SQS:** `sources/leases.rs` picks the polling node, `sources/poller.rs` controls concurrency, and
//!   `sources/batch.rs` processes the messages.
//! - **Paused functions:** `pause.rs` tells the delivery loop which deliveries to hold. The loop asks before it checks
//!   a delivery's age, and again once the delivery has a slot.
//!
//! # The six ways to accept a job
//! `executions/submit.rs` chooses one. Each saves a measured cost, so they are not merged. Do not add a seventh.
//!
//! | Way | When | Writes before the response | File |
//! |---|---|---|---|
//! | One transaction | The queue is in the store's etcd. | The record and the delivery together | `executions/atomic_enqueue.rs` |
//! | Journal, then record | The queue and the store are on one node's disk. | The delivery, and then the record | `executions/atomic_enqueue.rs` |
//! | Claim and confirmation | The queue is elsewhere, or an idempotency key conflicted. | The record, the delivery, and the record again | `executions/accept.rs` |
//! | Timer | The job is delayed. | The record, the parked delivery and a timer together | `executions/delayed.rs` |
//! | Group | The job has a group, and its function a limit per group. | The record, the parked delivery, the member and a timer together | `executions/grouped.rs` |
//! | Serial group | That limit is 1. | The same, but with the group's next step instead of a timer | `groups/serial.rs` |
//!
//! # Invariants
//! - An execution is updated only at the revision that was read. Any node may run or cancel it, and it must finish
//!   exactly once (ADR 0023).
//! - A schedule fires only after a conditional write to its progress, so two nodes cannot both claim a slot. Nothing
//!   fires while the store rejects writes (ADR 0023).
//! - A notification is queued before the finished work is settled, so a crash can duplicate it but not lose it.
//! - An event's idempotency key suppresses a request only after the event was queued. Otherwise the retry of a failed
//!   request would be dropped.
//! - An event carries its own chain of hops, so loop detection works with every queue backend (ADR 0012).
//! - An SQS message never enters Hearth's queue, and is deleted only after a success or by a filter that could parse
//!   it. SQS thus holds all state, and a crash loses nothing.
//! - The top-level modules form no import cycle, so each can be read without those above it. In particular, `emit`
//!   builds on `executions`, which builds on `groups`.

pub mod backlog;
mod callee;
pub mod content;
mod damaged;
mod deliver;
pub mod destinations;
pub mod emit;
pub mod event_keys;
pub mod event_log;
pub mod executions;
#[cfg(test)]
mod fixtures;
mod groups;
mod key_retention;
mod loops;
mod memory_budget;
mod mirror;
mod node;
mod parked;
mod pause;
pub mod plugins;
mod quota_queue;
mod results;
pub mod run_times;
pub mod scheduler;
mod senders;
pub mod sources;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
mod workflows;

pub use deliver::DeliveryInvoker;
pub use emit::Emitter;
pub use executions::Executions;
pub use node::Node;
pub use pause::PausedFunction;
pub use scheduler::Scheduler;
pub use senders::{Destinations, MessageSender, WebhookRequest, WebhookSender};
pub use sources::EventSources;
