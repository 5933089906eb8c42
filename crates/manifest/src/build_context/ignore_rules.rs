//! The patterns of a `.dockerignore` file.

use std::borrow::Cow;
use std::io;
use std::path::Path;

use ignore::gitignore::{Gitignore, GitignoreBuilder};
use support::input::{self, TEXT_BYTES_MAX};

/// The rules of an ignore file. Unlike git, engines anchor each pattern at the root, and an exception can bring back a
/// file in an excluded directory.
#[derive(Debug, Default)]
pub struct IgnoreRules(Vec<Rule>);

#[derive(Debug)]
struct Rule {
    segments: Vec<String>,
    matcher: Gitignore,
    is_exception: bool,
}

impl IgnoreRules {
    /// Reads an ignore file. A missing file has no rules.
    ///
    /// # Errors
    /// Fails if the file is unreadable or has an invalid pattern, because skipping a rule could expose a secret.
    pub fn read(file: &Path) -> io::Result<Self> {
        let bytes = match input::read_bytes(file, TEXT_BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        match protocol::text::decode(&bytes).map_err(io::Error::other)? {
            Cow::Borrowed(text) => Self::parse(text).map_err(io::Error::other),
            Cow::Owned(_) => Err(io::Error::other(
                "it is UTF-16, which container engines cannot read; save it as UTF-8",
            )),
        }
    }

    /// Parses the text of an ignore file.
    ///
    /// # Errors
    /// Fails with the line of an invalid pattern.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut rules = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.trim();
            if line.contains('\r') {
                return Err(format!(
                    "line {number} ends in CR alone, expected LF or CRLF"
                ));
            }
            if line.starts_with('#') {
                continue;
            }
            let invalid = |_| format!("line {number} is {line:?}, expected a valid pattern");
            rules.extend(Rule::parse(line).map_err(invalid)?);
        }
        Ok(Self(rules))
    }

    /// Whether a path is excluded. The last pattern that matches it or a parent decides.
    pub fn excludes(&self, relative: &Path) -> bool {
        let last = self.0.iter().rfind(|rule| {
            let found = rule.matcher.matched_path_or_any_parents(relative, false);
            found.is_ignore()
        });
        last.is_some_and(|rule| !rule.is_exception)
    }

    /// Whether an exception matches this file by its name, rather than by a wildcard or its directory.
    pub fn has_exception_for(&self, relative: &Path) -> bool {
        self.0.iter().any(|rule| {
            rule.is_exception
                && rule
                    .segments
                    .last()
                    .is_some_and(|name| relative.ends_with(name))
                && rule.matcher.matched(relative, false).is_ignore()
        })
    }

    /// Whether an exception could match something inside this directory.
    pub fn may_include_below(&self, dir: &Path) -> bool {
        let mut exceptions = self.0.iter().filter(|rule| rule.is_exception);
        exceptions.any(|rule| rule.may_match_below(dir))
    }
}

impl Rule {
    /// Returns `None` for a line that matches nothing, such as an empty one.
    fn parse(line: &str) -> Result<Option<Self>, ignore::Error> {
        let exception = line.strip_prefix('!');
        let mut segments = Vec::new();
        for segment in exception.unwrap_or(line).trim_start().split('/') {
            match (segment, segment.strip_prefix("**")) {
                ("" | ".", _) => {}
                ("..", _) if !segments.is_empty() => drop(segments.pop()),
                // Engines match `**.pem` at any depth.
                (_, Some(rest)) if !rest.is_empty() => {
                    segments.extend(["**".to_owned(), format!("*{rest}")]);
                }
                _ => segments.push(segment.to_owned()),
            }
        }
        if segments.is_empty() {
            return Ok(None);
        }
        // Engines have no `{a,b}` alternatives.
        let glob = segments.join("/").replace('{', r"\{").replace('}', r"\}");
        let mut builder = GitignoreBuilder::new("");
        builder.allow_unclosed_class(false);
        builder.add_line(None, &format!("/{glob}"))?;
        Ok(Some(Self {
            segments,
            matcher: builder.build()?,
            is_exception: exception.is_some(),
        }))
    }

    fn may_match_below(&self, dir: &Path) -> bool {
        for (segment, name) in self.segments.iter().zip(dir) {
            if segment == "**" {
                return true;
            }
            if name != segment.as_str() && !segment.contains(['*', '?', '[', '\\']) {
                return false;
            }
        }
        self.segments.len() > dir.iter().count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_container_engines() {
        for (text, path, expected) in [
            ("/keys/", "keys/a", true),
            ("./x/../keys//a", "keys/a", true),
            (".*/", ".netrc", true),
            ("*.pem", "keys/a.pem", false),
            ("**/*.pem", "a.pem", true),
            ("**.pem", "keys/a.pem", true),
            ("{a,b}", "a", false),
            ("{{name}}", "{{name}}", true),
            (" a \r\n", "a", true),
            ("#a\n\n  \n.\n/\n!", "#a", false),
            ("*\n! src/main.py", "src/main.py", false),
            ("!a\n*", "a", true),
        ] {
            let rules = IgnoreRules::parse(text).unwrap();
            assert_eq!(rules.excludes(Path::new(path)), expected, "{text:?}");
        }
    }

    #[test]
    fn only_directories_that_an_exception_can_reach_are_searched() {
        for (text, dir, expected) in [
            ("!src/main.py", "src", true),
            ("!src/main.py", "data", false),
            ("!*.md", "data", false),
            ("!*/keep", "data", true),
            ("!**/keep", "data/a/b", true),
        ] {
            let rules = IgnoreRules::parse(text).unwrap();
            assert_eq!(rules.may_include_below(Path::new(dir)), expected, "{text}");
        }
    }

    #[test]
    fn unreadable_rule_is_rejected_with_its_line() {
        for text in ["a\n[b", "a\nb\rc"] {
            let error = IgnoreRules::parse(text).unwrap_err();
            assert!(error.starts_with("line 2 "), "{error}");
        }
    }
}
