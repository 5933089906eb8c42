//! Converts a project's `.gitignore` files to a `.dockerignore`.
//!
//! A `.dockerignore` anchors every pattern at the root, cannot limit one to directories, and lets an exception bring back files
//! that git would still ignore. So exceptions are not converted. The files that git keeps are named one by one instead.

use std::path::Path;

use ignore::WalkBuilder;
use manifest::build_context::{IgnoreRules, SKIPPED_DIRS};

use super::Project;
use crate::build::context::literal_pattern;
use crate::failure::Failure;

const ALWAYS_IGNORED: &str = "
# Secrets, local databases, and files that the image does not need.
**/.env
**/.env.*
**/*.db
**/*.db-*
**/*.sqlite
**/*.sqlite-*
**/*.sqlite3
**/*.sqlite3-*
.git
.hearth
hearth.toml

# Installed or built for this machine. The steps in hearth.toml create the image's own.
**/__pycache__
**/node_modules
**/.venv
.next
";

/// Returns the text of the project's `.dockerignore`.
pub(in crate::init) fn generate(project: &Project<'_>) -> Result<String, Failure> {
    let is_virtual_env = |path: &Path| path.join("pyvenv.cfg").exists();
    let walk = WalkBuilder::new(project.dir)
        .standard_filters(false)
        .git_ignore(true)
        .require_git(false)
        .sort_by_file_name(Ord::cmp)
        .filter_entry(move |entry| {
            entry.depth() == 0
                || !(SKIPPED_DIRS.iter().any(|name| entry.file_name() == *name)
                    || entry.path().parent().is_some_and(is_virtual_env))
        })
        .build();
    let mut patterns = String::new();
    let mut kept_files = Vec::new();
    for entry in walk.flatten() {
        let path = entry.path().trim_prefix(project.dir);
        if !entry.file_type().is_some_and(|kind| kind.is_dir()) {
            kept_files.push(path.to_owned());
        } else if entry.depth() > 0 && is_virtual_env(entry.path()) {
            patterns += &(literal_pattern(path) + "\n");
        } else {
            let text = project.read(path.join(".gitignore"))?;
            patterns.extend(text.lines().filter_map(|line| convert(path, line)));
        }
    }
    let rules = IgnoreRules::parse(&patterns).map_err(Failure::usage)?;
    let exceptions = kept_files.iter().filter(|path| rules.excludes(path));
    patterns.extend(exceptions.map(|path| format!("!{}\n", literal_pattern(path))));
    Ok(format!(
        "# The files that stay out of the image. These patterns come from .gitignore, if there is one.\n{patterns}{ALWAYS_IGNORED}"
    ))
}

/// Converts a line of the `.gitignore` in `dir`, unless it is a comment, an exception or invalid.
fn convert(dir: &Path, line: &str) -> Option<String> {
    let pattern = line.trim_end().trim_end_matches('/').replace("[!", "[^");
    if pattern.is_empty() || pattern.starts_with(['#', '!']) {
        return None;
    }
    let any_depth = if pattern.contains('/') { "" } else { "**/" };
    let converted = format!(
        "{}/{any_depth}{}\n",
        literal_pattern(dir),
        pattern.trim_start_matches('/')
    );
    // The leading slash stays where it keeps the pattern from being read as a comment or an exception.
    let converted = converted
        .strip_prefix('/')
        .filter(|rest| !rest.starts_with(['#', '!']))
        .unwrap_or(&converted);
    IgnoreRules::parse(converted)
        .is_ok()
        .then(|| converted.to_owned())
}
