//! Posts the findings of `hearth doctor` to webhooks, and sends heartbeats (docs/adr/0093).
//!
//! One node is the sender (`election.rs`). Every 20 seconds it runs the checks, passes their findings to a state machine
//! (`tracker.rs`), and posts the changes (`dispatcher.rs`). `service.rs` connects these parts, `targets.rs` stores the
//! URLs, and `replica.rs` holds each node's copy of the state.
//!
//! # Invariants
//!
//! - Sending needs neither the store nor the queue, because their failure is what an alert may have to report. Nodes
//!   copy the tracker from each other, and keep it on disk with the targets.
//! - No part of a URL appears in a response, a finding, an error or a log line.
//! - An alert counts as delivered only after its target has responded with 2xx, so it may be repeated but is not lost.
//! - A node without targets only watches the store for them.

mod dispatcher;
mod election;
mod error;
mod message;
mod peers;
mod replica;
mod service;
mod targets;
mod tracker;
mod transport;

pub use error::Error;
pub use peers::{Peer, Peers};
pub use service::{Alerts, Args, Checks};
pub use transport::{HttpTransport, SendError, Transport};

/// The name of the check that reports problems of the alerts themselves.
const CHECK: &str = "alerts";
