//! Restricts what function containers reach on their own machine: the node's inner listener, DNS, the ports of
//! `docker.host_ports`, the Runtime APIs of instances with the `lambda` contract, and nothing else.
//!
//! The rules are in one chain per network, to which `INPUT` jumps, and in `DOCKER-USER`, or in `FORWARD` if the engine does not
//! use `iptables`. They outlive the node, as its containers do, and the nodes of a machine share them. A node that may not set
//! rules logs that and continues.

#[cfg(feature = "native")]
pub(crate) mod forwarding;

use std::collections::HashSet;
use std::io;
use std::net::{IpAddr, UdpSocket};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use config::settings::DockerSettings;
use tokio::process::Command;
use tokio_util::task::TaskTracker;

/// How long one change may take; other programs may hold the table's lock meanwhile.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(10);
const LOCK_SECONDS: &str = "5";

/// The engine's chain for rules of other programs.
const USER_CHAIN: &str = "DOCKER-USER";
/// How the names of the networks' chains begin.
const CHAIN_PREFIX: &str = "HEARTH-";

/// Blocks containers from the listeners on their machine. Clones share everything.
#[derive(Debug, Clone)]
pub(crate) struct Firewall(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    is_wanted: bool,
    /// The port at which containers call this node.
    inner_port: u16,
    host_ports: Vec<u16>,
    has_warned: AtomicBool,
    /// The comment that marks this node's rules for Runtime APIs.
    mark: String,
    /// The bridges that have rules.
    blocked_bridges: Mutex<HashSet<String>>,
    /// The ports of Runtime APIs that are open.
    open_ports: Mutex<HashSet<u16>>,
    tasks: TaskTracker,
}

/// A rule that opens one port to the containers of a network. Dropping this removes it.
#[derive(Debug)]
pub(crate) struct FirewallRule {
    firewall: Firewall,
    chain: String,
    port: u16,
}

/// Why there are no rules.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("the network's gateway {0} is not an address of this machine")]
    GatewayNotLocal(IpAddr),
    #[error("running iptables: {0}")]
    Io(#[from] io::Error),
    #[error("iptables took longer than {CHANGE_TIMEOUT:?}")]
    Slow,
    #[error("iptables {arguments}: {stderr}")]
    Refused { arguments: String, stderr: String },
}

/// Where a rule is put.
#[derive(Debug, Clone, Copy)]
enum Position {
    First,
    Last,
}

impl Firewall {
    /// Containers reach the node at `inner_port`; `node` is its id.
    pub(crate) fn new(
        settings: &DockerSettings,
        inner_port: u16,
        node: &str,
        tasks: &TaskTracker,
    ) -> Self {
        let host_ports = settings.host_ports.iter();
        Self(Arc::new(Shared {
            is_wanted: settings.firewall,
            inner_port,
            host_ports: host_ports.filter_map(|port| port.parse().ok()).collect(),
            has_warned: AtomicBool::new(false),
            mark: format!("hearth-lambda-{node}"),
            blocked_bridges: Mutex::default(),
            open_ports: Mutex::default(),
            tasks: tasks.clone(),
        }))
    }

    /// Adds the rules of a network's bridge that are missing.
    pub(crate) async fn block_host_access(&self, bridge: &str, gateway: Option<IpAddr>) {
        let Some(gateway @ IpAddr::V4(_)) = gateway.filter(|_| self.0.is_wanted) else {
            return;
        };
        match self.try_block_host_access(bridge, gateway).await {
            Ok(()) => {
                tracing::info!(
                    bridge,
                    "firewall rules set: containers of this network can reach only the node on this machine"
                );
            }
            Err(error) if self.0.has_warned.swap(true, Ordering::Relaxed) => {
                tracing::debug!(bridge, %error, "firewall rules for function containers could not be set");
            }
            Err(error) => tracing::warn!(
                bridge, %error,
                "firewall rules for function containers could not be set, so containers can reach all services on this machine; \
                 a node needs iptables and CAP_NET_ADMIN to set them, docker.firewall = false turns them off"
            ),
        }
    }

    async fn try_block_host_access(&self, bridge: &str, gateway: IpAddr) -> Result<(), Error> {
        // The networks of an engine on another machine are there.
        UdpSocket::bind((gateway, 0)).map_err(|_| Error::GatewayNotLocal(gateway))?;
        let chain = chain(bridge);
        if iptables(&["-n", "-L", &chain]).await.is_err() {
            // Another node of this machine may create it at the same time.
            let created = iptables(&["-N", &chain]).await;
            if let (Err(error), Err(_)) = (created, iptables(&["-n", "-L", &chain]).await) {
                return Err(error);
            }
        }
        // No rule jumps to the chain before it is complete, so that no permitted packet is dropped.
        ensure(Position::Last, &chain, &["-j", "DROP"]).await?;
        let established = ["-m", "conntrack", "--ctstate", "ESTABLISHED,RELATED"];
        ensure(
            Position::First,
            &chain,
            &[&established[..], &["-j", "RETURN"]].concat(),
        )
        .await?;
        let dns = [("udp", 53), ("tcp", 53)];
        let ports = [self.0.inner_port]
            .into_iter()
            .chain(self.0.host_ports.iter().copied());
        for (protocol, port) in dns.into_iter().chain(ports.map(|port| ("tcp", port))) {
            let port = port.to_string();
            let rule = ["-p", protocol, "--dport", &port, "-j", "RETURN"];
            ensure(Position::First, &chain, &rule).await?;
        }
        ensure(Position::First, "INPUT", &["-i", bridge, "-j", &chain]).await?;
        // From here on containers need a rule for each port, even if the other rules fail.
        self.blocked_bridges().insert(bridge.to_owned());
        // Packets to ports that the engine publishes are forwarded to containers and never pass `INPUT`.
        let published = ["-m", "conntrack", "--ctstate", "DNAT", "-j", "DROP"];
        ensure(
            Position::First,
            forward_chain().await,
            &[&["-i", bridge][..], &published].concat(),
        )
        .await?;
        self.sweep(&chain).await
    }

    /// Opens one port of this machine to the containers of a network. Returns `None` if the network has no rules that block it.
    ///
    /// # Errors
    /// The firewall's message. The port is not open then.
    pub(crate) async fn open_port(
        &self,
        bridge: &str,
        port: u16,
    ) -> Result<Option<FirewallRule>, String> {
        if !self.blocked_bridges().contains(bridge) {
            return Ok(None);
        }
        self.open_ports().insert(port);
        // Created before the change, so that a cancelled start also removes the rule.
        let firewall_rule = FirewallRule {
            firewall: self.clone(),
            chain: chain(bridge),
            port,
        };
        let opened = self.change("-I", &firewall_rule.chain, port).await;
        opened
            .map(|()| Some(firewall_rule))
            .map_err(|error| error.to_string())
    }

    /// Removes the rules that an earlier incarnation of this node left.
    async fn sweep(&self, chain: &str) -> Result<(), Error> {
        let rules = iptables(&["-S", chain]).await?;
        for port in rules
            .lines()
            .filter_map(|rule| port_of_marked_rule(rule, &self.0.mark))
        {
            if !self.open_ports().contains(&port) {
                self.change("-D", chain, port).await?;
            }
        }
        Ok(())
    }

    async fn change(&self, command: &str, chain: &str, port: u16) -> Result<(), Error> {
        let (port, mark) = (port.to_string(), self.0.mark.as_str());
        let rule = [
            "-p",
            "tcp",
            "--dport",
            &port,
            "-m",
            "comment",
            "--comment",
            mark,
        ];
        iptables(&[&[command, chain][..], &rule, &["-j", "RETURN"]].concat())
            .await
            .map(drop)
    }

    fn blocked_bridges(&self) -> MutexGuard<'_, HashSet<String>> {
        self.0
            .blocked_bridges
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn open_ports(&self) -> MutexGuard<'_, HashSet<u16>> {
        self.0
            .open_ports
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for FirewallRule {
    fn drop(&mut self) {
        // Without a runtime the process is ending; its successor removes the rule.
        if tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let (firewall, port) = (self.firewall.clone(), self.port);
        let chain = std::mem::take(&mut self.chain);
        self.firewall.0.tasks.spawn(async move {
            if let Err(error) = firewall.change("-D", &chain, port).await {
                tracing::debug!(chain, port, %error, "the firewall rule of a Runtime API could not be removed yet");
            }
            // If that failed, the next `sweep` removes the rule.
            firewall.open_ports().remove(&port);
        });
    }
}

/// The chain for rules about forwarded packets. An engine that uses `iptables` puts its own rules before all others in `FORWARD`,
/// and a jump to `DOCKER-USER` before them. One with `"iptables": false`, or with nftables, does neither: then `FORWARD` itself
/// is right, since a packet that is dropped there is gone whatever nftables accepts.
async fn forward_chain() -> &'static str {
    match iptables(&["-C", "FORWARD", "-j", USER_CHAIN]).await {
        Ok(_) => USER_CHAIN,
        Err(_) => "FORWARD",
    }
}

fn chain(bridge: &str) -> String {
    format!("{CHAIN_PREFIX}{bridge}")
}

/// The port of a rule that has this mark, as `iptables -S` writes it.
fn port_of_marked_rule(rule: &str, mark: &str) -> Option<u16> {
    let option = |name: &str| {
        let mut words = rule.split_whitespace();
        words.find(|word| *word == name)?;
        words.next()
    };
    let is_ours = option("--comment")?.trim_matches('"') == mark;
    is_ours.then(|| option("--dport")?.parse().ok()).flatten()
}

/// Adds a rule to a chain unless the chain has it.
async fn ensure(position: Position, chain: &str, rule: &[&str]) -> Result<(), Error> {
    if iptables(&[&["-C", chain][..], rule].concat()).await.is_ok() {
        return Ok(());
    }
    let command = match position {
        Position::First => "-I",
        Position::Last => "-A",
    };
    iptables(&[&[command, chain][..], rule].concat())
        .await
        .map(drop)
}

async fn iptables(arguments: &[&str]) -> Result<String, Error> {
    let run = async |program| {
        let output = Command::new(program)
            .args(["-w", LOCK_SECONDS])
            .args(arguments)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = tokio::time::timeout(CHANGE_TIMEOUT, output).await;
        Ok::<_, Error>(output.map_err(|_| Error::Slow)??)
    };
    let output = match run("iptables").await {
        // A service's PATH may lack the directory of daemons.
        Err(Error::Io(error)) if error.kind() == io::ErrorKind::NotFound => {
            run("/usr/sbin/iptables").await?
        }
        output => output?,
    };
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(Error::Refused {
            arguments: arguments.join(" "),
            stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(rule: &str, expected: Option<u16>) {
        assert_eq!(
            port_of_marked_rule(rule, "hearth-lambda-n1"),
            expected,
            "{rule}"
        );
    }

    #[test]
    fn rules_of_this_node_are_distinguished_from_others() {
        let rule = |mark: &str| {
            format!(
                "-A HEARTH-hth1 -p tcp -m tcp --dport 41001 -m comment --comment {mark} -j RETURN"
            )
        };
        check(&rule("hearth-lambda-n1"), Some(41_001));
        check(&rule("\"hearth-lambda-n1\""), Some(41_001));
        check(&rule("hearth-lambda-n10"), None);
        check("-A HEARTH-hth1 -p tcp -m tcp --dport 53 -j RETURN", None);
        check("-N HEARTH-hth1", None);
        check("-A HEARTH-hth1 --comment hearth-lambda-n1 -j RETURN", None);
    }
}
