//! Warns about the volumes whose data a release takes out of service, or puts back into it.

use std::collections::{BTreeMap, BTreeSet};

use catalog::{Catalog, Error};
use protocol::application::{Release, ReleasedFunction};
use protocol::{Function, FunctionId, Volume, VolumeName};

/// Returns a warning for each volume that is no longer mounted at its path once `release` replaces the `live` functions.
pub(crate) async fn warnings(
    catalog: &Catalog,
    live: &BTreeMap<FunctionId, ReleasedFunction>,
    release: &Release,
) -> Result<Vec<String>, Error> {
    let space = release.space.as_str();
    let mut adopted = Vec::new();
    for id in release.functions.keys() {
        if !live.contains_key(id) {
            adopted.extend(catalog.read::<Function>(space, id.as_str()).await?);
        }
    }
    let replaced: Vec<_> = live
        .values()
        .map(|live| &live.record)
        .chain(&adopted)
        .collect();
    let mut warnings = Vec::new();
    if release.restores.is_none() {
        warnings = left_behind(catalog, &replaced, release).await?;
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
            let replacement = match after.and_then(|after| volume_at(after, path)) {
                Some(other)
                    if catalog
                        .read::<Volume>(space, other.as_str())
                        .await?
                        .is_some() =>
                {
                    format!(", and the data of volume {other} takes its place")
                }
                Some(other) => format!(", and the new, empty volume {other} takes its place"),
                None => String::new(),
            };
            warnings.push(format!(
                "the data of volume {name} {change}{replacement}; nothing is copied or deleted"
            ));
        }
    }
    Ok(warnings)
}

/// Warns about each volume that the release puts into service, and that already has data.
async fn left_behind(
    catalog: &Catalog,
    replaced: &[&Function],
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

fn volume_at<'a>(function: &'a Function, path: &str) -> Option<&'a VolumeName> {
    let mut mounts = function.volumes.iter();
    mounts.find_map(|(name, mount)| (mount.path == path).then_some(name))
}
