//! Rules for traffic from containers to the host. Containers may reach only the node's inner listener, DNS, the ports
//! in `docker.host_ports`, the Runtime APIs of `lambda` instances, and the listeners that `domains.rs` opens.
//!
//! Each bridge has one chain, to which the first rule of `INPUT` jumps. The chain gives a verdict on every packet,
//! because the rest of `INPUT` may drop everything, as it does with ufw.

use std::collections::HashSet;

use super::iptables::{Error, Position, Tables, chain, option};

/// The engine's chain for rules of other programs.
const USER_CHAIN: &str = "DOCKER-USER";

/// Adds the rules that are missing. `ports` are the TCP ports that stay open.
pub(super) async fn block(tables: Tables, bridge: &str, ports: &[u16]) -> Result<(), Error> {
    let chain = chain(bridge);
    if tables.run(&["-n", "-L", &chain]).await.is_err() {
        // Another node of this machine may create it at the same time.
        let created = tables.run(&["-N", &chain]).await;
        if let (Err(error), Err(_)) = (created, tables.run(&["-n", "-L", &chain]).await) {
            return Err(error);
        }
    }
    // No rule jumps to the chain before it is complete, so that no permitted packet is dropped.
    tables
        .ensure(Position::Last, &chain, &["-j", "DROP"])
        .await?;
    let established = ["-m", "conntrack", "--ctstate", "ESTABLISHED,RELATED"];
    let rule = [&established[..], &["-j", "ACCEPT"]].concat();
    tables.ensure(Position::First, &chain, &rule).await?;
    let ports = ports.iter().map(|port| ("tcp", *port));
    for (protocol, port) in [("udp", 53), ("tcp", 53)].into_iter().chain(ports) {
        let port = port.to_string();
        let rule = ["-p", protocol, "--dport", &port, "-j", "ACCEPT"];
        tables.ensure(Position::First, &chain, &rule).await?;
    }
    tables
        .ensure(Position::First, "INPUT", &["-i", bridge, "-j", &chain])
        .await?;
    // A kernel may lack the target REJECT. The chain then drops the packets.
    if let Err(error) = reject_connections(tables, &chain).await {
        tracing::debug!(bridge, %error, "blocked connections will time out instead of being refused");
    }
    Ok(())
}

/// Makes blocked TCP connections fail at once, by a rule between those that accept and the one that drops.
async fn reject_connections(tables: Tables, chain: &str) -> Result<(), Error> {
    if rejects_before_drop(&tables.run(&["-S", chain]).await?) {
        return Ok(());
    }
    // Only `--syn`: a reset for a stray packet of a permitted connection would end that connection.
    let rule = [
        "-p",
        "tcp",
        "--syn",
        "-j",
        "REJECT",
        "--reject-with",
        "tcp-reset",
    ];
    tables.ensure(Position::Last, chain, &rule).await?;
    // Rule numbers shift when other nodes open ports, so DROP moves to the end instead. `-D` deletes the first of the two.
    tables.run(&["-A", chain, "-j", "DROP"]).await?;
    tables.run(&["-D", chain, "-j", "DROP"]).await.map(drop)
}

/// Whether the first rule that blocks, in a chain as `iptables -S` writes it, is one that rejects.
fn rejects_before_drop(rules: &str) -> bool {
    let mut targets = rules.lines().filter_map(|rule| option(rule, "-j"));
    targets.find(|target| matches!(*target, "REJECT" | "DROP")) == Some("REJECT")
}

/// Whether `INPUT` still jumps to the chain of the bridge, and nothing has emptied that.
pub(super) async fn is_intact(tables: Tables, bridge: &str) -> bool {
    let chain = chain(bridge);
    tables.has("INPUT", &["-i", bridge, "-j", &chain]).await
        && tables.has(&chain, &["-j", "DROP"]).await
}

/// Packets to ports that the engine publishes are forwarded to containers and never pass `INPUT`.
pub(super) async fn block_published_ports(tables: Tables, bridge: &str) -> Result<(), Error> {
    let published = ["-m", "conntrack", "--ctstate", "DNAT", "-j", "DROP"];
    let rule = [&["-i", bridge][..], &published].concat();
    tables
        .ensure(Position::First, forward_chain(tables).await, &rule)
        .await
}

/// Inserts (`-I`) or deletes (`-D`) the rule of a Runtime API.
pub(super) async fn change_port(
    command: &str,
    bridge: &str,
    port: u16,
    mark: &str,
) -> Result<(), Error> {
    let chain = chain(bridge);
    let port = port.to_string();
    let rule = [command, &chain, "-p", "tcp", "--dport", &port];
    let rest = ["-m", "comment", "--comment", mark, "-j", "ACCEPT"];
    Tables::Ipv4.run(&[rule, rest].concat()).await.map(drop)
}

/// Removes the rules of Runtime APIs that an earlier incarnation of this node left, and adds those that are missing.
pub(super) async fn sync_ports(
    bridge: &str,
    mark: &str,
    open_ports: impl Fn() -> HashSet<u16>,
) -> Result<(), Error> {
    let mut missing = open_ports();
    for rule in Tables::Ipv4.run(&["-S", &chain(bridge)]).await?.lines() {
        let Some(port) = port_of_marked_rule(rule, mark) else {
            continue;
        };
        missing.remove(&port);
        if !open_ports().contains(&port) {
            // Deleted as it is listed, because earlier versions wrote another target.
            let words = rule.split_whitespace().skip(1);
            let words = words.map(|word| word.trim_matches('"'));
            let arguments: Vec<_> = ["-D"].into_iter().chain(words).collect();
            // The instance that has just ended may have removed it.
            if let Err(error) = Tables::Ipv4.run(&arguments).await {
                tracing::debug!(bridge, port, %error, "an unused firewall rule was not removed");
            }
        }
    }
    for port in missing {
        if open_ports().contains(&port) {
            change_port("-I", bridge, port, mark).await?;
        }
    }
    Ok(())
}

/// The chain for rules about forwarded packets. An engine that uses `iptables` puts its own rules before all others in `FORWARD`,
/// and a jump to `DOCKER-USER` before them. One with `"iptables": false`, or with nftables, does neither: then `FORWARD` itself
/// is right, since a packet that is dropped there is gone whatever nftables accepts.
async fn forward_chain(tables: Tables) -> &'static str {
    if tables.has("FORWARD", &["-j", USER_CHAIN]).await {
        USER_CHAIN
    } else {
        "FORWARD"
    }
}

/// The port of a rule that has this mark, as `iptables -S` writes it.
fn port_of_marked_rule(rule: &str, mark: &str) -> Option<u16> {
    option(rule, "--comment").filter(|comment| *comment == mark)?;
    option(rule, "--dport")?.parse().ok()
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
    fn reject_rule_counts_only_before_the_drop() {
        let accept = "-N C\n-A C -p tcp -m tcp --dport 53 -j ACCEPT\n";
        let reject = "-A C -p tcp -j REJECT --reject-with tcp-reset\n";
        let discard = "-A C -j DROP\n";
        assert!(rejects_before_drop(&[accept, reject, discard].concat()));
        assert!(!rejects_before_drop(&[accept, discard, reject].concat()));
        assert!(!rejects_before_drop(&[accept, discard].concat()));
    }

    #[test]
    fn rules_of_this_node_are_distinguished_from_others() {
        let rule = |mark: &str| {
            format!(
                "-A HEARTH-hth1 -p tcp -m tcp --dport 41001 -m comment --comment {mark} -j ACCEPT"
            )
        };
        check(&rule("hearth-lambda-n1"), Some(41_001));
        check(&rule("\"hearth-lambda-n1\""), Some(41_001));
        check(&rule("hearth-lambda-n10"), None);
        check("-A HEARTH-hth1 -p tcp -m tcp --dport 53 -j ACCEPT", None);
        check("-N HEARTH-hth1", None);
        check("-A HEARTH-hth1 --comment hearth-lambda-n1 -j ACCEPT", None);
    }
}
