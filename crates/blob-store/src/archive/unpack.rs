//! Writes the files of an archive, so that every user of a container can read them.

use std::fs::{self, File, Permissions};
use std::io::{self, Read, Seek};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use super::{Content, walk};
use crate::Error;
use crate::directory::remove;

/// Unpacks an archive into `root`, overwriting files from earlier archives without following their symlinks.
pub(crate) fn unpack(reader: impl Read + Seek, bytes_max: u64, root: &Path) -> Result<(), Error> {
    walk(reader, bytes_max, |path, content| {
        Ok(write(root, path, content)?)
    })
    .map(drop)
}

/// Ensures that `path` is a directory, replacing any file or symlink.
pub(crate) fn create_dir(path: &Path) -> io::Result<()> {
    if path.symlink_metadata().is_ok_and(|found| found.is_dir()) {
        return Ok(());
    }
    remove(path)?;
    fs::create_dir(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

fn write(root: &Path, relative: &Path, content: Content<'_>) -> io::Result<()> {
    let mut path = root.to_owned();
    for part in relative {
        create_dir(&path)?;
        path.push(part);
    }
    match content {
        Content::Directory => create_dir(&path),
        Content::Link(target) => remove(&path).and_then(|()| symlink(target, &path)),
        Content::File {
            reader,
            is_executable,
            modified,
        } => {
            remove(&path)?;
            let mut file = File::create_new(&path)?;
            io::copy(reader, &mut file)?;
            // Python uses the modification time to validate cached bytecode.
            file.set_modified(modified)?;
            file.set_permissions(Permissions::from_mode(if is_executable {
                0o755
            } else {
                0o644
            }))
        }
    }
}
