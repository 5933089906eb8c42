//! The commands that make a machine part of a cluster. Each first checks all that it can, and then writes the state, the files that
//! are derived from it, and the settings, in this order. A repeat continues from the state.

use std::path::PathBuf;

mod draft;
mod drill;
mod finish;
mod init;
mod join;
mod recover;
mod relocate;
mod service;
mod settings_file;
mod single_node;

pub use init::{InitOptions, init};
pub use join::join;
pub use recover::{RecoverOptions, Recovery, RestoreSource, undo_recovery};
pub(crate) use service::refuse_commands_as_root;
pub(crate) use settings_file::read_shared;
pub use single_node::{NodeRestore, is_single_node_drill, node_files};

/// The options that all commands have.
#[derive(Debug, Clone, Default)]
pub struct SetupOptions {
    /// The directory for all files. Without it, they are those of the service.
    pub dir: Option<PathBuf>,
    /// The host at which other machines reach this one.
    pub advertise: Option<String>,
    /// The address for all ports.
    pub listen: Option<std::net::IpAddr>,
    /// The name of the node.
    pub name: Option<String>,
    /// Further settings: keys and values.
    pub settings: Vec<(String, String)>,
}
