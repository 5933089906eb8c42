//! Rules about other nodes: their liveness, reachability, clocks, settings and versions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use protocol::api::Severity::{Error, Warning};

use super::{Outcome, Problem, replace_machine};
use crate::facts::{DeadPeer, Etcd, Facts, LivePeer, Reachability, manages_etcd};

/// Schedules may fire this much early or late.
const CLOCK_WARNING_MS: u64 = 1_000;
/// The node uses cluster time, but its functions use the local clock, and a second wrong clock may outvote the correct
/// ones.
const CLOCK_ERROR_MS: u64 = 30_000;
/// An overloaded machine misses probes and heartbeats just as one behind a firewall does.
const RULE_OUT_OVERLOAD: &str =
    "if `uptime` shows that either machine is overloaded, reduce its load";

pub(super) fn nodes(facts: &Facts<'_>) -> Outcome {
    // A drained node that accepts connections is probably starting or stopping.
    let dead = facts
        .dead
        .iter()
        .filter(|peer| !peer.accepts_tcp || facts.drained_dead.contains(&peer.name));
    let problems = dead.map(|peer| {
        if facts.drained_dead.contains(&peer.name) {
            return drained_and_down(peer);
        }
        let (severity, state) = if peer.has_drained {
            (Warning, "was stopped")
        } else {
            (Error, "is dead")
        };
        let replace = if facts.settings.machine.managed {
            replace_machine(&peer.name)
        } else {
            // The advice must not depend on this node's seeds, or nodes would report the same dead peer in different findings.
            format!(
                "run `hearth cluster remove {}`, set up a replacement node, and update any settings that contain the old address",
                peer.name
            )
        };
        let remedy = format!(
            "on its machine, check `journalctl -u hearth` and run `systemctl start hearth`. If the machine is \
             permanently lost, {replace}"
        );
        let text = format!("the node at {} {state}", peer.address);
        Problem::new(severity, text, remedy).on(&peer.name).caused_by(Some(&peer.name))
    });
    Some(problems.collect())
}

fn drained_and_down(peer: &DeadPeer) -> Problem {
    let name = &peer.name;
    let text = format!("the node at {} is drained and down", peer.address);
    let remedy = format!(
        "when you have finished maintenance, start its machine and run `hearth cluster undrain {name}`"
    );
    Problem::new(Warning, text, remedy)
        .on(name)
        .caused_by(Some(name))
}

pub(super) fn drains(facts: &Facts<'_>) -> Outcome {
    if facts.is_drill {
        let text = "the node is a recovery drill (`hearth cluster recover --drill`), so it does not run functions";
        let remedy = "after the drill, stop the node and delete its data; to restore a working cluster, run `hearth cluster \
         recover --from` without --drill";
        return Some(vec![Problem::new(Warning, text, remedy).here(facts)]);
    }
    let (severity, text) = if facts.has_working_node {
        (Warning, "the node is drained, so it does not run functions")
    } else {
        (
            Error,
            "the node is drained, and no other node is available to run functions",
        )
    };
    let problems = facts.drained.iter().map(|name| {
        let remedy =
            format!("when you have finished maintenance, run `hearth cluster undrain {name}`");
        Problem::new(severity, text, remedy)
            .on(name)
            .caused_by(Some(name))
    });
    Some(problems.collect())
}

pub(super) fn ports(facts: &Facts<'_>) -> Outcome {
    if facts.peers.is_empty() && facts.dead.is_empty() && facts.seeds.is_empty() {
        return None;
    }
    let mut problems: Vec<Problem> = Vec::new();
    for peer in &facts.peers {
        problems.extend(closed_ports(facts, peer));
    }
    let unheard = facts.dead.iter().filter(|peer| peer.accepts_tcp);
    for peer in unheard.filter(|peer| !facts.drained_dead.contains(&peer.name)) {
        let problem = no_gossip(facts, peer.address).caused_by(Some(&peer.name));
        problems.push(problem.on(&peer.name).about("gossip"));
    }
    for &(address, reach) in &facts.seeds {
        let problem = if reach == Reachability::Open {
            no_gossip(facts, address)
        } else {
            let text = format!(
                "the node has not found any other nodes, and cannot connect to its seed {address}"
            );
            let open = open_ports(facts, address);
            let remedy = format!("start that node, correct cluster.seeds, or {open}");
            Problem::new(Error, text, remedy)
        };
        problems.push(problem.here(facts).about(format!("seed/{address}")));
    }
    Some(problems)
}

fn closed_ports(facts: &Facts<'_>, peer: &LivePeer) -> Vec<Problem> {
    let runs_etcd = match &facts.etcd {
        Etcd::Members(members) => members.iter().any(|(member, _)| {
            // A member without a status may be down, which `etcd_members` reports.
            member.name == peer.name && member.status.is_some()
        }),
        _ => false,
    };
    let needed = std::iter::once((peer.address.port(), peer.reach)).chain(peer.join_port);
    let needed = needed.map(|(port, reach)| (port, (reach != Reachability::Open).then_some(Error)));
    let of_etcd = peer.etcd_ports.iter().map(|&(port, reach)| match reach {
        Reachability::Refused | Reachability::Silent if runs_etcd => (port, Some(Error)),
        // Any machine may have to take the place of a voter.
        Reachability::Silent => (port, Some(Warning)),
        Reachability::Open | Reachability::Refused => (port, None),
    });
    let problems = needed.chain(of_etcd).filter_map(|(port, severity)| {
        let own = &facts.settings.node.name;
        let address = peer.address.ip();
        let text = format!("node {own} cannot connect to TCP port {port} of {address}");
        let open = open_ports(facts, peer.address);
        let remedy = format!("{RULE_OUT_OVERLOAD}; otherwise {open}");
        let problem = Problem::new(severity?, text, remedy).on(&peer.name);
        Some(problem.about(format!("port/{port}/from/{own}")))
    });
    problems.collect()
}

fn no_gossip(facts: &Facts<'_>, address: SocketAddr) -> Problem {
    let text = format!(
        "{address} accepts TCP connections, but its heartbeats (gossip over UDP) do not arrive"
    );
    let remedy = format!(
        "{RULE_OUT_OVERLOAD}; otherwise {}. If the ports are open, that node is hung or uses a different cluster.id or secret: check `journalctl -u hearth` on its machine",
        open_ports(facts, address)
    );
    Problem::new(Error, text, remedy)
}

fn open_ports(facts: &Facts<'_>, peer: SocketAddr) -> String {
    let port = peer.port();
    let machine = &facts.settings.machine;
    let tcp = if manages_etcd(facts.settings) {
        let client = machine.etcd_client_port;
        let members = machine.etcd_peer_port;
        format!("{port},{},{client},{members}", machine.port)
    } else if machine.managed {
        format!("{port},{}", machine.port)
    } else {
        port.to_string()
    };
    format!(
        "allow TCP {tcp} and UDP {port} between all nodes, in both host and network firewalls; with ufw: `ufw \
         allow from NETWORK to any port {tcp} proto tcp` and `ufw allow from NETWORK to any port {port} proto \
         udp`"
    )
}

/// A clock is wrong if it differs from most peers' clocks. In a two-node cluster, both nodes report the difference.
pub(super) fn clock(facts: &Facts<'_>) -> Outcome {
    if facts.clock_jump_ms > 0 {
        let jump = protocol::time::format_duration(Duration::from_secs(facts.clock_jump_ms / 1000));
        let text = format!(
            "the clock has jumped ahead by {jump}, so old records are kept for up to a day longer"
        );
        let remedy = "if `date` shows the wrong time, run `timedatectl set-ntp true`; otherwise this warning clears within a day";
        return Some(vec![Problem::new(Warning, text, remedy).here(facts)]);
    }
    let leads = facts.peers.iter().filter_map(|peer| peer.clock_lead_ms);
    let mut leads: Vec<i64> = leads.collect();
    leads.sort_by_key(|lead| lead.unsigned_abs());
    let lead = *leads.get(leads.len().checked_sub(1)? / 2)?;
    let severity = match lead.unsigned_abs() {
        CLOCK_ERROR_MS.. => Error,
        CLOCK_WARNING_MS..CLOCK_ERROR_MS => Warning,
        _ => return Some(Vec::new()),
    };
    let direction = if lead > 0 { "ahead of" } else { "behind" };
    let seconds = lead.unsigned_abs() / 1000;
    let text = format!("the clock is {seconds} s {direction} the other nodes' clocks");
    let remedy = "synchronize the clocks of all machines: `timedatectl set-ntp true`";
    Some(vec![Problem::new(severity, text, remedy).here(facts)])
}

pub(super) fn settings(facts: &Facts<'_>) -> Outcome {
    let mut problems = Vec::new();
    for (key, own) in &facts.settings.agreed_values() {
        let mut nodes =
            BTreeMap::from([(own, BTreeSet::from([facts.settings.node.name.as_str()]))]);
        for peer in &facts.peers {
            if let Some(value) = peer.settings.get(key) {
                nodes.entry(value).or_default().insert(&peer.name);
            }
        }
        if nodes.len() > 1 {
            let describe = |(value, names): (&String, BTreeSet<&str>)| {
                format!("{value} on {}", Vec::from_iter(names).join(", "))
            };
            let values: Vec<_> = nodes.into_iter().map(describe).collect();
            let text = format!(
                "{key} must be the same on all nodes, but is {}",
                values.join("; ")
            );
            let remedy = "set the same value on every node, then restart the nodes one at a time";
            problems.push(Problem::new(Warning, text, remedy).about(format!("setting/{key}")));
        }
    }
    Some(problems)
}

pub(super) fn versions(facts: &Facts<'_>) -> Outcome {
    let version = facts.version.as_ref()?;
    let current = &version.current;
    let mut problems = Vec::new();
    for name in &version.shut_out {
        let text = format!(
            "the node is older than the cluster version {current}, so the other nodes exchange no calls with it"
        );
        let remedy = "upgrade or stop it now, because it still uses the store and can mishandle newer records";
        problems.push(Problem::new(Error, text, remedy).on(name));
    }
    if !version.held_back_by.is_empty() {
        let text = format!(
            "the cluster version stays at {current} until these nodes are upgraded: {}",
            version.held_back_by.join(", ")
        );
        let remedy = "upgrade them one at a time. If a node will not return, run `hearth cluster remove NAME`";
        problems.push(Problem::new(Warning, text, remedy));
    }
    Some(problems)
}
