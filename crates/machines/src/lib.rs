//! Clusters that one command on each machine sets up: their certificate authority, their list of machines, and their etcd.
//!
//! [`setup`] has the commands, which only write files and start the service. The [`Agent`] runs beside each node, and makes files and
//! etcd agree with the list of machines, so that every step can be interrupted (docs/adr/0066).

mod agent;
mod authority;
mod credentials;
mod error;
mod etcd;
mod layout;
mod link;
mod messages;
mod notice;
mod ports;
mod roster;
pub mod setup;
mod state;
mod token;

pub use agent::{Agent, RunningAgent};
pub use error::Error;
pub use etcd::process::{ETCD_COMMAND, exec_etcd};
