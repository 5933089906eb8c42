//! Installs and maintains the firewall rules for function containers.
//!
//! `machine.rs` covers traffic to the host, and `destinations.rs` covers traffic to other machines. Like the
//! containers, the rules outlive the node, and all nodes on a machine share them. A node without permission to set
//! rules logs this and continues, but reports the missing isolation.

mod destinations;
mod domains;
#[cfg(feature = "native")]
pub(crate) mod forwarding;
mod frontends;
mod iptables;
mod machine;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use self::destinations::Destinations;
pub use self::destinations::{BlockedDestinations, ClusterEndpoints};
use self::domains::DomainRules;
use self::frontends::Frontends;
use self::iptables::{Error, Position, Tables};
use super::Setup;

const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
/// The drop-in of the package that lets the service set rules, and the command that installs it.
const DROP_IN: &str = "/usr/share/hearth/firewall.conf";
const INSTALL_DROP_IN: &str = "install -D -m 644 /usr/share/hearth/firewall.conf /etc/systemd/system/hearth.service.d/firewall.conf \
     && systemctl daemon-reload && systemctl restart hearth";

const MISSING: &str = "the container firewall (containers.require_firewall)";

/// The rules of a node's networks. Clones share everything.
#[derive(Debug, Clone)]
pub(crate) struct Firewall(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    is_wanted: bool,
    /// Whether rules are wanted, and the operator has not accepted that they may be missing.
    is_required: bool,
    /// The port at which containers call this node.
    inner_port: u16,
    host_ports: Vec<u16>,
    domains: DomainRules,
    cluster: Option<Arc<dyn ClusterEndpoints>>,
    has_warned: AtomicBool,
    /// The bridges whose rules could not be set, each with the error.
    failures: watch::Sender<BTreeMap<String, String>>,
    /// The comment that marks this node's rules for Runtime APIs.
    mark: String,
    /// The bridges that have rules about this machine.
    blocked_bridges: Mutex<HashSet<String>>,
    /// The ports of Runtime APIs, with their bridges.
    open_ports: Mutex<HashMap<u16, String>>,
    /// Locked while rules are set.
    state: tokio::sync::Mutex<State>,
    tasks: TaskTracker,
}

#[derive(Debug)]
struct State {
    bridges: HashMap<String, BridgeState>,
    destinations: Destinations,
}

#[derive(Debug)]
struct BridgeState {
    /// The rules about destinations that were set; `None` until all rules of the bridge are set.
    rules: Option<Vec<String>>,
    /// The same for IPv6.
    #[cfg(feature = "native")]
    ipv6_rules: Option<Vec<String>>,
    frontends: Frontends,
    /// Whether its containers may connect to other machines, and so to domains.
    reaches_outside: bool,
}

/// A rule that opens one port to the containers of a network. Dropping this removes it.
#[derive(Debug)]
pub(crate) struct FirewallRule {
    firewall: Firewall,
    bridge: String,
    port: u16,
}

impl Firewall {
    pub(crate) fn new(setup: &Setup) -> Self {
        let settings = &setup.settings;
        let blocked = &setup.blocked;
        let host_ports = settings.host_ports.iter();
        Self(Arc::new(Shared {
            is_wanted: settings.firewall,
            is_required: settings.firewall && setup.containers.require_firewall,
            inner_port: setup.callers.port(),
            host_ports: host_ports.filter_map(|port| port.parse().ok()).collect(),
            domains: DomainRules::new(&blocked.domain_listeners, setup.node.as_str()),
            cluster: blocked.cluster.clone().filter(|_| settings.firewall),
            has_warned: AtomicBool::new(false),
            failures: setup.firewall_failures.clone(),
            mark: format!("hearth-lambda-{}", setup.node.as_str()),
            blocked_bridges: Mutex::default(),
            open_ports: Mutex::default(),
            state: tokio::sync::Mutex::new(State {
                bridges: HashMap::new(),
                destinations: Destinations::new(&settings.firewall_allow, blocked.link_local),
            }),
            tasks: setup.tasks.clone(),
        }))
    }

    /// Sets the rules of a network's bridge. From then on, [`Firewall::refresh`] keeps them.
    pub(crate) async fn add_bridge(
        &self,
        bridge: &str,
        gateway: Option<IpAddr>,
        reaches_outside: bool,
    ) {
        let Some(IpAddr::V4(gateway)) = gateway else {
            return;
        };
        // If the gateway address is not local, the engine and its networks are on another machine.
        if UdpSocket::bind((gateway, 0)).is_err() {
            if self.0.is_wanted {
                self.report_failure(bridge, &Error::GatewayNotLocal(gateway));
            }
            return;
        }
        let state = &mut *self.0.state.lock().await;
        if state.bridges.is_empty() {
            let endpoints = self.look_up_endpoints().await;
            state.destinations.update(endpoints, Instant::now());
        }
        let added = || BridgeState {
            rules: None,
            #[cfg(feature = "native")]
            ipv6_rules: None,
            frontends: Frontends::new(bridge, gateway, self.0.inner_port),
            reaches_outside,
        };
        let known = state.bridges.entry(bridge.into()).or_insert_with(added);
        self.maintain(bridge, known, &mut state.destinations).await;
    }

    /// Names the firewall if it is required, and its rules could not be set. That shows only once a bridge is added, so
    /// `add_network` must do that first. Its own failure is left to the starts, which then fail too.
    pub(crate) async fn missing_isolation(&self, add_network: impl Future) -> Option<&'static str> {
        if !self.0.is_required {
            return None;
        }
        add_network.await;
        (!self.0.failures.borrow().is_empty()).then_some(MISSING)
    }

    /// Blocks the endpoints that the cluster has now, and restores rules that another program removed.
    pub(crate) async fn refresh(&self) {
        if self.0.state.lock().await.bridges.is_empty() {
            return;
        }
        let endpoints = self.look_up_endpoints().await;
        let state = &mut *self.0.state.lock().await;
        state.destinations.update(endpoints, Instant::now());
        let exists = |bridge: &str| nix::net::if_::if_nametoindex(bridge).is_ok();
        state.bridges.retain(|bridge, _| exists(bridge));
        self.0
            .failures
            .send_modify(|failures| failures.retain(|bridge, _| exists(bridge)));
        for (bridge, known) in &mut state.bridges {
            self.maintain(bridge, known, &mut state.destinations).await;
        }
    }

    /// Sets the same rules for IPv6 at an added bridge that reaches the outside, unless it has them. Containers call their node by IPv4.
    ///
    /// # Errors
    /// The firewall's message.
    #[cfg(feature = "native")]
    pub(crate) async fn protect_ipv6(&self, bridge: &str) -> Result<(), String> {
        let state = &mut *self.0.state.lock().await;
        let tables = Tables::Ipv6;
        if !self.0.is_wanted {
            return Ok(());
        }
        let known = state.bridges.get_mut(bridge).ok_or("the bridge is gone")?;
        if known.ipv6_rules.is_none() {
            state.destinations.adopt(tables, bridge).await;
        }
        let rules = state.destinations.rules(tables);
        if known.ipv6_rules.as_ref() != Some(&rules) || !is_intact(tables, bridge, &rules).await {
            known.ipv6_rules = None;
            let set = async {
                destinations::block(tables, bridge, &rules).await?;
                machine::block(tables, bridge, &self.0.host_ports).await?;
                machine::block_published_ports(tables, bridge).await?;
                self.0.domains.sync(tables, bridge).await
            };
            set.await.map_err(|error| error.to_string())?;
            known.ipv6_rules = Some(rules);
        }
        Ok(())
    }

    /// Opens one port of this machine to the containers of a network. Returns `None` if the firewall is off.
    ///
    /// # Errors
    /// The firewall's message. The port is not open then.
    pub(crate) async fn open_port(
        &self,
        bridge: &str,
        port: u16,
    ) -> Result<Option<FirewallRule>, String> {
        if !self.0.is_wanted {
            return Ok(None);
        }
        // A bridge without rules may get them later, and needs this one then.
        self.0.open_ports.lock().insert(port, bridge.to_owned());
        // Created before the change, so that a cancelled start also removes the rule.
        let firewall_rule = FirewallRule {
            firewall: self.clone(),
            bridge: bridge.to_owned(),
            port,
        };
        if self.is_blocked(bridge) {
            let opened = machine::change_port("-I", bridge, port, &self.0.mark).await;
            opened.map_err(|error| error.to_string())?;
        }
        Ok(Some(firewall_rule))
    }

    async fn look_up_endpoints(&self) -> Vec<SocketAddr> {
        match &self.0.cluster {
            Some(cluster) => cluster.look_up().await,
            None => Vec::new(),
        }
    }

    async fn maintain(&self, bridge: &str, known: &mut BridgeState, blocked: &mut Destinations) {
        if self.0.is_wanted {
            if known.rules.is_none() {
                blocked.adopt(Tables::Ipv4, bridge).await;
            }
            let rules = blocked.rules(Tables::Ipv4);
            let is_current = known.rules.as_ref() == Some(&rules)
                && is_intact(Tables::Ipv4, bridge, &rules).await;
            if !is_current {
                let is_set = self.set_rules(bridge, &rules, known.reaches_outside).await;
                known.rules = is_set.then_some(rules);
            }
        }
        known.frontends.admit(self.is_blocked(bridge)).await;
    }

    /// Returns whether all rules were set.
    async fn set_rules(&self, bridge: &str, rules: &[String], reaches_outside: bool) -> bool {
        // Attempt both rule sets even if one fails, since each is useful alone.
        let others = destinations::block(Tables::Ipv4, bridge, rules).await;
        let outcome = self
            .block_machine(bridge, reaches_outside)
            .await
            .and(others);
        if outcome.is_ok() {
            self.0
                .failures
                .send_if_modified(|failures| failures.remove(bridge).is_some());
        }
        match &outcome {
            Ok(()) => tracing::info!(
                bridge,
                "firewall rules set: containers of this network can reach only the node on this machine"
            ),
            Err(error) => self.report_failure(bridge, error),
        }
        outcome.is_ok()
    }

    async fn block_machine(&self, bridge: &str, reaches_outside: bool) -> Result<(), Error> {
        let ports = [&[self.0.inner_port][..], &self.0.host_ports].concat();
        machine::block(Tables::Ipv4, bridge, &ports).await?;
        // From here on containers need a rule for each port, even if the other rules fail.
        self.0.blocked_bridges.lock().insert(bridge.to_owned());
        let runtime_apis = || {
            let ports = self.0.open_ports.lock();
            let of_bridge = ports.iter().filter(|(_, name)| *name == bridge);
            of_bridge.map(|(port, _)| *port).collect()
        };
        machine::sync_ports(bridge, &self.0.mark, runtime_apis).await?;
        machine::block_published_ports(Tables::Ipv4, bridge).await?;
        if reaches_outside {
            self.0.domains.sync(Tables::Ipv4, bridge).await?;
        }
        Ok(())
    }

    fn report_failure(&self, bridge: &str, error: &Error) {
        self.0.failures.send_modify(|failures| {
            failures.insert(bridge.to_owned(), error.to_string());
        });
        if self.0.has_warned.swap(true, Ordering::Relaxed) {
            tracing::debug!(bridge, %error, "firewall rules for function containers could not be set");
            return;
        }
        let command = (error.is_denied() && Path::new(DROP_IN).exists()).then_some(INSTALL_DROP_IN);
        tracing::warn!(
            bridge, %error, command,
            "firewall rules for function containers could not be set, so containers can reach all services on this machine, \
             and the store; a node needs iptables and CAP_NET_ADMIN to set them. With authentication, members \
             cannot deploy containers meanwhile, unless containers.require_firewall is false"
        );
    }

    fn is_blocked(&self, bridge: &str) -> bool {
        self.0.blocked_bridges.lock().contains(bridge)
    }
}

/// Adds a rule to the chain `PREROUTING` unless it has it.
pub(crate) async fn ensure_prerouting(rule: &[&str]) -> Result<(), String> {
    let added = Tables::Ipv4
        .ensure(Position::First, "PREROUTING", rule)
        .await;
    added.map_err(|error| error.to_string())
}

/// Whether the kernel routes IPv4 packets between interfaces. A setting that cannot be read counts as on.
pub(crate) fn is_forwarding() -> bool {
    !std::fs::read_to_string(IP_FORWARD).is_ok_and(|value| value.trim() == "0")
}

async fn is_intact(tables: Tables, bridge: &str, rules: &[String]) -> bool {
    machine::is_intact(tables, bridge).await && destinations::is_intact(tables, bridge, rules).await
}

impl Drop for FirewallRule {
    fn drop(&mut self) {
        let firewall = self.firewall.clone();
        let port = self.port;
        let bridge = std::mem::take(&mut self.bridge);
        firewall.0.open_ports.lock().remove(&port);
        // Without a runtime the process is ending; its successor removes the rule.
        if !firewall.is_blocked(&bridge) || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        self.firewall.0.tasks.spawn(async move {
            // If this fails, the next `sync_ports` removes the rule.
            if let Err(error) = machine::change_port("-D", &bridge, port, &firewall.0.mark).await {
                tracing::debug!(bridge, port, %error, "the firewall rule of a Runtime API could not be removed yet");
            }
        });
    }
}
