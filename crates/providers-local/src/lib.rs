//! Providers that run instances on the node's machine: containers in an engine (`docker.rs`) or the native runtime
//! (`native.rs`), and plain processes (`process.rs`). The `contracts` crate implements the protocols that instances speak.
//!
//! A zip function is a container with two read-only mounts. Each provider runs one-off commands in its `attach.rs`.
//! `native/build.rs` runs build steps, `containers/volumes.rs` manages disks, and `private_names.rs` redirects
//! `NAME.internal` to the inner listener.
//!
//! # Invariants
//! - Engine calls have a timeout and a concurrency limit, because an engine can hang. Streams bypass both, and calls
//!   that mostly wait bypass the concurrency limit, so that they cannot delay a start.
//! - Each engine container is labelled with its cluster, node and generation. A node touches only its own containers,
//!   because nodes may share an engine.
//! - Disk usage is measured without following links, because containers control their targets.
//! - A disk is attached only under its lock, after all processes of the previous container have exited, so it never has
//!   two writers (ADR 0085).
//! - Firewall rules are set before a network's first container starts, and rechecked periodically because other
//!   programs can remove them (ADR 0017).

#![cfg_attr(
    not(all(feature = "docker", feature = "native")),
    allow(
        dead_code,
        unused_imports,
        reason = "each runtime of containers uses a part of the shared code"
    )
)]

mod callers;
mod containers;
#[cfg(feature = "docker")]
pub mod docker;
#[cfg(feature = "native")]
pub mod native;
mod private_names;
pub mod process;
mod secrets;
mod watchers;

use providers::{
    AnswerLimits, Error, FoundInstance, Invoke, Launch, LaunchSpec, LaunchedInstance, Outputs,
    ProviderEvent, output,
};

pub use callers::{Callers, Instance};
pub use containers::firewall::{BlockedDestinations, ClusterEndpoints};
pub use containers::probe::{ProbeFailure, ProbeScope};
pub use containers::{Setup, is_bridge};
pub use contracts::lambda::Lambda;
pub use secrets::SecretDirs;
