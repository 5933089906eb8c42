//! Reads a build context: what the engines' ignore files exclude, and which files may hold secrets.

use std::path::{Path, PathBuf};

use ignore::WalkBuilder;
use support::input;

pub use self::ignore_rules::IgnoreRules;
use crate::compose::env_file_has_secret;

mod ignore_rules;

/// Large directories that are not worth searching for node data.
pub const SKIPPED_DIRS: [&str; 4] = [".git", ".venv", "node_modules", "target"];

/// The endings of `.env` files that hold sample values. Builds often copy them.
const SAMPLE_ENDINGS: [&str; 4] = [".dist", ".example", ".sample", ".template"];

/// Whether the engine excludes this file from the build context.
pub fn is_ignored(dir: &Path, dockerfile: &str, relative: &Path) -> bool {
    read_rules(dir, dockerfile).is_some_and(|rules| rules.excludes(relative))
}

/// Whether an exception such as `!.env` asks for this very file to be in the build context.
pub fn is_requested(dir: &Path, dockerfile: &str, relative: &Path) -> bool {
    read_rules(dir, dockerfile).is_some_and(|rules| rules.has_exception_for(relative))
}

fn read_rules(dir: &Path, dockerfile: &str) -> Option<IgnoreRules> {
    let own = dir.join(format!("{dockerfile}.dockerignore"));
    let file = if own.exists() {
        own
    } else {
        dir.join(".dockerignore")
    };
    IgnoreRules::read(&file).ok()
}

/// Finds the context's own `.env` file, and those such as `.env.local`, `api/.env` or `.npmrc` that contain a secret.
/// Builds of web pages need the public values in the others.
pub fn find_env_files(dir: &Path) -> Vec<PathBuf> {
    let walk = WalkBuilder::new(dir)
        .standard_filters(false)
        .sort_by_file_name(Ord::cmp)
        .filter_entry(|entry| !SKIPPED_DIRS.iter().any(|name| entry.file_name() == *name))
        .build();
    let is_private = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name == ".npmrc" && path.is_file() {
            return input::read_text(path).map_or(true, |text| has_npm_credential(&text));
        }
        let is_env_file = (name.starts_with(".env.") || name.ends_with(".env"))
            && !SAMPLE_ENDINGS.iter().any(|ending| name.contains(ending))
            && path.is_file();
        is_env_file
            && (path == dir.join(".env")
                || input::read_text(path).map_or(true, |text| env_file_has_secret(&text)))
    };
    walk.flatten()
        .filter(|entry| is_private(entry.path()))
        .filter_map(|entry| Some(entry.path().strip_prefix(dir).ok()?.to_owned()))
        .collect()
}

/// Whether an `.npmrc` has a token or password itself, rather than a reference to a variable.
fn has_npm_credential(text: &str) -> bool {
    let mut settings = text.lines().filter_map(|line| line.split_once('='));
    settings.any(|(key, value)| {
        (key.contains("_auth") || key.contains("_password")) && !value.contains("${")
    })
}
