use std::assert_matches;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::*;
use crate::testing::{FakeSource, RECOVERY_KEY, blob, no_s3};
use crate::{FetchedBackup, fetch};

/// A cluster with its backups in `destination` below a directory.
struct Cluster {
    root: PathBuf,
    series: Series,
    source: FakeSource,
    key: Option<EncryptionKey>,
}

impl Cluster {
    fn new(dir: &TempDir) -> Self {
        let destination = Location::local(&dir.path().join("destination")).unwrap();
        Self {
            root: dir.path().to_owned(),
            series: Series(destination.join(&Series::new_name("hearth"))),
            source: FakeSource::default(),
            key: None,
        }
    }

    fn encrypted(dir: &TempDir) -> Self {
        Self {
            key: Some(EncryptionKey::generate(RECOVERY_KEY)),
            ..Self::new(dir)
        }
    }

    /// Every backup has the same time.
    async fn draft(&self, snapshot: &'static str, code: &[&'static str]) -> PendingBackup {
        self.source.set(snapshot, code);
        let draft = self.series.draft(
            &self.source,
            "hearth",
            Lineage::default(),
            1000,
            self.key.as_ref(),
        );
        draft.await.unwrap()
    }

    /// Takes a backup, and keeps two.
    async fn take(&self, snapshot: &'static str, code: &[&'static str]) -> PendingBackup {
        let draft = self.draft(snapshot, code).await;
        draft.manifest.write(&draft.location).await.unwrap();
        self.series.prune(Retention::new(2, 0, 0)).await.unwrap();
        draft
    }

    /// Takes a backup without pruning.
    async fn take_on_day(&self, day: u64) -> PendingBackup {
        let taken_at_ms = day * 24 * 3_600_000;
        let draft = self.series.draft(
            &self.source,
            "hearth",
            Lineage::default(),
            taken_at_ms,
            self.key.as_ref(),
        );
        let draft = draft.await.unwrap();
        draft.manifest.write(&draft.location).await.unwrap();
        draft
    }

    /// Takes a backup in a series that began at `began_at_ms`.
    async fn take_in_line(&self, began_at_ms: u64, taken_at_ms: u64, ancestors: &[&Self]) {
        let mut draft = self.draft("snapshot", &[]).await;
        let names = ancestors
            .iter()
            .map(|other| other.series.0.split().unwrap().1.to_owned());
        draft.manifest.taken_at_ms = taken_at_ms;
        draft.manifest.lineage = Lineage {
            began_at_ms,
            ancestors: names.collect(),
        };
        draft.manifest.write(&draft.location).await.unwrap();
    }

    fn destination(&self) -> String {
        self.root.join("destination").display().to_string()
    }

    fn code_file(&self, text: &str) -> PathBuf {
        let key_id = self.key.as_ref().map(EncryptionKey::id);
        path(&self.series.code_file(&blob(text), key_id.as_deref()))
    }

    async fn fetch(&self, location: &str) -> Result<FetchedBackup, Error> {
        let into = self.root.join("into");
        let packages = self.root.join("packages");
        let keys = ["another key", RECOVERY_KEY];
        Box::pin(fetch(location, &no_s3(), &keys, &into, &packages)).await
    }

    async fn snapshot_at(&self, location: &str) -> String {
        fs::read_to_string(self.fetch(location).await.unwrap().snapshot).unwrap()
    }

    async fn error(&self) -> String {
        let error = self.fetch(&self.destination()).await.unwrap_err();
        error.to_string()
    }
}

fn path(location: &Location) -> PathBuf {
    location.local_path().unwrap().to_owned()
}

fn assert_private(path: &Path) {
    let mode = path.metadata().unwrap().permissions().mode() & 0o777;
    let expected = if path.is_dir() { 0o700 } else { 0o600 };
    assert_eq!(mode, expected, "{}", path.display());
    for entry in path.read_dir().into_iter().flatten() {
        assert_private(&entry.unwrap().path());
    }
}

#[tokio::test]
async fn backup_is_private_and_fetched_by_each_form_of_location() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::new(&dir);
    assert!(cluster.error().await.contains("no complete backup"));
    let first = cluster.take("first", &["a"]).await.location.to_string();
    assert!(
        first.ends_with("/backup-000001-19700101T000001Z"),
        "{first}"
    );
    cluster.take("second", &["a", "b"]).await;

    let fetched = cluster.fetch(&cluster.destination()).await.unwrap();
    assert_eq!((fetched.taken_at_ms, fetched.code_count), (1000, 2));
    assert_eq!(fetched.state, Some(b"keys".to_vec()));
    assert_eq!(fs::read_to_string(fetched.snapshot).unwrap(), "second");
    let restored = blob("b").path_in(&dir.path().join("packages"));
    assert_eq!(fs::read_to_string(restored).unwrap(), "b");
    let series = cluster.series.0.to_string();
    assert_eq!(cluster.snapshot_at(&series).await, "second");
    assert_eq!(cluster.snapshot_at(&first).await, "first");
    for name in ["destination", "into", "packages"] {
        assert_private(&dir.path().join(name));
    }
}

#[tokio::test]
async fn retention_removes_only_own_old_backups_and_unused_code() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::new(&dir);
    let other = Cluster::new(&dir);
    let others = other.take("other", &["old"]).await.location.to_string();
    let first = path(&cluster.take("1", &["old", "shared"]).await.location);
    let second = path(&cluster.take("2", &["shared"]).await.location);
    let notes = [
        second.join("notes"),
        second.with_file_name("notes"),
        cluster.code_file("old").with_file_name("notes"),
    ];
    for note in &notes {
        fs::write(note, "mine").unwrap();
    }
    assert!(cluster.code_file("old").exists());

    cluster.take("3", &["shared", "new"]).await;
    assert!(!first.exists() && !cluster.code_file("old").exists());
    assert!(second.join(SNAPSHOT).exists());
    cluster.take("4", &["new"]).await;
    assert!(!second.join(SNAPSHOT).exists() && cluster.code_file("shared").exists());
    assert!(notes.iter().all(|note| note.exists()));
    assert_eq!(cluster.source.0.lock().reads, ["old", "shared", "new"]);

    let error = cluster.error().await;
    assert!(error.contains("several clusters") && error.contains(&others));
    assert_eq!(other.snapshot_at(&others).await, "other");
}

#[tokio::test]
async fn destination_gives_the_last_descendant_unless_the_line_forks() {
    for has_sibling in [false, true] {
        let dir = TempDir::new().unwrap();
        let [first, second, third, sibling] = std::array::from_fn(|_| Cluster::new(&dir));
        first.take_in_line(10, 19, &[]).await;
        second.take_in_line(20, 29, &[&first]).await;
        third.take_in_line(30, 39, &[&second, &first]).await;
        let fetched = first.fetch(&first.destination()).await.unwrap();
        assert_eq!(fetched.taken_at_ms, 39);

        if has_sibling {
            sibling.take_in_line(40, 49, &[&first]).await;
        } else {
            second.take_in_line(20, 35, &[&first]).await;
        }
        let error = first.error().await;
        for cluster in [&first, &second, &third] {
            assert!(error.contains(&cluster.series.0.to_string()), "{error}");
        }
    }
}

#[tokio::test]
async fn interrupted_backup_is_ignored_and_removed_by_the_next() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::new(&dir);
    cluster.take("complete", &[]).await;
    let interrupted = cluster.draft("interrupted", &["a"]).await.location;
    fs::write(path(&interrupted).join(".manifest.json.new-1-0"), "{").unwrap();
    let unfinished = format!(".{}.new-1-0", blob("b").content().sha256);
    let unfinished = cluster.code_file("a").with_file_name(unfinished);
    fs::write(&unfinished, "").unwrap();
    let destination = cluster.destination();
    assert_eq!(cluster.snapshot_at(&destination).await, "complete");
    let named = cluster.fetch(&interrupted.to_string()).await;
    assert_matches!(named, Err(Error::NoBackup(_)));

    cluster.take("next", &["a"]).await;
    assert!(!path(&interrupted).exists() && !unfinished.exists());
    assert_eq!(cluster.series.backups().await.unwrap().len(), 2);
    assert_eq!(cluster.source.0.lock().reads, ["a"]);
}

#[tokio::test]
async fn backup_that_lacks_code_is_restorable() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::encrypted(&dir);
    let taken = cluster.take("1", &["lost", "rotten", "a"]).await;
    assert_eq!(taken.manifest.code, [blob("a")]);
    assert_eq!(taken.manifest.missing_code_count, 2);
    assert!(taken.warnings[0].ends_with("no live peer has it"));
    assert!(taken.warnings[1].contains("expected 6 bytes"));
    assert!(!cluster.code_file("rotten").exists());
    assert_eq!(cluster.snapshot_at(&cluster.destination()).await, "1");
}

#[tokio::test]
async fn damaged_file_is_named_and_not_restored() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::new(&dir);
    let backup = path(&cluster.take("data", &["code"]).await.location);
    let mut files = Vec::from([MANIFEST, STATE, SNAPSHOT].map(|name| backup.join(name)));
    files.push(cluster.code_file("code"));
    for file in &files {
        let intact = fs::read(file).unwrap();
        for damaged in ["same", "cut"] {
            fs::write(file, damaged).unwrap();
            let error = cluster.error().await;
            let expected = format!("{} is damaged", file.display());
            assert!(error.starts_with(&expected), "{error}");
        }
        fs::write(file, intact).unwrap();
    }
    fs::remove_file(cluster.code_file("code")).unwrap();
    assert!(cluster.error().await.ends_with("the file is missing"));
    assert!(!blob("code").path_in(&dir.path().join("packages")).exists());
}

#[tokio::test]
async fn backup_of_a_later_format_is_refused_and_keeps_its_code() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::new(&dir);
    let later = path(&cluster.take("1", &["a"]).await.location);
    fs::write(later.join(MANIFEST), r#"{"format":3}"#).unwrap();
    assert!(cluster.error().await.contains("has format 3, expected 2"));

    let draft = cluster.draft("2", &[]).await;
    draft.manifest.write(&draft.location).await.unwrap();
    let pruned = cluster.series.prune(Retention::new(1, 0, 0)).await;
    assert_matches!(pruned, Err(Error::NewerFormat { .. }));
    assert!(later.join(SNAPSHOT).exists() && cluster.code_file("a").exists());
}

#[tokio::test]
async fn backups_that_lack_code_never_displace_the_last_complete_one() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::encrypted(&dir);
    let complete = cluster.take("complete", &["a"]).await.location;
    for _ in 0..3 {
        cluster.take("incomplete", &["lost"]).await;
    }
    assert_eq!(cluster.series.backups().await.unwrap().len(), 3);
    assert_eq!(cluster.snapshot_at(&complete.to_string()).await, "complete");

    cluster.take("complete again", &["b"]).await;
    assert!(!path(&complete).exists() && !cluster.code_file("a").exists());
}

#[tokio::test]
async fn encrypted_backup_reveals_nothing_without_its_key() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::encrypted(&dir);
    let backup = cluster.take("secret data", &["secret code"]).await.location;
    let files = path(&backup).read_dir().unwrap();
    let files = files.map(|entry| entry.unwrap().path());
    for file in files.chain([cluster.code_file("secret code")]) {
        let text = String::from_utf8_lossy(&fs::read(&file).unwrap()).into_owned();
        for plain in ["secret data", "secret code", "AGE-SECRET-KEY"] {
            assert!(!text.contains(plain), "{}", file.display());
        }
    }
    let into = dir.path().join("copy");
    for keys in [&[][..], &["wrong"]] {
        let fetched = Box::pin(fetch(&cluster.destination(), &no_s3(), keys, &into, &into)).await;
        assert_matches!(fetched, Err(Error::Encrypted(_)));
        assert!(!into.exists());
    }

    let fetched = cluster.fetch(&cluster.destination()).await.unwrap();
    assert_eq!(fetched.state, Some(b"keys".to_vec()));
    assert_eq!(fs::read_to_string(fetched.snapshot).unwrap(), "secret data");
    let code = blob("secret code").path_in(&dir.path().join("packages"));
    assert_eq!(fs::read_to_string(code).unwrap(), "secret code");
}

#[tokio::test]
async fn earlier_backups_stay_restorable_after_the_key_changes_until_they_expire() {
    let dir = TempDir::new().unwrap();
    let mut cluster = Cluster::new(&dir);
    let mut taken = Vec::new();
    for snapshot in ["plain", "first key", "second key", "third key"] {
        let backup = cluster.take(snapshot, &["a"]).await.location;
        taken.push((snapshot, backup, cluster.code_file("a")));
        for (age, (snapshot, backup, code)) in taken.iter().rev().enumerate() {
            if age < 2 {
                assert_eq!(cluster.snapshot_at(&backup.to_string()).await, *snapshot);
            } else {
                assert!(!path(backup).exists() && !code.exists(), "{snapshot}");
            }
        }
        cluster.key = Some(EncryptionKey::generate(RECOVERY_KEY));
    }
}

#[tokio::test]
async fn damaged_encrypted_file_is_named_and_truncated_code_is_copied_again() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::encrypted(&dir);
    let backup = path(&cluster.take("data", &["code"]).await.location);
    let names = [KEY_FILE, "state.json.age", "etcd.db.age"];
    let files = names.map(|name| backup.join(name));
    for file in files.iter().chain([&cluster.code_file("code")]) {
        let intact = fs::read(file).unwrap();
        let mut changed = intact.clone();
        changed[intact.len() - 5] ^= 1;
        for damaged in [&changed[..], &intact[..100], b""] {
            fs::write(file, damaged).unwrap();
            let error = cluster.error().await;
            let expected = format!("{} is damaged", file.display());
            assert!(error.starts_with(&expected), "{error}");
        }
        fs::write(file, intact).unwrap();
    }
    cluster.take("data", &["code"]).await;
    assert_eq!(cluster.source.0.lock().reads, ["code"]);
    fs::write(cluster.code_file("code"), "truncated").unwrap();
    cluster.take("data", &["code"]).await;
    assert_eq!(cluster.snapshot_at(&cluster.destination()).await, "data");
}

#[tokio::test]
async fn corrupt_code_is_copied_again_within_a_week() {
    for new in [Cluster::new, Cluster::encrypted] {
        let dir = TempDir::new().unwrap();
        let cluster = new(&dir);
        cluster.source.set("data", &["a", "b"]);
        let first = cluster.take_on_day(0).await.location.to_string();
        corrupt(&cluster.code_file("a"));
        let mut warnings = Vec::new();
        for day in 1..=7 {
            warnings.extend(cluster.take_on_day(day).await.warnings);
        }
        assert_eq!(
            warnings,
            ["1 code files in the destination were damaged, and were copied again"]
        );
        assert!(cluster.take_on_day(14).await.warnings.is_empty());
        assert_eq!(cluster.source.0.lock().reads, ["a", "b", "a"]);
        assert_eq!(cluster.snapshot_at(&first).await, "data");
    }
}

#[tokio::test]
async fn corrupt_code_counts_as_missing_until_a_node_has_it() {
    for new in [Cluster::new, Cluster::encrypted] {
        let dir = TempDir::new().unwrap();
        let cluster = new(&dir);
        cluster.source.set("data", &["a"]);
        cluster.take_on_day(0).await;
        corrupt(&cluster.code_file("a"));
        for (is_code_lost, missing) in [(true, 1), (true, 1), (false, 0)] {
            cluster.source.0.lock().is_code_lost = is_code_lost;
            let taken = cluster.take_on_day(7).await;
            assert_eq!(taken.manifest.missing_code_count, missing);
            assert_eq!(cluster.snapshot_at(&cluster.destination()).await, "data");
        }
    }
}

#[tokio::test]
async fn encrypted_code_of_an_interrupted_backup_is_kept_until_it_can_be_replaced() {
    let dir = TempDir::new().unwrap();
    let cluster = Cluster::encrypted(&dir);
    cluster.draft("interrupted", &["a"]).await;
    for (day, is_code_lost, reads) in [(0, false, 1), (7, true, 2), (14, false, 3), (21, false, 3)]
    {
        cluster.source.0.lock().is_code_lost = is_code_lost;
        assert!(cluster.take_on_day(day).await.warnings.is_empty());
        assert_eq!(cluster.source.0.lock().reads.len(), reads, "{day}");
    }
}

#[tokio::test]
async fn secret_of_a_manual_cluster_is_only_in_encrypted_backups() {
    for new in [Cluster::new, Cluster::encrypted] {
        let dir = TempDir::new().unwrap();
        let cluster = new(&dir);
        cluster.source.0.lock().is_manual_cluster = true;
        let first = path(&cluster.take("1", &[]).await.location);
        assert!(!first.join(SECRET).exists());
        assert_eq!(first.join("secret.age").exists(), cluster.key.is_some());
        cluster.take("2", &[]).await;
        cluster.take("3", &[]).await;
        assert!(!first.exists());
    }
}

/// Changes a file's content, but not its size.
fn corrupt(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(file, bytes).unwrap();
}
