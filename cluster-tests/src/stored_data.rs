//! Data that nodes of earlier releases stored, in `tests/stored_data/`. `scripts/stored-data.sh` creates it, and
//! `tests/system/stored_data.rs` opens it. `docs/internals/stored-data.md` describes both.
//!
//! Both start their node with this module, so that the settings are the same.

mod expected;
mod files;
mod release;

use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::process::Command;

use crate::node::{Node, NodeOptions, hearth};
use crate::sandbox::{Builder, Sandbox};

pub use expected::{Credentials, Expected, WaitingWorkflow};
pub use files::install_busybox;
pub use release::Release;

/// The time between the old node's stop and the current node's start, by the current node's clock. The real time would
/// eventually expire the data, because a workflow cannot wait for more than 366 days.
pub const DOWNTIME: Duration = Duration::from_mins(5);

/// The destination of scheduled backups. The store contains this path, so each node has [`backups_dir`] mounted there.
pub const BACKUP_DESTINATION: &str = "/var/backups";

/// The file, below the node's `TMPDIR`, to which the function `ordered` appends its payloads. It fails while the file is
/// missing.
pub const ORDERED: &str = "ordered";

/// The link, below the node's `TMPDIR`, through which durable functions run `src/bin/workflow`.
pub const WORKFLOW_LINK: &str = "workflow";

/// The directory, below the cluster's, with the files of `hearth export`.
const EXPORT_DIR: &str = "export";

/// How long a node may take to stop on a busy machine.
const STOPPED: Duration = Duration::from_mins(1);

/// The cluster secret, which seals the stored secrets.
const CLUSTER_SECRET: &str = "the secret of the cluster whose data is stored";

/// The retention of all records: longer than the data will be used, but not back to before 1970.
const KEPT: &str = "50years";

/// The directory, below the node's `TMPDIR`, where the function `collect` writes its events. It fails while the directory is
/// missing.
pub const RECEIVED: &str = "received";

/// The data of one node.
#[derive(Debug, Clone, Copy)]
pub struct Fixture {
    /// The release that wrote the data.
    pub release: Release,
    /// Where the node stored its records and queue.
    pub backend: Backend,
}

/// The backend of a node's records and queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// The node's data directory.
    Embedded,
    /// In etcd.
    Etcd,
}

impl Fixture {
    /// Whether the fixture includes the kinds of data that `release` introduced.
    pub fn has(self, release: Release) -> bool {
        self.release >= release
    }

    /// Whether the fixture includes a backup. A node with the embedded store could not take one at first.
    pub fn has_backup(self) -> bool {
        match self.backend {
            Backend::Embedded => self.has(Release::Volumes),
            Backend::Etcd => self.has(Release::Applications),
        }
    }

    /// The id of the cluster, which is part of the keys in etcd, and of the names of the bridges of containers.
    pub fn cluster_id(self) -> String {
        if !self.has(Release::Packages) {
            return "stored".to_owned();
        }
        format!("stored-{}-{}", self.release.commit(), self.backend_name())
    }

    /// Configures a cluster without nodes.
    pub fn cluster(self) -> Builder {
        let mut builder = Sandbox::builder()
            .auth_required()
            .env("HEARTH_CLUSTER__ID", &self.cluster_id())
            .env("HEARTH_OUTBOUND__ALLOW", "[\"127.0.0.1\"]")
            .env("HEARTH_QUEUE__MAX_AGE", KEPT)
            .env("HEARTH_QUEUE__DEAD_AGE_MAX", KEPT)
            .env("HEARTH_EXECUTIONS__KEEP_AGE_MAX", KEPT)
            .env("HEARTH_EXECUTIONS__KEY_WINDOW", KEPT)
            .env("HEARTH_AUTH__REFRESH_TTL", KEPT);
        if self.has(Release::Packages) {
            builder = builder
                .env("HEARTH_CONTAINERS__RUNTIME", "native")
                .env("HEARTH_CONTAINERS__SPARE_SANDBOXES", "0");
        }
        match self.backend {
            Backend::Embedded => builder.embedded(),
            Backend::Etcd => builder,
        }
    }

    /// Starts the node that writes the data, and waits until it is ready.
    ///
    /// # Panics
    /// If the node does not become ready.
    pub async fn start_old_node(self, cluster: &Sandbox) -> Node {
        let node = cluster.add_node(self.node_options(cluster, "rw"));
        cluster.wait_settled().await;
        node
    }

    /// Starts the node that opens the data, and waits until it is ready. `store_url` overrides the sandbox's store.
    ///
    /// # Panics
    /// If the node does not become ready.
    pub async fn start_current_node(self, cluster: &Sandbox, store_url: Option<String>) -> Node {
        let node = self.spawn_current_node(cluster, store_url);
        cluster.wait_settled().await;
        node
    }

    /// Like [`Fixture::start_current_node`], but does not wait.
    pub fn spawn_current_node(self, cluster: &Sandbox, store_url: Option<String>) -> Node {
        // A restored schedule is due at once. Its backups would cost seconds of CPU time, and compete with a restore.
        let mut options = self.node_options(cluster, "ro");
        options.store_url = store_url;
        // Only the node loads libfaketime, and not the commands that start it.
        options.wrapper.push("env".to_owned());
        for (name, value) in self.expected().clock_env() {
            options.wrapper.push(format!("{name}={value}"));
        }
        cluster.add_node(options)
    }

    /// The settings of its node as `KEY=VALUE`, for `hearth cluster init`. Writes the cluster's secret into `dir`.
    ///
    /// # Panics
    /// When that fails.
    pub fn settings(self, dir: &Path) -> Vec<String> {
        let retentions = [
            "queue.max_age",
            "queue.dead_age_max",
            "executions.keep_age_max",
            "executions.key_window",
            "auth.refresh_ttl",
        ];
        let mut settings = retentions.map(|key| format!("{key}={KEPT}")).to_vec();
        settings.push(format!("cluster.id={}", self.cluster_id()));
        settings.push(format!(
            "cluster.secret_file={}",
            write_secret(dir).display()
        ));
        settings
    }

    /// `backups_mode` is the mount option `ro` or `rw`.
    fn node_options(self, cluster: &Sandbox, backups_mode: &str) -> NodeOptions {
        let text = |path: &Path| path.to_str().expect("a path of text").to_owned();
        let mut options = NodeOptions {
            secret_file: Some(write_secret(cluster.dir())),
            data_dir: Some(data_dir(cluster)),
            env: vec![("TMPDIR".to_owned(), text(cluster.dir()))],
            ..NodeOptions::default()
        };
        if self.has_backup() {
            let backups = backups_dir(cluster);
            std::fs::create_dir_all(&backups).expect("make the directory of the backups");
            let script = format!(
                "mount --bind -o {backups_mode} \"$0\" {BACKUP_DESTINATION} && exec \"$@\""
            );
            let shell = ["unshare", "--mount", "--propagation=slave", "sh", "-c"];
            options.wrapper = shell.map(str::to_owned).to_vec();
            options.wrapper.extend([script, text(&backups)]);
        }
        options
    }

    fn backend_name(self) -> &'static str {
        match self.backend {
            Backend::Embedded => "embedded",
            Backend::Etcd => "etcd",
        }
    }
}

/// Stops a node and all its instances. SIGTERM would leave those with volumes running.
///
/// # Panics
/// If the node does not exit successfully.
pub async fn stop_node(node: &Node) {
    node.process().signal(Signal::SIGINT);
    let status = node.exited(STOPPED).await;
    assert!(status.success(), "{status}: {}", node.log_tail(40));
}

/// Runs `hearth` as an admin, and returns its output.
///
/// # Errors
/// If the command fails.
pub async fn run_hearth(cluster: &Sandbox, words: &[&str]) -> Result<String, String> {
    let mut command = Command::from(hearth());
    command.args(["--api", &cluster.node(0).config_url("")]);
    command.arg("--token-file").arg(cluster.dir().join("token"));
    match command.args(words).output().await {
        Ok(output) if output.status.success() => {
            Ok(String::from_utf8_lossy(&output.stdout).into_owned())
        }
        other => Err(format!("{words:?}: {other:?}")),
    }
}

/// The directory for the events of the function `collect`. The test has to create it.
pub fn received_dir(cluster: &Sandbox) -> PathBuf {
    cluster.dir().join(RECEIVED)
}

/// The command of the function `collect`. A file is complete when its name ends in `.json`.
pub fn collect_command() -> [String; 3] {
    let script = format!(
        "cd \"$TMPDIR\" && file=$(mktemp {RECEIVED}/XXXXXXXX) && cat >\"$file\" && mv \"$file\" \"$file.json\""
    );
    ["sh".to_owned(), "-c".to_owned(), script]
}

/// The data directory of the node.
pub fn data_dir(cluster: &Sandbox) -> PathBuf {
    machine_dir(cluster).join("data")
}

/// The `--dir` with which `hearth cluster recover` restores into [`data_dir`].
pub fn machine_dir(cluster: &Sandbox) -> PathBuf {
    cluster.dir().join("stored")
}

/// The directory that the node sees as [`BACKUP_DESTINATION`].
pub fn backups_dir(cluster: &Sandbox) -> PathBuf {
    cluster.dir().join("backups")
}

/// The file that `hearth export` writes. Its directory has to be created.
pub fn export_file(cluster: &Sandbox) -> PathBuf {
    cluster.dir().join(EXPORT_DIR).join("hearth.json")
}

fn write_secret(dir: &Path) -> PathBuf {
    let file = dir.join("stored-secret");
    std::fs::write(&file, CLUSTER_SECRET).expect("write the cluster's secret");
    file
}
