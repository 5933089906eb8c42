//! Workflows: the service's side of AWS Lambda's durable executions. See docs/adr/0073.
//!
//! [`State`] is the state machine, without I/O or a clock. [`Workflows`] keeps it in the store, and runs it from the queue.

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
pub use ending::Notify;
pub use error::{Error, Refusal};
pub use event::{ErrorObject, Outcome};
pub use head::{Head, Status};
pub use service::{Args, Call, EndHook, Ended, Filter, Page, Start, Workflows};
#[cfg(feature = "test-util")]
pub use service::{Fill, FillSample};
pub use state::{CallbackAction, State};
pub use update::Checkpoint;
