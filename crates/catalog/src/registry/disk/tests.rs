use std::fs;

use super::*;

/// A snapshot and its file.
struct Disk {
    path: PathBuf,
    snapshot: Snapshot,
    written: Option<FileState>,
    _dir: tempfile::TempDir,
}

impl Disk {
    /// Creates a snapshot with this many records, and writes it to disk.
    fn new(records: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = Self {
            path: dir.path().join("functions.snapshot"),
            snapshot: Snapshot::default(),
            written: None,
            _dir: dir,
        };
        for number in 0..records {
            disk.put(number);
        }
        disk.write();
        disk
    }

    fn put(&mut self, number: usize) {
        self.snapshot.revision.0 += 1;
        let entry = Entry {
            key: key(number),
            value: format!("{{\"a\":{}}}", self.snapshot.revision.0).into(),
            revision: self.snapshot.revision,
        };
        self.snapshot.entries.insert(key(number), Arc::new(entry));
    }

    fn write(&mut self) {
        let before = self.written.take();
        let snapshot = self.snapshot.clone();
        self.written = Some(write(&self.path, "one", before, snapshot).unwrap());
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.path).unwrap()
    }

    fn assert_is_current(&self) {
        let read = read_file(&self.path, "one").unwrap();
        assert_eq!(read.listing(""), self.snapshot.listing(""));
    }
}

fn key(number: usize) -> String {
    format!("functions/default/f{number}")
}

#[test]
fn snapshot_is_read_only_by_same_cluster() {
    let disk = Disk::new(2);
    disk.assert_is_current();
    assert!(disk.snapshot.listing("subscriptions/").entries.is_empty());
    assert!(read_file(&disk.path, "other").is_err());
    fs::write(&disk.path, "{").unwrap();
    assert!(read_file(&disk.path, "one").is_err());
}

#[test]
fn file_of_an_earlier_release_is_read() {
    let disk = Disk::new(0);
    let head = r#"{"format":1,"cluster":"one","revision":7,"entries":2}"#;
    let line = r#"{"key":"functions/default/f0","value":{"a":1},"revision":3}"#;
    fs::write(&disk.path, format!("{head}\n{line}\n")).unwrap();
    let expected = Listing {
        entries: vec![Entry {
            key: key(0),
            value: "{\"a\":1}".into(),
            revision: Revision(3),
        }],
        revision: Revision(7),
    };
    assert_eq!(read_file(&disk.path, "one").unwrap().listing(""), expected);
}

#[test]
fn change_appends_one_line_for_each_record() {
    let mut disk = Disk::new(1_000);
    let before = disk.text();
    disk.put(1);
    disk.put(1_000);
    disk.snapshot.entries.remove(&key(2));
    disk.snapshot.revision.0 += 1;
    disk.write();
    let after = disk.text();
    assert_eq!(after.strip_prefix(&before).unwrap().lines().count(), 3);
    disk.assert_is_current();
}

#[test]
fn file_is_written_anew_when_half_of_it_is_obsolete() {
    let mut disk = Disk::new(10);
    let mut rewrites = 0;
    for _ in 0..30 {
        let before = disk.text();
        disk.put(0);
        disk.write();
        let after = disk.text();
        rewrites += usize::from(!after.starts_with(&before));
        assert!(after.lines().count() <= 23, "{after}");
    }
    assert!((2..=4).contains(&rewrites), "{rewrites}");
    disk.assert_is_current();
}

#[test]
fn line_that_was_cut_off_is_ignored_only_if_it_was_appended() {
    let mut disk = Disk::new(10);
    let whole = disk.text();
    fs::write(&disk.path, &whole[..whole.len() - 5]).unwrap();
    assert!(read_file(&disk.path, "one").is_err());
    fs::write(&disk.path, format!("{whole}{{\"key\":\"fu")).unwrap();
    disk.assert_is_current();
    disk.put(10);
    disk.write();
    disk.assert_is_current();
}

#[test]
fn file_is_written_anew_when_it_is_missing_or_the_store_was_restored() {
    let mut disk = Disk::new(10);
    fs::remove_file(&disk.path).unwrap();
    disk.put(10);
    disk.write();
    disk.assert_is_current();
    disk.snapshot.entries.remove(&key(10));
    disk.snapshot.revision.0 -= 1;
    disk.write();
    disk.assert_is_current();
}

#[tokio::test]
async fn dropped_writer_writes_its_last_snapshot() {
    let mut disk = Disk::new(0);
    let tracker = TaskTracker::new();
    let writer = Writer::start(disk.path.clone(), "one".into(), &tracker);
    disk.put(0);
    writer.write(disk.snapshot.clone());
    drop(writer);
    tracker.close();
    tracker.wait().await;
    disk.assert_is_current();
}
