//! One `hearth node` process.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::Signal;
use parking_lot::Mutex;
use reqwest::{Client, Method, RequestBuilder};

use crate::ports::Ports;
use crate::process::{Process, disable_aws_metadata};
use crate::wait::eventually;

/// Per-node overrides of the sandbox's options.
#[derive(Debug, Clone, Default)]
pub struct NodeOptions {
    /// Settings as environment variables, which override the sandbox's settings.
    pub env: Vec<(String, String)>,
    /// Overrides the sandbox's cluster secret file.
    pub secret_file: Option<PathBuf>,
    /// Overrides the sandbox's store URL.
    pub store_url: Option<String>,
    /// Overrides the sandbox's container engine.
    pub docker_host: Option<String>,
    /// Omits `--allow-process`, so that functions of type `process` run on other nodes.
    pub is_process_denied: bool,
    /// The node's network namespace and addresses.
    pub place: Option<Place>,
    /// The data directory. Defaults to a subdirectory of the sandbox.
    pub data_dir: Option<PathBuf>,
    /// A command that runs the node, such as a profiler with its arguments.
    pub wrapper: Vec<String>,
    /// The `hearth` binary to run. Defaults to the binary under test.
    pub binary: Option<PathBuf>,
}

/// The network namespace of a node, and its addresses there.
#[derive(Debug, Clone)]
pub struct Place {
    /// The namespace's name.
    pub namespace: String,
    /// The address for peers.
    pub peer_address: IpAddr,
    /// The address that the test connects to, which stays reachable during a partition.
    pub client_address: IpAddr,
}

/// The parameters of a node's process, which are the same at every start.
#[derive(Debug, Clone, Default)]
pub(crate) struct Launch {
    pub(crate) name: String,
    pub(crate) dir: PathBuf,
    pub(crate) data_dir: PathBuf,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) secret_file: PathBuf,
    pub(crate) store_url: Option<String>,
    pub(crate) docker_host: String,
    pub(crate) is_process_denied: bool,
    pub(crate) seeds: Vec<String>,
    pub(crate) token: Option<(String, PathBuf)>,
    pub(crate) place: Option<Place>,
    pub(crate) wrapper: Vec<String>,
    pub(crate) binary: Option<PathBuf>,
    /// The advertised address for peers, if it is not the one that the node listens on.
    pub(crate) advertised: Option<IpAddr>,
    /// The `--dir` of `hearth cluster init` or `join`. Its `node.toml` replaces all flags, and the node speaks HTTPS.
    pub(crate) machine_dir: Option<PathBuf>,
    pub(crate) ports: NodePorts,
}

/// The ports of a node.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NodePorts {
    pub(crate) functions: u16,
    pub(crate) events: u16,
    pub(crate) config: u16,
    pub(crate) peer: u16,
    /// Reserved like the others, or a node of another test could choose it while this node is down.
    pub(crate) inner: u16,
}

impl NodePorts {
    pub(crate) fn take(ports: &Ports) -> Self {
        Self {
            functions: ports.take(),
            events: ports.take(),
            config: ports.take(),
            peer: ports.take(),
            inner: ports.take(),
        }
    }
}

/// A handle on one `hearth node` process; clones share it.
#[derive(Debug, Clone)]
pub struct Node(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    launch: Launch,
    client: Client,
    process: Mutex<Arc<Process>>,
}

impl Node {
    /// Starts the process without waiting until it is ready.
    pub(crate) fn start(launch: Launch, client: Client) -> Self {
        let process = Mutex::new(Arc::new(launch.spawn()));
        Self(Arc::new(Inner {
            launch,
            client,
            process,
        }))
    }

    /// The `--name`.
    pub fn name(&self) -> &str {
        &self.0.launch.name
    }

    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.0.launch.data_dir.clone()
    }

    /// A URL of the functions API.
    pub fn functions_url(&self, path: &str) -> String {
        self.url(self.0.launch.ports.functions, path)
    }

    /// A URL of the events API.
    pub fn events_url(&self, path: &str) -> String {
        self.url(self.0.launch.ports.events, path)
    }

    /// A URL of the config API.
    pub fn config_url(&self, path: &str) -> String {
        self.url(self.0.launch.ports.config, path)
    }

    /// The address of the functions API.
    pub fn functions_address(&self) -> SocketAddr {
        SocketAddr::new(self.client_host(), self.0.launch.ports.functions)
    }

    /// The address of the events API.
    pub fn events_address(&self) -> SocketAddr {
        SocketAddr::new(self.client_host(), self.0.launch.ports.events)
    }

    /// `HOST:PORT` for peers.
    pub fn peer_address(&self) -> String {
        self.0.launch.peer_address()
    }

    /// An HTTP client without any token, which trusts the node.
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// The cluster's CA certificate, if the node belongs to a [`crate::machines::Machine`].
    pub fn ca_file(&self) -> Option<PathBuf> {
        Some(self.0.launch.machine_dir.as_ref()?.join("ca.pem"))
    }

    /// Builds a request, with the administrator's token if the sandbox has one.
    pub fn request(&self, method: Method, url: &str) -> RequestBuilder {
        let request = self.0.client.request(method, url);
        match &self.0.launch.token {
            Some((token, _)) => request.bearer_auth(token),
            None => request,
        }
    }

    /// The id of the current process.
    pub fn process_id(&self) -> i32 {
        self.process().id()
    }

    /// Whether the current process is running.
    pub fn is_running(&self) -> bool {
        self.process().status().is_none()
    }

    /// Kills the node with SIGKILL and waits for it to exit.
    pub fn kill9(&self) {
        self.process().kill9();
    }

    /// Sends SIGSTOP: its connections stay open, but get no response.
    pub fn stop(&self) {
        self.process().signal(Signal::SIGSTOP);
    }

    /// Sends SIGCONT.
    pub fn cont(&self) {
        self.process().signal(Signal::SIGCONT);
    }

    /// Sends SIGTERM: the node drains.
    pub fn term(&self) {
        self.process().signal(Signal::SIGTERM);
    }

    /// Waits for the process to exit.
    ///
    /// # Panics
    /// If that takes longer than `bound`.
    pub async fn exited(&self, bound: Duration) -> ExitStatus {
        self.process().exited(bound).await
    }

    /// Kills the process if it is running, and starts it again with the same data directory and ports, without waiting until it
    /// is ready.
    pub fn restart(&self) {
        self.process().kill9();
        *self.0.process.lock() = Arc::new(self.0.launch.spawn());
    }

    /// Waits until the node is ready.
    ///
    /// # Panics
    /// When the process ends, or is not ready within `bound`.
    pub async fn wait_ready(&self, bound: Duration) {
        eventually(&format!("{} is ready", self.name()), bound, || async {
            let status = self.process().status();
            assert!(
                status.is_none(),
                "{} ended: {status:?}\n{}",
                self.name(),
                self.log_tail(60)
            );
            if self.is_ready().await {
                Ok(())
            } else {
                Err("not ready")
            }
        })
        .await;
    }

    /// The node's log across all restarts.
    pub fn log(&self) -> String {
        self.process().log()
    }

    /// The last lines of its log.
    pub fn log_tail(&self, lines: usize) -> String {
        let log = self.log();
        let skipped = log.lines().count().saturating_sub(lines);
        log.lines().skip(skipped).collect::<Vec<_>>().join("\n")
    }

    pub(crate) fn ports(&self) -> NodePorts {
        self.0.launch.ports
    }

    /// A handle for requests only, which go to the ports of a proxy.
    pub(crate) fn through_proxy(&self, name: &str, ports: NodePorts) -> Self {
        Self(Arc::new(Inner {
            launch: Launch {
                name: name.to_owned(),
                ports,
                ..self.0.launch.clone()
            },
            client: self.0.client.clone(),
            process: Mutex::new(self.process()),
        }))
    }

    /// A handle for requests only, which another client sends.
    pub(crate) fn with_client(&self, client: Client) -> Self {
        Self(Arc::new(Inner {
            launch: self.0.launch.clone(),
            client,
            process: Mutex::new(self.process()),
        }))
    }

    pub(crate) fn process(&self) -> Arc<Process> {
        self.0.process.lock().clone()
    }

    fn url(&self, port: u16, path: &str) -> String {
        let is_machine = self.0.launch.machine_dir.is_some();
        let scheme = if is_machine { "https" } else { "http" };
        format!("{scheme}://{}:{port}{path}", self.client_host())
    }

    fn client_host(&self) -> IpAddr {
        if self.0.launch.machine_dir.is_some() {
            // The certificate names no other address.
            return self.0.launch.peer_host();
        }
        let place = self.0.launch.place.as_ref();
        place.map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |place| {
            place.client_address
        })
    }
}

impl Launch {
    pub(crate) fn peer_address(&self) -> String {
        format!("{}:{}", self.peer_host(), self.ports.peer)
    }

    fn peer_host(&self) -> IpAddr {
        self.advertised.unwrap_or_else(|| self.listen_host())
    }

    fn listen_host(&self) -> IpAddr {
        self.place
            .as_ref()
            .map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |place| place.peer_address)
    }

    fn spawn(&self) -> Process {
        std::fs::create_dir_all(&self.dir).expect("make the directory of a node");
        Process::spawn(&self.name, self.command(), &self.dir.join("log"))
    }

    /// A command that runs `hearth` where the node runs, without arguments.
    pub(crate) fn program(&self) -> Command {
        let namespace = self
            .place
            .iter()
            .flat_map(|place| ["ip", "netns", "exec", &place.namespace]);
        let mut words = namespace.chain(self.wrapper.iter().map(String::as_str));
        let binary = self.binary.clone().unwrap_or_else(binary);
        let mut command = match words.next() {
            None => Command::new(binary),
            Some(program) => {
                let mut command = Command::new(program);
                command.args(words).arg(binary);
                command
            }
        };
        without_settings(&mut command);
        // The AWS profiles of the person who runs the tests stay unused.
        command.env("AWS_CONFIG_FILE", "/dev/null");
        command.env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null");
        command
    }

    fn add_flags(&self, command: &mut Command) {
        let client_host = match &self.place {
            None => Ipv4Addr::LOCALHOST,
            Some(_) => Ipv4Addr::UNSPECIFIED,
        };
        command
            .args(["node", "--name", &self.name])
            .arg("--data-dir")
            .arg(&self.data_dir);
        command.arg("--cluster-secret-file").arg(&self.secret_file);
        command
            .arg("--functions-listen")
            .arg(format!("{client_host}:{}", self.ports.functions));
        command
            .arg("--events-listen")
            .arg(format!("{client_host}:{}", self.ports.events));
        command
            .arg("--config-listen")
            .arg(format!("{client_host}:{}", self.ports.config));
        command
            .arg("--peer-listen")
            .arg(format!("{}:{}", self.listen_host(), self.ports.peer));
        command.arg("--advertise").arg(self.peer_host().to_string());
        command.args(["--docker-host", &self.docker_host]);
        if !self.is_process_denied {
            command.arg("--allow-process");
        }
        if let Some(url) = &self.store_url {
            command.args(["--etcd", url]);
        }
        for seed in &self.seeds {
            command.args(["--seed", seed]);
        }
        match &self.token {
            Some((_, file)) => command
                .env("HEARTH_AUTH__SIGN_UP", "open")
                .args(["--auth", "required", "--admin-token-file"])
                .arg(file),
            None => command.args(["--auth", "off"]),
        };
    }

    fn command(&self) -> Command {
        let mut command = self.program();
        if let Some(dir) = &self.machine_dir {
            command
                .args(["node", "--settings"])
                .arg(dir.join("node.toml"));
        } else {
            self.add_flags(&mut command);
        }
        command.env("HEARTH_LISTEN__INNER_PORT", self.ports.inner.to_string());
        // Each spare of an engine costs the suite a start of a container.
        if !self
            .env
            .iter()
            .any(|(name, _)| name == "HEARTH_CONTAINERS__RUNTIME")
        {
            command.env("HEARTH_CONTAINERS__SPARE_SANDBOXES", "0");
        }
        // The stand-ins of scripts/lambda-images.sh.
        command.env("HEARTH_PACKAGES__IMAGE_PREFIX", "hearth-lambda-");
        command.envs(self.env.iter().map(|(name, value)| (name, value)));
        command
    }
}

/// A command that runs the `hearth` binary under test, without settings from the environment of the tests.
///
/// # Panics
/// When the binary was not built.
pub fn hearth() -> Command {
    hearth_at(&binary())
}

/// Like [`hearth`], for another version of the program.
pub(crate) fn hearth_at(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    without_settings(&mut command);
    // Some nodes listen in other network namespaces, without TLS.
    command.env("HEARTH_ALLOW_HTTP", "true");
    command
}

fn without_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if ["HEARTH_", "AWS_", "OTEL_"]
            .iter()
            .any(|prefix| text.starts_with(*prefix))
        {
            command.env_remove(name);
        }
    }
    disable_aws_metadata(command);
    // A test build takes 0.2 s to read the machine's root certificates, at each start. The benchmark measures a start with them.
    if cfg!(debug_assertions) {
        let root = concat!(env!("CARGO_MANIFEST_DIR"), "/root.pem");
        command
            .env("SSL_CERT_FILE", root)
            .env_remove("SSL_CERT_DIR");
    }
}

pub(crate) fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("HEARTH_BIN") {
        let path = PathBuf::from(path);
        assert!(
            path.is_file(),
            "HEARTH_BIN names {}, which is not a file",
            path.display()
        );
        return path;
    }
    // Programs are in target/<profile>, and tests in its build/<package>/<hash>/out.
    let exe = std::env::current_exe().expect("a test knows its own path");
    let program = exe
        .ancestors()
        .skip(1)
        .take(5)
        .map(|dir| dir.join("hearth"))
        .find(|path| path.is_file());
    program.unwrap_or_else(|| missing(&exe))
}

fn missing(exe: &Path) -> ! {
    panic!(
        "no hearth binary beside {}: cargo build --workspace makes it, or HEARTH_BIN names one",
        exe.display()
    )
}
