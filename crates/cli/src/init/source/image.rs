//! Chooses the base image from what a project states.

use super::{GUESS, Project, guess_if};
use crate::failure::Failure;

/// A language's official image, and how projects state its version.
pub(super) struct Image {
    pub(super) name: &'static str,
    /// The files that name one version, in order of precedence.
    pub(super) files: [&'static str; 2],
    /// What precedes the number of a release: `3.` for Python.
    pub(super) prefix: &'static str,
    /// The release for a project that allows it.
    pub(super) default: u32,
}

impl Image {
    /// Returns the lines for `image.from`. `system_package` is a dependency that needs a compiler or system libraries.
    pub(super) fn choose(
        &self,
        project: &Project<'_>,
        range: &str,
        system_package: Option<&str>,
    ) -> Result<String, Failure> {
        let name = self.name;
        let texts = project.read(self.files[0])? + "\n" + &project.read(self.files[1])?;
        let named = named_version(&texts);
        let allowed = range
            .split("||")
            .filter_map(|range| self.release_within(range));
        let chosen = format!("{}{}", self.prefix, allowed.max().unwrap_or(self.default));
        let version = named.unwrap_or(&chosen);
        let guess = guess_if(
            named.is_none(),
            &format!("the project runs on {name} {version}"),
        );
        Ok(match system_package {
            Some(package) => format!(
                "{guess}{GUESS}{package} needs the compiler or libraries of the full image\nimage.from = \"{name}:{version}\""
            ),
            None => format!(
                "{guess}image.from = \"{name}:{version}-slim\"  # remove -slim if a dependency needs a compiler or git"
            ),
        })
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
