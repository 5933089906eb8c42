//! Protects a node's data directory from other users and from git, because it holds secrets and their decryption key.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// The names that a data directory has by default: today, and in the first release.
pub const DEFAULT_NAMES: [&str; 2] = [".hearth", "hearth-data"];

const GITIGNORE: &str = "# The data of a Hearth node, with its secrets and their key.\n*\n";
/// The mode bit of a directory that users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Creates a data directory that only its owner can read, and that git ignores.
///
/// An existing one is changed only if it is empty or has a default name. Any other may also have files that are not the node's.
pub fn prepare(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let is_shared = dir.metadata()?.permissions().mode() & STICKY != 0;
    if has_default_name(dir) || (!is_shared && fs::read_dir(dir)?.next().is_none()) {
        create_private(dir)?;
        // The file may exist, and a node must also start on a full disk.
        let _ = crate::files::create(&dir.join(".gitignore"), GITIGNORE);
    }
    Ok(())
}

/// Creates a directory that only its owner can read, or restricts an existing one.
pub fn create_private(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    // A mounted volume may belong to another user, or have no modes.
    let _ = fs::set_permissions(dir, Permissions::from_mode(0o700));
    Ok(())
}

/// Whether a directory has the data of a node, or of the nodes of `hearth dev`.
pub fn is_data_dir(dir: &Path) -> bool {
    let has = |names: [&str; 2]| names.iter().all(|name| dir.join(name).exists());
    has_default_name(dir) || has(["node-id", "generation"]) || has(["cluster-secret", "n1"])
}

/// Whether a path ends in one of [`DEFAULT_NAMES`].
pub fn has_default_name(dir: &Path) -> bool {
    DEFAULT_NAMES.iter().any(|name| dir.ends_with(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nodes_own_directory_is_restricted() {
        let root = tempfile::tempdir().unwrap();
        for (name, mode, has_file, expected) in [
            ("new", None, false, 0o700),
            ("empty", Some(0o755), false, 0o700),
            (".hearth", Some(0o755), true, 0o700),
            ("hearth-data", Some(0o755), true, 0o700),
            ("project", Some(0o755), true, 0o755),
            ("tmp", Some(0o1777), false, 0o1777),
        ] {
            let dir = root.path().join(name);
            if let Some(mode) = mode {
                fs::create_dir(&dir).unwrap();
                fs::set_permissions(&dir, Permissions::from_mode(mode)).unwrap();
            }
            if has_file {
                fs::write(dir.join("secret"), "").unwrap();
            }
            prepare(&dir).unwrap();
            let mode = dir.metadata().unwrap().permissions().mode() & 0o7777;
            assert_eq!(mode, expected, "{name}");
            assert_eq!(dir.join(".gitignore").exists(), mode == 0o700, "{name}");
        }
    }
}
