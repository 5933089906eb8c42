//! `volumes` and `needs` in a manifest.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use protocol::VolumeName;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{Artifact, Manifest, Ports};
use crate::Error;

/// A table below `volumes`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(
    rename_all = "camelCase",
    deny_unknown_fields,
    expecting = "a table with path and sizeMb"
)]
pub(super) struct Volume {
    pub(super) path: String,
    size_mb: u32,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    shared: bool,
    /// A local directory. The record gets the digest of its archive instead.
    #[serde(skip_serializing)]
    seed: Option<String>,
}

/// The local directory that a new volume starts with.
#[derive(Debug)]
pub struct Seed<'a> {
    pub volume: &'a VolumeName,
    /// The absolute path.
    pub dir: PathBuf,
    /// The volume's capacity.
    pub size_mb: u32,
}

impl Manifest {
    /// The seeds of the function's volumes.
    pub fn seeds(&self) -> impl Iterator<Item = Seed<'_>> {
        self.file.volumes.iter().filter_map(|(volume, table)| {
            let dir = self.dir.join(table.seed.as_ref()?);
            Some(Seed {
                volume,
                dir,
                size_mb: table.size_mb,
            })
        })
    }

    /// The failure for a seed that cannot be copied.
    pub fn seed_error(&self, seed: &Seed<'_>, why: &dyn std::fmt::Display) -> Error {
        let message = format!("volumes.{}.seed cannot be copied: {why}", seed.volume);
        self.error(&message)
            .hint("to start with a new volume that lacks these files, remove `seed`")
    }

    /// Returns a warning if this `VOLUME` of the function's image is neither in a volume nor temporary.
    pub fn warning_for_image_volume(&self, path: &str) -> Option<String> {
        // Engines resolve a relative `VOLUME` against the root directory.
        let path = Path::new("/").join(path);
        let mounts = self.file.volumes.values().map(|volume| &volume.path);
        if mounts
            .chain(&self.file.temporary)
            .any(|dir| path.starts_with(dir))
        {
            return None;
        }
        let id = &self.id;
        let path = path.display();
        let condition = if self.application.is_some() {
            ""
        } else {
            " of an application"
        };
        Some(format!(
            "warning: the image of {id} has VOLUME {path}, but no volume keeps it: what is written there is lost when the instance stops\n\
             hint: to keep it, add this to [functions.{id}]{condition}: volumes.NAME = {{ path = \"{path}\", sizeMb = 1024 }}\n\
             hint: if it may be discarded, add this instead: temporary = [\"{path}\"]"
        ))
    }

    /// Describes the settings that have no effect without a container, if any.
    pub fn process_limitations(&self) -> Option<String> {
        let id = &self.id;
        let file = &self.file;
        let volumes = file.volumes.iter();
        let mut lacking: Vec<_> = volumes
            .map(|(name, volume)| format!("has no volume {name} at {}", volume.path))
            .collect();
        if (file.worker && file.port.is_some()) || file.ports != Ports::default() {
            lacking.push(format!("is not reachable as {id}.internal"));
        }
        for needed in &file.needs {
            lacking.push(format!("neither waits for nor reaches {needed}.internal"));
        }
        (!lacking.is_empty())
            .then(|| format!("as a local command, {id} {}", lacking.join(", and ")))
    }

    pub(super) fn add_volume_fields(&self, record: &mut Map<String, Value>, runs: Artifact<'_>) {
        let volumes = &self.file.volumes;
        let needs = &self.file.needs;
        if matches!(runs, Artifact::Image(_)) {
            record.extend((!volumes.is_empty()).then(|| ("volumes".to_owned(), json!(volumes))));
            record.extend((!needs.is_empty()).then(|| ("needs".to_owned(), json!(needs))));
        } else if !volumes.is_empty() {
            // The program expects exclusive access to its files, even without a real volume.
            record.entry("scaling").or_insert(Value::Null)["max"] = json!(1);
        }
    }
}

/// Rejects a volume name that two functions use, unless both share the volume and agree on its size.
pub(super) fn check_names(functions: &[Manifest]) -> Result<(), Error> {
    let mut users = BTreeMap::new();
    for function in functions {
        for (name, own) in &function.file.volumes {
            if own.seed.as_deref() == Some("") {
                return Err(function.error(&format!(
                    "volumes.{name}.seed is empty, expected a local directory"
                )));
            }
            let Some((other, theirs)) = users.insert(name, (&function.id, own)) else {
                continue;
            };
            if !own.shared || !theirs.shared {
                let message = format!(
                    "volumes.{name} is also a volume of function {other}, expected a unique name"
                );
                let hint = "to share the volume, set `shared = true` in both functions; otherwise rename the one that has no data yet";
                return Err(function.error(&message).hint(hint));
            }
            if own.size_mb != theirs.size_mb {
                return Err(function.error(&format!(
                    "volumes.{name}.sizeMb is {}, expected {} as in function {other}, which shares the volume",
                    own.size_mb, theirs.size_mb
                )));
            }
        }
    }
    Ok(())
}
