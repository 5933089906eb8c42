//! Tells whether a converted manifest is unfinished, or older than its Compose files.

use std::path::Path;

use sha2::{Digest, Sha256};
use support::input::read_text;

use super::table::shell_word;
use crate::Error;
use crate::manifest::FILE;

/// Starts each comment about something that the manifest lacks.
pub(super) const NOT_CONVERTED: &str = "NOT CONVERTED:";
const CONVERTED_FROM: &str = "Converted from ";
const CHECKSUM: &str = ", checksum ";

/// The comment that names the Compose files, by their paths relative to `dir`, and identifies their content.
pub(super) fn source_comment(dir: &Path, files: &[String]) -> String {
    let checksum = checksum(dir, files.iter().map(String::as_str)).unwrap_or_default();
    format!(
        "{CONVERTED_FROM}{}{CHECKSUM}{checksum}",
        files.join(" and ")
    )
}

/// Returns the warnings about the manifest in a directory. One that was written by hand has none.
///
/// # Errors
/// While the manifest has a `NOT CONVERTED` comment. Deleting the comment is how the user accepts the difference.
pub fn review(dir: &Path) -> Result<Vec<String>, Error> {
    let text = read_text(&dir.join(FILE)).unwrap_or_default();
    let mut warnings = Vec::new();
    let mut unresolved = Vec::new();
    for (number, line) in (1_usize..).zip(text.lines()) {
        let Some(comment) = line.trim().strip_prefix('#').map(str::trim) else {
            continue;
        };
        if comment.starts_with(NOT_CONVERTED) {
            unresolved.push(format!("{FILE}:{number}: {comment}"));
        } else if let Some((files, known)) = comment
            .strip_prefix(CONVERTED_FROM)
            .and_then(|rest| rest.rsplit_once(CHECKSUM))
            && let Some(current) =
                checksum(dir, files.split(" and ")).filter(|current| current != known)
        {
            let options = Vec::from_iter(
                files
                    .split(" and ")
                    .map(|file| format!("--compose {}", shell_word(file))),
            )
            .join(" ");
            warnings.push(format!("{files} has changed since it was converted, but only {FILE} is deployed; compare it with `hearth init --print {options}`, \
 and then change the checksum in line {number} to {current}"));
        }
    }
    if unresolved.is_empty() {
        return Ok(warnings);
    }
    let message = format!(
        "the conversion from Compose is unfinished:\n  {}",
        unresolved.join("\n  ")
    );
    Err(Error::new(message).hint("fix or accept each difference, and then delete its comment"))
}

/// Short, because the files may contain passwords. `None` if one cannot be read.
fn checksum<'a>(dir: &Path, files: impl Iterator<Item = &'a str>) -> Option<String> {
    let mut hasher = Sha256::new();
    for file in files {
        let path = Some(dir.join(file)).filter(|path| path.is_file())?;
        // Git may convert the line ends.
        hasher.update(read_text(&path).ok()?.replace("\r\n", "\n"));
    }
    let digest = hasher.finalize();
    Some(format!(
        "{:02x}{:02x}{:02x}",
        digest[0], digest[1], digest[2]
    ))
}
