//! The providers that run instances on the node's machine: containers, in an engine or in the native runtime, and processes.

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
mod contract;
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
pub use containers::{Setup, is_bridge};
pub use contract::lambda::Lambda;
pub use secrets::SecretDirs;
