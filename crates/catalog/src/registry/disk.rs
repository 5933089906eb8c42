//! The disk snapshot that lets a node start while the store is unavailable. Changes are appended, and the file is
//! compacted once half of it is obsolete. See docs/adr/0004.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::{Entry, Listing, Revision};
use tokio::sync::watch;
use tokio_util::task::TaskTracker;

use crate::persistent_map::PersistentMap;

/// The first line of the file.
#[derive(Debug, Serialize, Deserialize)]
struct Head {
    format: u32,
    cluster: String,
    revision: Revision,
    /// The number of entries written with this header. Any later lines were appended.
    entries: usize,
}

/// An entry in the file. It overrides earlier lines with the same key.
#[derive(Debug, Serialize, Deserialize)]
struct Line {
    key: String,
    /// `null` for a record that was deleted.
    value: Value,
    revision: Revision,
}

const FORMAT: u32 = 1;

/// The approximate size of a line without its key and value, in bytes.
const LINE_OVERHEAD: usize = 40;

/// Everything that a node knows of the store; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    /// The newest revision it was built from.
    pub(crate) revision: Revision,
    /// The records of all kinds, by key.
    pub(crate) entries: PersistentMap<String, Arc<Entry>>,
}

impl Snapshot {
    /// The records under a prefix.
    pub(super) fn listing(&self, prefix: &str) -> Listing {
        let entries = self.entries.values();
        let entries = entries.filter(|entry| entry.key.starts_with(prefix));
        let mut entries: Vec<_> = entries.map(|entry| Entry::clone(entry)).collect();
        entries.sort_unstable_by(|left, right| left.key.cmp(&right.key));
        Listing {
            entries,
            revision: self.revision,
        }
    }
}

/// Writes snapshots in the background, skipping to the newest if several arrive during a write. When the writer is
/// dropped, its task writes the last snapshot and exits.
#[derive(Debug)]
pub(super) struct Writer {
    snapshot: watch::Sender<Snapshot>,
}

/// The file after a write.
struct FileState {
    snapshot: Snapshot,
    bytes: u64,
    /// The approximate number of bytes that compaction would free.
    obsolete_bytes: u64,
}

impl Writer {
    pub(super) fn start(path: PathBuf, cluster: String, tracker: &TaskTracker) -> Self {
        let (snapshot, mut newest) = watch::channel(Snapshot::default());
        tracker.spawn(async move {
            let mut written = None;
            while newest.changed().await.is_ok() {
                let snapshot = newest.borrow_and_update().clone();
                let path = path.clone();
                let cluster = cluster.clone();
                let before = written.take();
                let writing = move || write(&path, &cluster, before, snapshot);
                match tokio::task::spawn_blocking(writing).await {
                    Ok(Ok(after)) => written = Some(after),
                    Ok(Err(error)) => {
                        tracing::warn!(%error, "writing the registry snapshot failed; a start without the store would miss the latest changes");
                    }
                    // The runtime is shutting down.
                    Err(_) => {}
                }
            }
        });
        Self { snapshot }
    }

    pub(super) fn write(&self, snapshot: Snapshot) {
        self.snapshot.send_replace(snapshot);
    }
}

/// Brings the file up to date. `before` is `None` at the start and after a failure, when its content is not known.
fn write(
    path: &Path,
    cluster: &str,
    before: Option<FileState>,
    snapshot: Snapshot,
) -> io::Result<FileState> {
    if let Some(before) = before
        && let Some(written) = append(path, &before, &snapshot)?
    {
        return Ok(written);
    }
    replace(path, cluster, snapshot)
}

/// Appends the changes. Returns `None` if the file must be rewritten instead.
fn append(path: &Path, before: &FileState, snapshot: &Snapshot) -> io::Result<Option<FileState>> {
    // Readers use the highest revision in the file, which would be wrong after the store was restored.
    if snapshot.revision < before.snapshot.revision {
        return Ok(None);
    }
    let mut changes = Vec::new();
    let mut obsolete_bytes = before.obsolete_bytes;
    for change in snapshot.entries.changes_since(&before.snapshot.entries) {
        let line_bytes = |value_len: usize| (LINE_OVERHEAD + change.key.len() + value_len) as u64;
        obsolete_bytes += change.before.map_or(0, |old| line_bytes(old.value.len()));
        let line = match change.after {
            Some(entry) => Line::of(entry),
            None => {
                obsolete_bytes += line_bytes(0);
                Line {
                    key: change.key.clone(),
                    value: Value::Null,
                    revision: snapshot.revision,
                }
            }
        };
        changes.push(line);
    }
    // Write in commit order, so that a truncated file never contains a record without its dependencies.
    changes.sort_by_key(|line| (line.revision, line.value.is_null()));
    let mut lines = Vec::new();
    for line in &changes {
        write_line(&mut lines, line)?;
    }
    let bytes = before.bytes + lines.len() as u64;
    if obsolete_bytes > bytes / 2 {
        return Ok(None);
    }
    let Ok(mut file) = File::options().append(true).open(path) else {
        return Ok(None);
    };
    // Something else has changed the file, such as the writer of a restarted actor.
    if file.metadata()?.len() != before.bytes {
        return Ok(None);
    }
    if !lines.is_empty()
        && let Err(error) = file.write_all(&lines).and_then(|()| file.sync_data())
    {
        // Remove a partial line. If truncating fails too, the next write replaces the file.
        let _ = file.set_len(before.bytes);
        return Err(error);
    }
    Ok(Some(FileState {
        snapshot: snapshot.clone(),
        bytes,
        obsolete_bytes,
    }))
}

fn replace(path: &Path, cluster: &str, snapshot: Snapshot) -> io::Result<FileState> {
    let new = support::files::NewFile::begin(path)?;
    let mut file = BufWriter::new(new.file());
    let head = Head {
        format: FORMAT,
        cluster: cluster.to_owned(),
        revision: snapshot.revision,
        entries: snapshot.entries.len(),
    };
    write_line(&mut file, &head)?;
    for entry in snapshot.entries.values() {
        write_line(&mut file, &Line::of(entry))?;
    }
    file.flush()?;
    drop(file);
    let bytes = new.file().metadata()?.len();
    new.replace()?;
    Ok(FileState {
        snapshot,
        bytes,
        obsolete_bytes: 0,
    })
}

fn write_line(to: &mut impl Write, line: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *to, line)?;
    to.write_all(b"\n")
}

impl Line {
    fn of(entry: &Entry) -> Self {
        Self {
            key: entry.key.clone(),
            // A record that is not JSON could not be read from the store either, and counts as deleted.
            value: serde_json::from_slice(&entry.value).unwrap_or_default(),
            revision: entry.revision,
        }
    }
}

/// Reads the snapshot of this cluster, if there is a complete one.
pub(super) async fn read(path: PathBuf, cluster: String) -> Option<Snapshot> {
    let read = tokio::task::spawn_blocking(move || read_file(&path, &cluster))
        .await
        .ok()?;
    match read {
        Ok(snapshot) => Some(snapshot),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(%error, "registry snapshot cannot be used");
            None
        }
    }
}

fn read_file(path: &Path, cluster: &str) -> io::Result<Snapshot> {
    let invalid = |why: String| io::Error::new(ErrorKind::InvalidData, why);
    let mut lines = BufReader::new(File::open(path)?).split(b'\n');
    let head = lines.next().ok_or_else(|| invalid("it is empty".into()))?;
    let head: Head = serde_json::from_slice(&head?)?;
    if head.format != FORMAT || head.cluster != cluster {
        return Err(invalid(format!(
            "the snapshot belongs to cluster {} and has format {}",
            head.cluster, head.format
        )));
    }
    let mut snapshot = Snapshot {
        revision: head.revision,
        entries: PersistentMap::default(),
    };
    for (index, line) in lines.enumerate() {
        let line = match serde_json::from_slice::<Line>(&line?) {
            Ok(line) => line,
            // A crash or a full disk truncated the appended changes.
            Err(_) if index >= head.entries => break,
            Err(error) => return Err(error.into()),
        };
        snapshot.revision = snapshot.revision.max(line.revision);
        if line.value.is_null() {
            snapshot.entries.remove(line.key.as_str());
            continue;
        }
        let entry = Entry {
            key: line.key.clone(),
            value: serde_json::to_vec(&line.value)?.into(),
            revision: line.revision,
        };
        snapshot.entries.insert(line.key, Arc::new(entry));
    }
    Ok(snapshot)
}

#[cfg(test)]
mod tests;
