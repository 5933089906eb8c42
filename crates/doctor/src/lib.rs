//! The checks of `hearth doctor`.
//!
//! Each node gathers facts (`gather.rs`) and applies rules to them (`rules.rs`). The node that received the request
//! merges the findings (`doctor.rs`). HTTP and authorization are left to the gateway.
//!
//! # Invariants
//!
//! - `rules.rs` does no I/O, so every finding can be tested without a cluster.
//! - A node only probes a fixed number of peers each minute, so its idle traffic does not grow with the cluster. One
//!   node also asks the others about their workloads and results.
//! - A node that does not report is a finding, so that partial results are not mistaken for complete ones.

mod containers;
mod doctor;
mod facts;
mod gather;
mod load;
mod log;
mod machine;
pub mod requests;
mod results;
mod rules;
mod schedules;
mod workloads;

pub use containers::{ContainerProbe, ContainerProblem, ProbeStep};
pub use doctor::{Doctor, DoctorArgs, MachineList};
pub use rules::CHECKS;
