//! Runs `hearth cluster init`, `join` and `recover` for the command line.

use std::path::Path;
use std::pin::Pin;

use cli::{MachineArgs, SetupCommand, SetupError};
use machines::Error;
use machines::setup::{self, Init, Recover, Recovery, Restored, Target};
use protocol::api::MachineSetup;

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
    let recovery = Box::pin(Recovery::begin(target, options)).await?;
    let location = match from {
        None => return Box::pin(recovery.finish(None)).await,
        Some(file) if Path::new(&file).is_file() => {
            return Box::pin(recovery.finish(Some(Restored {
                snapshot: file.clone().into(),
                origin: file,
                taken_at_ms: None,
                state: None,
                code_count: None,
            })))
            .await;
        }
        Some(location) => location,
    };
    let download = recovery.settings().node.data_dir.join("backup-download");
    let outcome = async {
        let fetched = Box::pin(crate::wire::backups::fetch(
            recovery.settings(),
            &location,
            &download,
        ))
        .await;
        let remedy =
            "give --from the destination of `hearth cluster backup schedule`, or one backup in it";
        let fetched = fetched.map_err(|error| Error::invalid(format!("{error:#}"), remedy))?;
        Box::pin(recovery.finish(Some(Restored {
            snapshot: fetched.snapshot,
            origin: fetched.snapshot_origin,
            taken_at_ms: Some(fetched.taken_at_ms),
            state: fetched.state,
            code_count: Some(fetched.code_count),
        })))
        .await
    };
    let outcome = outcome.await;
    // It only takes space if it stays.
    let _ = tokio::fs::remove_dir_all(&download).await;
    outcome
}
