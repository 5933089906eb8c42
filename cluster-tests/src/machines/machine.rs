//! One machine: its commands, its files and its node.

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::api::{EtcdRole, Findings, MachineSetup, Machines};
use reqwest::Method;

use super::{Outcome, Site, WAIT_MAX};
use crate::api::https_client;
use crate::namespace::Network;
use crate::node::{Launch, Node, NodePorts};
use crate::process::Process;
use crate::wait::eventually;

const DEFAULT_PORTS: NodePorts = NodePorts {
    functions: 3000,
    events: 4000,
    config: 4001,
    peer: 7400,
    inner: 0,
};

/// `machine.port`, `machine.etcd_client_port` and `machine.etcd_peer_port`.
const DEFAULT_MACHINE_PORTS: [u16; 3] = [7401, 7402, 7403];

/// A handle on one machine; clones share it.
#[derive(Debug, Clone)]
pub struct Machine(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    launch: Launch,
    /// The `--dir`. The log of the node is beside it, and outlasts it.
    dir: PathBuf,
    address: SocketAddr,
    etcd_address: SocketAddr,
    settings: Vec<String>,
    /// Only `init` gets these. Other machines must take them over.
    cluster_settings: Vec<String>,
    cluster_id: String,
    /// The site's copy of the token of `init`.
    admin_token_file: PathBuf,
    link: Option<(Arc<Network>, u8)>,
    env: Mutex<Vec<(String, String)>>,
    node: Mutex<Option<Node>>,
}

impl Machine {
    pub(super) fn new(site: &Site, index: u8) -> Self {
        let name = format!("n{}", index + 1);
        let home = site.dir().join(&name);
        fs::create_dir(&home).expect("make the directory of a machine");
        let dir = home.join("hearth");
        let mut settings = site.settings.clone();
        let mut wrapper = Vec::new();
        let (host, ports, [port, etcd_port, _]) = if let Some(network) = &site.network {
            let place = network.place(index);
            // `ip netns exec` would hide the mounts of cgroups.
            wrapper.push("nsenter".to_owned());
            wrapper.push(format!("--net=/run/netns/{}", place.namespace));
            (place.peer_address, DEFAULT_PORTS, DEFAULT_MACHINE_PORTS)
        } else {
            let ports = NodePorts::take(&site.ports);
            let machine_ports = [(); 3].map(|()| site.ports.take());
            settings.extend(port_settings(ports, machine_ports));
            (IpAddr::V4(Ipv4Addr::LOCALHOST), ports, machine_ports)
        };
        let cluster_id = site.cluster_id();
        Self(Arc::new(Inner {
            launch: Launch {
                name,
                dir: home,
                data_dir: dir.join("data"),
                env: vec![("TMPDIR".to_owned(), site.dir().display().to_string())],
                wrapper,
                advertised: Some(host),
                machine_dir: Some(dir.clone()),
                ports,
                ..Launch::default()
            },
            dir,
            address: SocketAddr::new(host, port),
            etcd_address: SocketAddr::new(host, etcd_port),
            settings,
            cluster_settings: vec![
                format!("cluster.id={cluster_id}"),
                format!("outbound.allow={}", site.test_address()),
                "process.allow=true".to_owned(),
            ],
            cluster_id,
            admin_token_file: site.dir().join("admin-token"),
            link: site.network.clone().map(|network| (network, index)),
            env: Mutex::default(),
            node: Mutex::default(),
        }))
    }

    /// The `--name`.
    pub fn name(&self) -> &str {
        &self.0.launch.name
    }

    /// The address at which other machines join.
    pub fn address(&self) -> SocketAddr {
        self.0.address
    }

    /// The client address of the machine's etcd member.
    pub fn etcd_address(&self) -> SocketAddr {
        self.0.etcd_address
    }

    /// A path inside the machine's `--dir`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.dir.join(name)
    }

    /// Reads a file below its `--dir`.
    ///
    /// # Panics
    /// When it cannot be read.
    pub fn read(&self, name: &str) -> String {
        read(&self.file(name))
    }

    /// The data directory of its node.
    pub fn data_dir(&self) -> PathBuf {
        self.0.launch.data_dir.clone()
    }

    /// Sets extra environment variables for commands and nodes started from now on, replacing any set earlier.
    pub fn set_env(&self, env: Vec<(String, String)>) {
        *self.0.env.lock() = env;
    }

    /// Runs `hearth cluster VERB` with this machine's options. Arguments in `words` override them.
    pub async fn set_up(&self, verb: &str, words: &[&str]) -> Outcome {
        Outcome::of(self.setup_command(verb, words), Stdio::null()).await
    }

    /// Like [`Machine::set_up`], with a file as standard input.
    ///
    /// # Panics
    /// When the file cannot be opened.
    pub async fn set_up_with_input(&self, verb: &str, words: &[&str], input: &Path) -> Outcome {
        let input = File::open(input).expect("open the input of a command");
        Outcome::of(self.setup_command(verb, words), input.into()).await
    }

    /// Starts `hearth cluster join` without waiting for it.
    pub fn spawn_join(&self, token: &str) -> Process {
        let log = self.0.launch.dir.join("join.log");
        Process::spawn("join", self.setup_command("join", &[token]), &log)
    }

    /// Runs `hearth cluster init`, keeps the admin token for all machines of the site, and returns the join token.
    ///
    /// # Panics
    /// When the command fails.
    pub async fn init(&self, words: &[&str]) -> String {
        let words = [words, &["--json"]].concat();
        let printed = self.set_up("init", &words).await.assert_ok();
        let setup: MachineSetup = serde_json::from_str(&printed).expect("init prints JSON");
        let file = setup.admin_token_file.expect("init names the admin token");
        fs::copy(file, &self.0.admin_token_file).expect("copy the admin token");
        setup.join_token.expect("init prints a join token")
    }

    /// Runs `hearth cluster join`, and then [`Machine::start`].
    ///
    /// # Panics
    /// When either fails.
    pub async fn join(&self, token: &str) {
        self.set_up("join", &[token]).await.assert_ok();
        self.start().await;
    }

    /// Runs `hearth cluster` for this machine's node, without an address or a token.
    ///
    /// # Panics
    /// When the machine is not set up, since the command would use the default address.
    pub async fn cluster(&self, words: &[&str]) -> Outcome {
        let mut command = self.hearth_for_node();
        command.arg("cluster").args(words);
        Outcome::of(command, Stdio::null()).await
    }

    /// Runs `hearth` in a directory for this machine's node, without an address or a token.
    pub async fn hearth_in(&self, dir: &Path, words: &[&str]) -> Outcome {
        let mut command = self.hearth_for_node();
        command.current_dir(dir).args(words);
        Outcome::of(command, Stdio::null()).await
    }

    /// Runs `hearth doctor` for this machine's node, without an address or a token.
    ///
    /// # Panics
    /// When the machine is not set up, or the command prints no findings.
    pub async fn doctor(&self) -> Findings {
        let mut command = self.hearth_for_node();
        command.args(["doctor", "--json"]);
        let outcome = Outcome::of(command, Stdio::null()).await;
        serde_json::from_str(outcome.output()).unwrap_or_else(|error| panic!("{error}: {outcome}"))
    }

    /// Reads keys from this machine's member with etcdctl. `credentials` is a directory with `node.pem` and `node.key`.
    pub async fn etcdctl(&self, credentials: Option<&Path>) -> Outcome {
        let mut command = self.etcdctl_command(credentials);
        command.args(["get", "--prefix", "--keys-only", "hearth/"]);
        Outcome::of(command, Stdio::null()).await
    }

    /// Runs etcdctl for this machine's member, with the machine's own certificate.
    pub async fn etcdctl_as_node(&self, words: &[&str], input: Stdio) -> Outcome {
        let own = self.file("data/cluster");
        let mut command = self.etcdctl_command(Some(own.as_path()));
        command.arg("--command-timeout=30s").args(words);
        Outcome::of(command, input).await
    }

    /// Starts the node, and waits until it is ready.
    ///
    /// # Panics
    /// When it does not get ready.
    pub async fn start(&self) {
        self.spawn().wait_ready(WAIT_MAX).await;
    }

    /// Kills the node if it runs, and starts it without waiting. Its client has the current `ca.pem` and the admin token.
    pub fn spawn(&self) -> Node {
        self.kill9();
        let file = &self.0.admin_token_file;
        let mut launch = Launch {
            token: Some((read(file).trim().to_owned(), file.clone())),
            ..self.0.launch.clone()
        };
        launch.env.extend(self.0.env.lock().clone());
        let node = Node::start(launch, https_client(&self.read("ca.pem")));
        *self.0.node.lock() = Some(node.clone());
        node
    }

    /// The node that was started last.
    ///
    /// # Panics
    /// When none was started.
    pub fn node(&self) -> Node {
        self.last_node().expect("the machine has started its node")
    }

    /// Kills the node with SIGKILL, and with it the member of etcd.
    pub fn kill9(&self) {
        if let Some(node) = self.last_node() {
            node.kill9();
        }
    }

    /// Kills the node and its containers, and keeps its files. Peers see no connection close.
    pub fn power_off(&self) {
        if let Some((network, index)) = &self.0.link {
            network.cut(*index);
        }
        self.kill9();
        self.remove_containers();
    }

    /// Starts the machine again after [`Self::power_off`], without waiting for its node.
    pub fn power_on(&self) {
        if let Some((network, index)) = &self.0.link {
            network.heal(*index);
        }
        self.spawn();
    }

    /// Kills the node and removes its files. A machine in a namespace is disconnected first, so that no peer sees a
    /// connection close.
    pub async fn destroy(&self) {
        self.power_off();
        // etcd may still write for a moment.
        eventually("the files are removed", WAIT_MAX, || async {
            fs::remove_dir_all(&self.0.dir)
        })
        .await;
    }

    /// The machines as this one lists them.
    ///
    /// # Errors
    /// The unexpected response.
    pub async fn list(&self) -> Result<Machines, String> {
        let node = self.node();
        let answer = node
            .try_config(Method::GET, "/v1/cluster/machines", None)
            .await;
        let answer = answer.map_err(|lost| format!("{lost:?}"))?;
        serde_json::from_str(&answer.body).map_err(|error| format!("{error} in {answer:?}"))
    }

    /// The role of another machine as this one lists it; `None` if it is not listed, or there is no response.
    pub async fn role_of(&self, other: &Self) -> Option<EtcdRole> {
        let machines = self.list().await.ok()?.machines;
        let listed = machines
            .iter()
            .find(|machine| machine.name == other.name())?;
        Some(listed.role)
    }

    pub(super) fn last_node(&self) -> Option<Node> {
        self.0.node.lock().clone()
    }

    pub(super) fn remove_containers(&self) {
        crate::native::remove_all(&self.0.launch.data_dir, &self.0.cluster_id);
    }

    fn hearth(&self) -> Command {
        let mut command = self.0.launch.program();
        // The contexts of the person who runs the tests stay unused.
        let credentials = self.0.launch.dir.join("credentials.json");
        command.env("HEARTH_CREDENTIALS_FILE", credentials);
        command.envs(self.0.env.lock().clone());
        command
    }

    fn hearth_for_node(&self) -> Command {
        let settings = self.file("node.toml");
        assert!(settings.exists(), "{} is not set up", self.name());
        let mut command = self.hearth();
        command.env("HEARTH_SETTINGS_FILE", settings);
        command
    }

    fn etcdctl_command(&self, credentials: Option<&Path>) -> Command {
        let mut command = Command::new("etcdctl");
        let path = std::env::var_os("PATH").unwrap_or_default();
        command.env_clear().env("PATH", path);
        command.arg(format!("--endpoints=https://{}", self.0.etcd_address));
        command.arg("--cacert").arg(self.file("ca.pem"));
        if let Some(dir) = credentials {
            command.arg("--cert").arg(dir.join("node.pem"));
            command.arg("--key").arg(dir.join("node.key"));
        }
        command
    }

    fn setup_command(&self, verb: &str, words: &[&str]) -> Command {
        let mut command = self.hearth();
        command.args(["cluster", verb, "--dir"]).arg(&self.0.dir);
        let host = self.0.address.ip().to_string();
        for (option, value) in [("--advertise", host.as_str()), ("--name", self.name())] {
            if !words.contains(&option) {
                command.args([option, value]);
            }
        }
        let shared = self.0.cluster_settings.iter().filter(|_| verb == "init");
        for setting in self.0.settings.iter().chain(shared) {
            command.arg("--set").arg(setting);
        }
        command.args(words);
        command
    }
}

fn port_settings(ports: NodePorts, [port, etcd_client, etcd_peer]: [u16; 3]) -> [String; 7] {
    [
        format!("listen.functions=127.0.0.1:{}", ports.functions),
        format!("listen.events=127.0.0.1:{}", ports.events),
        format!("listen.config=127.0.0.1:{}", ports.config),
        format!("listen.peer=127.0.0.1:{}", ports.peer),
        format!("machine.port={port}"),
        format!("machine.etcd_client_port={etcd_client}"),
        format!("machine.etcd_peer_port={etcd_peer}"),
    ]
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
