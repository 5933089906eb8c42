//! `hearth cluster drain` and `undrain`: takes a node out of service for maintenance, and puts it back.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use protocol::api::{Cluster, DrainRequested, VolumeView};
use serde_json::json;
use tokio::time::{Instant, sleep_until};

use crate::api::{Api, paths};
use crate::confirmation;
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::{Options, duration};
use crate::volume;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long a node may be reported as dead. Gossip does that after a pause of about a second.
const DEAD_MAX: Duration = Duration::from_secs(10);

pub(super) const AFTER_HELP: &str = "The node and its etcd member keep running. Other nodes take over its instances, schedules and SQS mappings, \
 and replicate its code. The node fails its readiness check and forwards any calls that still arrive. It stays \
 drained, even across restarts, until you run `hearth cluster undrain`. Functions with a volume on the node are \
 unavailable until then, unless you pass --move-volumes.\n\nIf the drain takes longer than --wait, the command exits with code 1 and the drain \
 continues.";

#[derive(Debug, Clone, Args)]
pub(super) struct DrainArgs {
    /// Name of the node, as shown by `hearth cluster`
    node: String,

    /// How long to wait for the drain to finish
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = duration)]
    wait: Duration,

    /// Drain the node even if it is the last one, or etcd needs it for its quorum
    #[arg(long)]
    force: bool,

    /// First move the node's volumes to other nodes, and do not drain it if that fails
    #[arg(long)]
    move_volumes: bool,

    /// Stop functions with a volume on the node without asking
    #[arg(long)]
    yes: bool,
}

#[derive(Debug, Clone, Args)]
pub(super) struct UndrainArgs {
    /// Name of the node
    node: String,
}

/// Drains a node, and says whether its machine may be switched off.
///
/// # Errors
/// Like [`drain_and_wait`].
pub(super) async fn run(
    options: &Options,
    args: &DrainArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let node = &args.node;
    if args.move_volumes {
        volume::move_off(&api, node, console).await?;
    } else if !args.yes && confirmation::can_prompt(console) && !is_drained(&api, node).await? {
        confirm_stop(node, &volume::used_on(&api, node).await?, console)?;
    }
    let drained = drain_and_wait(&api, node, args.force, args.wait, console).await?;
    if options.json {
        return Ok(console.json(&json!(drained).to_string())?);
    }
    Ok(console.text(&match drained.warning {
        None => format!("node {node} is drained; its machine may be switched off"),
        Some(warning) => format!("node {node} is drained, but {warning}"),
    })?)
}

/// Asks whether the functions of these volumes may stop.
fn confirm_stop(
    node: &str,
    volumes: &[VolumeView],
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let mut functions = BTreeSet::new();
    for volume in volumes {
        let users = volume.function_id.iter().chain(&volume.shared_with);
        functions.extend(users.map(|function| format!("{}/{function}", volume.space)));
    }
    if functions.is_empty() {
        return Ok(());
    }
    let functions = Vec::from_iter(functions).join(", ");
    writeln!(
        console.err,
        "These functions have a volume on node {node}, and will be down until you undrain it: {functions}"
    )?;
    if confirmation::ask("Stop them?", console)? {
        return Ok(());
    }
    Err(
        Failure::new(Exit::Failed, format!("node {node} was not drained")).hint(format!(
            "to keep the functions running, use `hearth cluster drain {node} --move-volumes`"
        )),
    )
}

/// Deletes the drain mark of a node.
pub(super) async fn undrain(
    options: &Options,
    args: &UndrainArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let node = args.node.as_str();
    let was_drained = delete_mark(&api, node).await?;
    if !was_drained {
        writeln!(console.err, "nothing changed: node {node} was not drained")?;
    }
    if options.json {
        return Ok(console.json(&json!({ "node": node }).to_string())?);
    }
    if was_drained {
        console.text(&format!("node {node} may take work again"))?;
    }
    Ok(())
}

/// Returns a node to service, and reports whether it had been drained.
pub(super) async fn delete_mark(api: &Api, node: &str) -> Result<bool, Failure> {
    let response = api.request(paths::drain(node).delete()).await?;
    Ok(!response.is_unchanged())
}

/// Whether a live node reports a drain, finished or not.
pub(super) async fn is_drained(api: &Api, name: &str) -> Result<bool, Failure> {
    let cluster = api.fetch(paths::cluster().get()).await?;
    let mut nodes = cluster.nodes.iter();
    Ok(nodes.any(|node| node.name == name && node.drain.is_some()))
}

/// Marks a node as drained, and waits until its work and code have moved to other nodes. Prints progress to stderr.
///
/// # Errors
/// When the drain is rejected, the node stays dead, or it is not empty within `wait`. In the last two cases it stays
/// marked.
pub(crate) async fn drain_and_wait(
    api: &Api,
    node: &str,
    force: bool,
    wait: Duration,
    console: &mut Console<'_>,
) -> Result<DrainRequested, Failure> {
    let call = paths::drain(node).put().force(force);
    let requested = api.fetch(call).await?;
    for volume in &requested.volumes {
        writeln!(
            console.err,
            "warning: volume {volume} is down until you undrain the node or run `hearth volume move`"
        )?;
    }
    let until = Instant::now() + wait;
    let mut shown = String::new();
    let mut alive_at = Instant::now();
    loop {
        let cluster = api.fetch(paths::cluster().get()).await?;
        let work = match waiting_for(&cluster, &requested) {
            Ok(None) => return Ok(requested),
            Ok(Some(work)) => {
                alive_at = Instant::now();
                work
            }
            Err(dead) if Instant::now() >= until.min(alive_at + DEAD_MAX) => return Err(dead),
            Err(_) => {
                sleep_until(until.min(Instant::now() + POLL_INTERVAL)).await;
                continue;
            }
        };
        if Instant::now() >= until {
            let wait = protocol::time::format_duration(wait);
            let message = format!("node {node} is not empty after {wait}: it waits for {work}");
            return Err(Failure::new(Exit::Failed, message).hint(format!(
                "the drain continues; rerun this command to keep waiting, or cancel it with `hearth cluster undrain {node}`"
            )));
        }
        if work != shown {
            writeln!(console.err, "node {node} waits for {work}")?;
            shown = work;
        }
        sleep_until(until.min(Instant::now() + POLL_INTERVAL)).await;
    }
}

/// Describes what is blocking the drain. Returns `None` once the node is empty.
fn waiting_for(cluster: &Cluster, requested: &DrainRequested) -> Result<Option<String>, Failure> {
    let name = &requested.node;
    let mut nodes = cluster.nodes.iter();
    let Some(node) = nodes.find(|node| node.name == *name && node.state != "dead") else {
        let message = format!(
            "node {name} is dead, so it cannot copy its code to other nodes; it will be drained when it returns"
        );
        return Err(Failure::new(Exit::Failed, message));
    };
    Ok(match &node.drain {
        Some(drain) if drain.revision >= requested.revision => drain.waiting_for.clone(),
        _ => Some("other nodes to take over".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::testing::{Server, check_ok};

    const MARKED: &str = r#"{"node":"n2","revision":9}"#;

    fn cluster(state: &str, drain: &Value) -> String {
        let node = json!({"name": "n2", "id": "a", "generation": 1, "peerAddress": "127.0.0.1:7400", "state": state, "version": "0.1.0",
            "inFlight": 0, "instances": 0, "memoryUsedMb": 0, "memoryMaxMb": 1, "hints": [], "drain": drain});
        json!({"cluster": "c", "node": "n1", "revision": 1, "storeStalenessSeconds": 0.0, "nodes": [node]}).to_string()
    }

    #[test]
    fn drain_waits_until_the_node_is_empty_for_this_mark() {
        let earlier = cluster("drained", &json!({"revision": 8}));
        let empty = cluster("drained", &json!({"revision": 9}));
        let server = Server::new(&[
            ("200 OK", &[], MARKED),
            ("200 OK", &[], &earlier),
            ("200 OK", &[], &empty),
        ]);
        let outcome = server.run("cluster drain n2");
        check_ok(
            &outcome,
            "node n2 is drained; its machine may be switched off\n",
        );
        let requests = server.requests();
        assert_eq!(requests[0].line, "PUT /v1/cluster/nodes/n2/drain");
        assert_eq!(requests.len(), 3);
    }

    #[test]
    fn drain_outlasts_a_pause_of_the_node() {
        let dead = cluster("dead", &Value::Null);
        let empty = cluster("drained", &json!({"revision": 9}));
        let server = Server::new(&[
            ("200 OK", &[], MARKED),
            ("200 OK", &[], &dead),
            ("200 OK", &[], &empty),
        ]);
        check_ok(
            &server.run("cluster drain n2"),
            "node n2 is drained; its machine may be switched off\n",
        );
    }

    #[test]
    fn node_is_drained_only_after_all_of_its_used_volumes_have_moved() {
        let volume = |name: &str, function: Option<&str>, node: &str| json!({"space": "shop", "name": name, "functionId": function, "node": node, "state": "mounted", "sizeMb": 16, "backupsServed": 0, "problems": []});
        let mut volumes = [
            volume("data", Some("db"), "n2"),
            volume("log", Some("db"), "n2"),
            volume("old", None, "n2"),
            volume("files", Some("web"), "n3"),
        ];
        volumes[0]["groupedWith"] = json!(["log"]);
        volumes[1]["groupedWith"] = json!(["data"]);
        let volumes = json!({"volumes": volumes}).to_string();
        let empty = cluster("drained", &json!({"revision": 9}));
        for (error, code, last) in [
            (None, 0, "GET /v1/cluster"),
            (
                Some("no space"),
                1,
                "POST /v1/spaces/shop/volumes/data/move",
            ),
        ] {
            let moved = json!({"id": "a.1", "step": "", "doneBytes": 0, "totalBytes": 0, "hasEnded": true, "error": error, "notes": []}).to_string();
            let server = Server::new(&[
                ("200 OK", &[], &volumes),
                ("202 Accepted", &[], &moved),
                ("200 OK", &[], MARKED),
                ("200 OK", &[], &empty),
            ]);
            let outcome = server.run("cluster drain n2 --move-volumes");
            assert_eq!(outcome.code, code, "{outcome:?}");
            assert_eq!(
                outcome.err.contains(
                    "n2 was not drained, because volume shop/data was not moved: no space"
                ),
                error.is_some()
            );
            assert_eq!(server.requests().last().unwrap().line, last);
        }
    }

    #[test]
    fn drain_fails_while_the_node_is_not_empty_or_dead() {
        let copying = json!({"revision": 9, "waitingFor": "copies of its code"});
        for (body, expected) in [
            (
                cluster("draining", &copying),
                "not empty after 1ms: it waits for copies of its code",
            ),
            (cluster("dead", &Value::Null), "node n2 is dead"),
        ] {
            let server = Server::new(&[("200 OK", &[], MARKED), ("200 OK", &[], &body)]);
            let outcome = server.run("cluster drain n2 --wait 1ms");
            assert_eq!((outcome.code, outcome.out.as_str()), (1, ""));
            assert!(outcome.err.contains(expected), "{outcome:?}");
        }
    }

    #[test]
    fn refused_removal_undoes_only_its_own_drain() {
        let machine = |name: &str| json!({"name": name, "host": name, "role": "voter", "isUp": true, "isHealthy": true});
        let machines = json!({"node": "n1", "isEtcdShared": false, "isRotating": false, "machines": [machine("n1"), machine("n2")]});
        let machines = machines.to_string();
        let empty = cluster("drained", &json!({"revision": 9}));
        let refusal = r#"{"errors":[{"message":"no other node has the code"}]}"#;
        for (before, last_request) in [
            (
                cluster("alive", &Value::Null),
                "DELETE /v1/cluster/nodes/n2/drain",
            ),
            (
                cluster("drained", &json!({"revision": 8})),
                "DELETE /v1/cluster/machines/n2",
            ),
        ] {
            let server = Server::new(&[
                ("200 OK", &[], &machines),
                ("200 OK", &[], r#"{"volumes":[]}"#),
                ("200 OK", &[], &before),
                ("200 OK", &[], MARKED),
                ("200 OK", &[], &empty),
                ("409 Conflict", &[], refusal),
                ("200 OK", &[], "{}"),
            ]);
            let outcome = server.run("cluster remove n2");
            assert_eq!(outcome.code, 1);
            assert!(outcome.err.contains("has the code"), "{outcome:?}");
            assert_eq!(server.requests().last().unwrap().line, last_request);
        }
    }

    #[test]
    fn list_of_machines_shows_a_drain_unless_etcd_fails() {
        for (state, is_healthy, expected) in [
            ("alive", true, "healthy"),
            ("draining", true, "draining"),
            ("drained", true, "drained"),
            ("drained", false, "no etcd"),
        ] {
            let machine = |name: &str, is_healthy: bool| json!({"name": name, "host": "h", "role": "voter", "isUp": true, "isHealthy": is_healthy});
            let machines = [machine("n1", true), machine("n2", is_healthy)];
            let machines = json!({"node": "n1", "isEtcdShared": false, "isRotating": false, "machines": machines});
            let machines = machines.to_string();
            let nodes = cluster(state, &Value::Null);
            let server = Server::new(&[("200 OK", &[], &machines), ("200 OK", &[], &nodes)]);
            let outcome = server.run("cluster machines");
            let rows = format!("n1    h     voter  healthy\nn2    h     voter  {expected}\n");
            assert!(outcome.out.contains(&rows), "{outcome:?}");
        }
    }

    #[test]
    fn forced_drain_repeats_the_refusal() {
        let marked = r#"{"node":"n2","revision":9,"warning":"etcd needs it"}"#;
        let empty = cluster("drained", &json!({"revision": 9}));
        let server = Server::new(&[("200 OK", &[], marked), ("200 OK", &[], &empty)]);
        let outcome = server.run("cluster drain n2 --force");
        check_ok(&outcome, "node n2 is drained, but etcd needs it\n");
        assert!(server.requests()[0].line.ends_with("/drain?force=true"));
    }
}
