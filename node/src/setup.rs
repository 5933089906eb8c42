//! Runs `hearth cluster init`, `join` and `recover` for the command line.

use std::io::Write;
use std::path::Path;
use std::pin::Pin;

use ::backups::FetchedBackup;
use cli::{MachineArgs, SetupCommand, SetupError};
use config::Settings;
use config::settings::Secret;
use machines::Error;
use machines::setup::{
    self, InitOptions, NodeRestore, RecoverOptions, Recovery, RestoreSource, SetupOptions,
};
use protocol::api::MachineSetup;
use volumes::PasswordFiles;

use crate::wire::backups;

mod containers;

const KEY_REMEDY: &str =
    "pass a file with the output of `hearth cluster backup key` to --recovery-key-file";

/// Sets up this machine.
pub fn run(
    command: SetupCommand,
) -> Pin<Box<dyn Future<Output = Result<MachineSetup, SetupError>>>> {
    Box::pin(async {
        let is_new_machine = matches!(
            command,
            SetupCommand::Init { .. } | SetupCommand::Join { .. }
        );
        let outcome = match command {
            SetupCommand::Init {
                machine,
                etcd,
                tls_name,
            } => {
                Box::pin(setup::init(
                    &target(machine),
                    &InitOptions {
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
                recovery_key_file,
                ..
            } => {
                let options = RecoverOptions {
                    has_source: from.is_some(),
                    is_forced: force,
                    is_drill: drill,
                };
                Box::pin(recover(
                    &target(machine),
                    from,
                    options,
                    recovery_key_file.as_deref(),
                ))
                .await
            }
        };
        if let Some(setup) = outcome.as_ref().ok().filter(|_| is_new_machine) {
            Box::pin(containers::warn_if_broken(setup)).await;
        }
        outcome.map_err(|error| SetupError {
            code: error.code(),
            cause: error.cause().to_owned(),
            remedy: error.remedy().to_owned(),
        })
    })
}

fn target(machine: MachineArgs) -> SetupOptions {
    let MachineArgs {
        advertise,
        name,
        listen,
        dir,
        set,
    } = machine;
    SetupOptions {
        dir,
        advertise,
        listen,
        name,
        settings: set,
    }
}

async fn recover(
    target: &SetupOptions,
    from: Option<String>,
    options: RecoverOptions,
    recovery_key_file: Option<&Path>,
) -> Result<MachineSetup, Error> {
    let from = from.map(backup_of_file);
    let Some(location) = from.as_deref().filter(|from| !Path::new(from).is_file()) else {
        if recovery_key_file.is_some() {
            return Err(unchecked_key());
        }
        let snapshot = from.map(|file| RestoreSource {
            snapshot: file.clone().into(),
            origin: file,
            taken_at_ms: None,
            state: None,
            code_count: None,
        });
        let mut recovery = Box::pin(Recovery::begin(target, options)).await?;
        if let Some(location) = recovery.backup_location() {
            let newest = Box::pin(backups::newest(recovery.settings(), &location)).await;
            recovery.set_newest_backup(newest.map_err(|error| format!("{error:#}")));
        }
        return Box::pin(recovery.finish(snapshot)).await;
    };
    let key = recovery_key_file.map(read_key).transpose()?;
    let single = NodeRestore::open(target, options.is_drill)?;
    let is_single = Box::pin(backups::is_single_node_backup(single.settings(), location)).await;
    let is_single = is_single.map_err(|error| unusable_backup(&error))?;
    let volumes = Box::pin(backups::latest_volume_backups(single.settings(), location)).await;
    let has_volumes = !volumes.as_ref().is_ok_and(Vec::is_empty);
    let mut notes = Vec::new();
    if options.is_drill {
        let volumes = volumes.map_err(|error| unusable_backup(&error))?;
        notes = verify_volumes(&volumes, key.as_ref()).await?;
    }
    let download = single.settings().node.data_dir.join("backup-download");
    let key = key.as_ref().map(Secret::expose);
    let mut fetch = async |settings: &Settings| {
        let fetched = Box::pin(backups::fetch(settings, location, key, &download)).await;
        let fetched = fetched.map_err(|error| unusable_backup(&error))?;
        if fetched.missing_code_count > 0 {
            notes.push(missing_code_note(fetched.missing_code_count));
        }
        if options.is_drill {
            if key.is_some() && !fetched.is_encrypted && !has_volumes {
                return Err(unchecked_key());
            }
        } else {
            if let Some(key) = key {
                let saved = PasswordFiles::new(&settings.node.data_dir).save(key).await;
                saved.map_err(|error| Error::invalid(error.to_string(), KEY_REMEDY))?;
            }
            let has_key = key.is_some() || fetched.is_encrypted;
            notes.extend(has_volumes.then(|| restore_volumes_note(location, has_key)));
        }
        Ok::<_, Error>(restore_source(fetched))
    };
    let outcome = async {
        if is_single {
            single.check()?;
            let (restored, cluster) = Box::pin(fetch(single.settings())).await?;
            Box::pin(single.finish(&restored, &cluster)).await
        } else {
            let recovery = Box::pin(Recovery::begin(target, options)).await?;
            let (restored, _) = Box::pin(fetch(recovery.settings())).await?;
            Box::pin(recovery.finish(Some(restored))).await
        }
    };
    let outcome = Box::pin(outcome).await;
    // Ignore errors, because a leftover download only wastes disk space.
    let _ = tokio::fs::remove_dir_all(&download).await;
    let mut setup = outcome?;
    setup.notes.extend(notes);
    Ok(setup)
}

fn read_key(file: &Path) -> Result<Secret, Error> {
    let text = support::input::read_text(file).map_err(|error| {
        Error::invalid(
            format!("cannot read {}: {error}", file.display()),
            KEY_REMEDY,
        )
    })?;
    Ok(Secret::new(text.trim()))
}

fn missing_code_note(count: usize) -> String {
    format!(
        "The backup lacks {count} code files that no node had at that time. Deploy the functions that `hearth doctor` names again, \
         or recover from an earlier backup."
    )
}

/// The commands name the backup's location, because the restored schedule may point elsewhere.
fn restore_volumes_note(location: &str, has_key: bool) -> String {
    let set_key = if has_key {
        ""
    } else {
        "`hearth cluster backup key --set FILE`, and then "
    };
    let from = std::fs::canonicalize(location);
    let from = from.map_or_else(|_| location.to_owned(), |path| path.display().to_string());
    let quote = if from.contains(' ') { "'" } else { "" };
    format!(
        "No volume was restored. For those that `hearth volume list --all` shows as away, run {set_key}\
         `hearth volume restore --all --node-is-off NODE --from {quote}{from}{quote}`."
    )
}

/// Reads each volume backup in full, and returns a note for each.
async fn verify_volumes(
    backups: &[volumes::LastBackup],
    key: Option<&Secret>,
) -> Result<Vec<String>, Error> {
    let mut notes = Vec::new();
    for backup in backups {
        let cause = "the recovery key is required to read the volume backups";
        let key = key.ok_or_else(|| Error::invalid(cause, KEY_REMEDY))?;
        let _ = writeln!(std::io::stderr(), "reading {backup}");
        let remedy = "check your copy of the recovery key; `restic check --read-data` examines a damaged repository";
        backup.verify(key).await.map_err(|error| {
            Error::conflict(format!("{backup} cannot be read: {error}"), remedy)
        })?;
        notes.push(format!("Verified: {backup}."));
    }
    Ok(notes)
}

/// A successful drill would suggest that the key is correct.
fn unchecked_key() -> Error {
    Error::invalid(
        "cannot check --recovery-key-file, because nothing at --from is encrypted",
        "set --from to an encrypted backup, or leave out --recovery-key-file",
    )
}

/// Maps the path of a file in a backup to the backup itself. Other paths, such as unencrypted etcd snapshots, are unchanged.
fn backup_of_file(from: String) -> String {
    let mut names = [
        "/node.tar",
        "/node.tar.age",
        "/etcd.db.age",
        "/manifest.json",
    ]
    .into_iter();
    let backup = names.find_map(|name| from.strip_suffix(name));
    backup.map(str::to_owned).unwrap_or(from)
}

/// Returns a downloaded backup with its `cluster.id`.
fn restore_source(fetched: FetchedBackup) -> (RestoreSource, String) {
    let restored = RestoreSource {
        snapshot: fetched.snapshot,
        origin: fetched.snapshot_origin,
        taken_at_ms: Some(fetched.taken_at_ms),
        state: fetched.state,
        code_count: Some(fetched.code_count),
    };
    (restored, fetched.cluster)
}

fn unusable_backup(error: &anyhow::Error) -> Error {
    if let Some(::backups::Error::Encrypted(_)) = error.downcast_ref() {
        return Error::invalid(error.to_string(), KEY_REMEDY);
    }
    let remedy = "set --from to the destination of `hearth cluster backup schedule`, or to one backup in it; if that backup \
     is damaged, try an earlier one";
    Error::invalid(format!("{error:#}"), remedy)
}
