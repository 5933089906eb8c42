use super::*;

fn read(dir: &Path, before: &Files) -> Files {
    Files::read_blocking(&Watcher::new(dir).unwrap(), before)
}

fn write(dir: &Path, path: &str, text: &str) {
    let path = dir.join(path);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, text).unwrap();
}

/// Writes a file and checks whether that counts as a change.
#[track_caller]
fn check(dir: &Path, path: &str, text: &str, is_change: bool) {
    let before = read(dir, &Files::default());
    write(dir, path, text);
    let after = read(dir, &before);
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
    let before = read(&root.join("app"), &Files::default());
    write(&root, "web/main.py", "longer");
    let after = read(&root.join("app"), &before);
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
        let deployed = read(dir, files);
        files.accept_outputs(&deployed);
        let now = read(dir, files);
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
        let mut files = read(dir, &Files::default());
        for expected in deployments {
            assert_eq!(
                count_deployments(dir, &mut files, written),
                expected,
                "{written}"
            );
        }
        write(dir, written, "written between deployments");
        let after = read(dir, &files);
        assert_eq!(
            after.first_change(&files).is_some(),
            is_watched,
            "{written}"
        );
    }
}

#[test]
fn removed_file_is_change_and_new_file_of_build_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    write(dir, "main.go", "one");
    let mut before = read(dir, &Files::default());
    write(dir, "go.sum", "made by the build");
    let built = read(dir, &before);
    before.accept_outputs(&built);
    assert_eq!(built.first_change(&before), None);
    std::fs::remove_file(dir.join("main.go")).unwrap();
    let after = read(dir, &before);
    assert_eq!(after.first_change(&before), Some(&*dir.join("main.go")));
}

/// A watched directory with the file `main.py`.
struct Project {
    dir: tempfile::TempDir,
    watcher: Arc<Watcher>,
    files: Files,
}

impl Project {
    async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), "main.py", "one");
        let watcher = Arc::new(Watcher::new(dir.path()).unwrap());
        let files = Files::read(&watcher, &Files::default()).await;
        Self {
            dir,
            watcher,
            files,
        }
    }

    /// Runs a script, applies all its events without an additional scan, and returns the first change.
    async fn run(&mut self, script: &str) -> Option<String> {
        let mut shell = tokio::process::Command::new("sh");
        shell.args(["-ec", script]).current_dir(&self.dir);
        assert!(shell.status().await.unwrap().success(), "{script}");
        // The script has exited, so all its events are in the queue.
        let mut events = self.watcher.next(|_| true).await.unwrap();
        while let Ok(more) = timeout(QUIET_PERIOD, self.watcher.next(|_| true)).await {
            events.extend(more.unwrap());
        }
        let now = self.files.clone().update(&self.watcher, events).await;
        let change = now.first_change(&self.files);
        let change = change.map(|path| path.trim_prefix(self.dir.path()).display().to_string());
        self.files = now;
        change
    }
}

#[tokio::test]
async fn events_reveal_each_kind_of_change() {
    let mut project = Project::new().await;
    for (script, expected) in [
        ("echo two > main.py", Some("main.py")),
        ("echo two > main.py", None),
        // Editors save by renaming a new file, or by renaming the old one first.
        ("echo 3 > new; mv new main.py", Some("main.py")),
        ("mv main.py old; echo 4 > main.py; rm old", Some("main.py")),
        ("mkdir -p a/b/c; echo 1 > a/b/c/x.py", Some("a/b/c/x.py")),
        ("echo 2 > a/b/c/x.py", Some("a/b/c/x.py")),
        ("mv a d", Some("d/b/c/x.py")),
        ("echo 3 > d/b/c/x.py", Some("d/b/c/x.py")),
        ("rm -r d; mkdir d", Some("d/b/c/x.py")),
        ("echo 1 > d/y.py", Some("d/y.py")),
        ("mkdir node_modules; echo 1 > node_modules/a.js", None),
        ("echo out > .gitignore; echo 1 > out; echo 1 > a.log", None),
        (": > .gitignore", Some("out")),
        ("rm main.py", Some("main.py")),
    ] {
        assert_eq!(project.run(script).await.as_deref(), expected, "{script}");
    }
}

#[tokio::test]
async fn edit_of_a_known_file_reads_no_other_file() {
    let Project {
        dir,
        watcher,
        files,
    } = Project::new().await;
    write(dir.path(), "main.py", "two");
    write(dir.path(), "unreported.py", "one");
    let events = vec![Event::Changed(dir.path().join("main.py"))];
    let now = files.clone().update(&watcher, events).await;
    assert!(now.first_change(&files).is_some());
    assert_eq!(now.0.len(), 1);
}

#[tokio::test]
async fn edit_is_noticed_after_the_queue_overflowed() {
    let mut project = Project::new().await;
    let capacity = std::fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
    // The kernel merges equal events that follow each other, so two files take turns.
    for count in 0..capacity.trim().parse::<u32>().unwrap() {
        write(project.dir.path(), &format!("{}.log", count % 2), "");
    }
    write(project.dir.path(), "main.py", "edited");
    let mut events = Vec::new();
    while !events.contains(&Event::Rescan) {
        let is_not_log = |event: &Event| !matches!(event, Event::Added(path) | Event::Changed(path) if has_ending(path, "log"));
        events.extend(project.watcher.next(is_not_log).await.unwrap());
    }
    assert_eq!(events, [Event::Rescan]);
    let before = std::mem::take(&mut project.files);
    let now = before.clone().update(&project.watcher, events).await;
    assert!(now.first_change(&before).unwrap().ends_with("main.py"));
}

#[tokio::test]
async fn edit_is_noticed_while_the_function_writes_all_the_time() {
    let project = Project::new().await;
    let dir = project.dir.path();
    let function = async {
        for count in 0..2000 {
            write(dir, &format!("{count}.tmp"), "");
            if count == 20 {
                write(dir, "main.py", "edited");
            }
            tokio::time::sleep(QUIET_PERIOD / 10).await;
        }
    };
    tokio::select! {
        changed = project.files.changed(&project.watcher) => assert_eq!(changed.unwrap().1, dir.join("main.py")),
        () = function => panic!("the edit was not noticed"),
    }
}
