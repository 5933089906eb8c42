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
pub use ending::CompletionOptions;
pub use error::{Error, TransitionError};
pub use event::{ErrorObject, Outcome};
pub use head::{Head, Status};
pub use service::{
    Args, EndHook, EndedWorkflow, Filter, FunctionCaller, Page, StartOptions, Workflows,
};
#[cfg(feature = "test-util")]
pub use service::{FixtureSample, WorkflowFixture};
pub use state::{CallbackAction, State};
pub use update::Checkpoint;
