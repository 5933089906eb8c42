//! A node with default settings whose store is on a real disk, for the rows that depend on the cost of a commit.

use std::path::Path;

use anyhow::Context;
use cluster_tests::etcd::Etcd;
use cluster_tests::node::NodeOptions;
use cluster_tests::ports::Ports;
use cluster_tests::sandbox::Sandbox;
use tempfile::TempDir;

/// The node and its store, which stop when this is dropped.
#[derive(Debug)]
pub(super) struct DurableNode {
    pub(super) sandbox: Sandbox,
    pub(super) etcd: Option<Etcd>,
    _ports: Ports,
    directory: TempDir,
}

impl DurableNode {
    /// Starts the node with etcd or its embedded store. `binary` replaces the measured build.
    pub(super) async fn start(is_etcd: bool, binary: Option<&Path>) -> anyhow::Result<Self> {
        let directory = data_directory()?;
        let ports = Ports::reserve();
        let etcd = if is_etcd {
            Some(Etcd::start(directory.path(), "127.0.0.1", ports.take(), ports.take()).await)
        } else {
            None
        };
        let options = NodeOptions {
            data_dir: Some(directory.path().join("node")),
            store_url: etcd.as_ref().map(Etcd::url),
            binary: binary.map(Path::to_owned),
            ..NodeOptions::default()
        };
        let builder = Sandbox::builder()
            // The sandbox starts no etcd of its own.
            .embedded()
            .detect_processors()
            // The default depends on the store's quota and on the build, and may not hold the largest backlog.
            .env("HEARTH_EXECUTIONS__GROUPED_BYTES_MAX", "256MiB");
        Ok(Self {
            sandbox: Box::pin(builder.node(options).start()).await,
            etcd,
            _ports: ports,
            directory,
        })
    }

    /// Adds nodes on the same etcd, and waits until all know each other.
    pub(super) async fn add_peers(&self, count: usize, binary: Option<&Path>) {
        for number in 0..count {
            self.sandbox.add_node(NodeOptions {
                data_dir: Some(self.directory.path().join(format!("peer-{number}"))),
                store_url: self.etcd.as_ref().map(Etcd::url),
                binary: binary.map(Path::to_owned),
                ..NodeOptions::default()
            });
        }
        self.sandbox.wait_settled().await;
    }
}

/// A directory on the disk of the build, since the directory for temporary files may be in memory.
pub(super) fn data_directory() -> anyhow::Result<TempDir> {
    let program = std::env::current_exe()?;
    let folder = program.parent().context("a program is in a folder")?;
    Ok(tempfile::tempdir_in(folder)?)
}
