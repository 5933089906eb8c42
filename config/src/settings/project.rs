//! Finds the data directory of the project in which a node runs: the default of `node.data_dir`.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The data directory, in the project's root.
const DATA_DIR: &str = ".hearth";
/// The data directory of the first release, in the directory where the node was started.
const RELEASED_DATA_DIR: &str = "hearth-data";
/// The file that describes a function.
const FUNCTION_FILE: &str = "hearth.toml";

/// The data directory for a node that is started in the current directory.
pub(super) fn data_dir() -> PathBuf {
    let home = std::env::home_dir().map(|home| home.canonicalize().unwrap_or(home));
    match std::env::current_dir() {
        Ok(current) => data_dir_for(&current, home.as_deref()),
        // The current directory was deleted: creating the data directory will fail, and say so.
        Err(_) => DATA_DIR.into(),
    }
}

/// The data directory for a node started in `current`. The path is relative if the directory is directly inside
/// `current`.
fn data_dir_for(current: &Path, home: Option<&Path>) -> PathBuf {
    if current.join(RELEASED_DATA_DIR).is_dir() {
        return RELEASED_DATA_DIR.into();
    }
    let root = root(current, home);
    let name = if root.join(RELEASED_DATA_DIR).is_dir() {
        RELEASED_DATA_DIR
    } else {
        DATA_DIR
    };
    if root == current {
        name.into()
    } else {
        root.join(name)
    }
}

/// The root of the project that contains a directory: the nearest directory upwards with `.hearth` or `hearth.toml`, otherwise the
/// directory itself.
fn root<'a>(current: &'a Path, home: Option<&Path>) -> &'a Path {
    let is_root = |dir: &&Path| dir.join(DATA_DIR).is_dir() || dir.join(FUNCTION_FILE).is_file();
    let parents = current.ancestors().skip(1);
    let parents = parents.take_while(|dir| may_be_project(dir, home));
    // Never search above the home directory, even when starting in it. Those directories belong to other users.
    let parents = parents.take_while(|_| Some(current) != home);
    std::iter::once(current)
        .chain(parents)
        .find(is_root)
        .unwrap_or(current)
}

/// Whether an ancestor directory may be a project root. In a world-writable directory, the files may belong to another
/// user. The path must be UTF-8, because settings are strings.
fn may_be_project(dir: &Path, home: Option<&Path>) -> bool {
    let is_shared = || {
        dir.metadata()
            .is_ok_and(|metadata| metadata.mode() & 0o002 != 0)
    };
    dir.parent().is_some() && dir.to_str().is_some() && Some(dir) != home && !is_shared()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Creates files and directories, which end in `/`, and checks the data directory for a node that is started in `current`.
    #[track_caller]
    fn check(entries: &[&str], current: &str, expected: &str) {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().join("home");
        fs::create_dir_all(home.join("shop/greet/src")).unwrap();
        for entry in entries {
            let path = home.join(entry);
            if entry.ends_with('/') {
                fs::create_dir_all(path).unwrap();
            } else {
                fs::write(path, "").unwrap();
            }
        }
        let found = data_dir_for(&home.join(current), Some(&home));
        let expected = match expected.split_once("~/") {
            Some((_, below)) => home.join(below),
            None => expected.into(),
        };
        assert_eq!(found, expected, "{entries:?} in {current}");
    }

    #[test]
    fn project_has_one_data_directory() {
        check(&[], "shop/greet", ".hearth");
        check(&["shop/greet/hearth.toml"], "shop/greet", ".hearth");
        let function = ["shop/greet/hearth.toml"];
        check(&function, "shop/greet/src", "~/shop/greet/.hearth");
        check(&["shop/.hearth/"], "shop/greet/src", "~/shop/.hearth");
        let both = ["shop/.hearth/", "shop/greet/hearth.toml"];
        check(&both, "shop/greet/src", "~/shop/greet/.hearth");
    }

    #[test]
    fn existing_data_of_first_release_is_used() {
        let here = ["shop/greet/hearth-data/", "shop/greet/.hearth/"];
        check(&here, "shop/greet", "hearth-data");
        let in_root = ["shop/hearth-data/", "shop/hearth.toml"];
        check(&in_root, "shop/greet/src", "~/shop/hearth-data");
        // Without a project, only the current directory counts, as in the first release.
        check(&["shop/hearth-data/"], "shop/greet", ".hearth");
    }

    #[test]
    fn home_directory_is_project_only_for_commands_in_it() {
        let files = [".hearth/", "hearth.toml", "../hearth.toml"];
        check(&files, "shop/greet", ".hearth");
        check(&files, ".", ".hearth");
        check(&["../hearth.toml"], "", ".hearth");
    }

    #[test]
    fn directory_that_everybody_may_write_to_is_no_project() {
        let dir = tempfile::tempdir().unwrap();
        let shared = dir.path().join("shared");
        fs::create_dir_all(shared.join("own")).unwrap();
        fs::create_dir(shared.join(".hearth")).unwrap();
        fs::set_permissions(&shared, Permissions::from_mode(0o1777)).unwrap();
        assert_eq!(
            data_dir_for(&shared.join("own"), None),
            Path::new(".hearth")
        );
        assert_eq!(data_dir_for(&shared, None), Path::new(".hearth"));
    }
}
