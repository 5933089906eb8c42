//! Lets containers through ufw and firewalld, or logs the command that does.
//!
//! The node's own rules precede those of ufw. firewalld has a table of its own in nftables, which must accept a packet too.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use super::iptables::{Error, run};

const UFW_SETTINGS: &str = "/etc/ufw/ufw.conf";
/// firewalld creates this directory when it starts.
const FIREWALLD_DIR: &str = "/run/firewalld";
/// The kernel's ephemeral port range, from which Runtime API ports are assigned, and its default.
const EPHEMERAL_PORTS: &str = "/proc/sys/net/ipv4/ip_local_port_range";
const EPHEMERAL_PORTS_DEFAULT: &str = "32768 60999";

/// One bridge, and which commands were logged for it.
#[derive(Debug)]
pub(super) struct Frontends {
    bridge: String,
    gateway: Ipv4Addr,
    inner_port: u16,
    has_warned_of_ufw: bool,
    has_warned_of_firewalld: bool,
}

impl Frontends {
    pub(super) fn new(bridge: &str, gateway: Ipv4Addr, inner_port: u16) -> Self {
        Self {
            bridge: bridge.to_owned(),
            gateway,
            inner_port,
            has_warned_of_ufw: false,
            has_warned_of_firewalld: false,
        }
    }

    /// `has_rules` says whether the node's own rules protect the machine from the bridge. Without them, nothing is opened.
    pub(super) async fn admit(&mut self, has_rules: bool) {
        if !has_rules && !self.has_warned_of_ufw && is_ufw_enabled() {
            self.has_warned_of_ufw = true;
            let ports = fs::read_to_string(EPHEMERAL_PORTS);
            tracing::warn!(
                bridge = self.bridge,
                command = self.ufw_command(ports.as_deref().unwrap_or(EPHEMERAL_PORTS_DEFAULT)),
                "ufw blocks the calls of containers to this node, unless root has run this command once"
            );
        }
        if self.lacks_firewalld_zone().await {
            self.add_to_trusted_zone(has_rules).await;
        }
    }

    fn ufw_command(&self, ephemeral_ports: &str) -> String {
        let range: Vec<_> = ephemeral_ports.split_whitespace().collect();
        format!(
            "ufw allow in on {} to {} port {},{} proto tcp",
            self.bridge,
            self.gateway,
            self.inner_port,
            range.join(":")
        )
    }

    /// Whether firewalld runs, and neither the operator nor an engine has chosen a zone for the bridge.
    async fn lacks_firewalld_zone(&self) -> bool {
        if !Path::new(FIREWALLD_DIR).exists() || has_own_network_namespace() {
            return false;
        }
        let zone = call_firewalld("getZoneOfInterface", &["s", &self.bridge]).await;
        zone.is_ok_and(|zone| zone.trim() == r#"s """#)
    }

    async fn add_to_trusted_zone(&mut self, has_rules: bool) {
        let bridge = self.bridge.as_str();
        let mut error = None;
        if has_rules {
            match call_firewalld("addInterface", &["ss", "trusted", bridge]).await {
                Ok(_) => {
                    tracing::info!(bridge, "bridge added to the zone trusted of firewalld");
                    return;
                }
                Err(failure) => error = Some(failure.to_string()),
            }
        }
        if !std::mem::replace(&mut self.has_warned_of_firewalld, true) {
            let command = format!(
                "firewall-cmd --permanent --zone=trusted --add-interface={bridge} && firewall-cmd --reload"
            );
            tracing::warn!(
                bridge,
                error,
                command,
                "firewalld blocks the connections of containers, until root runs this command"
            );
        }
    }
}

/// Calls a method of firewalld's zones over D-Bus. firewall-cmd does the same, but takes far longer to start.
async fn call_firewalld(method: &str, arguments: &[&str]) -> Result<String, Error> {
    let call = [
        "--auto-start=no",
        "call",
        "org.fedoraproject.FirewallD1",
        "/org/fedoraproject/FirewallD1",
        "org.fedoraproject.FirewallD1.zone",
        method,
    ];
    run("busctl", &[&call[..], arguments].concat(), "").await
}

fn is_ufw_enabled() -> bool {
    let settings = fs::read_to_string(UFW_SETTINGS).unwrap_or_default();
    let mut lines = settings.lines().map(str::trim);
    lines.any(|line| line.replace('"', "").eq_ignore_ascii_case("ENABLED=yes"))
}

/// Whether the node runs in its own network namespace, where the host's firewalld cannot see its bridges.
fn has_own_network_namespace() -> bool {
    let [first, own] = ["/proc/1/ns/net", "/proc/self/ns/net"].map(fs::read_link);
    matches!((first, own), (Ok(first), Ok(own)) if first != own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ufw_command_opens_the_inner_listener_and_runtime_apis() {
        let frontends = Frontends::new("hth1", Ipv4Addr::new(172, 18, 0, 1), 28_731);
        assert_eq!(
            frontends.ufw_command("32768\t60999\n"),
            "ufw allow in on hth1 to 172.18.0.1 port 28731,32768:60999 proto tcp"
        );
    }
}
