//! The directory and the ports of a server that a test starts outside a sandbox.

use tempfile::TempDir;

use crate::ports::Ports;

/// Removed and released when dropped.
#[derive(Debug)]
pub(crate) struct Scratch {
    pub(crate) dir: TempDir,
    pub(crate) ports: Ports,
}

impl Scratch {
    pub(crate) fn new() -> Self {
        Self {
            dir: tempfile::tempdir().expect("make a directory"),
            ports: Ports::reserve(),
        }
    }
}
