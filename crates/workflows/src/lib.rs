//! Workflows: the server side of AWS Lambda's durable executions (docs/adr/0073).
//!
//! [`State`] is the state machine. [`Workflows`] persists it and drives it from the queue: `service/start.rs` stores an
//! execution and queues a delivery, and `service/deliver.rs` invokes the function, which sends checkpoints to its
//! node's inner listener. `service/storage.rs` commits the changes, and `service/maintenance.rs` queues timers.
//!
//! # Invariants
//!
//! - [`State`] reads no clock and does no I/O, so every node derives the same state from a history.
//! - A change is one commit that requires the head's revision and only appends to the log, so nodes cannot overwrite
//!   each other.
//! - Only `keys::derived` defines a head's index keys, which keeps them consistent with the head.
//! - Nothing is removed before its retention expires, except the details of succeeded or stopped executions, which
//!   cannot be resumed (docs/adr/0073).
//! - Every execution has a timer in the store, so the queue may lose or repeat deliveries.
//! - The commit that finishes an execution marks its end hook as pending. The timer stays due until the hook succeeds,
//!   so a crash loses no notification (`service/end.rs`).
//! - Resuming also only appends. A trial of new code changes only the head until it is accepted, so a rejected move
//!   leaves the history intact (docs/adr/0073).
//! - Only an invalid checkpoint receives a 4xx other than 429, because that fails the workflow permanently.

mod aws;
mod ending;
mod error;
mod event;
mod head;
mod resumption;
mod service;
mod state;
mod summary;
mod timeline;
mod update;

pub use aws::{Arns, HistoryQuery, execution_id_of};
pub use ending::CompletionOptions;
pub use error::{Error, TransitionError};
pub use event::{ErrorObject, Outcome};
pub use head::{Head, Status};
pub use service::{
    Args, EndHook, EndedWorkflow, Filter, FunctionCaller, HEADS_PREFIX, Membership, Page,
    StartOptions, Workflows,
};
#[cfg(feature = "test-util")]
pub use service::{FixtureSample, WorkflowFixture};
pub use state::{CallbackAction, State};
pub use update::Checkpoint;
