//! `hearth cluster`: shows the nodes, as one of them sees them. Its subcommands set up and maintain the cluster.

use clap::{Args, Subcommand};
use protocol::api::{Cluster, ClusterHint, ClusterNode, ClusterVersionStatus};

use crate::api::paths;
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::records::fetch_or_print;
use crate::table::{short_id, table};

mod backup;
pub(crate) mod drain;
mod machines;
mod rotate_keys;
mod rotate_secret;
pub(crate) mod setup;
mod token;

use drain::{DrainArgs, UndrainArgs};
use machines::RemoveArgs;
use rotate_keys::RotateKeysArgs;
use rotate_secret::RotateSecretArgs;
use setup::SetupCommand;
use token::TokenArgs;

/// Report the config store as stale only beyond this age. Shorter gaps are normal between requests.
const STALENESS_SHOWN_SECONDS: f64 = 5.0;

#[derive(Debug, Clone, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct ClusterArgs {
    /// Also show which functions are warm on which node, and their free slots
    #[arg(long, short)]
    verbose: bool,

    #[command(subcommand)]
    command: Option<ClusterCommand>,
}

#[derive(Debug, Clone, Subcommand)]
enum ClusterCommand {
    #[command(flatten)]
    Setup(SetupCommand),
    /// Create a join token for new machines
    Token(TokenArgs),
    /// List the machines, and their roles in etcd
    Machines,
    /// Remove a running or lost machine and revoke its access, or a stopped node of a manual cluster
    Remove(RemoveArgs),
    /// Rotate the admin token created by `hearth cluster init`, and print the new one
    RotateAdminToken,
    /// Rotate the cluster secret without a restart
    #[command(after_help = rotate_secret::AFTER_HELP)]
    RotateSecret(RotateSecretArgs),
    /// Rotate the encryption and signing keys, for example after removing a stolen machine
    RotateKeys(RotateKeysArgs),
    /// Move all work off a node, so that you can shut down its machine
    #[command(after_help = drain::AFTER_HELP)]
    Drain(DrainArgs),
    /// Return a drained node to service
    Undrain(UndrainArgs),
    /// Show, schedule or take backups to a directory or S3
    Backup(backup::BackupArgs),
}

impl ClusterArgs {
    /// Whether the command changes this machine, and sends no request to a node.
    pub(crate) fn is_setup(&self) -> bool {
        matches!(self.command, Some(ClusterCommand::Setup(_)))
    }
}

/// Prints the cluster's nodes, or runs the subcommand.
///
/// # Errors
/// When the request fails, or the response cannot be printed; and the subcommand's.
pub(crate) async fn run(
    options: &Options,
    args: &ClusterArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if let Some(command) = &args.command {
        return match command {
            ClusterCommand::Setup(command) => setup::run(options, command, console).await,
            ClusterCommand::Token(args) => token::run(options, args, console).await,
            ClusterCommand::Machines => machines::list(options, console).await,
            ClusterCommand::Remove(args) => machines::remove(options, args, console).await,
            ClusterCommand::RotateAdminToken => {
                machines::rotate_admin_token(options, console).await
            }
            ClusterCommand::RotateSecret(args) => rotate_secret::run(options, args, console).await,
            ClusterCommand::RotateKeys(args) => rotate_keys::run(options, args, console).await,
            ClusterCommand::Backup(args) => Box::pin(backup::run(options, args, console)).await,
            ClusterCommand::Drain(args) => drain::run(options, args, console).await,
            ClusterCommand::Undrain(args) => drain::undrain(options, args, console).await,
        };
    }
    let call = paths::cluster().get();
    let Some(cluster) = fetch_or_print(options, call, console).await? else {
        return Ok(());
    };
    console.text(&summary(&cluster))?;
    console.text(&nodes(&cluster))?;
    for line in cluster.version.iter().flat_map(version_lines) {
        console.text(&line)?;
    }
    for node in &cluster.nodes {
        if let Some(problem) = &node.problem {
            console.text(&format!("node {} gets less work: {problem}", node.name))?;
        }
        if let Some(problem) = &node.delivery_problem {
            console.text(&format!("node {} cannot deliver: {problem}", node.name))?;
        }
        if let Some(work) = node
            .drain
            .as_ref()
            .and_then(|drain| drain.waiting_for.as_ref())
        {
            console.text(&format!("node {} waits for {work}", node.name))?;
        }
    }
    if args.verbose {
        console.text(&format!("\n{}", hints(&cluster)))?;
    }
    Ok(())
}

fn summary(cluster: &Cluster) -> String {
    let alive = cluster
        .nodes
        .iter()
        .filter(|node| node.state == "alive")
        .count();
    let Cluster {
        cluster: name,
        node,
        revision,
        store_staleness_seconds: staleness,
        nodes,
        ..
    } = cluster;
    let store = if *staleness > STALENESS_SHOWN_SECONDS {
        format!("no contact with the config store for {staleness:.0} s")
    } else {
        "config store reachable".to_owned()
    };
    let count = nodes.len();
    format!(
        "cluster {name}, as seen by {node}: {alive} of {count} nodes alive, {store}, revision {revision}\n"
    )
}

/// Names the nodes that are behind. A cluster without any gets no line.
fn version_lines(version: &ClusterVersionStatus) -> Vec<String> {
    let current = &version.current;
    let mut lines = Vec::new();
    if !version.held_back_by.is_empty() {
        let names = version.held_back_by.join(", ");
        lines.push(format!(
            "the cluster version stays at {current} until you upgrade or remove {names}"
        ));
    }
    for name in &version.shut_out {
        lines.push(format!(
            "node {name} is shut out, because it is older than the cluster version {current}"
        ));
    }
    lines
}

fn nodes(cluster: &Cluster) -> String {
    let row = |node: &ClusterNode| {
        let processors = node
            .processors
            .map(|cpus| format!("{} of {}", cpus.asked, cpus.total));
        let pressure = node
            .processors
            .map(|cpus| format!("{}%", cpus.pressure_percent));
        let labels = node
            .labels
            .iter()
            .map(|(name, value)| format!("{name}={value}"));
        [
            node.name.clone(),
            node.state.clone(),
            node.peer_address.clone(),
            node.in_flight.to_string(),
            node.instances.to_string(),
            format!("{} of {} MiB", node.memory_used_mb, node.memory_max_mb),
            node.version.clone(),
            processors.unwrap_or_default(),
            pressure.unwrap_or_default(),
            node.zone.clone().unwrap_or_default(),
            labels.collect::<Vec<_>>().join(","),
            node.commit.clone().unwrap_or_default(),
        ]
    };
    let heading = [
        "NODE",
        "STATE",
        "ADDRESS",
        "IN FLIGHT",
        "INSTANCES",
        "RESERVED MEMORY",
        "VERSION",
        "PROCESSORS",
        "PRESSURE",
        "ZONE",
        "LABELS",
        "COMMIT",
    ];
    table(heading, cluster.nodes.iter().map(row))
}

fn hints(cluster: &Cluster) -> String {
    let row = |node: &ClusterNode, hint: &ClusterHint| {
        [
            node.name.clone(),
            hint.function.clone().unwrap_or_default(),
            hint.instances.to_string(),
            hint.free_slots.to_string(),
            hint.instance_key.clone(),
            hint.instance_ids
                .iter()
                .map(|id| short_id(id))
                .collect::<Vec<_>>()
                .join(","),
            hint.frozen.to_string(),
        ]
    };
    let rows: Vec<_> = cluster
        .nodes
        .iter()
        .flat_map(|node| node.hints.iter().map(move |hint| row(node, hint)))
        .collect();
    if rows.is_empty() {
        return "no function is warm on any node".to_owned();
    }
    table(
        [
            "NODE",
            "FUNCTION",
            "INSTANCES",
            "FREE SLOTS",
            "INSTANCE KEY",
            "IDS",
            "FROZEN",
        ],
        rows,
    )
}

#[cfg(test)]
mod tests;
