//! Providers run functions. *Pooled* ones start instances, which take invocations; *remote* ones only take invocations.

#[cfg(feature = "aws")]
pub mod aws;
#[cfg(feature = "azure")]
pub mod azure;
#[cfg(any(feature = "docker", feature = "process"))]
mod callers;
#[cfg(feature = "http")]
mod cloud;
#[cfg(feature = "docker")]
mod containers;
mod contract;
#[cfg(feature = "docker")]
pub mod docker;
mod error;
#[cfg(feature = "test-util")]
pub mod fake;
#[cfg(feature = "gcloud")]
pub mod gcloud;
#[cfg(feature = "http")]
pub mod http;
mod launch;
#[cfg(feature = "native")]
pub mod native;
#[cfg(feature = "openwhisk")]
pub mod openwhisk;
pub mod output;
#[cfg(feature = "process")]
pub mod process;
mod secrets;
#[cfg(any(feature = "docker", feature = "process"))]
mod watchers;

#[cfg(any(feature = "docker", feature = "process"))]
pub use callers::{Callers, Instance};
pub use contract::AnswerLimits;
#[cfg(any(feature = "docker", feature = "process"))]
pub use contract::lambda::Lambda;
pub use error::Error;
pub use launch::{FoundInstance, Invoke, Launch, LaunchSpec, Launched, ProviderEvent, Remote};
pub use output::Outputs;
#[cfg(any(feature = "docker", feature = "process"))]
pub use secrets::SecretDirs;
pub use secrets::Secrets;
