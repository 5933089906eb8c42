//! The four sides of the comparison. Each has its own instances, so that their loads can run at the same time.

use std::collections::{BTreeMap, HashMap};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;

use anyhow::{anyhow, ensure};
use cluster_tests::node::{Node, NodeOptions};
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::proxy::{daemon, start_haproxy};
use cluster_tests::record::Record;
use cluster_tests::sandbox::Sandbox;
use cluster_tests::wait::eventually;
use http::{HeaderValue, Method, StatusCode};
use serde_json::json;
use tempfile::TempDir;

use super::clients::{Api, Endpoint};
use super::scenario::CLIENT_TIMEOUT;
use crate::function::{self, Upstream};
use crate::nodes::READY_WITHIN;
use crate::{site, users};

/// The number of nodes, and of the instances of each function.
const INSTANCES: u32 = 3;

/// The measured functions. The calls of the second are longer, so that ten times its capacity needs little CPU time.
pub(super) const PROFILES: [Profile; 2] = [
    Profile {
        slots: 1,
        work: Duration::from_millis(300),
    },
    Profile {
        slots: 16,
        work: Duration::from_secs(2),
    },
];

/// The function that hangs, with the slots that `hearth up` gives a web server. All its instances are on the first node.
pub(super) const HANGING: Profile = Profile {
    slots: 1_000,
    work: Duration::ZERO,
};

const ALL_PROFILES: [Profile; 3] = [PROFILES[0], PROFILES[1], HANGING];

/// The ids of the instances, by their node and function.
type Instances = BTreeMap<(String, String), Vec<String>>;

/// The size and speed of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Profile {
    /// The slots of one instance.
    pub(super) slots: u32,
    /// How long an ordinary call takes.
    pub(super) work: Duration,
}

/// The way by which calls reach a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Side {
    Invoke,
    Domain,
    HaproxyDefaults,
    HaproxyTuned,
}

/// The servers of all sides, which stop when this is dropped.
#[derive(Debug)]
pub(super) struct Servers {
    sandbox: Sandbox,
    token: HeaderValue,
    /// The instances at the start.
    instances: Instances,
    proxies: HashMap<Side, Haproxy>,
}

/// HAProxy, and the servers behind it.
#[derive(Debug)]
struct Haproxy {
    address: SocketAddr,
    _process: Process,
    _servers: Vec<Upstream>,
    _ports: Ports,
    _dir: TempDir,
}

impl Profile {
    pub(super) fn total_slots(self) -> u32 {
        self.slots * INSTANCES
    }

    /// The capacity of all instances.
    pub(super) fn calls_per_second(self) -> f64 {
        f64::from(self.total_slots()) / self.work.as_secs_f64()
    }

    /// The arguments of this program as one instance.
    fn arguments(self, host: Ipv4Addr) -> [String; 3] {
        ["sleep".to_owned(), host.to_string(), self.slots.to_string()]
    }
}

impl Side {
    pub(super) const ALL: [Self; 4] = [
        Self::Invoke,
        Self::Domain,
        Self::HaproxyDefaults,
        Self::HaproxyTuned,
    ];

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Invoke => "Hearth, `/invoke`",
            Self::Domain => "Hearth, domain",
            Self::HaproxyDefaults => "HAProxy, defaults",
            Self::HaproxyTuned => "HAProxy, tuned",
        }
    }

    pub(super) fn is_hearth(self) -> bool {
        matches!(self, Self::Invoke | Self::Domain)
    }

    fn function_name(self, profile: Profile) -> String {
        let prefix = match self {
            Self::Invoke => "invoke",
            Self::Domain => "domain",
            Self::HaproxyDefaults => "haproxy-defaults",
            Self::HaproxyTuned => "haproxy-tuned",
        };
        format!("{prefix}-{}", profile.slots)
    }
}

impl Servers {
    /// Starts all servers, and waits until every function responds at each of its addresses.
    pub(super) async fn start() -> anyhow::Result<Self> {
        site::import_image().await?;
        let sandbox = Box::pin(start_nodes()).await;
        let token = Box::pin(users::create_member(&sandbox, None)).await?;
        let mut proxies = HashMap::new();
        let mut expected = BTreeMap::new();
        for side in Side::ALL {
            if side.is_hearth() {
                for profile in ALL_PROFILES {
                    register(&sandbox, side, profile).await?;
                    let function = format!("default/{}", side.function_name(profile));
                    for index in 0..INSTANCES as usize {
                        let node = sandbox.node(if profile == HANGING { 0 } else { index });
                        let key = (node.name().to_owned(), function.clone());
                        *expected.entry(key).or_insert(0) += 1;
                    }
                }
            } else {
                proxies.insert(side, Haproxy::start(side).await?);
            }
        }
        // Instances that began unevenly would move during a load, which adds capacity while both run.
        let instances = eventually("the instances are spread", READY_WITHIN, || async {
            let instances = list_instances(&sandbox).await?;
            let counts = instances.iter().map(|(key, ids)| (key.clone(), ids.len()));
            let counts: BTreeMap<_, _> = counts.collect();
            ensure!(counts == expected, "{counts:?}, expected {expected:?}");
            Ok(instances)
        })
        .await;
        let servers = Self {
            sandbox,
            token,
            instances,
            proxies,
        };
        for side in Side::ALL {
            for profile in ALL_PROFILES {
                wait_served(&servers.endpoint(side, profile)).await;
            }
        }
        Ok(servers)
    }

    pub(super) fn endpoint(&self, side: Side, profile: Profile) -> Endpoint {
        let nodes = self.sandbox.nodes();
        let (addresses, api) = match side {
            Side::Invoke => (
                nodes.iter().map(Node::functions_address).collect(),
                Api::Invoke(self.token.clone()),
            ),
            Side::Domain => (
                nodes.iter().map(Node::events_address).collect(),
                Api::Domain,
            ),
            Side::HaproxyDefaults | Side::HaproxyTuned => {
                (vec![self.proxies[&side].address], Api::Domain)
            }
        };
        Endpoint {
            name: side.function_name(profile),
            addresses,
            api,
        }
    }

    /// Checks that the nodes still run their first instances and no others, which would change the capacity.
    pub(super) async fn check_instances(&self) -> anyhow::Result<()> {
        let now = list_instances(&self.sandbox).await?;
        let mut changed = Vec::new();
        for key in now.keys().chain(self.instances.keys()) {
            if now.get(key) != self.instances.get(key) && !changed.contains(&key) {
                changed.push(key);
            }
        }
        ensure!(
            changed.is_empty(),
            "the capacity may have varied, because these instances have changed: {changed:?}"
        );
        Ok(())
    }
}

impl Haproxy {
    /// Starts one HAProxy for all functions of the side, so that they share its limits as they share a node's.
    async fn start(side: Side) -> anyhow::Result<Self> {
        let dir = tempfile::tempdir()?;
        let ports = Ports::reserve();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take()));
        // The timeouts are from the configuration that Debian installs. Without `timeout queue`, calls wait for `timeout connect`.
        let mut lines = vec![format!(
            "defaults
  mode http
  timeout connect 5s
  timeout client 50s
  timeout server 50s
  option abortonclose
frontend clients
  bind {address}
  use_backend %[req.hdr(host)]"
        )];
        let mut servers = Vec::new();
        for profile in ALL_PROFILES {
            let domain = Endpoint::domain(&side.function_name(profile));
            lines.push(format!("backend {domain}"));
            if side == Side::HaproxyTuned {
                // Every call that leaves the queue can still finish well within its client's timeout.
                let wait_max = CLIENT_TIMEOUT.saturating_sub(profile.work) / 2;
                lines.push(format!("  timeout queue {}ms", wait_max.as_millis()));
                lines.push("  balance leastconn".to_owned());
            }
            for number in 0..INSTANCES {
                let mut command = Command::new(function::program()?);
                command.args(profile.arguments(Ipv4Addr::LOCALHOST));
                let server = Upstream::start_command(command, dir.path(), &ports).await;
                let address = server.address();
                let slots = profile.slots;
                lines.push(format!("  server s{number} {address} maxconn {slots}"));
                servers.push(server);
            }
        }
        let configuration = lines.join("\n") + "\n";
        let command = Command::new(daemon("haproxy"));
        let process = start_haproxy(command, dir.path(), &configuration, address).await?;
        Ok(Self {
            address,
            _process: process,
            _servers: servers,
            _ports: ports,
            _dir: dir,
        })
    }
}

async fn start_nodes() -> Sandbox {
    let first = NodeOptions {
        env: vec![("HEARTH_NODE__LABELS__FIRST".to_owned(), "yes".to_owned())],
        ..NodeOptions::default()
    };
    let builder = site::with_containers(Sandbox::builder()).auth_required();
    let peers = INSTANCES as usize - 1;
    builder.node(first).nodes(peers).start().await
}

async fn register(sandbox: &Sandbox, side: Side, profile: Profile) -> anyhow::Result<()> {
    let name = side.function_name(profile);
    let mut command = vec![function::program()?];
    command.extend(profile.arguments(Ipv4Addr::UNSPECIFIED));
    let provider = json!({ "image": site::IMAGE, "command": command });
    let mut record = Record::remote(&name, "container", &provider)
        .concurrency(profile.slots)
        .min(INSTANCES)
        .max(INSTANCES);
    if profile == HANGING {
        record = record.on_nodes_with("first", "yes");
    }
    if side == Side::Invoke {
        sandbox.register(&record).await;
        return Ok(());
    }
    sandbox.register(&record.event_format("raw")).await;
    let domain = json!({ "name": Endpoint::domain(&name), "functionId": name });
    let path = "/v1/spaces/default/domains";
    let node = sandbox.node(0);
    let response = node.config(Method::POST, path, Some(&domain)).await;
    ensure!(response.status == 201, "{path}: {response:?}");
    Ok(())
}

async fn wait_served(endpoint: &Endpoint) {
    for client in 0..endpoint.addresses.len() {
        eventually("the function responds", READY_WITHIN, || async {
            let status = Box::pin(endpoint.send(client, Duration::ZERO)).await?;
            ensure!(status == StatusCode::OK, "{}: {status}", endpoint.name);
            Ok(())
        })
        .await;
    }
}

/// Asks each node, because only it lists the ids of its instances.
async fn list_instances(sandbox: &Sandbox) -> anyhow::Result<Instances> {
    let mut instances = Instances::new();
    for node in sandbox.nodes() {
        let cluster = node.cluster().await.map_err(|error| anyhow!(error))?;
        let hints = cluster.nodes.into_iter().flat_map(|status| status.hints);
        for mut hint in hints.filter(|hint| !hint.instance_ids.is_empty()) {
            hint.instance_ids.sort();
            let key = (node.name().to_owned(), hint.function.unwrap_or_default());
            instances.insert(key, hint.instance_ids);
        }
    }
    Ok(instances)
}
