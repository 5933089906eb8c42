//! Runs the client-only program.

use std::path::Path;
use std::process::{Command, Output};

fn run(dir: &Path, line: &str) -> Output {
    Command::new(env!("CARGO_BIN_EXE_hearth-client"))
        .args(line.split_whitespace())
        .env_clear()
        .env("HOME", dir)
        .current_dir(dir)
        .output()
        .expect("cargo builds the program")
}

#[test]
fn help_lists_only_client_commands() {
    let dir = tempfile::tempdir().unwrap();
    let help = String::from_utf8(run(dir.path(), "--help").stdout).unwrap();
    let is_listed = |name: &str| help.contains(&format!("\n  {name} "));
    assert!(
        ["up", "logs", "completions"].into_iter().all(is_listed),
        "{help}"
    );
    assert!(
        !["node", "dev", "settings"].into_iter().any(is_listed),
        "{help}"
    );
}

#[test]
fn server_commands_name_the_full_build() {
    let dir = tempfile::tempdir().unwrap();
    for line in ["node --name a", "dev --help", "settings", "cluster init"] {
        let output = run(dir.path(), line);
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(64), "{line}: {error}");
        assert!(error.contains("the full build"), "{line}: {error}");
    }
}

#[test]
fn client_command_runs() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(dir.path(), "new --lang python greet");
    assert!(output.status.success(), "{output:?}");
    assert!(dir.path().join("greet/hearth.toml").is_file());
}
