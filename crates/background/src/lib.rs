//! Processes accepted events and executions: matching, delivery, retries, destinations, schedules.

mod callee;
pub mod content;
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
mod node;
mod parked;
mod pause;
pub mod plugins;
mod quota_queue;
pub mod scheduler;
mod senders;
pub mod sources;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
mod workflows;

pub use deliver::DeliveryInvoker;
pub use emit::Emitter;
pub use executions::Executions;
pub use key_retention::KeyEviction;
pub use node::Node;
pub use pause::PausedFunction;
pub use scheduler::Scheduler;
pub use senders::{Destinations, MessageSender, WebhookRequest, WebhookSender};
pub use sources::EventSources;
