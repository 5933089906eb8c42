//! Chooses the version of a language's image from what a project states.

use super::{GUESS, Project};
use crate::failure::Failure;

/// How a language numbers and states its versions.
pub(super) struct Versions {
    pub(super) language: &'static str,
    /// The files that name one version, in order of precedence.
    pub(super) files: &'static [&'static str],
    /// What precedes the number of a release: `3.` for Python.
    pub(super) prefix: &'static str,
    /// The release for a project that allows it.
    pub(super) default: u32,
}

impl Versions {
    /// Returns the version for the image's tag. Adds a comment to `lines` unless the project names exactly that version.
    pub(super) fn choose(
        &self,
        project: &Project<'_>,
        range: Option<&str>,
        lines: &mut Vec<String>,
    ) -> Result<String, Failure> {
        for file in self.files {
            if let Some(version) = named_version(&project.read(file)?) {
                return Ok(version.to_owned());
            }
        }
        let allowed = range.and_then(|range| {
            range
                .split("||")
                .filter_map(|range| self.release_within(range))
                .max()
        });
        let version = format!("{}{}", self.prefix, allowed.unwrap_or(self.default));
        let reason = match range.filter(|_| allowed.is_some()) {
            Some(range) => format!("which {range:?} allows"),
            None => format!("because {} names no version", self.files[0]),
        };
        lines.push(format!("{GUESS}{} {version}, {reason}", self.language));
        Ok(version)
    }

    /// The release closest to the default that a range such as `>=3.11,<3.13`, `^22.1` or `20 - 22` allows.
    fn release_within(&self, range: &str) -> Option<u32> {
        let lower = range
            .split_once('>')
            .and_then(|(_, bound)| self.release(bound));
        let upper = range.split_once('<').and_then(|(_, bound)| {
            let is_exclusive = !bound.starts_with('=');
            Some(self.release(bound)?.saturating_sub(is_exclusive.into()))
        });
        if range.contains(['<', '>']) {
            Some(
                upper
                    .unwrap_or(u32::MAX)
                    .min(self.default)
                    .max(lower.unwrap_or(0)),
            )
        } else {
            self.release(range.rsplit(" - ").next()?)
        }
    }

    /// The release of the first version in a text.
    fn release(&self, text: &str) -> Option<u32> {
        let is_other = |c: char| !c.is_ascii_digit();
        let number = text
            .trim_start_matches(is_other)
            .strip_prefix(self.prefix)?;
        number.split(is_other).next()?.parse().ok()
    }
}

/// Finds the version in a file with a line such as `3.13`, `python-3.12.4` or `v22`.
fn named_version(text: &str) -> Option<&str> {
    let line = text
        .lines()
        .map(str::trim)
        .find(|line| !line.is_empty() && !line.starts_with('#'))?;
    let version = line.trim_prefix("python-").trim_prefix("v");
    version
        .split('.')
        .all(|part| part.parse::<u32>().is_ok())
        .then_some(version)
}
