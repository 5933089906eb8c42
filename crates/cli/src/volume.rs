//! `hearth volume …`: lists, backs up, restores, moves and deletes volumes.

use clap::{Args, Subcommand};
use protocol::VolumeName;
use protocol::api::{VolumeList, VolumeRestore, VolumeState, VolumeView};
use protocol::time::format_age;
use serde_json::json;

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::records;

mod evacuate;
mod list;
mod operation;
pub(crate) mod recovery_key;

pub(crate) use evacuate::{move_off, used_on};
pub(crate) use list::list_all;
pub(crate) use operation::wait_for_backups;

#[derive(Debug, Clone, Subcommand)]
pub enum VolumeCommand {
    /// List the volumes in the space, with their disk usage and latest backup
    List {
        /// List volumes in all spaces (admins only)
        #[arg(long)]
        all: bool,
    },
    /// Back up a volume and its functions' other volumes to the destination set by `hearth cluster backup schedule`
    Backup {
        /// Name of the volume
        name: VolumeName,
    },
    /// List a volume's backups, even if it was deleted
    Backups {
        /// Name of the volume
        name: VolumeName,
        /// Read a copy of the backups instead of the scheduled destination: a directory on the nodes, or s3://BUCKET/PREFIX
        #[arg(long, value_name = "LOCATION")]
        from: Option<String>,
    },
    /// Restore a volume and its functions' other volumes; the replaced data is kept under another name
    Restore(RestoreArgs),
    /// Move a volume and its functions' other volumes to another node; the functions stop briefly at the end of the copy
    Move {
        /// Name of the volume
        name: VolumeName,
        /// Name of the destination node
        node: String,
    },
    /// Delete an unused volume and its data; backups are kept
    Delete {
        /// Name of the volume
        name: VolumeName,
        /// Confirm that you want to delete the data
        #[arg(long)]
        yes: bool,
        /// Delete the volume even if its node is down
        #[arg(long)]
        force: bool,
    },
    /// Print the recovery key, which is the password of volume backups; the same as `hearth cluster backup key`
    Password(recovery_key::KeyArgs),
}

#[derive(Debug, Clone, Args)]
pub struct RestoreArgs {
    /// Name of the volume
    #[arg(required_unless_present = "all")]
    name: Option<VolumeName>,
    /// Restore every volume of the node given by --node-is-off, in all spaces unless you pass --space
    #[arg(long, requires = "node_is_off", conflicts_with_all = ["name", "backup", "new_name"])]
    pub(crate) all: bool,
    /// Backup number, as shown by `hearth volume backups` [default: the newest]
    #[arg(long, value_name = "N")]
    backup: Option<u64>,
    /// Restore into a new volume with this name, leaving the original unchanged
    #[arg(long = "as", value_name = "NAME", conflicts_with = "node_is_off")]
    new_name: Option<VolumeName>,
    /// Node to restore to [default: the volume's node, otherwise the one with the most free disk space]
    #[arg(long)]
    node: Option<String>,
    /// Confirm that the volume's node is powered off, and remove it from the cluster
    #[arg(long, value_name = "NODE")]
    node_is_off: Option<String>,
    /// Read a copy of the backups instead of the scheduled destination: a directory on the nodes, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "LOCATION")]
    from: Option<String>,
    /// Confirm that unshared volumes of other functions are replaced too, if a shared volume ties them to this one
    #[arg(long)]
    yes: bool,
}

pub(crate) async fn run(
    options: &Options,
    command: &VolumeCommand,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let space = &options.space;
    match command {
        VolumeCommand::List { all } => list::volumes(options, *all, console).await,
        VolumeCommand::Backups { name, from } => {
            list::backups(options, name, from.as_deref(), console).await
        }
        VolumeCommand::Backup { name } => {
            let call = paths::back_up_volume(space, name).post();
            operation::run(options, space, call, console).await
        }
        VolumeCommand::Restore(args) => restore(options, args, console).await,
        VolumeCommand::Move { name, node } => {
            writeln!(
                console.err,
                "moving volume {name} in space {space} to node {node}"
            )?;
            let body = protocol::api::VolumeMove {
                node: Some(node.clone()),
            };
            let call = paths::move_volume(space, name).post().json(&body);
            operation::run(options, space, call, console).await
        }
        VolumeCommand::Delete {
            name, yes: false, ..
        } => Err(Failure::usage(format!(
            "this deletes the data of volume {name} in space {space}"
        ))
        .hint("confirm with --yes")),
        VolumeCommand::Delete { name, force, .. } => {
            let path = paths::volume(space, name);
            let call = path.delete().force(*force);
            records::delete(options, call, name.as_str(), console).await
        }
        VolumeCommand::Password(args) => recovery_key::run(options, args, console).await,
    }
}

async fn restore(
    options: &Options,
    args: &RestoreArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let RestoreArgs {
        name,
        backup,
        new_name,
        node,
        node_is_off,
        from,
        ..
    } = args.clone();
    let body = json!(VolumeRestore {
        backup,
        new_name,
        node,
        node_is_off,
        from,
        replace_others: args.yes || args.all,
    });
    if let Some(name) = &name {
        let space = &options.space;
        let group = list_group(options, name).await?;
        let others = group.iter().filter(|other| other.name != *name);
        let others = Vec::from_iter(others.map(|other| other.name.as_str()));
        let scope = match &args.new_name {
            Some(copy) => format!(" as {copy}"),
            None if others.is_empty() => String::new(),
            None => format!(", together with {}", others.join(", ")),
        };
        writeln!(
            console.err,
            "restoring volume {name} in space {space}{scope}"
        )?;
        let restored = group
            .iter()
            .filter(|volume| args.new_name.is_none() || volume.name == *name);
        print_backup_ages(args, restored, console)?;
        let call = paths::restore_volume(space, name).post().json(&body);
        return operation::run(options, space, call, console).await;
    }
    let node = args.node_is_off.as_deref().unwrap_or_default();
    let mut lost = list_all(&Api::config(options)?).await?;
    lost.retain(|volume| {
        volume.node == node
            && volume.state == VolumeState::Away
            && options
                .explicit_space()
                .is_none_or(|space| volume.space == *space)
    });
    if lost.is_empty() {
        return Err(Failure::new(
            Exit::Failed,
            format!("no volumes are unavailable on node {node}"),
        )
        .hint("run `hearth volume list --all` to see which node stores each volume"));
    }
    // Restore attached volumes first, and only one per group, because that restores the others too.
    lost.sort_by_key(|volume| {
        (
            volume.function_id.is_none(),
            volume.last_backup.is_none(),
            volume.space.clone(),
            volume.function_id.clone(),
        )
    });
    print_backup_ages(args, lost.iter(), console)?;
    let mut failed = Vec::new();
    let mut restored: Vec<&VolumeView> = Vec::new();
    for volume in &lost {
        if restored.iter().any(|other| is_same_group(volume, other)) {
            continue;
        }
        restored.push(volume);
        let name = format!("{}/{}", volume.space, volume.name);
        if !options.json {
            console.text(&format!("{name}:"))?;
        }
        let call = paths::restore_volume(&volume.space, &volume.name).post();
        if let Err(failure) =
            operation::run(options, &volume.space, call.json(&body), console).await
        {
            writeln!(console.err, "{failure}")?;
            failed.push(name);
        }
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Failed,
        format!("not restored: {}", failed.join(", ")),
    ))
}

/// Lists a volume and the others that a restore replaces with it. The list is empty if the volume does not exist.
async fn list_group(options: &Options, name: &VolumeName) -> Result<Vec<VolumeView>, Failure> {
    let call = paths::volumes(&options.space).get();
    let VolumeList { mut volumes } = Api::config(options)?.fetch(call).await?;
    let Some(named) = volumes.iter().find(|volume| volume.name == *name).cloned() else {
        return Ok(Vec::new());
    };
    volumes.retain(|other| other.name == *name || is_same_group(&named, other));
    Ok(volumes)
}

/// Says how old the restored data will be, unless the user has chosen another backup than the cluster's last one.
fn print_backup_ages<'a>(
    args: &RestoreArgs,
    volumes: impl Iterator<Item = &'a VolumeView>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if args.backup.is_some() || args.from.is_some() {
        return Ok(());
    }
    for volume in volumes {
        let name = format!("{}/{}", volume.space, volume.name);
        match &volume.last_backup {
            Some(backup) => {
                let age = format_age(support::clock::local_ms().saturating_sub(backup.taken_at));
                writeln!(
                    console.err,
                    "the last backup of volume {name} is {age} old; later writes are not restored"
                )?;
            }
            None => writeln!(
                console.err,
                "the cluster knows of no backup of volume {name}"
            )?,
        }
    }
    Ok(())
}

/// Whether two volumes are restored together.
fn is_same_group(first: &VolumeView, second: &VolumeView) -> bool {
    first.space == second.space && first.grouped_with.contains(&second.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Server;

    #[test]
    fn restore_prints_the_age_of_each_backup_before_it_acts() {
        let volume = |name: &str, other: &str, backup| {
            json!({"space": "default", "name": name, "functionId": "db", "node": "n2", "state": "away", "sizeMb": 1,
                "groupedWith": [other], "lastBackup": backup, "backupsServed": 0, "problems": []})
        };
        let backup = json!({"number": 1, "takenAt": support::clock::local_ms() - 5 * 3_600_000, "bytes": 1, "pauseMs": 1,
            "isManual": false, "repository": "r", "snapshot": "s"});
        let list =
            json!({"volumes": [volume("data", "log", backup), volume("log", "data", json!(null))]})
                .to_string();
        for line in [
            "volume restore data",
            "volume restore --all --node-is-off n2",
        ] {
            let server = Server::new(&[("200 OK", &[], &list), ("409 Conflict", &[], "{}")]);
            let printed = server.run(line).err;
            assert!(printed.contains("default/data is 5 h old"), "{printed}");
            assert!(
                printed.contains("no backup of volume default/log"),
                "{printed}"
            );
        }
    }
}
