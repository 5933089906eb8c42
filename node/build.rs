//! Sets `SOURCE_COMMIT`, which `hearth cluster` and the console show for each node. Without a git checkout, it is the value
//! of that variable in the build's environment, or empty.

use std::env;
use std::path::Path;
use std::process::Command;

const VARIABLE: &str = "SOURCE_COMMIT";
const DIGITS: usize = 8;

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    let commit = checked_out_commit().or_else(|| env::var(VARIABLE).ok());
    let commit = commit.unwrap_or_default();
    let digits = commit.chars().take_while(char::is_ascii_hexdigit);
    let short: String = digits.take(DIGITS).collect();
    println!("cargo::rustc-env={VARIABLE}={short}");
}

fn checked_out_commit() -> Option<String> {
    // Otherwise git would find the repository around an unpacked source archive.
    if !Path::new("../.git").exists() {
        return None;
    }
    // Each commit and checkout appends to the log. Cargo would rebuild every time for a file that does not exist.
    for name in ["HEAD", "logs/HEAD"] {
        let path = rev_parse(&["--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    rev_parse(&["HEAD"])
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    let mut git = Command::new("git");
    let output = git.arg("rev-parse").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
