//! Keeps secrets out of the build context by maintaining the engines' ignore files.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ignore::WalkBuilder;
use manifest::build_context::{
    IgnoreRules, SKIPPED_DIRS, find_env_files, is_ignored, is_requested,
};
use support::data_dir::is_data_dir;

use crate::console::Console;
use crate::failure::Failure;

#[cfg(test)]
mod tests;

/// What `exclude` says about a node's data directory.
pub(crate) const NODE_DATA: &str = "the node's secrets";

/// Excludes node data directories from a build context, and files with credentials unless the user asks for them.
///
/// # Errors
/// Like [`exclude`].
pub(super) fn protect_secrets(
    dir: &Path,
    dockerfile: &str,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    exclude(dir, dockerfile, &find_data_dirs(dir), NODE_DATA, console)?;
    let mut files = find_env_files(dir);
    files.retain(|file| !is_requested(dir, dockerfile, file));
    let exposed = files.iter().find(|file| !is_ignored(dir, dockerfile, file));
    let Some(exposed) = exposed else {
        return Ok(());
    };
    exclude(dir, dockerfile, &files, "passwords and keys", console)?;
    writeln!(
        console.err,
        "note: if the image needs such a file, change its line to an exception, as in !{}",
        exposed.display()
    )?;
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
        let rules = IgnoreRules::read(&file)
            .map_err(|error| Failure::usage(format!("cannot read {shown}: {error}")))?;
        for path in paths.iter().filter(|path| !rules.excludes(path)) {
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

/// The pattern that matches only this path.
pub(crate) fn literal_pattern(path: &Path) -> String {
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
