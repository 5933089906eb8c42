//! Planned changes to functions, aliases, secrets and applications. See docs/adr/0042.
//!
//! [`ChangeService::apply`] in `changes.rs` starts the new instances, checks one, and stores the change. Each kind of change
//! implements [`Change`] in a file of `changes/`. The `actors` crate starts the instances, and stops the old ones when it sees
//! the stored change.
//!
//! An application is a set of functions, domains, subscriptions and schedules that are released together. A release starts in
//! [`ChangeService::start_release`], and goes through these steps:
//!
//! 1. `begin.rs` validates it on staged records (`plan.rs`) and claims the application under a lease (`lease.rs`). It
//!    asks for a confirmation if data would be lost (`image_volumes.rs`, `unmounted.rs`) or exposed (`protection.rs`), or
//!    work reordered (`waiting.rs`).
//! 2. `verify.rs` orders its release commands and the checks and standby instances of its new versions.
//!    `node_verifier.rs` runs them, and also the check of a single function.
//! 3. `deploy.rs` switches all records in one transaction.
//! 4. `cleanup.rs` prunes old releases and drops the claim, and `audit.rs` records the outcome.
//!
//! Later, `retained.rs` deletes the removed functions that workflows or waiting work (`waiting.rs`) still needed.
//!
//! # Invariants
//!
//! - A change whose instances do not start stores nothing, and a change that has waited never overwrites a later one.
//! - A release changes records through a staged `Catalog`, so it obeys the same rules and rights as any other change.
//! - Every write after the claim requires the lease, so a slow node changes nothing once another has taken over.
//! - A release continues in a task, so that a client disconnect cannot leave it half done. If the node dies,
//!   [`sweep()`] on another node cleans up.
//! - Instances and queues are reached only through [`Node`], so this crate does not depend on the actors or on HTTP.

mod audit;
mod begin;
mod changes;
mod cleanup;
mod cron_defaults;
mod deploy;
mod generated_secrets;
mod http_check;
mod image_volumes;
mod lease;
mod needs;
mod node;
mod node_verifier;
mod plan;
mod protection;
mod releases;
mod retained;
mod rollback_guards;
mod sweep;
#[cfg(test)]
mod tests;
mod unmounted;
mod verify;
mod waiting;

pub use audit::audit_name;
pub use begin::{ReleaseMode, ReleaseRequest, ReleaseSource};
pub use changes::{
    AliasChange, Applied, Change, ChangeMode, ChangeService, FunctionDeploy, FunctionUpdate,
    SecretsChange,
};
pub use deploy::Deploy;
pub use http_check::HttpCheck;
pub use node::{Invocation, Node, Response, UnstoredRecord};
pub use node_verifier::check_start;
pub use releases::Releases;
pub use sweep::sweep;
pub use verify::{Candidate, Rejection, Verifier, can_start_idle};
pub use waiting::{WaitingWork, WorkCounter};
