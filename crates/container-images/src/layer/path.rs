//! Resolves the names in a layer as if the layer's directory were the root.
//!
//! The kernel never follows a link of a layer. `openat2` could confine it, but creates no directories and fails while other
//! threads mount file systems.

use std::fs::{self, FileType};
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Component, Path, PathBuf};

use crate::Error;

/// Matches Linux's limit on symbolic links in one path.
const LINKS_MAX: usize = 40;
/// Removing a tree takes a descriptor and a stack frame for each level.
pub(super) const DEPTH_MAX: usize = 256;

/// Returns the path of `name` under `root`. All its components but the last are real directories; `create` makes missing ones.
pub(super) fn resolve(
    root: &Path,
    name: &Path,
    mut create: impl FnMut(&Path) -> Result<(), Error>,
) -> Result<PathBuf, Error> {
    if name.components().any(|part| part == Component::ParentDir) {
        return Err(invalid("a path contains \"..\""));
    }
    let (Some(parent), Some(file_name)) = (name.parent(), name.file_name()) else {
        return Ok(root.to_owned());
    };
    let mut inside = PathBuf::new();
    descend(root, &mut inside, parent, &mut 0, &mut create)?;
    Ok(root.join(inside).join(file_name))
}

/// The type of a file, without following a link; `None` if it does not exist.
pub(super) fn file_type(path: &Path) -> io::Result<Option<FileType>> {
    match fs::symlink_metadata(path) {
        Ok(metadata) => Ok(Some(metadata.file_type())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Moves `inside`, a directory relative to `root`, along `path`.
fn descend(
    root: &Path,
    inside: &mut PathBuf,
    path: &Path,
    links: &mut usize,
    create: &mut impl FnMut(&Path) -> Result<(), Error>,
) -> Result<(), Error> {
    for component in path.components() {
        match component {
            Component::RootDir | Component::Prefix(_) => inside.clear(),
            Component::CurDir => {}
            Component::ParentDir => drop(inside.pop()),
            Component::Normal(name) => {
                let next = root.join(&*inside).join(name);
                match file_type(&next)? {
                    Some(kind) if kind.is_symlink() => {
                        *links += 1;
                        if *links > LINKS_MAX {
                            return Err(invalid("a path has too many symbolic links"));
                        }
                        descend(root, inside, &fs::read_link(next)?, links, create)?;
                        continue;
                    }
                    Some(kind) if kind.is_dir() => {}
                    Some(kind) if !kind.is_char_device() => {
                        return Err(invalid("a path leads through a file"));
                    }
                    // Nothing, or a whiteout.
                    _ => create(&next)?,
                }
                inside.push(name);
                if inside.components().count() > DEPTH_MAX {
                    return Err(invalid("a path has more than 256 directories"));
                }
            }
        }
    }
    Ok(())
}

fn invalid(why: &str) -> Error {
    Error::Invalid(why.to_owned())
}
