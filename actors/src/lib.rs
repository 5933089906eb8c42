//! The control plane of one node, and the [`Invoker`], which runs calls.
//!
//! Three actors own the node's state and publish it as immutable snapshots: the registry cache (records), the
//! [`executor`] (instances) and the [`router`] (peers). The fourth, the [`supervisor`], starts, restarts and stops
//! them. This crate knows no concrete backends and no HTTP status codes for errors.
//!
//! # Where to look
//!
//! - Warm call: `invoker.rs` finds the function's pool, takes a slot and calls the instance.
//! - Cold start: `router/pick.rs` chooses a node, the call waits in that node's pool, and `executor/state/scaler.rs` starts
//!   instances.
//! - Overload: `instances/wait_queue.rs` orders and bounds the waiting calls and jobs. `router/waiting_calls.rs` moves them to
//!   other nodes, and `invoker/departures.rs` handles their callers' disconnects.
//! - Rebalancing: `router/plan.rs` decides what this node should start or drain, and `executor/state/spread.rs` applies
//!   it.
//! - Deploys: `replacement.rs` starts new instances before a change is stored, `executor/state/standby.rs` keeps
//!   them, and `invoker/standby.rs` calls one for a check.
//!   `executor/state/rollout.rs` decides when old instances drain and new ones may start.
//!   `executor/state/releases.rs` shares `scaling.max` between releases.
//! - Timeouts, `hearth restart` and a worker's new secret: `instances/pool/rolling.rs` marks the old instances, and
//!   `executor/state/rolling.rs` replaces them. `restart.rs` coordinates the nodes. A leaving node: `supervisor/handoff.rs`.
//! - Health: `health.rs` checks a new instance, and `instances/pool/health.rs` schedules later checks.
//! - Images: `executor/prefetch.rs` keeps those of live releases unpacked on a second node.
//! - Build steps: `builds.rs` chooses a node, and `builds/runner.rs` runs the step there.
//! - Outages: `availability.rs` times how long a function has lacked instances, for `hearth doctor`.
//! - Volumes: `invoker/volumes.rs` routes and holds calls, and `volumes/confirm.rs` verifies ownership before a start.
//! - `hearth run` and `hearth exec`: `invoker/one_off.rs`, `invoker/exec.rs` and `invoker/session.rs`.
//! - Sticky sessions: `invoker/affinity.rs`. Connections to `NAME.internal`: `private_names.rs`.
//!
//! # Invariants
//!
//! - Each snapshot has one writer, and readers keep the last one, so calls continue while an actor restarts.
//! - A warm call involves no mailbox, new task, store access or lock held across an await, so a busy actor or a store
//!   outage cannot delay it.
//! - Handlers never await the network, the disk or a provider, which would stall all other messages. They spawn tracked
//!   tasks that report back.
//! - Mailboxes are unbounded, so their senders are bounded (`tasks.rs`) and bodies never enter them.
//! - `pick` and `plan` are pure, so that nodes with the same information agree without a leader.
//! - Policies depend on [`protocol::Workload`] instead of a record's flags, so that each kind of workload is defined in
//!   one place.
//! - A forwarded invocation is never forwarded again, so stale routes cannot cause loops.
//! - An error's effect decides whether a retry is safe, because only the effect says whether the function may have run.
//!   Nothing is retried once the client has received the response head.
//! - A slot stays taken until a streamed response finishes, because the instance is still working.
//! - Secrets are decrypted only in the task that starts an instance or calls a webhook, which keeps plaintext out of
//!   snapshots and messages.
//! - A health check takes no slot and does not count as demand, or it would prevent scaling to zero.
//! - Apart from spare idle instances, a space evicts only from larger spaces, so two spaces cannot keep evicting each
//!   other (`executor/state/share.rs`). Within a space, only a function without an instance takes one from a busy neighbour.
//! - Modules have no import cycles. That is why the shared pools live in `instances`.

mod actor_table;
pub mod availability;
pub mod builds;
pub mod calls;
mod condition;
pub mod control;
pub mod executor;
mod failures;
#[cfg(test)]
mod fixtures;
mod function_key;
mod function_log;
mod health;
pub mod images;
mod in_flight;
mod instances;
pub mod invoker;
#[cfg(test)]
mod limit_tests;
mod log_sweep;
mod outlier;
pub mod output;
mod private_names;
pub mod processors;
mod registry_cache;
mod remotes;
pub mod replacement;
mod request;
pub mod requests;
pub mod restart;
pub mod results;
pub mod router;
pub mod scaling_report;
mod secrets;
pub mod serving;
pub mod supervisor;
mod tasks;
pub mod usage;
pub mod view;
pub mod volumes;

pub use control::Control;
pub use invoker::Invoker;
pub use private_names::{Tunnel, Tunnels};
pub use remotes::RemoteProviders;
