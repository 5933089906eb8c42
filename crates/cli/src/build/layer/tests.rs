use super::*;

fn write(path: &Path, text: &str, mode: u32) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn project() -> (TempDir, Files) {
    let dir = tempfile::tempdir().unwrap();
    write(&dir.path().join("app[1].conf"), "one", 0o600);
    write(&dir.path().join("init/sql/run.sh"), "run", 0o700);
    let files = [("/etc/app.conf", "app[1].conf"), ("/init.d", "init")];
    let files = files.map(|(target, source)| (target.to_owned(), dir.path().join(source)));
    (dir, files.into())
}

#[test]
fn copies_are_readable_by_everyone_and_keep_their_executable_bit() {
    let (dir, files) = project();
    fs::set_permissions(dir.path().join("init/sql"), Permissions::from_mode(0o700)).unwrap();
    let layer = Layer::stage("base:1", &files, None).unwrap();
    let mode = |name: &str| {
        let metadata = layer.context().join(name).metadata().unwrap();
        metadata.permissions().mode() & 0o777
    };
    assert_eq!(
        ["0/app.conf", "1/sql", "1/sql/run.sh"].map(mode),
        [0o644, 0o755, 0o755]
    );
    assert_eq!(
        fs::read_to_string(layer.context().join("Dockerfile")).unwrap(),
        "FROM base:1\nCOPY [\"0/\",\"/etc/\"]\nCOPY [\"1/\",\"/init.d/\"]\n"
    );
}

#[test]
fn tag_changes_only_with_what_the_image_gets() {
    let (dir, files) = project();
    let tag = |base: &str| Layer::stage(base, &files, None).unwrap().tag();
    assert_ne!(tag("base:1"), tag("base:2"));
    for (name, text, mode, is_change) in [
        ("app[1].conf", "one", 0o664, false),
        ("app[1].conf", "two", 0o664, true),
        ("app[1].conf", "two", 0o764, true),
        ("init/empty", "", 0o644, true),
        ("other", "", 0o644, false),
    ] {
        let before = tag("base:1");
        write(&dir.path().join(name), text, mode);
        assert_eq!(tag("base:1") != before, is_change, "{name} {text} {mode:o}");
    }
}

#[test]
fn directory_brings_neither_credentials_nor_the_targets_of_its_links() {
    let (dir, files) = project();
    let init = dir.path().join("init");
    write(&init.join(".env"), "PASSWORD=a", 0o600);
    write(&init.join(".git/config"), "token", 0o600);
    symlink("../app[1].conf", init.join("link")).unwrap();
    let layer = Layer::stage("base:1", &files, None).unwrap();
    let copy = layer.context().join("1");
    assert_eq!(layer.private.len(), 2);
    assert!(!copy.join(".env").exists() && !copy.join(".git").exists());
    assert!(copy.join("link").is_symlink());
}

/// The files and directories below `dir`.
fn tree(dir: &Path) -> Vec<String> {
    let mut walk = ignore::WalkBuilder::new(dir);
    let walk = walk.standard_filters(false).sort_by_file_name(Ord::cmp);
    let name = |path: &Path| path.strip_prefix(dir).unwrap().display().to_string();
    let entries = walk.build().skip(1);
    entries.map(|entry| name(entry.unwrap().path())).collect()
}

#[test]
fn directory_follows_its_own_dockerignore_and_named_paths_are_taken() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().canonicalize().unwrap();
    for name in [
        ".env.production",
        ".env.public",
        "api/.npmrc",
        "api/main.js",
        "cache/a/b",
        "dist/app.js",
        "logs/keep",
        "logs/today",
    ] {
        write(&root.join(name), "", 0o644);
    }
    let rules = ".*\ncache\ndist\nlogs\n!**/keep\n!.env.production\n";
    write(&root.join(".dockerignore"), rules, 0o644);
    let files = [
        ("/app", "."),
        ("/app/.env", ".env.public"),
        ("/www", "dist"),
    ];
    let files = files.map(|(target, source)| (target.to_owned(), root.join(source)));
    let layer = Layer::stage("base:1", &files.into(), None).unwrap();
    let copies = Vec::from_iter(layer.copies().map(|(_, copy)| tree(&copy).join(" ")));
    assert_eq!(copies, ["api api/main.js logs logs/keep", ".env", "app.js"]);
    let private = [".env.production", "api/.npmrc"];
    assert_eq!(layer.private, private.map(|name| root.join(name)));
    let ignored = [".dockerignore", "cache", "logs/today"];
    assert_eq!(layer.ignored, ignored.map(|name| root.join(name)));
}

#[test]
fn invalid_dockerignore_stops_the_build() {
    let (dir, files) = project();
    write(&dir.path().join("init/.dockerignore"), "[key", 0o644);
    let error = Layer::stage("base:1", &files, None)
        .unwrap_err()
        .to_string();
    assert!(error.contains(".dockerignore: line 1 is"), "{error}");
}

#[test]
fn special_and_oversized_files_are_rejected_by_name() {
    let (dir, files) = project();
    let large = dir.path().join("init/large");
    let file = fs::File::create(&large).unwrap();
    file.set_len(BYTES_MAX + 1).unwrap();
    let error = || {
        Layer::stage("base:1", &files, None)
            .unwrap_err()
            .to_string()
    };
    assert!(error().contains("large: the files exceed"), "{}", error());
    fs::remove_file(large).unwrap();
    std::os::unix::net::UnixListener::bind(dir.path().join("init/socket")).unwrap();
    assert!(
        error().contains("socket: expected a regular"),
        "{}",
        error()
    );
}

#[test]
fn project_rules_apply_below_it_unless_they_exclude_the_named_directory() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["src/a.py", "src/a.pyc", "src/local.db", "dist/app.js"] {
        write(&dir.path().join(name), "", 0o644);
    }
    let rules = "**/*.pyc\nsrc/local.db\ndist\n";
    write(&dir.path().join(".dockerignore"), rules, 0o644);
    let files =
        Files::from(["dist", "src"].map(|name| (format!("/{name}"), dir.path().join(name))));
    for (project, expected) in [(Some(dir.path()), "a.py"), (None, "a.py a.pyc local.db")] {
        let layer = Layer::stage("base:1", &files, project).unwrap();
        let copies = Vec::from_iter(layer.copies().map(|(_, copy)| tree(&copy).join(" ")));
        assert_eq!(copies, ["app.js", expected]);
    }
}

#[test]
fn modification_time_changes_only_with_the_content() {
    let (dir, files) = project();
    let time_of = |text: &str| {
        write(&dir.path().join("app[1].conf"), text, 0o644);
        let layer = Layer::stage("base:1", &files, None).unwrap();
        let metadata = layer.context().join("0/app.conf").metadata().unwrap();
        metadata.modified().unwrap()
    };
    assert_eq!(time_of("one"), time_of("one"));
    assert_ne!(time_of("one"), time_of("two"));
    assert!(time_of("one") >= UNIX_EPOCH + Duration::from_secs(MTIME_MIN));
}
