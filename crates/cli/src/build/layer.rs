//! Prepares the build context of the image layer that holds a function's `files`. See docs/adr/0097.

use crate::console::Console;

use std::fmt::Write;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use manifest::Files;
use manifest::build_context::IgnoreRules;
use serde_json::json;
use sha2::{Digest, Sha256};
use support::data_dir::is_data_dir;
use tempfile::TempDir;

#[cfg(test)]
mod tests;

const BYTES_MAX: u64 = 256 << 20;
const ENTRIES_MAX: usize = 20_000;

/// The most omitted paths that one message names.
const LISTED_MAX: usize = 20;

/// A temporary build context, whose Dockerfile adds files to an image.
#[derive(Debug)]
pub(crate) struct Layer {
    dir: TempDir,
    /// The directory of the image that each numbered directory of the context is copied to.
    destinations: Vec<String>,
    /// Covers the base image and the paths, modes and contents of the files, but not their times and owners.
    hasher: Sha256,
    bytes: u64,
    entries: usize,
    /// The entries of directories that were left out because they may hold credentials.
    private: Vec<PathBuf>,
    /// The entries that a `.dockerignore` excludes.
    ignored: Vec<PathBuf>,
}

/// A file or directory that `files` names.
struct Source {
    root: PathBuf,
    copy: PathBuf,
    rules: IgnoreRules,
}

impl Layer {
    /// Copies the files into a new context. `base` must be a name that changes with the image's content.
    ///
    /// # Errors
    /// Fails if a file cannot be read or is a special file, or if the files exceed a limit.
    pub(crate) fn stage(base: &str, files: &Files) -> io::Result<Self> {
        let mut layer = Self {
            dir: tempfile::tempdir()?,
            destinations: Vec::new(),
            hasher: Sha256::new(),
            bytes: 0,
            entries: 0,
            private: Vec::new(),
            ignored: Vec::new(),
        };
        let mut dockerfile = format!("FROM {base}\n");
        for (index, (target, source)) in files.iter().enumerate() {
            // Each source is copied as the content of a numbered directory. Engines then expand no wildcards in its name,
            // and keep the mode and owner of a directory that the image already has.
            let staged = layer.dir.path().join(index.to_string());
            let (parent, name) = target.rsplit_once('/').unwrap_or_default();
            let (destination, copy) = if source.is_dir() {
                (target.as_str(), staged)
            } else {
                create_dir(&staged)?;
                (parent, staged.join(name))
            };
            layer.add_tree(source, &copy)?;
            layer.destinations.push(format!("{destination}/"));
            let paths = json!([format!("{index}/"), format!("{destination}/")]);
            writeln!(dockerfile, "COPY {paths}").map_err(io::Error::other)?;
        }
        for named in files.values().filter_map(|path| path.canonicalize().ok()) {
            layer.private.retain(|path| *path != named);
            layer.ignored.retain(|path| *path != named);
        }
        layer.hash(dockerfile.as_bytes());
        fs::write(layer.dir.path().join("Dockerfile"), dockerfile)?;
        Ok(layer)
    }

    /// Each directory of the image that gets files, with the staged directory that has them.
    pub(crate) fn copies(&self) -> impl Iterator<Item = (&str, PathBuf)> {
        let destinations = self.destinations.iter().enumerate();
        destinations.map(|(index, destination)| {
            (
                destination.as_str(),
                self.dir.path().join(index.to_string()),
            )
        })
    }

    /// Lists the entries that were left out.
    pub(crate) fn warn_of_skipped(&self, console: &mut Console<'_>) -> io::Result<()> {
        let here = std::env::current_dir().unwrap_or_default();
        for (paths, why) in [
            (&self.private, "to keep secrets out"),
            (&self.ignored, "by .dockerignore"),
        ] {
            let listed = paths.iter().take(LISTED_MAX);
            let listed = listed.map(|path| path.trim_prefix(&here));
            let mut names = Vec::from_iter(listed.map(|path| path.display().to_string()));
            if paths.len() > LISTED_MAX {
                names.push(format!("and {} more", paths.len() - LISTED_MAX));
            }
            if !names.is_empty() {
                writeln!(
                    console.err,
                    "left out of the image {why}: {}",
                    names.join(", ")
                )?;
            }
        }
        Ok(())
    }

    pub(super) fn context(&self) -> &Path {
        self.dir.path()
    }

    /// The tag for the resulting image. Unlike the image's ID, it is the same on a machine without a build cache.
    pub(crate) fn tag(&self) -> String {
        let digest = self.hasher.clone().finalize();
        let start = digest.iter().take(6);
        let start = start.fold(0_u64, |number, byte| (number << 8) | u64::from(*byte));
        format!("{start:012x}")
    }

    fn add_tree(&mut self, source: &Path, copy: &Path) -> io::Result<()> {
        // The source itself may be a link, but links below it are copied as links.
        let root = source.canonicalize().map_err(|error| at(source, &error))?;
        if is_data_dir(&root) {
            return Err(at(&root, &"it holds the secrets of a node"));
        }
        self.add(&root, copy).map_err(|error| at(&root, &error))?;
        if !root.is_dir() {
            return Ok(());
        }
        let file = root.join(".dockerignore");
        let rules = IgnoreRules::read(&file).map_err(|error| at(&file, &error))?;
        let copy = copy.to_owned();
        self.add_entries(&Source { root, copy, rules }, Path::new(""))
    }

    /// Copies the content of `dir`, which is relative to the source.
    fn add_entries(&mut self, source: &Source, dir: &Path) -> io::Result<()> {
        let local = source.root.join(dir);
        let entries = fs::read_dir(&local).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let mut entries = entries.map_err(|error| at(&local, &error))?;
        entries.sort_by_key(fs::DirEntry::file_name);
        for entry in entries {
            let path = entry.path();
            let relative = dir.join(entry.file_name());
            let is_dir = entry.file_type()?.is_dir();
            let is_ignored = source.rules.excludes(&relative);
            if is_private(&path) {
                self.private.push(path);
                continue;
            }
            if is_ignored && !(is_dir && source.rules.may_include_below(&relative)) {
                self.ignored.push(path);
                continue;
            }
            let copy = source.copy.join(&relative);
            self.add(&path, &copy).map_err(|error| at(&path, &error))?;
            if !is_dir {
                continue;
            }
            let ignored_before = self.ignored.len();
            self.add_entries(source, &relative)?;
            // No exception has matched if the copy is still empty.
            if is_ignored && fs::remove_dir(&copy).is_ok() {
                self.entries -= 1;
                self.ignored.truncate(ignored_before);
                self.ignored.push(path);
            }
        }
        Ok(())
    }

    /// Copies one entry. Every user may read the copy, whatever the local umask is.
    fn add(&mut self, path: &Path, copy: &Path) -> io::Result<()> {
        let metadata = path.symlink_metadata()?;
        self.entries += 1;
        self.bytes += if metadata.is_file() {
            metadata.len()
        } else {
            0
        };
        if self.entries > ENTRIES_MAX || self.bytes > BYTES_MAX {
            return Err(io::Error::other(format!(
                "the files exceed {ENTRIES_MAX} entries or {} MiB; use COPY in a Dockerfile",
                BYTES_MAX >> 20
            )));
        }
        let (kind, content) = if metadata.is_dir() {
            create_dir(copy)?;
            ("directory", Vec::new())
        } else if metadata.is_symlink() {
            let link = fs::read_link(path)?;
            symlink(&link, copy)?;
            ("link", link.into_os_string().into_encoded_bytes())
        } else if metadata.is_file() {
            let content = fs::read(path)?;
            let (kind, mode) = match metadata.permissions().mode() & 0o111 {
                0 => ("file", 0o644),
                _ => ("program", 0o755),
            };
            fs::write(copy, &content)?;
            fs::set_permissions(copy, Permissions::from_mode(mode))?;
            (kind, content)
        } else {
            let why = "expected a regular file, a directory or a link";
            return Err(io::Error::other(why));
        };
        let name = copy
            .strip_prefix(self.dir.path())
            .map_err(io::Error::other)?;
        self.hash(name.as_os_str().as_encoded_bytes());
        self.hash(kind.as_bytes());
        self.hash(&content);
        Ok(())
    }

    fn hash(&mut self, part: &[u8]) {
        self.hasher.update((part.len() as u64).to_be_bytes());
        self.hasher.update(part);
    }
}

/// Whether an entry usually holds credentials. It is then copied only if `files` names it.
fn is_private(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    matches!(&*name, ".env" | ".git" | ".npmrc") || name.starts_with(".env.") || is_data_dir(path)
}

fn create_dir(path: &Path) -> io::Result<()> {
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// An error that names a local path.
pub(crate) fn at(path: &Path, why: &dyn std::fmt::Display) -> io::Error {
    io::Error::other(format!("{}: {why}", path.display()))
}
