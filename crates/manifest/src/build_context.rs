//! Reads a build context: what the engines' ignore files exclude, and which files may hold secrets.

use std::io;
use std::path::{Path, PathBuf};

use ignore::WalkBuilder;
use ignore::gitignore::GitignoreBuilder;
use support::input::{self, BYTE_ORDER_MARK, TEXT_BYTES_MAX};

use crate::compose::env_file_has_secret;

/// Large directories that are not worth searching for node data.
pub const SKIPPED_DIRS: [&str; 4] = [".git", ".venv", "node_modules", "target"];

/// The endings of `.env` files that hold sample values. Builds often copy them.
const SAMPLE_ENDINGS: [&str; 4] = [".dist", ".example", ".sample", ".template"];

/// Whether the engine excludes this file from the build context.
pub fn is_ignored(dir: &Path, dockerfile: &str, relative: &Path) -> bool {
    let own = dir.join(format!("{dockerfile}.dockerignore"));
    let file = if own.exists() {
        own
    } else {
        dir.join(".dockerignore")
    };
    read_rules(&file).is_ok_and(|rules| excludes(&rules, relative))
}

/// Finds the context's own `.env` file, and those such as `.env.local` or `api/.env` that contain a secret. Builds of
/// web pages need the public values in the others.
pub fn find_env_files(dir: &Path) -> Vec<PathBuf> {
    let walk = WalkBuilder::new(dir)
        .standard_filters(false)
        .sort_by_file_name(Ord::cmp)
        .filter_entry(|entry| !SKIPPED_DIRS.iter().any(|name| entry.file_name() == *name))
        .build();
    let is_private = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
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

/// The text of an ignore file; empty if there is none.
pub fn read_rules(file: &Path) -> io::Result<String> {
    let bytes = match input::read_bytes(file, TEXT_BYTES_MAX) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read?,
    };
    if bytes.contains(&0) {
        return Err(io::Error::other(
            "it is UTF-16, which container engines cannot read; save it as UTF-8",
        ));
    }
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.trim_start_matches(BYTE_ORDER_MARK).to_owned())
}

/// Unlike git, engines anchor each pattern at the context root. The last pattern that matches the path or a parent
/// wins.
pub fn excludes(rules: &str, relative: &Path) -> bool {
    let lines = rules.lines().rev().map(str::trim);
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let pattern = line.strip_prefix('!').unwrap_or(line).trim_start();
        let pattern = pattern.trim_start_matches("./").trim_matches('/');
        let mut builder = GitignoreBuilder::new("");
        let added = builder.add_line(None, &format!("/{pattern}"));
        let Ok(rule) = added.and_then(|builder| builder.build()) else {
            return false;
        };
        if rule
            .matched_path_or_any_parents(relative, false)
            .is_ignore()
        {
            return !line.starts_with('!');
        }
    }
    false
}
