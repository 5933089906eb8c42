//! One node's control plane: four actors, the snapshots they publish, and the warm path that reads them.

mod actor_table;
pub mod calls;
mod condition;
pub mod control;
pub mod executor;
#[cfg(test)]
mod fixtures;
mod function_log;
mod health;
pub mod images;
mod in_flight;
mod instances;
pub mod invoker;
mod log_sweep;
mod outlier;
pub mod output;
mod private_names;
pub mod processors;
pub mod queries;
mod registry_cache;
mod remotes;
mod request;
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
pub use remotes::RemoteProviders;
