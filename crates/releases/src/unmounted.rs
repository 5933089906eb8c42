//! Finds the volumes whose data a release takes out of service, or puts back into it.

use std::collections::BTreeSet;
use std::path::Path;

use catalog::{Catalog, Error};
use protocol::application::Release;
use protocol::{Function, Volume, VolumeName};

/// What a release does to the volumes that are in service.
#[derive(Debug, Default)]
pub(crate) struct VolumeChanges {
    pub(crate) warnings: Vec<String>,
    /// The volumes with data whose place another volume takes. The program would carry on without that data, so these need
    /// a confirmation.
    pub(crate) replacements: Vec<String>,
}

/// Describes each volume that is no longer mounted at its path once `release` replaces these functions.
pub(crate) async fn changes(
    catalog: &Catalog,
    replaced: &[Function],
    release: &Release,
) -> Result<VolumeChanges, Error> {
    let space = release.space.as_str();
    let mut changes = VolumeChanges::default();
    if release.restores.is_none() {
        changes.warnings = left_behind(catalog, replaced, release).await?;
    }
    for before in replaced {
        let id = &before.function_id;
        let after = release.functions.get(id).map(|wanted| &wanted.record);
        for (name, mount) in &before.volumes {
            let path = &mount.path;
            let new_mount = after.and_then(|after| after.volumes.get(name));
            let change = match new_mount.map(|mount| &mount.path) {
                Some(new_path) if new_path == path => continue,
                Some(new_path) => format!("moves from {path} to {new_path} in function {id}"),
                None => format!("goes out of service at {path} in function {id}"),
            };
            let successor = successor(replaced, release, after, name, path);
            let replacement = match successor {
                Some(other) if has_data(catalog, space, other).await? => {
                    format!(", and the data of volume {other} takes its place")
                }
                Some(other) => format!(", and the new, empty volume {other} takes its place"),
                None => String::new(),
            };
            let text = format!(
                "the data of volume {name} {change}{replacement}; nothing is copied or deleted"
            );
            if successor.is_some() && has_data(catalog, space, name).await? {
                changes.replacements.push(text);
            } else {
                changes.warnings.push(text);
            }
        }
    }
    Ok(changes)
}

/// Warns about each volume that the release puts into service, and that already has data.
async fn left_behind(
    catalog: &Catalog,
    replaced: &[Function],
    release: &Release,
) -> Result<Vec<String>, Error> {
    let functions = release.functions.values();
    let names: BTreeSet<_> = functions
        .flat_map(|function| function.record.volumes.keys())
        .collect();
    let mut warnings = Vec::new();
    for name in names {
        if replaced
            .iter()
            .any(|function| function.volumes.contains_key(name))
        {
            continue;
        }
        let volume = catalog
            .read::<Volume>(release.space.as_str(), name.as_str())
            .await?;
        if volume.is_some_and(|volume| volume.is_initialized && volume.first_starts.is_empty()) {
            warnings.push(format!("volume {name} already exists, and this application will use its data, which a deleted application or an earlier deploy has left; \
 to start without it, rename the volume or run `hearth volume delete {name}`"));
        }
    }
    Ok(warnings)
}

async fn has_data(catalog: &Catalog, space: &str, name: &VolumeName) -> Result<bool, Error> {
    let volume = catalog.read::<Volume>(space, name.as_str()).await?;
    Ok(volume.is_some_and(|volume| volume.is_initialized))
}

/// Finds the volume that takes the place of `name`, which leaves `path`. `after` is the new record of its function.
fn successor<'a>(
    replaced: &[Function],
    release: &'a Release,
    after: Option<&'a Function>,
    name: &VolumeName,
    path: &str,
) -> Option<&'a VolumeName> {
    let mut own = after.into_iter().flat_map(|after| &after.volumes);
    if let Some((other, _)) = own.find(|(_, mount)| Path::new(&mount.path) == Path::new(path)) {
        return Some(other);
    }
    let records = || release.functions.values().map(|function| &function.record);
    if records().any(|record| record.volumes.contains_key(name)) {
        return None;
    }
    // The function may be renamed too, and a new major version of an image may move its directory up or down.
    let candidates = records()
        .filter(|record| after.is_none_or(|after| after.function_id == record.function_id));
    let mut mounts = candidates.flat_map(|record| &record.volumes);
    let found = mounts.find(|(other, mount)| {
        let is_new = !replaced
            .iter()
            .any(|function| function.volumes.contains_key(*other));
        is_new
            && (Path::new(path).starts_with(&mount.path)
                || Path::new(&mount.path).starts_with(path))
    });
    found.map(|(other, _)| other)
}
