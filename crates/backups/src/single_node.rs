//! Snapshots of a node with the embedded store: a crash-consistent archive of its store and queue, with its settings
//! and keys.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use store::{EmbeddedStore, Listing, Store};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::Error;

const STORE_FILE: &str = "store.redb";
const QUEUE_DIR: &str = "queue";
/// Contains the store's random ID. A restore omits this file, so that the restored node starts a new backup series.
const ID_FILE: &str = "store-id";

/// How many times the node tries to capture the queue between two commits.
const ATTEMPTS_MAX: usize = 2000;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(5);

/// A queue file's name, handle and length at the time of the snapshot. The queue is append-only, and an open file stays
/// readable after it is removed.
type Segment = (String, File, u64);

/// The ID of the store in this data directory.
pub(crate) async fn store_id(data_dir: &Path) -> io::Result<u64> {
    let path = data_dir.join(ID_FILE);
    let read_or_create = move || match fs::read_to_string(&path) {
        Ok(text) => text.trim().parse().map_err(io::Error::other),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let id: u64 = rand::random();
            support::files::replace(&path, id.to_string()).map(|()| id)
        }
        Err(error) => Err(error),
    };
    spawn_blocking(read_or_create).await?
}

/// Writes the archive to `to`. `files` maps additional archive entries to their source paths.
pub(crate) async fn save(
    store: &Arc<dyn Store>,
    data_dir: &Path,
    files: Vec<(String, PathBuf)>,
    to: PathBuf,
) -> Result<(), Error> {
    let (records, segments) = capture(store, &data_dir.join(QUEUE_DIR)).await?;
    let place = to.display().to_string();
    let written = spawn_blocking(move || write(&to, &records, segments, &files)).await;
    let written = written.unwrap_or_else(|error| Err(error.into()));
    written.map_err(|error| Error::Unavailable(format!("writing {place}: {error}")))
}

/// Unpacks an archive into a new directory, and syncs its files.
pub(crate) async fn unpack(archive: PathBuf, into: PathBuf) -> io::Result<()> {
    let unpack = move || {
        // An interrupted restore may have left the files of another backup.
        if into.exists() {
            fs::remove_dir_all(&into)?;
        }
        fs::create_dir_all(&into)?;
        for entry in tar::Archive::new(File::open(archive)?).entries()? {
            let mut entry = entry?;
            if entry.unpack_in(&into)? {
                File::open(into.join(entry.path()?))?.sync_all()?;
            }
        }
        Ok(())
    };
    spawn_blocking(unpack).await?
}

/// Captures the queue at a single store revision. Otherwise the snapshot could contain an execution's record without
/// its delivery.
async fn capture(store: &Arc<dyn Store>, queue: &Path) -> Result<(Listing, Vec<Segment>), Error> {
    let unreadable =
        |error: io::Error| Error::Unavailable(format!("reading {}: {error}", queue.display()));
    for _ in 0..ATTEMPTS_MAX {
        // No record has this prefix.
        let before = store.list(".").await?.revision;
        let directory = queue.to_owned();
        let segments = spawn_blocking(move || open_segments(&directory)).await;
        let segments = segments.unwrap_or_else(|error| Err(error.into()));
        if let Some(segments) = segments.map_err(unreadable)?
            && store.list(".").await?.revision == before
        {
            let records = store.list("").await?;
            if records.revision == before {
                return Ok((records, segments));
            }
        }
        sleep(ATTEMPT_PAUSE).await;
    }
    Err(Error::Unavailable(format!(
        "the store changed during each of {ATTEMPTS_MAX} attempts to copy it together with the queue"
    )))
}

/// `None` if the queue has added or removed a file meanwhile.
fn open_segments(directory: &Path) -> io::Result<Option<Vec<Segment>>> {
    let names = segment_names(directory)?;
    let mut segments = Vec::new();
    for name in &names {
        let file = match File::open(directory.join(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let bytes = file.metadata()?.len();
        segments.push((format!("{QUEUE_DIR}/{name}"), file, bytes));
    }
    Ok((segment_names(directory)? == names).then_some(segments))
}

fn segment_names(directory: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        // The queue is in memory or in NATS.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let path = entry?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == "segment")
        {
            names.extend(
                path.file_name()
                    .map(|name| name.to_string_lossy().into_owned()),
            );
        }
    }
    names.sort_unstable();
    Ok(names)
}

fn write(
    to: &Path,
    records: &Listing,
    mut parts: Vec<Segment>,
    files: &[(String, PathBuf)],
) -> io::Result<()> {
    let open = |name: &str, path: &Path| {
        let named = |error| io::Error::other(format!("{}: {error}", path.display()));
        let file = File::open(path).map_err(named)?;
        let bytes = file.metadata()?.len();
        io::Result::Ok((name.to_owned(), file, bytes))
    };
    // The archive's path serves as a temporary file for the store.
    EmbeddedStore::write_file(to, records)?;
    parts.push(open(STORE_FILE, to)?);
    fs::remove_file(to)?;
    for (name, path) in files {
        parts.push(open(name, path)?);
    }
    let new = support::files::NewFile::begin(to)?;
    let mut archive = tar::Builder::new(new.file());
    for (name, file, bytes) in parts {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes);
        header.set_mode(0o600);
        let mut content = file.take(bytes);
        archive.append_data(&mut header, &name, &mut content)?;
        if content.limit() > 0 {
            return Err(io::Error::other(format!(
                "{name} was truncated during the backup"
            )));
        }
    }
    archive.into_inner()?;
    new.replace()
}

#[cfg(test)]
mod tests {
    use store::MemoryStore;

    use super::*;

    #[tokio::test]
    async fn archive_has_the_store_and_the_queue_of_one_instant() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        let store: Arc<dyn Store> = Arc::new(MemoryStore::new());
        let revision = store.put("functions/a", "{}".into(), None).await.unwrap();
        fs::create_dir(file("queue")).unwrap();
        for name in ["1.segment", "2.segment", "reserve"] {
            fs::write(file("queue").join(name), name).unwrap();
        }
        fs::write(file("key"), "secret").unwrap();

        let (records, segments) = capture(&store, &file("queue")).await.unwrap();
        store.delete("functions/a", None).await.unwrap();
        fs::remove_file(file("queue/1.segment")).unwrap();
        fs::write(file("queue/2.segment"), "2.segment, and later records").unwrap();
        let files = [("files/key".to_owned(), file("key"))];
        write(&file("archive"), &records, segments, &files).unwrap();

        unpack(file("archive"), file("copy")).await.unwrap();
        let read = |name: &str| fs::read_to_string(file("copy").join(name)).ok();
        assert_eq!(read("queue/1.segment").unwrap(), "1.segment");
        assert_eq!(read("queue/2.segment").unwrap(), "2.segment");
        assert_eq!(read("queue/reserve"), None);
        assert_eq!(read("files/key").unwrap(), "secret");
        let copy = EmbeddedStore::open(file("copy/store.redb")).unwrap();
        let entry = copy.get("functions/a").await.unwrap().unwrap();
        assert_eq!(entry.revision, revision);
    }
}
