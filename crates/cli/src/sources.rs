//! Finds a project's source files. `hearth dev` watches them, and changing one creates a new version of a process
//! function.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use ignore::{DirEntry, WalkBuilder};
use sha2::{Digest, Sha256};

/// Dependency and build output directories. Hidden ones, such as `.git` and `.hearth`, are also ignored.
const IGNORED_DIRS: [&str; 4] = ["hearth-data", "target", "node_modules", "__pycache__"];
/// Extensions of files that programs write at runtime.
const IGNORED_ENDINGS: &str = "log tmp pyc pid db sqlite sqlite3";

/// Walks a directory and its entries, without those that are hidden, ignored by `.gitignore`, or written by builds and
/// programs. A directory is returned before its entries are read.
pub fn walk_sources(dir: &Path) -> impl Iterator<Item = (PathBuf, Metadata)> + use<> {
    let walk = WalkBuilder::new(dir)
        .require_git(false)
        // Ignore files in parent directories could exclude the whole project.
        .parents(false)
        .filter_entry(|entry| entry.depth() == 0 || !is_ignored(entry))
        .build();
    walk.flatten().filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some((entry.into_path(), metadata))
    })
}

/// The regular files among [`walk_sources`].
pub(crate) fn source_files(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    walk_sources(dir).filter_map(|(path, metadata)| metadata.is_file().then_some(path))
}

/// Whether a file has one of these space-separated extensions. Ignores a hyphenated suffix, as in SQLite's
/// `data.db-wal`.
pub fn has_ending(path: &Path, endings: &str) -> bool {
    let ending = path.extension().and_then(OsStr::to_str);
    let ending = ending.and_then(|ending| ending.split('-').next());
    endings.split(' ').any(|known| Some(known) == ending)
}

/// Hashes the names and contents of all source files other than `except`.
///
/// # Errors
/// When a file cannot be read; the message names it.
pub(crate) fn hash(dir: &Path, except: &Path) -> Result<String, String> {
    let mut paths: Vec<_> = source_files(dir).filter(|path| path != except).collect();
    paths.sort();
    let mut all = Sha256::new();
    for path in &paths {
        let content =
            hash_file(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        let name = path.trim_prefix(dir);
        all.update(name.as_os_str().as_encoded_bytes());
        all.update(b"\0");
        all.update(content.finalize());
    }
    let digest = all.finalize();
    let start = digest.iter().take(8);
    let start = start.fold(0_u64, |number, byte| (number << 8) | u64::from(*byte));
    Ok(format!("{start:016x}"))
}

fn hash_file(path: &Path) -> io::Result<Sha256> {
    let mut file = File::open(path)?;
    let mut hasher = Sha256::new();
    let mut buffer = [0_u8; 16 * 1024];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher),
            len => hasher.update(&buffer[..len]),
        }
    }
}

fn is_ignored(entry: &DirEntry) -> bool {
    if entry.file_type().is_some_and(|kind| kind.is_dir()) {
        let name = entry.file_name().to_str();
        return name.is_some_and(|name| IGNORED_DIRS.contains(&name));
    }
    has_ending(entry.path(), IGNORED_ENDINGS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_changes_only_with_sources() {
        let dir = tempfile::tempdir().unwrap();
        let current = || hash(dir.path(), &dir.path().join("hearth.toml")).unwrap();
        for (name, text, is_change) in [
            ("main.py", "one", true),
            ("main.py", "one", false),
            ("main.py", "two", true),
            ("empty.py", "", true),
            ("hearth.toml", "app", false),
            ("access.log", "line", false),
            (".gitignore", "out", false),
            ("out", "built", false),
        ] {
            let before = current();
            std::fs::write(dir.path().join(name), text).unwrap();
            assert_eq!(current() != before, is_change, "{name}: {text}");
        }
    }
}
