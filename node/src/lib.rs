//! A node of Hearth: connects the crates, starts them, and stops them in order.

pub mod addresses;
pub mod args;
#[cfg(feature = "aws")]
pub mod aws_account;
pub mod dev;
#[cfg(test)]
mod docs_tests;
mod events;
pub mod node;
pub mod open_files;
mod processors;
pub mod setup;
pub mod shutdown;
#[cfg(test)]
mod system;
pub mod telemetry;
mod wire;

pub use node::{Node, NodeHandle, StartError};
