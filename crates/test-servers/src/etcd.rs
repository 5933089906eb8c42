//! An etcd with one member.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::Signal;
use tokio::io::AsyncWriteExt;

use crate::http;
use crate::process::Process;
use crate::wait::until;

/// One etcd member; its data outlives [`Etcd::kill9`].
#[derive(Debug)]
pub struct Etcd {
    dir: PathBuf,
    host: String,
    client_port: u16,
    peer_port: u16,
    process: Process,
}

impl Etcd {
    /// Starts a member that listens on `host`, and waits until it is healthy.
    ///
    /// # Panics
    /// When etcd is not on the `PATH`, or does not get healthy.
    pub async fn start(dir: &Path, host: &str, client_port: u16, peer_port: u16) -> Self {
        let process = spawn(dir, host, client_port, peer_port);
        let host = host.to_owned();
        let etcd = Self {
            dir: dir.to_owned(),
            host,
            client_port,
            peer_port,
            process,
        };
        etcd.wait_healthy().await;
        etcd
    }

    /// Its client URL.
    pub fn url(&self) -> String {
        format!("http://{}:{}", self.host, self.client_port)
    }

    /// Its client address.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.client_port)
    }

    /// Kills it with SIGKILL.
    pub fn kill9(&self) {
        self.process.kill9();
    }

    /// Stops it with SIGSTOP: connections stay open, but get no response.
    pub fn stop(&self) {
        self.process.signal(Signal::SIGSTOP);
    }

    /// Resumes it after [`Etcd::stop`].
    pub fn cont(&self) {
        self.process.signal(Signal::SIGCONT);
    }

    /// Restarts it with the same data and ports, and waits until it is healthy.
    pub async fn restart(&mut self) {
        self.process.kill9();
        self.process = spawn(&self.dir, &self.host, self.client_port, self.peer_port);
        self.wait_healthy().await;
    }

    /// Replaces its data with a snapshot of `etcdctl snapshot save`, or with none, and waits until it is healthy.
    ///
    /// # Panics
    /// When the snapshot cannot be restored.
    pub async fn replace(&mut self, snapshot: Option<&Path>) {
        self.process.kill9();
        let data_dir = self.dir.join("etcd");
        std::fs::remove_dir_all(&data_dir).expect("remove the data of etcd");
        if let Some(snapshot) = snapshot {
            let peer = format!("http://{}:{}", self.host, self.peer_port);
            self.etcdctl(&[
                "snapshot",
                "restore",
                &snapshot.display().to_string(),
                "--name=only",
                &format!("--data-dir={}", data_dir.display()),
                &format!("--initial-cluster=only={peer}"),
                &format!("--initial-advertise-peer-urls={peer}"),
            ])
            .await;
        }
        self.restart().await;
    }

    /// Compacts the history before the current revision.
    pub async fn compact(&self) {
        let status = self.etcdctl(&["endpoint", "status", "-w", "json"]).await;
        let status: serde_json::Value =
            serde_json::from_str(&status).expect("etcdctl -w json writes JSON");
        let revision = status
            .pointer("/0/Status/header/revision")
            .expect("a status has a revision");
        self.etcdctl(&["compact", &revision.to_string()]).await;
    }

    /// Runs etcdctl and returns what it printed.
    ///
    /// # Panics
    /// When it fails.
    pub async fn etcdctl(&self, arguments: &[&str]) -> String {
        self.etcdctl_with(arguments, String::new()).await
    }

    async fn etcdctl_with(&self, arguments: &[&str], input: String) -> String {
        let mut child = tokio::process::Command::new("etcdctl")
            .env("ETCDCTL_API", "3")
            .arg(format!("--endpoints={}", self.url()))
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("run etcdctl: it comes with etcd (make deps)");
        let mut stdin = child.stdin.take().expect("it is piped");
        let written = stdin.write_all(input.as_bytes()).await;
        written.expect("etcdctl reads its input");
        drop(stdin);
        let output = child.wait_with_output().await.expect("etcdctl ends");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "etcdctl {arguments:?}: {errors}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Writes many ASCII records, 100 per transaction.
    ///
    /// # Panics
    /// When etcd refuses one.
    pub async fn put_all(&self, records: impl Iterator<Item = (String, String)>) {
        let records: Vec<_> = records.collect();
        for chunk in records.chunks(100) {
            let puts: String = chunk
                .iter()
                .map(|(key, value)| format!("put {key:?} {value:?}\n"))
                .collect();
            // The three sections of a transaction: no comparisons, the puts if they hold, and nothing otherwise.
            self.etcdctl_with(&["txn"], format!("\n{puts}\n\n")).await;
        }
    }

    /// The records with this key prefix, as keys and values.
    ///
    /// # Panics
    /// When etcd does not respond.
    pub async fn get_all(&self, prefix: &str) -> Vec<(String, String)> {
        let output = self.etcdctl(&["get", "--prefix", prefix]).await;
        let lines: Vec<_> = output.lines().map(str::to_owned).collect();
        let pairs = lines.chunks_exact(2);
        pairs
            .map(|pair| (pair[0].clone(), pair[1].clone()))
            .collect()
    }

    async fn wait_healthy(&self) {
        until("etcd is healthy", Duration::from_secs(20), || async {
            assert!(
                self.process.status().is_none(),
                "etcd ended at once:\n{}",
                self.process.log()
            );
            http::get(&self.address(), "/health").await.is_some()
        })
        .await;
    }
}

fn spawn(dir: &Path, host: &str, client_port: u16, peer_port: u16) -> Process {
    let client = format!("http://{host}:{client_port}");
    let peer = format!("http://{host}:{peer_port}");
    let mut command = Command::new("etcd");
    command
        .arg("--data-dir")
        .arg(dir.join("etcd"))
        .args(["--name", "only", "--log-level", "warn", "--enable-v2=false"])
        .args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ])
        .args([
            "--listen-peer-urls",
            &peer,
            "--initial-advertise-peer-urls",
            &peer,
        ])
        .arg(format!("--initial-cluster=only={peer}"))
        // A single member can elect itself faster than with the default timeouts.
        .args(["--heartbeat-interval", "20", "--election-timeout", "200"]);
    Process::spawn(
        "etcd (install it with make deps)",
        command,
        &dir.join("etcd.log"),
    )
}
