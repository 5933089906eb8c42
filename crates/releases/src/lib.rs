//! Applications: sets of functions, domains, subscriptions and schedules that are released together. See docs/adr/0067.
//!
//! A release goes through these steps:
//!
//! 1. `begin.rs` validates it on staged records (`plan.rs`) and claims the application under a lease (`lease.rs`).
//! 2. `verify.rs` runs its release commands and checks its new versions.
//! 3. `deploy.rs` switches all records in one transaction.
//! 4. `cleanup.rs` prunes old releases and drops the claim. Another node does this if the deploying node dies.
//!
//! Later, `retained.rs` deletes the removed functions that workflows still needed. See docs/adr/0076.

mod begin;
mod cleanup;
mod cron_defaults;
mod deploy;
mod generated_secrets;
mod lease;
mod needs;
mod plan;
mod protection;
mod releases;
mod retained;
#[cfg(test)]
mod tests;
mod unmounted;
mod verify;

pub use begin::{ReleaseMode, ReleaseRequest, ReleaseSource};
pub use deploy::Deploy;
pub use releases::Releases;
pub use verify::{Candidate, Rejection, Verifier};
