//! A directory to unpack into, with files around it that must not change.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chroot};
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, unshare};
use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

/// Calls `unpack` with an empty directory, and panics if anything outside it changes. From there, `../outside` has `file` and `sub`.
///
/// It runs on a thread without capabilities whose root is a temporary directory, so that a bug cannot reach the machine's files.
pub(crate) fn with_directory<T: Send>(unpack: impl FnOnce(&Path) -> T + Send) -> T {
    let scratch = tempfile::tempdir().expect("TMPDIR is writable");
    let run = || -> io::Result<T> {
        let top = match confine(scratch.path()) {
            Ok(()) => Path::new("/"),
            // Tests run only the seeds, and must pass for a user who may not change the root.
            Err(_) if cfg!(test) => scratch.path(),
            Err(error) => panic!("cannot confine the target, use scripts/fuzz.sh: {error}"),
        };
        let root = top.join("root");
        fs::create_dir(&root)?;
        fs::create_dir_all(top.join("outside/sub"))?;
        fs::write(top.join("outside/file"), "outside")?;
        let snapshot = || {
            ["", "outside", "outside/file", "outside/sub"].map(|name| {
                let path = top.join(name);
                let children = fs::read_dir(&path).map(Iterator::count).ok();
                let file = path.symlink_metadata().expect("the file still exists");
                let changed = (file.ctime(), file.ctime_nsec(), file.modified().ok());
                (children, file.mode(), file.nlink(), file.len(), changed)
            })
        };
        let before = snapshot();
        let result = unpack(&root);
        assert_eq!(snapshot(), before, "files outside the directory changed");
        Ok(result)
    };
    let joined = std::thread::scope(|scope| scope.spawn(run).join());
    let result = joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    result.expect("the scratch directory is writable")
}

/// All files below a directory, without following links. Makes the directories accessible, so that they can be removed.
pub(crate) fn list_files(root: &Path) -> Vec<(PathBuf, Metadata)> {
    let mut files = Vec::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        fs::set_permissions(&directory, Permissions::from_mode(0o755)).expect("it is ours");
        for entry in fs::read_dir(directory).expect("it is accessible") {
            let path = entry.expect("the directory is readable").path();
            let metadata = path.symlink_metadata().expect("a listed file exists");
            if metadata.is_dir() {
                directories.push(path.clone());
            }
            files.push((path, metadata));
        }
    }
    files
}

/// Affects only the calling thread.
fn confine(root: &Path) -> io::Result<()> {
    unshare(CloneFlags::CLONE_FS)?;
    chroot(root)?;
    std::env::set_current_dir("/")?;
    let none = CapabilitySets {
        effective: CapabilitySet::empty(),
        permitted: CapabilitySet::empty(),
        inheritable: CapabilitySet::empty(),
    };
    Ok(set_capabilities(None, none)?)
}
