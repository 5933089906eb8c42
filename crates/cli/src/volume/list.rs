//! The tables of volumes and of their backups.

use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;
use protocol::api::{VolumeBackups, VolumeList, VolumeView};
use protocol::time::format_age;
use protocol::{FunctionId, VolumeName};
use url::form_urlencoded;

use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::records::fetch_or_print;
use crate::table::table;

/// Lists the volumes in all spaces.
pub(crate) async fn list_all(api: &Api) -> Result<Vec<VolumeView>, Failure> {
    Ok(api.fetch(paths::cluster_volumes().get()).await?.volumes)
}

pub(super) async fn volumes(
    options: &Options,
    all: bool,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let all = all && options.explicit_space().is_none();
    let path = if all {
        paths::cluster_volumes()
    } else {
        paths::volumes(&options.space)
    };
    let Some(VolumeList { volumes }) = fetch_or_print(options, path.get(), console).await? else {
        return Ok(());
    };
    if volumes.is_empty() {
        return Ok(writeln!(
            console.err,
            "no volumes; declare one under a function's `volumes` in hearth.toml"
        )?);
    }
    let rows = volumes.iter().map(|volume| {
        let functions = volume.function_id.iter().chain(&volume.shared_with);
        [
            if all {
                format!("{}/{}", volume.space, volume.name)
            } else {
                volume.name.to_string()
            },
            functions
                .map(FunctionId::as_str)
                .collect::<Vec<_>>()
                .join(","),
            volume.node.clone(),
            volume.state.as_str().to_owned(),
            volume
                .used_bytes
                .map(|bytes| ByteSize(bytes).to_string())
                .unwrap_or_default(),
            ByteSize::mib(volume.size_mb.into()).to_string(),
            volume
                .last_backup
                .as_ref()
                .map_or_else(|| "none".to_owned(), |backup| age(backup.taken_at)),
        ]
    });
    console.text(&table(
        [
            "VOLUME",
            "FUNCTION",
            "NODE",
            "STATE",
            "USED",
            "SIZE",
            "LAST BACKUP",
        ],
        rows,
    ))?;
    for volume in &volumes {
        if let Some(operation) = &volume.operation {
            writeln!(console.err, "volume {}: {}", volume.name, operation.step)?;
        }
        for finding in &volume.problems {
            // Members of the space see these findings too.
            let note = if finding.remedy.contains("hearth cluster backup schedule") {
                " (only an admin can do this)"
            } else {
                ""
            };
            writeln!(
                console.err,
                "{}: {}; {}{note}",
                finding.severity.as_str(),
                finding.problem,
                finding.remedy
            )?;
        }
    }
    Ok(())
}

pub(super) async fn backups(
    options: &Options,
    name: &VolumeName,
    from: Option<&str>,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(from.map(|from| ("from", from)))
        .finish();
    let call = paths::volume_backups(&options.space, name)
        .get()
        .query(&query);
    let Some(VolumeBackups { backups }) = fetch_or_print(options, call, console).await? else {
        return Ok(());
    };
    if backups.is_empty() {
        return Ok(writeln!(
            console.err,
            "space {} has no backups of a volume {name}",
            options.space
        )?);
    }
    let rows = backups.into_iter().map(|backup| {
        [
            backup.number.to_string(),
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(backup.taken_at))
                .to_string(),
            if backup.is_manual {
                "manual"
            } else {
                "scheduled"
            }
            .to_owned(),
            backup.integrity.as_str().to_owned(),
            ByteSize(backup.bytes).to_string(),
            format!("{} ms", backup.pause_ms),
            format!("{:.8}", backup.snapshot),
            backup.repository,
        ]
    });
    Ok(console.text(&table(
        [
            "BACKUP",
            "TIME",
            "KIND",
            "CHECK",
            "SIZE",
            "PAUSE",
            "SNAPSHOT",
            "REPOSITORY",
        ],
        rows,
    ))?)
}

fn age(at_ms: u64) -> String {
    let age_ms = support::clock::local_ms().saturating_sub(at_ms);
    format!("{} ago", format_age(age_ms))
}
