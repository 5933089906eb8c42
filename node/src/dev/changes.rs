//! Decides which changes to a function's files cause a deployment.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cli::has_ending;
use tokio::time::{Instant, timeout};

use super::watcher::{Event, Watcher};

/// Changes less than this far apart are merged into one, such as the steps in which an editor saves a file.
const QUIET_PERIOD: Duration = Duration::from_millis(100);
/// Stop waiting for a quiet period after this time, because a function may write continuously.
const BUSY_PERIOD_MAX: Duration = Duration::from_secs(2);
/// Larger files are compared by size and modification time instead of by contents.
const READ_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Extensions of files that users edit, possibly during a deployment.
const SOURCE_ENDINGS: &str = "c cc cjs cpp cs css go h html j2 java jinja js jsx kt mjs mod mts php proto py rb rs scss sh sql \
    svelte tmpl toml ts tsx vue";
/// A file that changes during this many consecutive deployments is treated as output of the function or its build.
const OUTPUT_WRITES: u32 = 2;
/// Like [`OUTPUT_WRITES`], but for source files, which are still watched between deployments.
const SOURCE_WRITES: u32 = 5;

/// A snapshot of a directory's files, excluding hidden files and files that `.gitignore` matches.
#[derive(Debug, Clone, Default)]
pub(super) struct Files(BTreeMap<PathBuf, File>);

#[derive(Debug, Clone, Copy)]
struct File {
    modified: Option<SystemTime>,
    len: u64,
    /// Hash of the file's contents.
    hash: u64,
    /// The number of consecutive deployments during which the file changed.
    writes: u32,
}

impl File {
    fn read(path: &Path, metadata: &Metadata, writes: u32) -> Self {
        let modified = metadata.modified().ok();
        let len = metadata.len();
        Self {
            modified,
            len,
            hash: hash(path, modified, len),
            writes,
        }
    }

    fn is_output(&self, path: &Path) -> bool {
        self.writes >= OUTPUT_WRITES && !is_source(path)
    }
}

impl Files {
    /// Reads all source files. Reuses hashes from `before` if size and modification time match.
    pub(super) async fn read(watcher: &Arc<Watcher>, before: &Self) -> Self {
        before.clone().update(watcher, vec![Event::Rescan]).await
    }

    /// Reads the files that the events name, and scans the directories only if there may be new source files.
    async fn update(mut self, watcher: &Arc<Watcher>, events: Vec<Event>) -> Self {
        let watcher = Arc::clone(watcher);
        let updated = tokio::task::spawn_blocking(move || {
            let mut needs_scan = false;
            for event in events {
                match event {
                    Event::Added(path) | Event::Changed(path) if self.0.contains_key(&path) => {
                        self.reread(path);
                    }
                    // The temporary files of editors are gone by now.
                    Event::Added(path) | Event::Changed(path) => needs_scan |= path.exists(),
                    Event::Rescan => needs_scan = true,
                }
            }
            if needs_scan {
                Self::read_blocking(&watcher, &self)
            } else {
                self
            }
        });
        // The task fails only when the runtime shuts down.
        updated.await.unwrap_or_default()
    }

    fn reread(&mut self, path: PathBuf) {
        let writes = self.0.remove(&path).map_or(0, |file| file.writes);
        if let Some(metadata) = path.symlink_metadata().ok().filter(Metadata::is_file) {
            let file = File::read(&path, &metadata, writes);
            self.0.insert(path, file);
        }
    }

    fn read_blocking(watcher: &Watcher, before: &Self) -> Self {
        let files = watcher.scan().into_iter().map(|(path, metadata)| {
            let stamp = (metadata.modified().ok(), metadata.len());
            let file = match before.0.get(&path) {
                Some(known) if (known.modified, known.len) == stamp => *known,
                known => File::read(&path, &metadata, known.map_or(0, |file| file.writes)),
            };
            (path, file)
        });
        Self(files.collect())
    }

    /// Returns the first file that was added, changed or removed since `before`, ignoring generated output.
    pub(super) fn first_change<'a>(&'a self, before: &'a Self) -> Option<&'a Path> {
        let differs = |one: &Self, path: &PathBuf, file: &File| {
            one.0.get(path).is_none_or(|other| other.hash != file.hash)
        };
        let changed = self
            .0
            .iter()
            .find(|(path, file)| !file.is_output(path) && differs(before, path, file));
        let removed = || {
            before
                .0
                .iter()
                .find(|(path, file)| !file.is_output(path) && !self.0.contains_key(*path))
        };
        let (path, _) = changed.or_else(removed)?;
        Some(path)
    }

    /// Absorbs the changes that a deployment caused, given the snapshot taken after it: new files, removed files other
    /// than sources, and files that change in every deployment. Other changes may be the user's edits and stay pending.
    ///
    /// Returns the files to report as ignored.
    pub(super) fn accept_outputs(&mut self, later: &Self) -> Vec<PathBuf> {
        self.0
            .retain(|path, _| later.0.contains_key(path) || is_source(path));
        let mut ignored = Vec::new();
        for (path, file) in &later.0 {
            let Some(known) = self.0.get_mut(path) else {
                self.0.insert(path.clone(), File { writes: 1, ..*file });
                continue;
            };
            if known.is_output(path) {
                continue;
            }
            known.writes = if known.hash == file.hash {
                0
            } else {
                known.writes + 1
            };
            if known.is_output(path) || known.writes >= SOURCE_WRITES {
                *known = File {
                    writes: known.writes,
                    ..*file
                };
                ignored.push(path.clone());
            }
        }
        ignored
    }

    /// Waits until the files differ from this snapshot and have stopped changing. Returns the new snapshot and one changed
    /// path.
    pub(super) async fn changed(&self, watcher: &Arc<Watcher>) -> io::Result<(Self, PathBuf)> {
        let mut now = Self::read(watcher, self).await;
        loop {
            if let Some(path) = now.first_change(self).map(Path::to_owned) {
                return Ok((now, path));
            }
            let is_relevant = |event: &Event| match event {
                Event::Changed(path) => now.0.get(path).is_some_and(|file| !file.is_output(path)),
                Event::Added(_) | Event::Rescan => true,
            };
            let mut events = watcher.next(is_relevant).await?;
            let deadline = Instant::now() + BUSY_PERIOD_MAX;
            while Instant::now() < deadline
                && let Ok(more) = timeout(QUIET_PERIOD, watcher.next(is_relevant)).await
            {
                events.extend(more?);
            }
            events.sort_unstable();
            events.dedup();
            now = now.update(watcher, events).await;
        }
    }
}

fn is_source(path: &Path) -> bool {
    has_ending(path, SOURCE_ENDINGS)
        || path.ends_with("Dockerfile")
        || path.ends_with("requirements.txt")
        || path.ends_with("package.json")
}

/// Hashes a file's contents, or its size and modification time if it is too large or was just removed.
fn hash(path: &Path, modified: Option<SystemTime>, len: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    let contents = (len <= READ_BYTES_MAX).then(|| std::fs::read(path));
    match contents {
        Some(Ok(contents)) => contents.hash(&mut hasher),
        _ => (modified, len).hash(&mut hasher),
    }
    hasher.finish()
}

#[cfg(test)]
mod tests;
