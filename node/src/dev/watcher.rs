//! Watches a project's directories with inotify.
//!
//! Each directory gets its own watch, so that ignored ones, such as `node_modules`, do not count towards the user's limit.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::Metadata;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use cli::{outside_function_dirs, walk_sources};
use parking_lot::Mutex;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;
use tokio::net::unix::pipe::Receiver;

use super::print_error;

/// A file counts as written when it is closed, so a log that stays open causes no events.
const WATCHED: WatchFlags = WatchFlags::CLOSE_WRITE
    .union(WatchFlags::CREATE)
    .union(WatchFlags::DELETE)
    .union(WatchFlags::MOVE);

#[derive(Debug)]
pub(super) struct Watcher {
    root: PathBuf,
    inotify: OwnedFd,
    /// The watched directories, by watch descriptor.
    dirs: Mutex<HashMap<i32, PathBuf>>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Event {
    /// A file was created, or renamed to this path.
    Added(PathBuf),
    /// A file was written or removed.
    Changed(PathBuf),
    /// Any file may have changed: a directory or a `.gitignore` has changed, or the kernel has dropped events.
    Rescan,
}

impl Watcher {
    /// Creates a watcher for `root` and any function directories outside it. It reports events after the first [`Watcher::scan`].
    pub(super) fn new(root: &Path) -> anyhow::Result<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)
            .map_err(|error| anyhow!("cannot watch for changes: {}", explain(error)))?;
        Ok(Self {
            root: root.to_owned(),
            inotify,
            dirs: Mutex::default(),
        })
    }

    /// Lists the source files, and from now on watches exactly the directories that can contain such files.
    pub(super) fn scan(&self) -> Vec<(PathBuf, Metadata)> {
        let mut roots = outside_function_dirs(&self.root);
        roots.insert(0, self.root.clone());
        let mut files = Vec::new();
        let mut dirs = HashMap::new();
        let mut failure = None;
        // A directory is watched before its entries are read, so no new file is missed.
        for (path, metadata) in roots.iter().flat_map(|root| walk_sources(root)) {
            if metadata.is_file() {
                files.push((path, metadata));
            } else if metadata.is_dir() {
                match inotify::add_watch(&self.inotify, &path, WATCHED) {
                    Ok(watch) => drop(dirs.insert(watch, path)),
                    // The directory is gone, or its files cannot be deployed either.
                    Err(Errno::NOENT | Errno::ACCESS) => {}
                    Err(error) => failure = failure.or(Some((path, error))),
                }
            }
        }
        if let Some((path, error)) = failure {
            let path = path.display();
            print_error(&format!(
                "error: changes in {path} and possibly other directories will not be deployed: {}",
                explain(error)
            ));
        }
        let mut watched = self.dirs.lock();
        for watch in watched.keys().filter(|watch| !dirs.contains_key(*watch)) {
            // This fails if the directory was deleted, which has removed its watch.
            let _ = inotify::remove_watch(&self.inotify, *watch);
        }
        *watched = dirs;
        files
    }

    /// Waits for the next events that pass the filter. Cancelling the wait loses none of them.
    pub(super) async fn next(&self, filter: impl Fn(&Event) -> bool) -> io::Result<Vec<Event>> {
        // Tokio's type for pipes can wait for any descriptor, without the unsafe code that `AsyncFd` needs.
        let receiver = Receiver::from_owned_fd_unchecked(self.inotify.try_clone()?)?;
        loop {
            receiver.readable().await?;
            let mut events = match receiver.try_io(|| self.read()) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                read => read?,
            };
            events.retain(&filter);
            if !events.is_empty() {
                return Ok(events);
            }
            // A stream of other events must not keep the caller's timeout from firing.
            tokio::task::yield_now().await;
        }
    }

    /// Reads one buffer of events. Fails with `WouldBlock` if there are none.
    fn read(&self) -> io::Result<Vec<Event>> {
        let mut buffer = [MaybeUninit::uninit(); 8192];
        let mut reader = inotify::Reader::new(&self.inotify, &mut buffer);
        let dirs = self.dirs.lock();
        let mut events = Vec::new();
        loop {
            let event = reader.next()?;
            let flags = event.events();
            let name = event
                .file_name()
                .map(|name| OsStr::from_bytes(name.to_bytes()));
            if flags.intersects(ReadFlags::QUEUE_OVERFLOW | ReadFlags::ISDIR)
                || name.is_some_and(|name| name == ".gitignore")
            {
                events.push(Event::Rescan);
            } else if let Some((dir, name)) = dirs.get(&event.wd()).zip(name) {
                let is_new = flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO);
                let kind = if is_new { Event::Added } else { Event::Changed };
                events.push(kind(dir.join(name)));
            }
            if reader.is_buffer_empty() {
                return Ok(events);
            }
        }
    }
}

/// The kernel reports inotify's limits as "No space left on device" and "Too many open files".
fn explain(error: Errno) -> String {
    match error {
        Errno::NOSPC => "the limit of inotify watches is reached; add large directories to .gitignore, \
                         or raise the sysctl fs.inotify.max_user_watches"
            .to_owned(),
        Errno::MFILE => "the limit of inotify instances is reached; raise the sysctl fs.inotify.max_user_instances".to_owned(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn ignored_directories_use_no_watches() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        for name in ["src/lib", "dist/js", "node_modules/a", ".venv/lib"] {
            fs::create_dir_all(dir.join(name)).unwrap();
        }
        let watcher = Watcher::new(dir).unwrap();
        let watches = || {
            watcher.scan();
            let descriptor = watcher.inotify.as_raw_fd();
            let listed = fs::read_to_string(format!("/proc/self/fdinfo/{descriptor}")).unwrap();
            listed.matches("inotify wd:").count()
        };
        assert_eq!(watches(), 5);
        fs::write(dir.join(".gitignore"), "dist").unwrap();
        assert_eq!(watches(), 3);
    }

    #[test]
    fn errors_name_the_limit() {
        assert!(explain(Errno::NOSPC).contains("fs.inotify.max_user_watches"));
        assert!(explain(Errno::MFILE).contains("fs.inotify.max_user_instances"));
    }
}
