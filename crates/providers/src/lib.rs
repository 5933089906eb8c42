//! The traits, errors and output handling shared by all providers. Start reading at `launch.rs`.
//!
//! A provider runs functions. *Pooled* providers (`providers-local`) start instances that serve invocations. *Remote*
//! providers (`providers-remote`) only forward invocations. This crate knows nothing about pools, queues or specific
//! backends.
//!
//! # Invariants
//! - Dropping the future of a start or run leaves nothing behind, because that is how callers cancel.
//! - Errors report their effect accurately, because the effect alone decides whether a call is retried.
//! - A stream owns its connection and all resources of its run, because it outlives the call. It does not read ahead of
//!   its client, which bounds memory use.
//! - Output readers are throttled per space (`output/pace.rs`), so one space's logs cannot monopolise the CPU.

mod answer_limits;
mod build;
mod disks;
mod error;
#[cfg(feature = "test-util")]
pub mod fake;
pub mod headers;
mod launch;
pub mod output;
mod private_names;
mod secrets;
mod stop_signal;

pub use answer_limits::AnswerLimits;
pub use build::{BuildLimit, BuildLimits, BuildStep, BuiltLayer, StepOutcome};
pub use disks::{
    DiskArchive, DiskDamage, DiskSnapshot, DiskStatus, Disks, InodeUsage, VolumeMount,
};
pub use error::Error;
pub use launch::{
    ExecSpec, FINISH_GRACE, FoundInstance, InstanceUsage, Invoke, Launch, LaunchSpec,
    LaunchedInstance, ProviderEvent, Remote, RemoteStartGate, Session, StartActivity,
    StartObserver, import_failure,
};
pub use output::Outputs;
pub use private_names::{PrivateNames, private_name};
pub use secrets::{HeaderSecrets, Secrets};
pub use stop_signal::{StopCause, StoppableCall};
