//! NATS with JetStream: one server, or a cluster of three (`trio`).

use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use tokio::net::TcpStream;

use crate::process::Process;
use crate::scratch::Scratch;
use crate::wait::until;
use crate::{LOOPBACK, START_TIMEOUT};

mod trio;

pub use trio::NatsCluster;

/// One NATS server; its data outlives [`Nats::kill9`].
#[derive(Debug)]
pub struct Nats {
    process: Option<Process>,
    host: String,
    port: u16,
    data: PathBuf,
    log: PathBuf,
    program: PathBuf,
    flags: Vec<String>,
    /// Dropped after the process.
    _scratch: Option<Scratch>,
}

impl Nats {
    /// Starts a server on loopback, and waits until it accepts connections.
    ///
    /// # Panics
    /// When nats-server is not installed, or does not accept any.
    pub async fn start(dir: &Path, port: u16) -> Self {
        Self::start_on(dir, LOOPBACK, port).await
    }

    /// Starts a server that listens on `host`, and waits until it accepts connections.
    ///
    /// # Panics
    /// When nats-server is not installed, or does not accept any.
    pub async fn start_on(dir: &Path, host: &str, port: u16) -> Self {
        let mut nats = Self::new(dir, "nats", host, port);
        nats.restart().await;
        nats
    }

    /// Starts a server on loopback with a directory and a port of its own, and waits until it accepts connections.
    pub async fn temporary() -> Self {
        let mut nats = Self::unstarted();
        nats.restart().await;
        nats
    }

    /// Like [`Nats::temporary`], with the text of a configuration file.
    pub async fn temporary_with(configuration: &str) -> Self {
        let mut nats = Self::unstarted();
        let file = nats.data.with_extension("conf");
        std::fs::write(&file, configuration).expect("write the configuration of NATS");
        nats.flags = vec![format!("--config={}", file.display())];
        nats.restart().await;
        nats
    }

    /// Like [`Nats::temporary`], but down until [`Nats::restart`].
    pub fn unstarted() -> Self {
        let scratch = Scratch::new();
        let nats = Self::new(scratch.dir.path(), "nats", LOOPBACK, scratch.ports.take());
        Self {
            _scratch: Some(scratch),
            ..nats
        }
    }

    fn new(dir: &Path, name: &str, host: &str, port: u16) -> Self {
        Self {
            process: None,
            host: host.to_owned(),
            port,
            data: dir.join(name),
            log: dir.join(format!("{name}.log")),
            program: "nats-server".into(),
            flags: Vec::new(),
            _scratch: None,
        }
    }

    /// The URL for clients.
    pub fn url(&self) -> String {
        format!("nats://{}", self.address())
    }

    /// The address for clients.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Kills it with SIGKILL.
    pub fn kill9(&self) {
        self.process().kill9();
    }

    /// Stops it with SIGSTOP: connections stay open, but get no response.
    pub fn stop(&self) {
        self.process().stop();
    }

    /// Resumes it after [`Nats::stop`].
    pub fn cont(&self) {
        self.process().signal(Signal::SIGCONT);
    }

    /// Kills it if it runs, starts it with the same data and port, and waits until it accepts connections.
    pub async fn restart(&mut self) {
        self.spawn();
        self.wait_ready().await;
    }

    fn process(&self) -> &Process {
        self.process.as_ref().expect("NATS was started")
    }

    fn spawn(&mut self) {
        self.process = None;
        // On Debian it is in a directory that only root has in its PATH.
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new(&self.program);
        command
            .env("PATH", format!("{path}:/usr/local/sbin:/usr/sbin:/sbin"))
            .args(["--addr", &self.host, "--port", &self.port.to_string()])
            .args(["--jetstream", "--store_dir"])
            .arg(&self.data)
            .args(&self.flags);
        let name = "nats-server (install it with make deps)";
        self.process = Some(Process::spawn(name, command, &self.log));
    }

    async fn wait_ready(&self) {
        until("NATS accepts connections", START_TIMEOUT, || async {
            self.process().assert_running();
            TcpStream::connect(self.address()).await.is_ok()
        })
        .await;
    }
}
