//! Local cloud simulators: moto for AWS, and `clients/clouds.py` for the other platforms.

use std::path::Path;
use std::process::Command as Spawned;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tokio::process::Command;

use crate::ports::Ports;
use crate::process::Process;
use crate::program::{library, path, stdout_of};
use crate::wait::eventually;

/// How long a Python server may take to start on a busy machine.
const STARTS: Duration = Duration::from_secs(30);

/// A moto server with the AWS resources that tests need: see `clients/aws.py`. It checks signatures and permissions.
#[derive(Debug)]
pub struct Moto {
    url: String,
    process: Process,
    _ports: Ports,
}

/// The platforms of `clients/clouds.py`.
#[derive(Debug)]
pub struct Platforms {
    url: String,
    keys: Value,
    _process: Process,
    _ports: Ports,
}

impl Moto {
    /// Starts the server, creates the test resources, and returns both.
    ///
    /// # Panics
    /// If the server does not start.
    pub async fn start(dir: &Path) -> (Self, Value) {
        let moto = Self::start_empty(dir).await;
        let resources = moto.step("make").await;
        (moto, resources)
    }

    /// Starts a server without resources, which accepts any credentials.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn start_empty(dir: &Path) -> Self {
        let ports = Ports::reserve();
        let port = ports.take();
        let mut command = Spawned::new(library("venv/bin/moto_server"));
        command.args(["-H", "127.0.0.1", "-p", &port.to_string()]);
        let process = Process::spawn("moto", command, &dir.join("moto.log"));
        let moto = Self {
            url: format!("http://127.0.0.1:{port}"),
            process,
            _ports: ports,
        };
        let ready = format!("{}/moto-api/data.json", moto.url);
        eventually("moto answers", STARTS, || async {
            crate::client().get(&ready).send().await.map(drop)
        })
        .await;
        moto
    }

    /// The endpoint URL for all services.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The received messages by service. Queues return the messages since the last call, and streams return all
    /// messages.
    pub async fn received_messages(&self) -> Value {
        self.step("read").await
    }

    /// Kills the server, so that connections are refused.
    pub fn kill9(&self) {
        self.process.kill9();
    }

    /// Suspends the server with SIGSTOP. Connections succeed but receive no response.
    pub fn stop(&self) {
        self.process.signal(Signal::SIGSTOP);
    }

    /// Resumes the server after [`Moto::stop`].
    pub fn cont(&self) {
        self.process.signal(Signal::SIGCONT);
    }

    async fn step(&self, step: &str) -> Value {
        let mut command = Command::new(library("venv/bin/python"));
        command.arg(path("aws.py")).arg(&self.url).arg(step);
        let output = stdout_of("aws.py", command).await;
        serde_json::from_str(&output).expect("aws.py writes JSON")
    }
}

impl Platforms {
    /// Starts the simulated platforms.
    ///
    /// # Panics
    /// If they do not start.
    pub async fn start(dir: &Path) -> Self {
        let ports = Ports::reserve();
        let port = ports.take();
        let mut command = Spawned::new(library("venv/bin/python"));
        command.arg(path("clouds.py")).arg(port.to_string());
        let process = Process::spawn("clouds", command, &dir.join("clouds.log"));
        let keys = eventually("the platforms have keys", STARTS, || async {
            let log = process.log();
            let line = log.lines().find(|line| line.starts_with('{'));
            let line = line.ok_or_else(|| log.clone())?;
            serde_json::from_str(line).map_err(|error| error.to_string())
        })
        .await;
        Self {
            url: format!("http://127.0.0.1:{port}"),
            keys,
            _process: process,
            _ports: ports,
        }
    }

    /// The URL that all platforms share.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The credentials for calls: `account` (a service account's key), `azure`, `openwhisk`.
    pub fn keys(&self) -> &Value {
        &self.keys
    }
}
