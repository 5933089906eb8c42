//! Routes the packets of the native runtime's bridges, as an engine does for its own: containers reach other machines under this
//! machine's address, and nothing but this machine opens a connection to them.
//!
//! Rules that drop are in the table `mangle`, which no rule of an engine precedes. Rules that accept are the last of `FORWARD`, so
//! that the operator's rules come first.

use std::fs;

use container::Bridge;

use super::{Error, Position, ensure, iptables};
use crate::containers::BRIDGE_PREFIX;

const IP_FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
/// How the names of bridges with containers begin: Hearth's, Docker's and Podman's.
const CONTAINER_BRIDGES: [&str; 4] = [BRIDGE_PREFIX, "docker", "br-", "podman"];

/// Checks that rules can be set.
pub(crate) async fn check() -> Result<(), String> {
    let listed = iptables(&["-t", "nat", "-S", "POSTROUTING"]).await;
    listed
        .map(drop)
        .map_err(|error| format!("the networks of containers need the package iptables ({error})"))
}

/// Adds the rules of a bridge that are missing.
pub(crate) async fn set_up(bridge: &Bridge, reaches_outside: bool) -> Result<(), String> {
    let outcome = match reaches_outside {
        true => connect(bridge).await,
        false => isolate(bridge.name()).await,
    };
    outcome.map_err(|error| format!("setting the rules of the bridge {}: {error}", bridge.name()))
}

async fn isolate(name: &str) -> Result<(), Error> {
    drop_packets(&["-i", name]).await?;
    drop_packets(&["-o", name]).await
}

async fn connect(bridge: &Bridge) -> Result<(), Error> {
    let (name, subnet) = (bridge.name(), bridge.subnet().to_string());
    drop_packets(&[
        "-o",
        name,
        "-m",
        "conntrack",
        "!",
        "--ctstate",
        "ESTABLISHED,RELATED",
    ])
    .await?;
    let routes = fs::read_to_string("/proc/net/route")?;
    for prefix in CONTAINER_BRIDGES
        .iter()
        .filter(|prefix| !has_default_route(&routes, prefix))
    {
        // `docker.firewall` decides about ports that an engine publishes.
        let unpublished = ["-m", "conntrack", "!", "--ctstate", "DNAT"];
        drop_packets(&[&["-i", name, "-o", &format!("{prefix}+")][..], &unpublished].concat())
            .await?;
    }
    for direction in ["-i", "-o"] {
        ensure(
            Position::Last,
            "FORWARD",
            &[direction, name, "-j", "ACCEPT"],
        )
        .await?;
    }
    let masquerade = [
        "-t",
        "nat",
        "-s",
        &subnet,
        "!",
        "-o",
        name,
        "-j",
        "MASQUERADE",
    ];
    ensure(Position::Last, "POSTROUTING", &masquerade).await?;
    if fs::read_to_string(IP_FORWARD)?.trim() == "0" {
        // The machine routed nothing so far, and must not begin to route for others.
        iptables(&["-P", "FORWARD", "DROP"]).await?;
        fs::write(IP_FORWARD, "1")?;
    }
    Ok(())
}

async fn drop_packets(condition: &[&str]) -> Result<(), Error> {
    let rule = [&["-t", "mangle"], condition, &["-j", "DROP"]].concat();
    ensure(Position::First, "FORWARD", &rule).await
}

/// Whether the machine's uplink has such a name, as `br-lan` has.
fn has_default_route(routes: &str, prefix: &str) -> bool {
    let mut lines = routes.lines().filter(|line| line.starts_with(prefix));
    lines.any(|line| line.split_whitespace().nth(1) == Some("00000000"))
}
