//! Uploads the directories that an application's new volumes start with.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use bytesize::ByteSize;
use ignore::WalkBuilder;
use manifest::{Manifest, Seed};
use protocol::api::{VolumeList, VolumeState};
use protocol::application::ApplicationSpec;
use serde_json::{Value, json};

use super::live_record;
use crate::api::{Api, paths};
use crate::build::layer::at;
use crate::console::Console;
use crate::failure::Failure;
use crate::image::blob::Blob;
use crate::options::Options;

/// Sets `seed` in the records of the spec. A volume that exists does not need its directory, and keeps the live value so
/// that nothing restarts.
///
/// # Errors
/// When a directory cannot be read completely, or the cluster rejects its archive.
pub(super) async fn add(
    options: &Options,
    functions: &[Manifest],
    spec: &mut ApplicationSpec,
    is_dry_run: bool,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    if functions
        .iter()
        .all(|function| function.seeds().next().is_none())
    {
        return Ok(());
    }
    let api = Api::config(options)?;
    let mut seeds = BTreeMap::<String, Value>::new();
    for function in functions {
        let live = live_record(&api, options, function.id()).await?;
        let volumes = live["volumes"].as_object().into_iter().flatten();
        seeds.extend(volumes.map(|(name, volume)| (name.clone(), volume["seed"].clone())));
    }
    let VolumeList { mut volumes } = api.fetch(paths::volumes(&options.space).get()).await?;
    volumes.retain(|volume| volume.state != VolumeState::New);
    for function in functions {
        for seed in function.seeds() {
            let name = seed.volume.as_str();
            if seeds.contains_key(name) {
                continue;
            }
            let dir = seed.dir.display();
            seeds.insert(name.to_owned(), Value::Null);
            if volumes.iter().any(|volume| volume.name == *seed.volume) {
                writeln!(console.err, "volume {name} exists, so {dir} is not copied")?;
                continue;
            }
            let size = measure(&seed).map_err(|error| function.seed_error(&seed, &error))?;
            let verb = if is_dry_run { "would copy" } else { "copying" };
            writeln!(console.err, "{verb} {dir} ({size}) into volume {name}")?;
            if is_dry_run {
                continue;
            }
            let blob = Blob::write(|out| write_archive(&seed.dir, out))
                .map_err(|error| function.seed_error(&seed, &error))?;
            seeds.insert(name.to_owned(), json!(blob.sha256));
            blob.upload(&api, &options.space, console).await?;
        }
    }
    // Any of the functions that share a volume may be the one that creates it.
    for function in spec.functions.values_mut() {
        let volumes = function
            .function
            .get_mut("volumes")
            .and_then(Value::as_object_mut);
        for (name, volume) in volumes.into_iter().flatten() {
            if let Some(seed) = seeds.get(name).filter(|seed| !seed.is_null()) {
                volume["seed"] = seed.clone();
            }
        }
    }
    Ok(())
}

/// Returns the size of a seed's files, if they fit into its volume.
fn measure(seed: &Seed<'_>) -> io::Result<ByteSize> {
    seed.dir.read_dir().map_err(|error| at(&seed.dir, &error))?;
    let mut size = ByteSize(0);
    for entry in WalkBuilder::new(&seed.dir).standard_filters(false).build() {
        let metadata = entry
            .and_then(|entry| entry.metadata())
            .map_err(io::Error::other)?;
        if metadata.is_file() {
            size += metadata.len();
        }
    }
    if size > ByteSize::mib(seed.size_mb.into()) {
        return Err(at(
            &seed.dir,
            &format!("it has {size}, but sizeMb is {}", seed.size_mb),
        ));
    }
    Ok(size)
}

/// Writes a directory with its owners, modes and times. Sockets, pipes and devices are left out.
fn write_archive(dir: &Path, out: &mut dyn Write) -> io::Result<()> {
    let root = dir.canonicalize()?;
    let mut archive = tar::Builder::new(out);
    archive.follow_symlinks(false);
    archive.sparse(false);
    for entry in WalkBuilder::new(&root)
        .standard_filters(false)
        .sort_by_file_name(Ord::cmp)
        .build()
    {
        let entry = entry.map_err(io::Error::other)?;
        let path = entry.path();
        if entry
            .file_type()
            .is_some_and(|kind| kind.is_dir() || kind.is_file() || kind.is_symlink())
        {
            let name = Path::new(".").join(path.strip_prefix(&root).map_err(io::Error::other)?);
            let before = path.symlink_metadata()?;
            archive
                .append_path_with_name(path, name)
                .map_err(|error| at(path, &error))?;
            let after = path.symlink_metadata()?;
            if before.is_file()
                && (before.len(), before.modified()?) != (after.len(), after.modified()?)
            {
                return Err(at(
                    path,
                    &"it changed while it was copied; stop the program that writes it",
                ));
            }
        }
    }
    archive.finish()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn archive_has_hidden_files_and_links_but_no_sockets() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("sub")).unwrap();
        fs::write(dir.path().join(".gitignore"), "sub").unwrap();
        fs::write(dir.path().join("sub/.env"), "kept").unwrap();
        std::os::unix::fs::symlink("/missing", dir.path().join("link")).unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(dir.path().join("socket")).unwrap();
        let mut bytes = Vec::new();
        write_archive(dir.path(), &mut bytes).unwrap();
        let mut archive = tar::Archive::new(&bytes[..]);
        let paths = archive
            .entries()
            .unwrap()
            .map(|entry| entry.unwrap().path().unwrap().display().to_string());
        assert_eq!(
            Vec::from_iter(paths),
            ["./", ".gitignore", "link", "sub", "sub/.env"]
        );
    }

    #[test]
    fn seed_that_is_missing_or_too_large_is_rejected_before_its_upload() {
        let dir = tempfile::tempdir().unwrap();
        let volume = &"data".parse().unwrap();
        let seed = |dir: &Path, size_mb| Seed {
            volume,
            dir: dir.to_owned(),
            size_mb,
        };
        fs::File::create(dir.path().join("large"))
            .unwrap()
            .set_len(17 << 20)
            .unwrap();
        assert_eq!(measure(&seed(dir.path(), 17)).unwrap(), ByteSize::mib(17));
        let error = measure(&seed(dir.path(), 16)).unwrap_err().to_string();
        assert!(
            error.ends_with("it has 17.0 MiB, but sizeMb is 16"),
            "{error}"
        );
        assert!(measure(&seed(&dir.path().join("gone"), 16)).is_err());
    }
}
