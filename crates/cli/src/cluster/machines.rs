//! `hearth cluster machines`, `remove` and credential rotation, for clusters created by `hearth cluster init`.

use std::time::Duration;

use clap::Args;
use protocol::api::{AdminToken, Cluster, EtcdRole, Machines, VolumeState};
use reqwest::StatusCode;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::drain::{delete_mark, drain_and_wait, is_drained};
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::{Options, duration};
use crate::records::fetch_or_print;
use crate::table::table;
use crate::volume;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Allows time to rotate credentials (about ten seconds), and for a new etcd voter to catch up.
const SETTLE_TIMEOUT: Duration = Duration::from_mins(5);

const NEW_AUTHORITY: &str = "All join tokens were revoked. Give clients the new ca.pem from any node; contexts update automatically. The \
 old CA certificate still works, but anyone with the old key can impersonate a node to clients that trust it. \
 Existing backups contain the old CA, so take a new one with `hearth cluster backup now`.";

#[derive(Debug, Clone, Args)]
pub(super) struct RemoveArgs {
    /// Name of the node, as shown by `hearth cluster machines` or `hearth doctor`
    node: String,

    /// How long to wait for a running node to drain
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = duration)]
    wait: Duration,

    /// Skip the drain, and accept losing any code that is stored only on this node
    #[arg(long)]
    force: bool,
}

/// Prints the machines.
pub(super) async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let response = api.request(paths::machines().get()).await?;
    if options.json {
        return Ok(console.json(&response.text())?);
    }
    let machines: Machines = response.json()?;
    let cluster = api.fetch(paths::cluster().get()).await?;
    let rows = machines.machines.iter().map(|machine| {
        let state = match (machine.is_up, machine.is_healthy) {
            (false, _) => "down",
            (true, false) => "no etcd",
            (true, true) => drain_state(&cluster, &machine.name).unwrap_or("healthy"),
        };
        [
            machine.name.as_str(),
            &machine.host,
            machine.role.as_str(),
            state,
        ]
        .map(str::to_owned)
    });
    console.text(&table(["NODE", "HOST", "ETCD", "STATE"], rows))?;
    let rotation = machines
        .is_rotating
        .then_some("The cluster is rotating its secret and CA.");
    for line in machines.resilience().into_iter().chain(rotation) {
        console.text(line)?;
    }
    Ok(())
}

/// Drains a running machine, removes it, and waits until it is locked out and replaced in etcd.
///
/// # Errors
/// When the cluster rejects the removal, or does not finish in time.
pub(super) async fn remove(
    options: &Options,
    args: &RemoveArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let node = args.node.as_str();
    let listed = api.call(paths::machines().get()).await?;
    if listed.status == StatusCode::NOT_FOUND {
        return remove_member(&api, options, args, console).await;
    }
    let mut before: Machines = listed.accept()?.json()?;
    if before.is_rotating {
        before = wait_until(&api, |machines| !machines.is_rotating).await?;
    }
    let others = before
        .machines
        .iter()
        .filter(|machine| machine.name != node && machine.role == EtcdRole::Voter);
    let keeps_quorum = before.is_etcd_shared
        || others.clone().filter(|voter| voter.is_healthy).count() * 2 > others.count();
    let is_running = before
        .machines
        .iter()
        .any(|machine| machine.name == node && machine.is_healthy);
    // Skip the drain if the cluster is going to reject the removal.
    let drains = is_running
        && keeps_quorum
        && node != before.node
        && !args.force
        && !has_volumes(&api, node).await?;
    let is_own_drain = drains && !is_drained(&api, node).await?;
    if drains {
        drain_and_wait(&api, node, true, args.wait, console).await?;
    }
    let call = paths::machine(node).delete().force(args.force);
    let outcome = api.call(call).await?.accept().map(drop);
    match outcome {
        Err(refusal) if is_own_drain => return Err(undo_drain(&api, node, refusal).await),
        outcome => outcome?,
    }
    writeln!(
        console.err,
        "node {node} is removed; rotating the cluster's secret and CA"
    )?;
    let after = wait_until(&api, is_settled).await?;
    if options.json {
        return Ok(console.json(&json!(after).to_string())?);
    }
    let access = if after.is_etcd_shared {
        "It still has the credentials of the shared etcd: replace them there"
    } else {
        "etcd no longer accepts it"
    };
    console.text(&format!("Node {node} is removed, and the cluster has a new secret and a new authority. {access}.\n\n{NEW_AUTHORITY}"))?;
    console.text(
        "\nIf the machine was stolen, run `hearth cluster rotate-keys`: it could read all stored secrets, sign \
         user tokens and derive access keys.",
    )?;
    Ok(after
        .resilience()
        .map_or(Ok(()), |line| console.text(&format!("\n{line}")))?)
}

/// Removes a node that is not running from a cluster that was set up by hand.
async fn remove_member(
    api: &Api,
    options: &Options,
    args: &RemoveArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let node = args.node.as_str();
    api.request(paths::machine(node).delete().force(args.force))
        .await?;
    if options.json {
        return Ok(console.json(&json!({ "node": node }).to_string())?);
    }
    Ok(console.text(&format!(
        "node {node} is removed; it keeps its credentials, and joins again if it is started"
    ))?)
}

/// Rotates the cluster secret and CA, and waits for the rotation to finish.
///
/// # Errors
/// When the cluster was set up by hand, or does not finish in time.
pub(super) async fn rotate(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let response = api.call(paths::rotate_secret().post()).await?;
    response
        .accept()
        .map_err(|failure| failure.hint("a manually configured cluster requires --secret-file"))?;
    wait_until(&api, |machines| !machines.is_rotating).await?;
    Ok(console.text(&format!(
        "replaced the cluster's secret and its authority on all running nodes\n\n{NEW_AUTHORITY}"
    ))?)
}

/// Replaces the admin token, and prints the new one.
pub(super) async fn rotate_admin_token(
    options: &Options,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    console.out.make_private();
    let call = paths::admin_token().post();
    let Some(AdminToken { token }) = fetch_or_print(options, call, console).await? else {
        return Ok(());
    };
    writeln!(
        console.err,
        "the old admin token no longer works; save this one, since it cannot be shown again"
    )?;
    Ok(console.text(&token)?)
}

async fn has_volumes(api: &Api, node: &str) -> Result<bool, Failure> {
    let volumes = volume::list_all(api).await?;
    Ok(volumes
        .iter()
        .any(|volume| volume.node == node && volume.state != VolumeState::Away))
}

/// `draining` or `drained`, if the node is in one of these states.
fn drain_state<'a>(cluster: &'a Cluster, name: &str) -> Option<&'a str> {
    let nodes = cluster.nodes.iter().filter(|node| node.name == name);
    nodes
        .map(|node| node.state.as_str())
        .find(|state| matches!(*state, "draining" | "drained"))
}

/// Undrains a node whose removal was rejected, and adds the outcome to the error as a hint.
async fn undo_drain(api: &Api, node: &str, refusal: Failure) -> Failure {
    let hint = match delete_mark(api, node).await {
        Ok(_) => format!("node {node} was drained for the removal, and is now back in service"),
        Err(Failure { message, .. }) => {
            format!("node {node} is still drained ({message}): run `hearth cluster undrain {node}`")
        }
    };
    refusal.hint(hint)
}

/// Whether the credentials are replaced, and no running machine is about to become a voter.
fn is_settled(machines: &Machines) -> bool {
    let running = || machines.machines.iter().filter(|machine| machine.is_up);
    let voters = machines
        .machines
        .iter()
        .filter(|machine| machine.role == EtcdRole::Voter)
        .count();
    let has_voters = machines.is_etcd_shared
        || voters >= 3
        || running().all(|machine| machine.role == EtcdRole::Voter);
    !machines.is_rotating && has_voters && running().all(|machine| machine.is_healthy)
}

async fn wait_until(api: &Api, is_done: impl Fn(&Machines) -> bool) -> Result<Machines, Failure> {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    while Instant::now() < deadline {
        let response = api.fetch(paths::machines().get()).await;
        if let Some(machines) = response.ok().filter(&is_done) {
            return Ok(machines);
        }
        sleep(POLL_INTERVAL).await;
    }
    let message = format!(
        "the cluster did not finish the change within {}",
        protocol::time::format_duration(SETTLE_TIMEOUT)
    );
    Err(Failure::new(Exit::Failed, message).hint(
        "the cluster keeps trying; run `hearth cluster machines` or `hearth doctor` to see what is blocking it",
    ))
}
