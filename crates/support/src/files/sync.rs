//! Syncs directories, because syncing a file does not make its directory entry durable.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

/// Renames a file or directory and syncs both parent directories. Does not sync the content.
///
/// # Errors
/// Returns any I/O error. If syncing fails, the rename has still happened.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    #[expect(clippy::disallowed_methods, reason = "the directories are flushed")]
    fs::rename(from, to)?;
    sync_parent(to)?;
    if parent(from) != parent(to) {
        sync_parent(from)?;
    }
    Ok(())
}

/// Syncs the parent directory of `path`.
///
/// # Errors
/// Returns any I/O error.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    #[cfg(test)]
    super::tests::SYNCED.with_borrow_mut(|synced| synced.push(parent(path).to_owned()));
    match File::open(parent(path))?.sync_all() {
        // Some network file systems cannot flush a directory.
        Err(error)
            if matches!(
                error.kind(),
                ErrorKind::InvalidInput | ErrorKind::Unsupported
            ) =>
        {
            Ok(())
        }
        result => result,
    }
}

/// Returns the parent directory, or `.` for a bare file name.
pub fn parent(path: &Path) -> &Path {
    let parent = path.parent().filter(|path| !path.as_os_str().is_empty());
    parent.unwrap_or_else(|| Path::new("."))
}
