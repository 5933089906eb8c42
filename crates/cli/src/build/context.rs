//! Keeps secrets out of the build context by maintaining the engines' ignore files.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ignore::WalkBuilder;
use ignore::gitignore::GitignoreBuilder;
use support::data_dir::is_data_dir;
use support::input::{self, BYTE_ORDER_MARK, TEXT_BYTES_MAX};

use crate::compose::env_file_has_secret;
use crate::console::Console;
use crate::failure::Failure;

#[cfg(test)]
mod tests;

/// What `exclude` says about a node's data directory.
pub(crate) const NODE_DATA: &str = "the node's secrets";

/// Large directories that are not worth searching for node data.
const SKIPPED_DIRS: [&str; 4] = [".git", ".venv", "node_modules", "target"];

/// The endings of `.env` files that hold sample values. Builds often copy them.
const SAMPLE_ENDINGS: [&str; 4] = [".dist", ".example", ".sample", ".template"];

/// Excludes node data directories from a build context. Only warns about `.env`, because the program may need it.
///
/// # Errors
/// Like [`exclude`].
pub(super) fn protect_secrets(
    dir: &Path,
    dockerfile: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    exclude(dir, dockerfile, &find_data_dirs(dir), NODE_DATA, console)?;
    let env = dir.join(".env");
    if env.is_file() && !is_ignored(dir, dockerfile, Path::new(".env")) {
        writeln!(
            console.err,
            "warning: COPY can put {} into the image; if it has secrets, add it to .dockerignore and use `hearth secret import`",
            env.display()
        )?;
    }
    Ok(())
}

/// Adds paths, relative to the context, to each ignore file that does not exclude them. `content` says what they
/// contain.
///
/// # Errors
/// When an ignore file cannot be read or extended.
pub(crate) fn exclude(
    dir: &Path,
    dockerfile: &str,
    paths: &[PathBuf],
    content: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    // Which ignore file applies depends on the engine and its version.
    let others = [
        format!("{dockerfile}.dockerignore"),
        format!("{dockerfile}.containerignore"),
        ".containerignore".to_owned(),
    ];
    let others = others.iter().map(|name| dir.join(name));
    for file in others
        .filter(|file| file.exists())
        .chain([dir.join(".dockerignore")])
    {
        let shown = file.display();
        let rules = read_rules(&file)
            .map_err(|error| Failure::usage(format!("cannot read {shown}: {error}")))?;
        for path in paths.iter().filter(|path| !excludes(&rules, path)) {
            let pattern = literal_pattern(path);
            append(&file, &pattern, content).map_err(|error| {
                Failure::usage(format!("cannot add {pattern} to {shown}: {error}")).hint(format!(
                    "add the line manually, because COPY could put {content} into the image"
                ))
            })?;
            writeln!(
                console.err,
                "added {pattern} to {shown}, to keep {content} out of images"
            )?;
        }
    }
    Ok(())
}

/// Whether the engine excludes this file from the build context.
pub(crate) fn is_ignored(dir: &Path, dockerfile: &str, relative: &Path) -> bool {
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
pub(crate) fn find_env_files(dir: &Path) -> Vec<PathBuf> {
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

fn find_data_dirs(dir: &Path) -> Vec<PathBuf> {
    let walk = WalkBuilder::new(dir)
        .standard_filters(false)
        .filter_entry(|entry| {
            let path = entry.path();
            entry.file_type().is_some_and(|kind| kind.is_dir())
                && !SKIPPED_DIRS.iter().any(|name| path.ends_with(name))
                && !path.parent().is_some_and(is_data_dir)
        })
        .build();
    walk.flatten()
        .filter(|entry| entry.depth() > 0 && is_data_dir(entry.path()))
        .filter_map(|entry| Some(entry.path().strip_prefix(dir).ok()?.to_owned()))
        .collect()
}

/// The text of an ignore file; empty if there is none.
fn read_rules(file: &Path) -> io::Result<String> {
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
fn excludes(rules: &str, relative: &Path) -> bool {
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

fn literal_pattern(path: &Path) -> String {
    let mut pattern = String::new();
    for character in path.to_string_lossy().chars() {
        if r"\*?[]!#".contains(character) {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern
}

fn append(file: &Path, pattern: &str, content: &str) -> io::Result<()> {
    let mut file = File::options().append(true).create(true).open(file)?;
    let gap = if file.metadata()?.len() == 0 {
        ""
    } else {
        "\n"
    };
    let lines = format!("{gap}# Keeps {content} out of images.\n{pattern}\n");
    file.write_all(lines.as_bytes())
}
