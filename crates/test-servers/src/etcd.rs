//! The members of an etcd cluster: usually a single one.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use tokio::io::AsyncWriteExt;

use crate::process::Process;
use crate::scratch::Scratch;
use crate::wait::until;
use crate::{LOOPBACK, START_TIMEOUT, http};

/// One etcd member; its data outlives [`Etcd::kill9`].
#[derive(Debug)]
pub struct Etcd {
    process: Option<Process>,
    dir: PathBuf,
    scheme: &'static str,
    host: String,
    client_port: u16,
    peer_port: u16,
    /// All members as `NAME=URL`, separated by commas; `None` if it is the only one.
    members: Option<String>,
    flags: Vec<String>,
    /// The network namespace that it runs in.
    namespace: Option<String>,
    /// Dropped after the process.
    _scratch: Option<Scratch>,
}

impl Etcd {
    /// Starts a member that listens on `host`, and waits until it is healthy.
    ///
    /// # Panics
    /// When etcd is not on the `PATH`, or does not get healthy.
    pub async fn start(dir: &Path, host: &str, client_port: u16, peer_port: u16) -> Self {
        let mut etcd = Self::new(dir, host, client_port, peer_port);
        etcd.restart().await;
        etcd
    }

    /// Starts a member on loopback with a directory and ports of its own, and waits until it is healthy.
    pub async fn temporary() -> Self {
        Self::temporary_with(&[]).await
    }

    /// Like [`Etcd::temporary`], with further flags.
    pub async fn temporary_with(flags: &[&str]) -> Self {
        let mut etcd = Self::unstarted();
        etcd.flags = flags.iter().map(ToString::to_string).collect();
        etcd.restart().await;
        etcd
    }

    /// Starts a member that requires a client certificate. Does not wait until it is healthy: the check would need one.
    pub fn temporary_with_tls(ca_file: &Path, cert_file: &Path, key_file: &Path) -> Self {
        let mut etcd = Self::unstarted();
        etcd.scheme = "https";
        etcd.flags = vec![
            "--client-cert-auth".to_owned(),
            format!("--trusted-ca-file={}", ca_file.display()),
            format!("--cert-file={}", cert_file.display()),
            format!("--key-file={}", key_file.display()),
        ];
        etcd.spawn();
        etcd
    }

    /// Starts a cluster of three members, and waits until all are healthy.
    pub async fn temporary_trio() -> [Self; 3] {
        Self::start_trio([(); 3].map(|()| Self::unstarted())).await
    }

    /// Like [`Etcd::temporary_trio`], with each member in a network namespace, at its address there. Needs root.
    pub async fn trio_in(places: [(String, IpAddr); 3]) -> [Self; 3] {
        let trio = places.map(|(namespace, address)| Self {
            host: address.to_string(),
            namespace: Some(namespace),
            ..Self::unstarted()
        });
        Self::start_trio(trio).await
    }

    async fn start_trio(mut trio: [Self; 3]) -> [Self; 3] {
        let members = trio.each_ref().map(Self::member).join(",");
        for etcd in &mut trio {
            etcd.members = Some(members.clone());
            etcd.spawn();
        }
        for etcd in &trio {
            etcd.wait_healthy().await;
        }
        trio
    }

    /// Like [`Etcd::temporary`], but down until [`Etcd::restart`].
    pub fn unstarted() -> Self {
        let scratch = Scratch::new();
        let client_port = scratch.ports.take();
        let peer_port = scratch.ports.take();
        let etcd = Self::new(scratch.dir.path(), LOOPBACK, client_port, peer_port);
        Self {
            _scratch: Some(scratch),
            ..etcd
        }
    }

    fn new(dir: &Path, host: &str, client_port: u16, peer_port: u16) -> Self {
        Self {
            process: None,
            dir: dir.to_owned(),
            scheme: "http",
            host: host.to_owned(),
            client_port,
            peer_port,
            members: None,
            flags: Vec::new(),
            namespace: None,
            _scratch: None,
        }
    }

    /// The URL for clients.
    pub fn url(&self) -> String {
        format!("{}://{}", self.scheme, self.address())
    }

    /// The address for clients.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.client_port)
    }

    /// Whether it responds, and takes itself for the leader.
    pub async fn is_leader(&self) -> bool {
        let metrics = http::get(&self.address(), "/metrics").await;
        metrics.is_some_and(|text| text.contains("\netcd_server_is_leader 1\n"))
    }

    /// Kills it with SIGKILL.
    pub fn kill9(&self) {
        self.process().kill9();
    }

    /// Stops it with SIGSTOP: connections stay open, but get no response.
    pub fn stop(&self) {
        self.process().stop();
    }

    /// Resumes it after [`Etcd::stop`].
    pub fn cont(&self) {
        self.process().signal(Signal::SIGCONT);
    }

    /// Kills it if it runs, starts it with the same data and ports, and waits until it is healthy.
    pub async fn restart(&mut self) {
        self.spawn();
        self.wait_healthy().await;
    }

    /// Copies its data directory for [`Etcd::restore`].
    pub fn back_up(&self) {
        self.stop();
        self.copy("etcd", "etcd-backup");
        self.cont();
    }

    /// Restarts it with the data of [`Etcd::back_up`], and so with the same cluster id.
    pub async fn restore(&mut self) {
        self.wipe();
        self.copy("etcd-backup", "etcd");
        self.restart().await;
    }

    /// Replaces its data with a snapshot of `etcdctl snapshot save`, or with none, and waits until it is healthy.
    ///
    /// # Panics
    /// When the snapshot cannot be restored.
    pub async fn replace(&mut self, snapshot: Option<&Path>) {
        self.wipe();
        if let Some(snapshot) = snapshot {
            let snapshot = snapshot.display().to_string();
            let flags = self.member_flags();
            let mut arguments = vec!["snapshot", "restore", &snapshot];
            arguments.extend(flags.iter().map(String::as_str));
            self.etcdctl(&arguments).await;
        }
        self.restart().await;
    }

    /// Compacts the history before the current revision, and waits until it is removed.
    pub async fn compact(&self) {
        let status = self.etcdctl(&["endpoint", "status", "-w", "json"]).await;
        let status: serde_json::Value =
            serde_json::from_str(&status).expect("etcdctl -w json writes JSON");
        let revision = status
            .pointer("/0/Status/header/revision")
            .expect("a status has a revision");
        self.etcdctl(&["compact", "--physical", &revision.to_string()])
            .await;
    }

    /// The number of key ranges that this member has read since its start.
    ///
    /// # Panics
    /// When etcd does not respond.
    pub async fn reads(&self) -> f64 {
        let metrics = http::get(&self.address(), "/metrics").await;
        let metrics = metrics.expect("etcd serves its metrics");
        // etcd 3.4 has `debugging` in the name.
        let counts = metrics.lines().filter_map(|line| {
            let (_, count) = line
                .strip_prefix("etcd_")?
                .split_once("mvcc_range_total ")?;
            count.parse().ok()
        });
        counts.reduce(f64::max).expect("etcd counts its reads")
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
        let (pairs, _) = lines.as_chunks::<2>();
        pairs.iter().cloned().map(Into::into).collect()
    }

    fn process(&self) -> &Process {
        self.process.as_ref().expect("etcd was started")
    }

    fn spawn(&mut self) {
        self.process = None;
        let mut command = Command::new(if self.namespace.is_some() {
            "ip"
        } else {
            "etcd"
        });
        if let Some(namespace) = &self.namespace {
            command.args(["netns", "exec", namespace.as_str(), "etcd"]);
        }
        command
            .args(self.member_flags())
            .arg(format!("--listen-client-urls={}", self.url()))
            .arg(format!("--advertise-client-urls={}", self.url()))
            .arg(format!("--listen-peer-urls={}", self.peer_url()))
            .args(["--logger=zap", "--log-level=warn", "--bcrypt-cost=4"])
            // As in a managed cluster.
            .arg("--snapshot-count=10000")
            .args(&self.flags);
        if self.members.is_none() {
            // A single member can elect itself faster than with the default timeouts.
            command.args(["--heartbeat-interval=20", "--election-timeout=200"]);
        }
        // Writes survive a killed process without fsync, which takes seconds on a busy disk. Optimized builds are benchmarks, which
        // measure etcd as it runs in production.
        if cfg!(debug_assertions) {
            command.arg("--unsafe-no-fsync");
            // The heap is small, so Go would collect it often.
            command.env("GOGC", "400");
        }
        let name = "etcd (install it with make deps)";
        let log = self.dir.join("etcd.log");
        self.process = Some(Process::spawn(name, command, &log));
    }

    /// The flags that both a start and the restore of a snapshot need.
    fn member_flags(&self) -> [String; 4] {
        let members = self.members.clone().unwrap_or_else(|| self.member());
        [
            format!("--name={}", self.peer_port),
            format!("--data-dir={}", self.dir.join("etcd").display()),
            format!("--initial-advertise-peer-urls={}", self.peer_url()),
            format!("--initial-cluster={members}"),
        ]
    }

    /// The entry for the member list, named after the peer port.
    fn member(&self) -> String {
        format!("{}={}", self.peer_port, self.peer_url())
    }

    fn peer_url(&self) -> String {
        format!("http://{}:{}", self.host, self.peer_port)
    }

    fn wipe(&self) {
        self.kill9();
        std::fs::remove_dir_all(self.dir.join("etcd")).expect("remove the data of etcd");
    }

    fn copy(&self, from: &str, to: &str) {
        let mut copy = Command::new("cp");
        copy.args(["-aT", from, to]).current_dir(&self.dir);
        assert!(copy.status().expect("run cp").success(), "{copy:?}");
    }

    async fn wait_healthy(&self) {
        until("etcd is healthy", START_TIMEOUT, || async {
            self.process().assert_running();
            http::get(&self.address(), "/health").await.is_some()
        })
        .await;
    }
}
