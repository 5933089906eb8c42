#![expect(
    clippy::disallowed_methods,
    reason = "a function renames its files without flushing them"
)]

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::PathBuf;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;

use super::*;
use crate::volume::{Mirror, Owners, unpack};

/// A volume that is being moved, and the stream so far.
struct Move {
    source: TempDir,
    mirror: Mirror,
    staging: String,
    stream: Vec<u8>,
    _copy: TempDir,
}

impl Move {
    fn new() -> Self {
        let copy = tempfile::tempdir().unwrap();
        let mut stream = Vec::new();
        Self {
            source: tempfile::tempdir().unwrap(),
            mirror: Mirror::followed(copy.path().to_owned()),
            staging: write_start(&mut stream, "0123").unwrap(),
            stream,
            _copy: copy,
        }
    }

    /// Returns how many bytes the pass has sent.
    fn pass(&mut self, is_last: bool) -> usize {
        let before = self.stream.len();
        let tree = Tree::open(self.source.path()).unwrap();
        self.mirror.update(&tree, !is_last, &|| Ok(())).unwrap();
        self.stream.extend(KEEPALIVE);
        self.mirror.write_changes(&mut self.stream).unwrap();
        if is_last {
            self.mirror
                .write_names(&mut self.stream, &self.staging)
                .unwrap();
        }
        self.stream.len() - before
    }

    fn assert_copy_is_identical(&self) {
        let target = tempfile::tempdir().unwrap();
        unpack(
            &self.stream[..],
            &Tree::open(target.path()).unwrap(),
            Owners::Plain,
            u64::MAX,
        )
        .unwrap();
        let [original, copy] = [self.source.path(), target.path()].map(describe);
        assert_eq!(Vec::from_iter(original.keys()), Vec::from_iter(copy.keys()));
        for (path, entry) in &original {
            assert!(
                copy[path] == *entry,
                "{path:?}: {} and {}",
                entry.0,
                copy[path].0
            );
        }
    }
}

/// The attributes and the content of all entries.
fn describe(root: &Path) -> BTreeMap<PathBuf, (String, Vec<u8>)> {
    let mut entries = BTreeMap::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata().unwrap();
        let mut content = Vec::new();
        if metadata.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if metadata.is_file() {
            content = fs::read(&path).unwrap();
        }
        let attributes = format!(
            "{:o} {}.{} {} {:?}",
            metadata.mode(),
            metadata.mtime(),
            metadata.mtime_nsec(),
            metadata.nlink(),
            path.read_link().ok()
        );
        entries.insert(
            path.strip_prefix(root).unwrap().to_owned(),
            (attributes, content),
        );
    }
    entries
}

/// Makes a random change, which may fail because of an earlier one.
fn change(root: &Path, random: &mut StdRng) -> io::Result<()> {
    const NAMES: [&str; 6] = ["a", "b", "c", "d", "d/a", "d/b"];
    let [path, other] = [(); 2].map(|()| root.join(NAMES[random.random_range(0..NAMES.len())]));
    let offset = random.random_range(0..100_000);
    let length = random.random_range(1..40_000);
    let open = || {
        File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
    };
    match random.random_range(0..14) {
        0 => open()?.set_len(offset),
        1 => Ok(fallocate(
            open()?,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            offset,
            length,
        )?),
        2 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
        3 => fs::rename(&path, &other),
        4 if path.symlink_metadata()?.is_file() => fs::hard_link(&path, &other),
        5 => symlink("/missing/target", &path),
        6 | 7 => fs::create_dir(root.join("d")),
        8 => fs::set_permissions(&path, fs::Permissions::from_mode(0o750)),
        _ => open()?.write_all_at(
            &vec![random.random(); usize::try_from(length).unwrap()],
            offset,
        ),
    }
}

#[test]
fn copy_is_identical_after_random_changes_between_its_passes() {
    for seed in 0..10 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut moving = Move::new();
        for is_last in [false, false, true] {
            for _ in 0..40 {
                let _ = change(moving.source.path(), &mut random);
            }
            moving.pass(is_last);
        }
        moving.assert_copy_is_identical();
    }
}

#[test]
fn last_pass_sends_only_the_changed_pages_of_a_renamed_file() {
    let mut moving = Move::new();
    let [old, new] = ["old", "new"].map(|name| moving.source.path().join(name));
    fs::write(&old, vec![1; 4 << 20]).unwrap();
    assert!(moving.pass(false) > 4 << 20);
    let file = File::options().write(true).open(&old).unwrap();
    file.write_all_at(b"changed", 1 << 20).unwrap();
    fs::rename(&old, &new).unwrap();
    assert!(moving.pass(true) < 16 << 10);
    moving.assert_copy_is_identical();
}

#[test]
fn truncated_stream_is_an_error() {
    let mut moving = Move::new();
    fs::write(moving.source.path().join("a"), "text").unwrap();
    moving.pass(true);
    for length in [4, 20, 60, 130, moving.stream.len() - 1024] {
        let target = tempfile::tempdir().unwrap();
        let tree = Tree::open(target.path()).unwrap();
        assert!(
            unpack(&moving.stream[..length], &tree, Owners::Plain, u64::MAX).is_err(),
            "{length}"
        );
    }
}
