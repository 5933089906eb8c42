//! The commands that add a machine to a cluster.
//!
//! Each command runs its checks first. It then writes the state, the derived files and the settings, in that order, so
//! that running it again can resume from the state.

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

pub use crate::last_quorum::NewestBackup;
pub use init::{InitOptions, init};
pub use join::join;
pub use recover::{RecoverOptions, Recovery, RestoreSource, undo_recovery};
pub(crate) use service::reject_commands_as_root;
pub(crate) use settings_file::read_shared;
pub use single_node::{NodeRestore, is_single_node_drill, node_files};

/// The options shared by all setup commands.
#[derive(Debug, Clone, Default)]
pub struct SetupOptions {
    /// The directory for all files. Defaults to the systemd service's directories.
    pub dir: Option<PathBuf>,
    /// The host at which other machines reach this one.
    pub advertise: Option<String>,
    /// The address for all ports.
    pub listen: Option<std::net::IpAddr>,
    /// The name of the node.
    pub name: Option<String>,
    /// Additional settings, as keys and values.
    pub settings: Vec<(String, String)>,
}
