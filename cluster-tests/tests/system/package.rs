//! The packages that `scripts/package.sh` makes: their files, the example settings, the systemd unit and the install script.

use std::fs::Permissions;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use cluster_tests::node::hearth;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Settings that a node refuses unless another one is set.
const COMPANIONS: [(&str, &str); 4] = [
    ("cluster.seeds", "cluster.secret_file"),
    ("listen.peer", "cluster.secret_file"),
    ("tls.cert_file", "tls.key_file"),
    ("tls.key_file", "tls.cert_file"),
];

/// Files of the Debian package, with their modes.
const INSTALLED: [(&str, u32); 13] = [
    ("usr/share/hearth/firewall.conf", 0o644),
    ("usr/share/hearth/native.conf", 0o644),
    ("usr/bin/hearth", 0o755),
    ("usr/lib/systemd/system/hearth.service", 0o644),
    ("etc/hearth/node.toml", 0o644),
    ("usr/share/man/man1/hearth.1.gz", 0o644),
    ("usr/share/bash-completion/completions/hearth", 0o644),
    ("usr/share/zsh/vendor-completions/_hearth", 0o644),
    ("usr/share/fish/vendor_completions.d/hearth.fish", 0o644),
    ("usr/share/doc/hearth/copyright", 0o644),
    ("usr/share/doc/hearth/changelog.gz", 0o644),
    ("usr/share/doc/hearth/third-party-licenses.txt.gz", 0o644),
    ("etc/hearth", 0o755),
];

/// Files of the tarball.
const PACKED: [&str; 13] = [
    "bin/hearth",
    "LICENSE",
    "README.md",
    "CHANGELOG.md",
    "third-party-licenses.txt",
    "node.toml",
    "hearth.service",
    "native.conf",
    "firewall.conf",
    "man/hearth.1",
    "completions/hearth.bash",
    "completions/_hearth",
    "completions/hearth.fish",
];

#[test]
fn packages_contain_program_service_settings_and_help() {
    let dir = tempfile::tempdir().expect("make a directory");
    // The packages get a script that runs the program: compressing a test build twice takes half a minute.
    let program = dir.path().join("hearth");
    let built = hearth().get_program().display().to_string();
    std::fs::write(&program, format!("#!/bin/sh\nexec '{built}' \"$@\"\n"))
        .expect("write a script");
    std::fs::set_permissions(&program, Permissions::from_mode(0o755)).expect("make it executable");
    let version = version_of(&program);

    let out = dir.path().join("out");
    let mut package = Command::new(project_file("scripts/package.sh"));
    package.env("SOURCE_DATE_EPOCH", "1");
    package.arg("--binary").arg(&program).arg("--out").arg(&out);
    let printed = stdout(&mut package);
    let [tarball, deb] = printed.lines().collect::<Vec<_>>()[..] else {
        panic!("expected two paths: {printed}");
    };

    let unpacked = dir.path().join("unpacked");
    std::fs::create_dir(&unpacked).expect("make a directory");
    stdout(
        Command::new("tar")
            .args(["-xzf", tarball, "-C"])
            .arg(&unpacked),
    );
    let folders = std::fs::read_dir(&unpacked).expect("read a directory");
    let folders: Vec<_> = folders
        .map(|entry| entry.expect("read it").path())
        .collect();
    let [top] = &folders[..] else {
        panic!("expected one folder: {folders:?}");
    };
    let name = top.file_name().and_then(|name| name.to_str());
    assert!(
        name.is_some_and(|name| name.starts_with(&format!("hearth-{version}-linux-"))),
        "{name:?}"
    );
    for file in PACKED {
        assert!(mode(&top.join(file)) & 0o400 != 0, "{file}");
    }
    assert_eq!(version_of(&top.join("bin/hearth")), version);

    let root = dir.path().join("root");
    stdout(Command::new("dpkg-deb").args(["-x", deb]).arg(&root));
    for (file, expected) in INSTALLED {
        let mode = mode(&root.join(file));
        assert_eq!(mode, expected, "{file} has mode {mode:o}");
    }
    assert_eq!(version_of(&root.join("usr/bin/hearth")), version);
    stdout(
        hearth()
            .args(["settings", "--settings"])
            .arg(root.join("etc/hearth/node.toml")),
    );
    let conffiles = stdout(Command::new("dpkg-deb").args(["-I", deb, "conffiles"]));
    assert_eq!(conffiles, "/etc/hearth/node.toml\n");
}

#[test]
fn release_scripts_pass_their_own_tests() {
    let mut command = Command::new("python3");
    command.args(["-B", "-m", "unittest"]);
    stdout(command.current_dir(project_file("scripts/tests")));
}

/// A misspelt key would be refused.
#[test]
fn example_settings_are_accepted_line_by_line_and_together() {
    let example = std::fs::read_to_string(project_file("deploy/node.toml"));
    let example = example.expect("read the example");
    let keys: Vec<_> = example.lines().filter_map(commented_key).collect();
    assert!(keys.len() > 20, "{keys:?}");

    check_settings(&example, &[]);
    for key in &keys {
        let companion = COMPANIONS.iter().find(|(needs, _)| needs == key);
        let companion = companion.map(|(_, companion)| *companion);
        let enabled: Vec<_> = companion.into_iter().chain([*key]).collect();
        check_settings(&example, &enabled);
    }
    check_settings(&example, &keys);
}

#[test]
fn systemd_accepts_the_unit() {
    let unit = std::fs::read_to_string(project_file("deploy/systemd/hearth.service"));
    let unit = unit.expect("read the unit");
    // systemd checks that the program exists.
    let program = hearth().get_program().display().to_string();
    let installed = unit.replace("/usr/bin/hearth", &program);
    assert_ne!(unit, installed);
    let dir = tempfile::tempdir().expect("make a directory");
    let file = dir.path().join("hearth.service");
    std::fs::write(&file, installed).expect("write a file");

    let mut verify = Command::new("systemd-analyze");
    verify.args(["verify", "--man=no"]).arg(&file);
    match verify.output() {
        Ok(output) => assert!(output.status.success(), "{}", said(&output)),
        // A machine without systemd cannot check the unit.
        Err(error) => assert_eq!(error.kind(), ErrorKind::NotFound, "{error}"),
    }
}

/// The unit has `Type=notify`.
#[test]
fn node_reports_ready_and_stopping_to_systemd() {
    let dir = tempfile::tempdir().expect("make a directory");
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("bind a socket");
    socket
        .set_read_timeout(Some(Duration::from_mins(1)))
        .expect("set a timeout");
    let receive = || {
        let mut state = [0; 64];
        let length = socket.recv(&mut state).expect("the node reports its state");
        String::from_utf8_lossy(&state[..length]).into_owned()
    };
    let listeners = ["functions", "events", "config", "peer"]
        .iter()
        .flat_map(|name| [format!("--{name}-listen"), "127.0.0.1:0".to_owned()]);
    let mut node = hearth()
        .arg("node")
        .args(listeners)
        .arg("--data-dir")
        .arg(dir.path().join("data"))
        .env("NOTIFY_SOCKET", &path)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("hearth starts");
    assert_eq!(receive(), "READY=1\n");
    let pid = Pid::from_raw(i32::try_from(node.id()).expect("a process ID"));
    kill(pid, Signal::SIGTERM).expect("send a signal");
    assert_eq!(receive(), "STOPPING=1\n");
    assert!(node.wait().expect("it ends").success());
}

/// The key of a line such as `#node.name = "node"`. A comment has a space after the `#`.
fn commented_key(line: &str) -> Option<&str> {
    let setting = line.strip_prefix('#')?;
    let is_setting = setting.starts_with(|first: char| first.is_ascii_lowercase());
    let (key, _) = setting.split_once(" = ")?;
    is_setting.then_some(key)
}

/// Enables the lines of some keys, and lets `hearth settings` read the file.
#[track_caller]
fn check_settings(example: &str, enabled: &[&str]) {
    let lines = example.lines().map(|line| match commented_key(line) {
        Some(key) if enabled.contains(&key) => &line[1..],
        _ => line,
    });
    let text = lines.collect::<Vec<_>>().join("\n");
    let dir = tempfile::tempdir().expect("make a directory");
    let file = dir.path().join("node.toml");
    std::fs::write(&file, text).expect("write a file");
    let output = hearth()
        .args(["settings", "--settings"])
        .arg(&file)
        .output()
        .expect("hearth runs");
    assert!(output.status.success(), "{enabled:?}: {}", said(&output));
}

fn project_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

fn mode(path: &Path) -> u32 {
    let metadata = std::fs::metadata(path);
    let metadata = metadata.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    metadata.permissions().mode() & 0o7777
}

fn version_of(program: &Path) -> String {
    let printed = stdout(Command::new(program).arg("--version"));
    let version = printed.trim().strip_prefix("hearth ");
    version.expect("it prints its name and version").to_owned()
}

/// Runs a command that succeeds, and returns what it prints on standard output.
#[track_caller]
fn stdout(command: &mut Command) -> String {
    let output = command.output();
    let output = output.unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {}", said(&output));
    String::from_utf8(output.stdout).expect("it prints UTF-8")
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}
