//! Finds the files that a release would discard, because they are in a `VOLUME` of an image and in none of the function's
//! volumes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use catalog::{Catalog, Error};
use protocol::application::{Release, ReleasedFunction};
use protocol::function::{Contract, Provider};
use protocol::{Function, FunctionId};
use serde_json::json;

/// The most that a release records of an image's paths, because the image's author chooses them.
const RECORDED_BYTES_MAX: usize = 512;

/// Reads the `VOLUME` paths of images, each at most once.
struct ImageReader<'a> {
    catalog: &'a Catalog,
    /// By digest: the paths, or why they are unknown.
    known: BTreeMap<String, Result<Vec<String>, String>>,
}

/// Describes what `release` would lose, and records the paths of its images in it. `replaced` has the records of the `live`
/// and the adopted functions. With `is_unbuilt`, the images of the release are placeholders.
pub(crate) async fn losses(
    catalog: &Catalog,
    live: &BTreeMap<FunctionId, ReleasedFunction>,
    replaced: &[Function],
    release: &mut Release,
    is_unbuilt: bool,
) -> Result<Vec<String>, Error> {
    let recorded = live.values().chain(release.functions.values());
    let recorded = recorded.filter_map(|function| {
        let digest = function.record.image_digest()?.to_owned();
        Some((digest, Ok(function.image_volumes.clone()?)))
    });
    let mut images = ImageReader {
        catalog,
        known: recorded.collect(),
    };
    let is_rollback = release.restores.is_some();
    let stays = |id: &FunctionId, wanted: &ReleasedFunction| {
        wanted.version.is_some()
            && live
                .get(id)
                .is_some_and(|live| live.version == wanted.version)
    };
    let mut losses = Vec::new();
    for before in replaced {
        let id = &before.function_id;
        let wanted = release.functions.get(id);
        let is_kept = wanted.is_some_and(|wanted| stays(id, wanted));
        if is_kept && is_rollback {
            continue;
        }
        let declaring = live.get(id).into_iter().chain(wanted);
        let temporary: Vec<_> = declaring
            .flat_map(|function| function.temporary.clone())
            .collect();
        match images.read(before).await? {
            Ok(paths) => losses.extend(describe_running(before, &paths, &temporary, is_kept)),
            Err(_) if is_kept => {}
            Err(why) => losses.push(describe_unknown(id, &why)),
        }
    }
    if is_unbuilt {
        return Ok(losses);
    }
    for (id, wanted) in &mut release.functions {
        if is_rollback && stays(id, wanted) {
            continue;
        }
        match images.read(&wanted.record).await? {
            Ok(paths) => {
                losses.extend(describe_new(wanted, &paths, is_rollback));
                let is_recorded = image_of(&wanted.record).is_some()
                    && json!(paths).to_string().len() <= RECORDED_BYTES_MAX;
                wanted.image_volumes = is_recorded.then_some(paths);
            }
            Err(_) if stays(id, wanted) => {}
            Err(why) => {
                let loss = describe_unknown(id, &why);
                losses.extend((!losses.contains(&loss)).then_some(loss));
            }
        }
    }
    Ok(losses)
}

/// Adds the `temporary` paths of the live release to the target of a rollback, which may be older than they are.
pub(crate) fn keep_temporary(live: &Release, target: &mut Release) {
    for (id, function) in &mut target.functions {
        let mut paths = live
            .functions
            .get(id)
            .map(|live| live.temporary.clone())
            .unwrap_or_default();
        function.temporary.retain(|path| !paths.contains(path));
        paths.append(&mut function.temporary);
        function.temporary = paths;
    }
}

impl ImageReader<'_> {
    /// The inner error says why the image cannot be read.
    async fn read(&mut self, function: &Function) -> Result<Result<Vec<String>, String>, Error> {
        let Some((image, digest)) = image_of(function) else {
            return Ok(Ok(Vec::new()));
        };
        if let Some(known) = self.known.get(digest) {
            return Ok(known.clone());
        }
        let read = self
            .catalog
            .images()
            .volumes(&function.space, image, digest);
        let paths = match Box::pin(read).await {
            Err(error @ Error::Store(_)) => return Err(error),
            paths => paths.map_err(|error| error.to_string()),
        };
        self.known.insert(digest.to_owned(), paths.clone());
        Ok(paths)
    }
}

/// The reference and digest of a function's image, unless its containers hold nothing between calls.
fn image_of(function: &Function) -> Option<(&str, &str)> {
    let Provider::Container(container) = &function.provider else {
        return None;
    };
    let digest = container.digest.as_deref()?;
    (function.contract() != Some(Contract::Stdio)).then_some((&container.image, digest))
}

/// The paths of an image that are neither in a volume nor temporary. A volume below a path keeps only a part of it.
fn unkept(function: &Function, paths: &[String], temporary: &[String]) -> Vec<String> {
    // Engines resolve a relative `VOLUME` against the root directory.
    let absolute = paths
        .iter()
        .map(|path| Path::new("/").join(path).components().collect::<PathBuf>());
    let mounts = function.volumes.values().map(|mount| &mount.path);
    let covering: Vec<_> = mounts.chain(temporary).collect();
    absolute
        .filter(|path| !covering.iter().any(|dir| path.starts_with(dir)))
        .map(|path| path.display().to_string())
        .collect()
}

fn describe_running(
    function: &Function,
    paths: &[String],
    temporary: &[String],
    is_kept: bool,
) -> Option<String> {
    let paths = unkept(function, paths, temporary);
    let id = &function.function_id;
    let when = if is_kept {
        "its next restart"
    } else {
        "this release"
    };
    (!paths.is_empty()).then(|| {
        format!(
            "function {id} is already running without a volume for {}, and {when} discards the files there: dump its data \
             first, because a new volume starts from the image",
            paths.join(" and ").escape_debug()
        )
    })
}

fn describe_new(wanted: &ReleasedFunction, paths: &[String], is_rollback: bool) -> Option<String> {
    let paths = unkept(&wanted.record, paths, &wanted.temporary);
    if paths.is_empty() {
        return None;
    }
    let id = &wanted.record.function_id;
    let loss = format!(
        "the image of {id} has VOLUME {}, but no volume keeps it, so its files would be lost whenever an instance stops",
        paths.join(" and ").escape_debug()
    );
    if is_rollback {
        return Some(loss);
    }
    let volumes: Vec<_> = paths
        .iter()
        .map(|path| {
            format!(
                "volumes.{} = {{ path = {}, sizeMb = 1024 }}",
                volume_name(id, path),
                json!(path)
            )
        })
        .collect();
    let temporary = json!([&wanted.temporary[..], &paths[..]].concat());
    Some(format!(
        "{loss}\nto keep them, add this to [functions.{id}]:\n  {}\nif they may be discarded, as in a cache, add this instead:\n  \
         temporary = {temporary}",
        volumes.join("\n  ")
    ))
}

fn describe_unknown(id: &FunctionId, why: &str) -> String {
    format!(
        "the release may discard files of function {id}, because its image cannot be checked for a VOLUME: {why}"
    )
}

/// Suggests a valid name, such as `db-data`.
fn volume_name(id: &FunctionId, path: &str) -> String {
    let directory = path.rsplit('/').next().unwrap_or_default();
    let name = format!("{:.40}-{directory:.20}", id.as_str());
    let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    name.trim_matches('-').to_owned()
}
