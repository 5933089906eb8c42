//! Detects changes to a function's files by polling their contents.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use cli::{has_ending, outside_function_dirs, source_files};
use tokio::time::Instant;

/// Changes less than this far apart are merged into one.
const QUIET_PERIOD: Duration = Duration::from_millis(200);
/// Stop waiting for a quiet period after this many scans with changes, because a function may write continuously.
const BUSY_READS_MAX: u32 = 10;
/// The pause between scans is at least this multiple of a scan's duration, which bounds the cost of polling.
const COST_DIVISOR: u32 = 20;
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
    fn is_output(&self, path: &Path) -> bool {
        self.writes >= OUTPUT_WRITES && !is_source(path)
    }
}

impl Files {
    /// Scans `dir` and any function directories outside it. Reuses hashes from `before` if size and modification time
    /// match.
    pub(super) async fn read(dir: &Path, before: &Self) -> Self {
        let dir = dir.to_owned();
        let before = before.clone();
        let read = tokio::task::spawn_blocking(move || Self::read_blocking(&dir, &before)).await;
        // The task fails only when the runtime shuts down.
        read.unwrap_or_default()
    }

    fn read_blocking(dir: &Path, before: &Self) -> Self {
        let mut found = source_files(dir);
        for outside in outside_function_dirs(dir) {
            found.extend(source_files(&outside));
        }
        let files = found.into_iter().map(|(path, metadata)| {
            let modified = metadata.modified().ok();
            let len = metadata.len();
            let known = before.0.get(&path);
            let writes = known.map_or(0, |file| file.writes);
            let known = known.filter(|file| (file.modified, file.len) == (modified, len));
            let hash = known.map_or_else(|| hash(&path, modified, len), |file| file.hash);
            let file = File {
                modified,
                len,
                hash,
                writes,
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

    /// Waits until `dir` differs from this snapshot and has stopped changing. Returns the new snapshot and one changed
    /// path.
    pub(super) async fn changed(&self, dir: &Path) -> (Self, PathBuf) {
        let mut last = self.clone();
        let mut took = Duration::ZERO;
        let mut busy_reads = 0;
        loop {
            tokio::time::sleep(QUIET_PERIOD.max(took * COST_DIVISOR)).await;
            let began = Instant::now();
            let now = Self::read(dir, &last).await;
            took = began.elapsed();
            let is_quiet = now.first_change(&last).is_none();
            busy_reads = if is_quiet { 0 } else { busy_reads + 1 };
            let is_due = is_quiet || busy_reads >= BUSY_READS_MAX;
            if let Some(path) = now.first_change(self).filter(|_| is_due) {
                let path = path.to_owned();
                return (now, path);
            }
            last = now;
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
mod tests {
    use super::*;

    fn write(dir: &Path, path: &str, text: &str) {
        let path = dir.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Writes a file and checks whether that counts as a change.
    #[track_caller]
    fn check(dir: &Path, path: &str, text: &str, is_change: bool) {
        let before = Files::read_blocking(dir, &Files::default());
        write(dir, path, text);
        let after = Files::read_blocking(dir, &before);
        let expected = is_change.then(|| dir.join(path));
        assert_eq!(after.first_change(&before), expected.as_deref(), "{path}");
    }

    #[test]
    fn only_changed_contents_of_sources_count() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        check(dir, "main.py", "one", true);
        check(dir, "main.py", "longer", true);
        check(dir, "main.py", "longer", false);
        check(dir, "lib/help.py", "one", true);
        check(dir, ".gitignore", "dist\n", false);
        for path in [
            ".git/HEAD",
            ".hearth/store.redb",
            "hearth-data/store.redb",
            "target/debug/function",
            "node_modules/a/index.js",
            ".venv/bin/python",
            ".packages/a.py",
            "lib/__pycache__/help.pyc",
            "dist/function",
            "lib/dist/function",
            "access.log",
            "db.sqlite3",
            "db.sqlite3-wal",
        ] {
            check(dir, path, "one", false);
        }
    }

    #[test]
    fn function_outside_the_directory_of_the_manifest_is_watched() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        write(&root, "app/hearth.toml", "functions.web.dir = \"../web\"");
        write(&root, "web/main.py", "one");
        let before = Files::read_blocking(&root.join("app"), &Files::default());
        write(&root, "web/main.py", "longer");
        let after = Files::read_blocking(&root.join("app"), &before);
        assert_eq!(
            after.first_change(&before),
            Some(&*root.join("web/main.py"))
        );
    }

    /// Counts how many deployments run in a row if each one writes to the file `written`.
    fn count_deployments(dir: &Path, files: &mut Files, written: &str) -> u32 {
        for count in 1..10 {
            let text = std::fs::read_to_string(dir.join(written)).unwrap_or_default();
            write(dir, written, &format!("{text} row"));
            let deployed = Files::read_blocking(dir, files);
            files.accept_outputs(&deployed);
            let now = Files::read_blocking(dir, files);
            let is_quiet = now.first_change(files).is_none();
            *files = now;
            if is_quiet {
                return count;
            }
        }
        panic!("{written} causes deployments for ever");
    }

    #[test]
    fn file_that_function_writes_stops_causing_deployments() {
        for (written, exists, deployments, is_watched) in [
            ("notes.json", false, [1, 1], false),
            ("notes.json", true, [2, 1], false),
            ("report.html", true, [SOURCE_WRITES, 1], true),
            ("App.vue", true, [SOURCE_WRITES, 1], true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let dir = dir.path();
            if exists {
                write(dir, written, "old");
            }
            let mut files = Files::read_blocking(dir, &Files::default());
            for expected in deployments {
                assert_eq!(
                    count_deployments(dir, &mut files, written),
                    expected,
                    "{written}"
                );
            }
            write(dir, written, "written between deployments");
            let after = Files::read_blocking(dir, &files);
            assert_eq!(
                after.first_change(&files).is_some(),
                is_watched,
                "{written}"
            );
        }
    }

    #[tokio::test]
    async fn edit_is_noticed_while_the_function_writes_all_the_time() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let before = Files::read_blocking(dir, &Files::default());
        write(dir, "main.py", "edited");
        let function = async {
            for count in 0..2000 {
                write(dir, "state.json", &format!("{count}"));
                tokio::time::sleep(QUIET_PERIOD / 20).await;
            }
        };
        tokio::select! {
            (_, path) = before.changed(dir) => assert_eq!(path, dir.join("main.py")),
            () = function => panic!("the edit was not noticed"),
        }
    }

    #[test]
    fn removed_file_is_change_and_new_file_of_build_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        write(dir, "main.go", "one");
        let mut before = Files::read_blocking(dir, &Files::default());
        write(dir, "go.sum", "made by the build");
        let built = Files::read_blocking(dir, &before);
        before.accept_outputs(&built);
        assert_eq!(built.first_change(&before), None);
        std::fs::remove_file(dir.join("main.go")).unwrap();
        let after = Files::read_blocking(dir, &before);
        assert_eq!(after.first_change(&before), Some(&*dir.join("main.go")));
    }
}
