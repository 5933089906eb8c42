use std::cell::RefCell;
use std::fs::{self, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::*;

thread_local! {
    /// The directories that this thread has flushed.
    pub(crate) static SYNCED: RefCell<Vec<PathBuf>> = const { RefCell::new(Vec::new()) };
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

#[test]
fn replaced_file_is_private_and_its_directory_is_flushed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("key");
    fs::write(&path, "old").unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
    replace(&path, "new").unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "new");
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(SYNCED.take(), [dir.path()]);
    assert_eq!(names(dir.path()), ["key"]);
}

#[test]
fn created_file_replaces_none_and_its_directory_is_flushed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("key");
    let slower = NewFile::begin(&path).unwrap();
    create(&path, "first").unwrap();
    assert_eq!(SYNCED.take(), [dir.path()]);
    for refused in [slower.create(), create(&path, "second")] {
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::AlreadyExists);
    }
    assert_eq!(fs::read_to_string(&path).unwrap(), "first");
    assert_eq!(names(dir.path()), ["key"]);
}

#[test]
fn unfinished_file_leaves_the_old_content() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("key");
    replace(&path, "old").unwrap();
    let new = NewFile::begin(&path).unwrap();
    new.file().write_all(b"ne").unwrap();
    drop(new);
    assert_eq!(fs::read_to_string(&path).unwrap(), "old");
    assert_eq!(names(dir.path()), ["key"]);
}

#[test]
fn leftover_of_killed_process_is_removed_and_concurrent_write_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("key");
    for name in [".key.new-1-0", ".other.new-1-0"] {
        fs::write(dir.path().join(name), "half").unwrap();
    }
    let concurrent = NewFile::begin(&path).unwrap();
    concurrent.file().write_all(b"last").unwrap();
    replace(&path, "first").unwrap();
    concurrent.replace().unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "last");
    assert_eq!(names(dir.path()), [".other.new-1-0", "key"]);
}

#[test]
fn rename_flushes_both_directories() {
    let dir = tempfile::tempdir().unwrap();
    let below = dir.path().join("below");
    fs::create_dir_all(below.join("tree")).unwrap();
    rename(&below.join("tree"), &dir.path().join("tree")).unwrap();
    assert_eq!(SYNCED.take(), [dir.path(), &below]);
    assert_eq!(sync::parent(Path::new("key")), Path::new("."));
}
