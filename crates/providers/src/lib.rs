//! What all providers share. Providers run functions: *pooled* ones start instances, which take invocations, and are in the crate
//! `providers-local`; *remote* ones only take invocations, and are in `providers-remote`.

mod answer_limits;
mod disks;
mod error;
#[cfg(feature = "test-util")]
pub mod fake;
pub mod headers;
mod launch;
pub mod output;
mod private_names;
mod secrets;

pub use answer_limits::AnswerLimits;
pub use disks::{DiskArchive, DiskSnapshot, DiskStatus, Disks, VolumeMount};
pub use error::Error;
pub use launch::{
    FINISH_GRACE, FoundInstance, InstanceUsage, Invoke, Launch, LaunchSpec, LaunchedInstance,
    ProviderEvent, Remote, RemoteStartGate, Session, import_failure,
};
pub use output::Outputs;
pub use private_names::{PrivateNames, private_name};
pub use secrets::{HeaderSecrets, Secrets};
