//! Runs `hearth cluster init`, `join` and `recover` for the command line.

use std::path::Path;
use std::pin::Pin;

use cli::{MachineArgs, SetupCommand, SetupError};
use config::Settings;
use machines::Error;
use machines::setup::{self, Init, NodeRestore, Recover, Recovery, Restored, Target};
use protocol::api::MachineSetup;

use crate::wire::backups;

/// Sets up this machine.
pub fn run(
    command: SetupCommand,
) -> Pin<Box<dyn Future<Output = Result<MachineSetup, SetupError>>>> {
    Box::pin(async {
        let outcome = match command {
            SetupCommand::Init {
                machine,
                etcd,
                tls_name,
            } => {
                Box::pin(setup::init(
                    &target(machine),
                    &Init {
                        etcd,
                        tls_names: tls_name,
                        check_move: Some(crate::wire::check_move),
                    },
                ))
                .await
            }
            SetupCommand::Join {
                machine,
                join_token,
            } => {
                Box::pin(setup::join(
                    &target(machine),
                    &join_token.unwrap_or_default(),
                ))
                .await
            }
            SetupCommand::Recover {
                machine,
                undo: true,
                ..
            } => Box::pin(setup::undo_recovery(&target(machine))).await,
            SetupCommand::Recover {
                machine,
                from,
                force,
                drill,
                ..
            } => {
                let options = Recover {
                    has_source: from.is_some(),
                    is_forced: force,
                    is_drill: drill,
                };
                Box::pin(recover(&target(machine), from, options)).await
            }
        };
        outcome.map_err(|error| SetupError {
            code: error.code(),
            cause: error.cause().to_owned(),
            remedy: error.remedy().to_owned(),
        })
    })
}

fn target(machine: MachineArgs) -> Target {
    let MachineArgs {
        advertise,
        name,
        listen,
        dir,
        set,
    } = machine;
    Target {
        dir,
        advertise,
        listen,
        name,
        settings: set,
    }
}

async fn recover(
    target: &Target,
    from: Option<String>,
    options: Recover,
) -> Result<MachineSetup, Error> {
    let from = from.map(backup_of_file);
    let Some(location) = from.as_deref().filter(|from| !Path::new(from).is_file()) else {
        let snapshot = from.map(|file| Restored {
            snapshot: file.clone().into(),
            origin: file,
            taken_at_ms: None,
            state: None,
            code_count: None,
        });
        let recovery = Box::pin(Recovery::begin(target, options)).await?;
        return Box::pin(recovery.finish(snapshot)).await;
    };
    let single = NodeRestore::open(target, options.is_drill)?;
    let is_single = Box::pin(backups::is_of_single_node(single.settings(), location)).await;
    let download = single.settings().node.data_dir.join("backup-download");
    let outcome = async {
        if is_single.map_err(|error| unusable_backup(&error))? {
            single.check()?;
            let (restored, cluster) = fetch(single.settings(), location, &download).await?;
            Box::pin(single.finish(&restored, &cluster)).await
        } else {
            let recovery = Box::pin(Recovery::begin(target, options)).await?;
            let (restored, _) = fetch(recovery.settings(), location, &download).await?;
            Box::pin(recovery.finish(Some(restored))).await
        }
    };
    let outcome = Box::pin(outcome).await;
    // It only takes space if it stays.
    let _ = tokio::fs::remove_dir_all(&download).await;
    outcome
}

/// A file of a backup that is no snapshot of etcd stands for that backup.
fn backup_of_file(from: String) -> String {
    let mut names = ["/node.tar", "/manifest.json"].into_iter();
    let backup = names.find_map(|name| from.strip_suffix(name));
    backup.map(str::to_owned).unwrap_or(from)
}

/// Returns the backup with its `cluster.id`.
async fn fetch(
    settings: &Settings,
    location: &str,
    into: &Path,
) -> Result<(Restored, String), Error> {
    let fetched = Box::pin(backups::fetch(settings, location, into)).await;
    let fetched = fetched.map_err(|error| unusable_backup(&error))?;
    let restored = Restored {
        snapshot: fetched.snapshot,
        origin: fetched.snapshot_origin,
        taken_at_ms: Some(fetched.taken_at_ms),
        state: fetched.state,
        code_count: Some(fetched.code_count),
    };
    Ok((restored, fetched.cluster))
}

fn unusable_backup(error: &anyhow::Error) -> Error {
    let remedy = "give --from the destination of `hearth cluster backup schedule`, or one backup in it; if that is damaged, an earlier one";
    Error::invalid(format!("{error:#}"), remedy)
}
