//! Routes the packets of the native runtime's bridges, as an engine does for its own: containers reach other machines under this
//! machine's address, and nothing but this machine opens a connection to them.
//!
//! Rules that drop are in the table `mangle`, which no rule of an engine precedes. Rules that accept follow the operator's
//! rules in `FORWARD`, and precede only what happens to all other packets.

use std::fs;

use container::Bridge;

use super::IP_FORWARD;
use super::iptables::{Error, Position, Tables};
use crate::containers::BRIDGE_PREFIX;

const IPV6_FORWARD: &str = "/proc/sys/net/ipv6/conf/all/forwarding";
/// How the names of bridges with containers begin: Hearth's, Docker's and Podman's.
const CONTAINER_BRIDGES: [&str; 4] = [BRIDGE_PREFIX, "docker", "br-", "podman"];

/// Checks that rules can be set.
pub(crate) async fn check() -> Result<(), String> {
    let listed = Tables::Ipv4.run(&["-t", "nat", "-S", "POSTROUTING"]).await;
    listed
        .map(drop)
        .map_err(|error| format!("container networking requires the iptables package ({error})"))
}

/// Adds the rules of a bridge that are missing.
pub(crate) async fn set_up(bridge: &Bridge, reaches_outside: bool) -> Result<(), String> {
    let outcome = if reaches_outside {
        connect(Tables::Ipv4, bridge).await
    } else {
        isolate(bridge.name()).await
    };
    outcome.map_err(|error| format!("setting the rules of the bridge {}: {error}", bridge.name()))
}

/// Adds the rules for IPv6 that are missing, for a bridge that reaches other machines.
pub(crate) async fn set_up_ipv6(bridge: &Bridge) -> Result<(), String> {
    if is_connected(Tables::Ipv6, bridge).await {
        return Ok(());
    }
    connect(Tables::Ipv6, bridge)
        .await
        .map_err(|error| error.to_string())
}

/// Whether forwarding is still on, and each table still has a rule of the bridge. Programs that remove rules empty a
/// whole chain or table.
pub(crate) async fn is_set_up(bridge: &Bridge, reaches_outside: bool) -> bool {
    if !reaches_outside {
        return Tables::Ipv4
            .has("FORWARD", &drop_rule(&["-i", bridge.name()]))
            .await;
    }
    is_connected(Tables::Ipv4, bridge).await
}

async fn is_connected(tables: Tables, bridge: &Bridge) -> bool {
    let name = bridge.name();
    let subnet = subnet(tables, bridge);
    // Reloading the machine's sysctl files can turn forwarding off.
    fs::read_to_string(forwarding_switch(tables)).is_ok_and(|value| value.trim() != "0")
        && tables.has("FORWARD", &drop_rule(&incoming(name))).await
        && tables.has("FORWARD", &["-i", name, "-j", "ACCEPT"]).await
        && tables.has("POSTROUTING", &masquerade(name, &subnet)).await
}

fn forwarding_switch(tables: Tables) -> &'static str {
    match tables {
        Tables::Ipv4 => IP_FORWARD,
        Tables::Ipv6 => IPV6_FORWARD,
    }
}

fn subnet(tables: Tables, bridge: &Bridge) -> String {
    match tables {
        Tables::Ipv4 => bridge.subnet().to_string(),
        Tables::Ipv6 => bridge.ipv6_subnet().to_string(),
    }
}

async fn isolate(name: &str) -> Result<(), Error> {
    drop_packets(Tables::Ipv4, &["-i", name]).await?;
    drop_packets(Tables::Ipv4, &["-o", name]).await
}

async fn connect(tables: Tables, bridge: &Bridge) -> Result<(), Error> {
    let name = bridge.name();
    let subnet = subnet(tables, bridge);
    drop_packets(tables, &incoming(name)).await?;
    let routes = match tables {
        Tables::Ipv4 => "/proc/net/route",
        Tables::Ipv6 => "/proc/net/ipv6_route",
    };
    let routes = fs::read_to_string(routes)?;
    for prefix in CONTAINER_BRIDGES
        .iter()
        .filter(|prefix| !has_default_route(&routes, prefix))
    {
        // `docker.firewall` decides about ports that an engine publishes.
        let unpublished = ["-m", "conntrack", "!", "--ctstate", "DNAT"];
        let others = format!("{prefix}+");
        drop_packets(
            tables,
            &[&["-i", name, "-o", &others][..], &unpublished].concat(),
        )
        .await?;
    }
    for direction in ["-i", "-o"] {
        accept_packets(tables, &[direction, name]).await?;
    }
    tables
        .ensure(Position::Last, "POSTROUTING", &masquerade(name, &subnet))
        .await?;
    let switch = forwarding_switch(tables);
    if fs::read_to_string(switch)?.trim() == "0" {
        // Forwarding was off, so drop by default to avoid routing unrelated traffic.
        tables.run(&["-P", "FORWARD", "DROP"]).await?;
        if tables == Tables::Ipv6 {
            keep_advertised_routes()?;
        }
        fs::write(switch, "1")?;
        tracing::info!(switch, "forwarding turned on for containers");
    }
    Ok(())
}

/// A machine that begins to forward drops the routes that routers have advertised, unless `accept_ra` is 2.
fn keep_advertised_routes() -> std::io::Result<()> {
    for interface in fs::read_dir("/proc/sys/net/ipv6/conf")? {
        let setting = interface?.path().join("accept_ra");
        if fs::read_to_string(&setting).is_ok_and(|value| value.trim() == "1") {
            fs::write(setting, "2")?;
        }
    }
    Ok(())
}

async fn drop_packets(tables: Tables, condition: &[&str]) -> Result<(), Error> {
    tables
        .ensure(Position::First, "FORWARD", &drop_rule(condition))
        .await
}

async fn accept_packets(tables: Tables, condition: &[&str]) -> Result<(), Error> {
    let rule = [condition, &["-j", "ACCEPT"]].concat();
    if tables.has("FORWARD", &rule).await {
        return Ok(());
    }
    insert_before_defaults(&rule.join(" "), |line| run_line(tables, line)).await
}

async fn run_line(tables: Tables, line: String) -> Result<String, Error> {
    let arguments: Vec<_> = line.split(' ').collect();
    tables.run(&arguments).await
}

/// iptables inserts by number, and other programs may change the chain after it was listed. So this checks where the rule is.
async fn insert_before_defaults<F: Future<Output = Result<String, Error>>>(
    rule: &str,
    mut run: impl FnMut(String) -> F,
) -> Result<(), Error> {
    const ATTEMPTS_MAX: usize = 8;
    const LIST: &str = "-S FORWARD";
    for _ in 0..ATTEMPTS_MAX {
        let before = run(LIST.to_owned()).await?;
        let number = rules_before_defaults(&before).len() + 1;
        let inserted = run(format!("-I FORWARD {number} {rule}")).await;
        let after = run(LIST.to_owned()).await?;
        match inserted {
            Ok(_) if is_placed(rule, &after) => return Ok(()),
            Ok(_) => drop(run(format!("-D FORWARD {rule}")).await?),
            Err(error) if after == before => return Err(error),
            Err(_) => {}
        }
    }
    Err(Error::Contended)
}

/// Whether only other accepting rules are between a rule and the defaults.
fn is_placed(rule: &str, listed: &str) -> bool {
    let from_last = rules_before_defaults(listed).into_iter().rev();
    let mut accepting = from_last.take_while(|other| other.ends_with("-j ACCEPT"));
    accepting.any(|other| other == rule)
}

fn drop_rule<'a>(condition: &[&'a str]) -> Vec<&'a str> {
    [&["-t", "mangle"], condition, &["-j", "DROP"]].concat()
}

/// Connections that others open to containers.
fn incoming(name: &str) -> Vec<&str> {
    let is_new = ["-m", "conntrack", "!", "--ctstate", "ESTABLISHED,RELATED"];
    [&["-o", name][..], &is_new].concat()
}

fn masquerade<'a>(name: &'a str, subnet: &'a str) -> Vec<&'a str> {
    let leaves = ["-s", subnet, "!", "-o", name];
    [&["-t", "nat"][..], &leaves, &["-j", "MASQUERADE"]].concat()
}

/// The rules before the first that logs or refuses all remaining packets, as the last ones of ufw and others do.
fn rules_before_defaults(listed: &str) -> Vec<&str> {
    const DEFAULTS: [&str; 4] = [
        "-j ufw-after-logging-forward",
        "-j ufw6-after-logging-forward",
        "-j REJECT",
        "-j DROP",
    ];
    let is_default = |rule: &str| DEFAULTS.iter().any(|start| rule.starts_with(start));
    let rules = listed.lines();
    let rules = rules.filter_map(|line| line.strip_prefix("-A FORWARD "));
    rules.take_while(|rule| !is_default(rule)).collect()
}

/// Whether the machine's uplink has such a name, as `br-lan` has.
fn has_default_route(routes: &str, prefix: &str) -> bool {
    routes.lines().any(|line| {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            // The formats of IPv4 and of IPv6.
            [interface, "00000000", ..] | [_, "00", .., interface] => interface.starts_with(prefix),
            _ => false,
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepting_rule_follows_the_operators_and_precedes_the_defaults() {
        for (rules, expected) in [
            ("", 1),
            ("-d 192.0.2.0/24 -j DROP", 2),
            (
                "-j DOCKER-USER;-j REJECT --reject-with icmp-host-prohibited",
                2,
            ),
            (
                "-j ufw-before-forward;-j ufw-after-forward;-j ufw-after-logging-forward;-j ufw-reject-forward",
                3,
            ),
        ] {
            let mut listed = String::from("-P FORWARD DROP\n");
            for rule in rules.split_terminator(';') {
                listed.extend(["-A FORWARD ", rule, "\n"]);
            }
            let number = rules_before_defaults(&listed).len() + 1;
            assert_eq!(number, expected, "{rules}");
        }
    }

    const OURS: &str = "-i hth1 -j ACCEPT";

    /// Inserts into a chain that another program changes just before the first insertion, and returns the chain.
    async fn insert_during_change(listed: &str, changed: &str) -> String {
        let mut chain: Vec<_> = listed.split(';').collect();
        let mut change = Some(changed);
        let run = |line: String| {
            let words: Vec<_> = line.split(' ').collect();
            if words[0] == "-I" {
                if let Some(changed) = change.take() {
                    chain = changed.split(';').collect();
                }
                let index = words[2].parse::<usize>().unwrap() - 1;
                if index > chain.len() {
                    let stderr = "Index of insertion too big.".to_owned();
                    return std::future::ready(Err(Error::Refused {
                        command: line,
                        stderr,
                    }));
                }
                chain.insert(index, OURS);
            } else if words[0] == "-D" {
                chain.retain(|rule| *rule != OURS);
            }
            std::future::ready(Ok(format!("-A FORWARD {}", chain.join("\n-A FORWARD "))))
        };
        insert_before_defaults(OURS, run).await.unwrap();
        chain.join(";").replace(OURS, "ours")
    }

    #[tokio::test]
    async fn accepting_rule_finds_its_place_in_a_chain_that_changes() {
        for (listed, changed, expected) in [
            ("-j A;-j B", "-j A", "-j A;ours"),
            ("-j A;-j DROP", "-j DROP", "ours;-j DROP"),
            ("-j A", "-j B;-j A", "-j B;-j A;ours"),
        ] {
            assert_eq!(insert_during_change(listed, changed).await, expected);
        }
    }
}
