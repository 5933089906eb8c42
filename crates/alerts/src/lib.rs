//! Posts the findings of `hearth doctor` to webhooks, and sends heartbeats (docs/adr/0091).
//!
//! One node is the sender (`election.rs`). Every 20 seconds it runs the checks, passes their findings to a state machine
//! (`tracker.rs`), groups the changes (`entry.rs`), formats them (`message.rs`) and posts them (`dispatcher.rs`).
//! `service.rs` connects these parts, `targets.rs` and `silences.rs` store the admins' input, and `replica.rs` holds each
//! node's copy of the state.
//!
//! # Invariants
//!
//! - Sending needs neither the store nor the queue, because their failure is what an alert may have to report. Nodes
//!   copy the tracker from each other, and keep it on disk with the targets.
//! - No part of a URL appears in a response, a finding, an error or a log line.
//! - An alert counts as delivered only after its target has responded with 2xx, so it may be repeated but is not lost.
//! - A target that was told of a problem is told of its resolution, whatever its filter and the silences say.
//! - A node without targets only watches the store for targets and silences.

mod dispatcher;
mod election;
mod entry;
mod error;
mod message;
mod notification;
mod replica;
pub mod requests;
mod service;
mod silences;
mod targets;
mod tracker;
mod transport;

pub use error::Error;
pub use service::{Alerts, Args, Checks};
pub use transport::{Body, HttpTransport, SendError, Transport};

/// The name of the check that reports problems of the alerts themselves.
const CHECK: &str = "alerts";
/// The check that reports a node as dead, or as not checked.
const NODES_CHECK: &str = "nodes";
/// The check that reports drained nodes.
const DRAINS_CHECK: &str = "drains";
/// The check that reports the volumes of a dead node.
const VOLUME_NODES_CHECK: &str = "volume_nodes";
