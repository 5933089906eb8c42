//! Secret settings, which are never shown.

use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize, Serializer};
use support::input;

use super::Error;

/// A secret text. It is parsed like any other setting, but printed and serialised as `<redacted>`.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Secret(String);

impl Secret {
    /// The text that is shown instead of a secret.
    pub const REDACTED: &str = "<redacted>";

    /// Wraps a secret text.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// The text itself, for the code that must use it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(Self::REDACTED)
    }
}

impl Serialize for Secret {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(Self::REDACTED)
    }
}

/// Reads a secret from the file that a setting names. White space around the content is ignored, because editors and `echo` end a file
/// with a line break.
pub(super) fn read(
    file: Option<&Path>,
    key: &str,
    len_min: usize,
) -> Result<Option<Secret>, Error> {
    let Some(file) = file else { return Ok(None) };
    let text = input::read_text(file).map_err(|error| unreadable(file, key, &error))?;
    let text = text.trim();
    if text.len() < len_min {
        let expected = format!("a secret of at least {len_min} bytes, found {}", text.len());
        return Err(invalid_content(file, key, expected));
    }
    Ok(Some(Secret::new(text)))
}

/// Reads secrets, one per line, from the file that a setting names. Empty lines are ignored. Returns none if no file is set.
pub(super) fn read_lines(
    file: Option<&Path>,
    key: &str,
    len_min: usize,
    count_max: usize,
) -> Result<Vec<Secret>, Error> {
    let Some(file) = file else {
        return Ok(Vec::new());
    };
    let text = input::read_cluster_secrets(file).map_err(|error| unreadable(file, key, &error))?;
    let lines: Vec<(usize, &str)> = (1..)
        .zip(text.lines().map(str::trim))
        .filter(|(_, line)| !line.is_empty())
        .collect();
    let wrong = |expected: String| Err(invalid_content(file, key, expected));
    if lines.is_empty() || lines.len() > count_max {
        let found = lines.len();
        return wrong(format!(
            "1 to {count_max} secrets, one per line, found {found}"
        ));
    }
    for (position, (number, line)) in lines.iter().enumerate() {
        if line.len() < len_min {
            let found = line.len();
            return wrong(format!(
                "secrets of at least {len_min} bytes, but the secret on line {number} has only {found}; generate one with `openssl rand -base64 {len_min}`"
            ));
        }
        if let Some((earlier, _)) = lines[..position].iter().find(|(_, other)| other == line) {
            return wrong(format!(
                "different secrets, but line {number} repeats line {earlier}"
            ));
        }
    }
    Ok(lines.iter().map(|(_, line)| Secret::new(*line)).collect())
}

fn invalid_content(file: &Path, key: &str, expected: String) -> Error {
    Error::new(key, format!("the file \"{}\"", file.display()), expected)
}

fn unreadable(file: &Path, key: &str, error: &std::io::Error) -> Error {
    let expected = format!("a readable file with a secret: {error}");
    Error::new(key, file.display(), expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_secret_without_the_white_space_around_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        std::fs::write(&file, format!("\n {} \n", "s".repeat(32))).unwrap();
        let secret = read(Some(&file), "cluster.secret_file", 32)
            .unwrap()
            .unwrap();
        assert_eq!(secret.expose(), "s".repeat(32));
        assert_eq!(format!("{secret:?}"), "<redacted>");
    }

    #[test]
    fn several_secrets_stand_in_lines() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secrets");
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            read_lines(Some(&file), "cluster.secret_file", 4, 2)
        };
        let texts = |text| {
            let secrets: Vec<Secret> = read(text).unwrap();
            secrets
                .iter()
                .map(|secret| secret.expose().to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(texts(" abcd \n\n\tefgh\r\n"), ["abcd", "efgh"]);
        assert_eq!(texts("ab cd"), ["ab cd"]);
        let error = |text| read(text).unwrap_err().to_string();
        for (text, expected) in [
            ("", "1 to 2 secrets, one per line, found 0"),
            ("\n \n", "found 0"),
            ("abcd\nefgh\nijkl", "found 3"),
            (
                "abcd\n\nefg",
                "secrets\", expected secrets of at least 4 bytes, but the secret on line 3 has only 3; generate",
            ),
            ("abcd\nabcd", "line 2 repeats line 1"),
        ] {
            let error = error(text);
            assert!(error.contains(expected), "{text:?}: {error}");
            assert!(!error.contains("efg"), "{error}");
        }
        assert_eq!(read_lines(None, "cluster.secret_file", 4, 2), Ok(vec![]));
    }

    #[test]
    fn short_or_unreadable_secret_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("secret");
        std::fs::write(&file, format!("{}\n", "s".repeat(31))).unwrap();
        let error = read(Some(&file), "cluster.secret_file", 32)
            .unwrap_err()
            .to_string();
        assert!(error.contains("at least 32 bytes, found 31"), "{error}");
        let error = read(Some(&dir.path().join("none")), "cluster.secret_file", 32)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("cluster.secret_file") && error.contains("No such file"),
            "{error}"
        );
        assert_eq!(read(None, "cluster.secret_file", 32), Ok(None));
    }

    #[test]
    fn byte_order_mark_stays_only_in_cluster_secrets() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}abcd\r\n").unwrap();
        let path = Some(file.path());
        assert_eq!(read(path, "key", 4), Ok(Some(Secret::new("abcd"))));
        assert_eq!(
            read_lines(path, "key", 4, 2).unwrap()[0].expose(),
            "\u{feff}abcd"
        );
    }
}
