//! What the APIs of a node share: state, errors, bodies and extractors; and `POST /invoke`.
//!
//! Invariants: only `error.rs` knows which status an error has; every body is read under a limit and a timeout; nothing here or
//! in the APIs names a provider, a store or a peer: all go through [`Node`].

pub mod access;
mod answer_body;
mod archives;
mod audit;
pub mod body;
pub mod client;
mod error;
pub mod executions;
mod extract;
pub mod handlers;
pub mod headers;
pub mod invoke;
mod machines;
pub mod meters;
mod node;
pub mod path;
pub mod qualified;
pub mod revocation;
mod shared;
pub mod shares;
pub mod spans;
pub mod warnings;

pub use answer_body::AnswerBody;
pub use audit::AuditNote;
pub use error::{AwsKind, Error, ErrorFormat, OtherService};
pub use extract::{PathParams, Query};
pub use machines::Machines;
pub use node::Node;
pub use shared::{GatewayState, InFlight, RenderMetrics, TracePropagator};
