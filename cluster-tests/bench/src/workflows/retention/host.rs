//! One node with default settings, and its managed etcd or its embedded store.

use std::path::{Path, PathBuf};

use anyhow::ensure;
use cluster_tests::backups::key_option;
use cluster_tests::machines::{Machine, Site};
use cluster_tests::node::{Node, NodeOptions, hearth};
use cluster_tests::sandbox::Sandbox;
use tokio::process::Command;
use tokio::time::timeout;

use super::{Store, WAIT_MAX};

/// Owns the processes and their files.
#[derive(Debug)]
pub(super) enum Host {
    Managed(Box<Site>, Machine),
    Embedded(Box<Sandbox>),
}

impl Host {
    pub(super) async fn start(store: Store) -> Self {
        if store == Store::Embedded {
            let sandbox = Sandbox::builder().embedded().nodes(1).start().await;
            return Self::Embedded(Box::new(sandbox));
        }
        let site = Site::loopback();
        let [machine] = site.machines();
        machine.init(&[]).await;
        machine.start().await;
        Self::Managed(Box::new(site), machine)
    }

    pub(super) fn node(&self) -> Node {
        match self {
            Self::Managed(_, machine) => machine.node(),
            Self::Embedded(sandbox) => sandbox.node(0),
        }
    }

    pub(super) fn dir(&self) -> &Path {
        match self {
            Self::Managed(site, _) => site.dir(),
            Self::Embedded(sandbox) => sandbox.dir(),
        }
    }

    pub(super) fn store_file(&self) -> PathBuf {
        self.node().data_dir().join(match self {
            Self::Managed(..) => "etcd/member/snap/db",
            Self::Embedded(_) => "store.redb",
        })
    }

    /// Returns the file that leads `fill` to the store. A managed etcd needs its node, and the embedded store must be closed.
    pub(super) fn prepare_fill(&self) -> PathBuf {
        if let Self::Managed(_, machine) = self {
            return machine.file("node.toml");
        }
        self.node().kill9();
        self.store_file()
    }

    /// Kills the node, runs `hearth cluster recover` on an empty machine, and starts its node without waiting.
    pub(super) async fn restore(&mut self, backups: &str) -> anyhow::Result<Node> {
        self.node().kill9();
        let key = key_option(self.dir());
        match self {
            Self::Managed(site, machine) => {
                let [spare] = site.machines();
                let outcome = spare.set_up("recover", &["--from", backups, &key]).await;
                ensure!(outcome.is_ok(), "{outcome}");
                *machine = spare;
                Ok(machine.spawn())
            }
            Self::Embedded(sandbox) => {
                let builder = Sandbox::builder().embedded();
                let spare = builder
                    .env("HEARTH_CLUSTER__ID", sandbox.id())
                    .start()
                    .await;
                let dir = spare.dir().join("restored");
                let mut command = Command::from(hearth());
                command.args(["cluster", "recover", "--from", backups, &key, "--dir"]);
                command.arg(&dir).kill_on_drop(true);
                let output = timeout(WAIT_MAX, command.output()).await??;
                let errors = String::from_utf8_lossy(&output.stderr);
                ensure!(output.status.success(), "recover the node: {errors}");
                let node = spare.add_node(NodeOptions {
                    data_dir: Some(dir.join("data")),
                    secret_file: Some(dir.join("data/files/cluster.secret_file")),
                    ..NodeOptions::default()
                });
                **sandbox = spare;
                Ok(node)
            }
        }
    }
}
