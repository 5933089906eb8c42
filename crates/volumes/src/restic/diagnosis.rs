//! Finds the cause of a failure in restic's error output, without I/O.

use serde::Deserialize;

use crate::Error;

const LINE_CHARS_MAX: usize = 400;
/// Messages that prove damage. restic's verdict, "repository contains errors", does not, because it also follows a
/// network error.
const DAMAGE: [&str; 7] = [
    "unexpected file size",
    "Pack ID does not match",
    "unexpected pack id",
    "ciphertext verification failed",
    "invalid data returned",
    "not found in index",
    "not found in repository",
];
/// Messages about a read that may still succeed, or about a file that holds no data.
const HARMLESS: [&str; 3] = ["retrying after", "on second attempt", "<lock/"];
/// Recognized by text, because restic 0.14 exits with 1 instead of 10, 11 and 12.
const REMEDIES: [(&str, &str); 3] = [
    (
        "unable to open config file",
        "check that the destination is mounted and readable on this node",
    ),
    (
        "already locked",
        "wait until the other restic process has finished. If its machine has died, a backup removes the lock once it is 30 minutes \
         old; to continue sooner, delete the files in the repository's directory `locks`",
    ),
    (
        "wrong password",
        "set the repository's password with `hearth volume password --set FILE --force`, or schedule backups to a new destination",
    ),
];

/// The lines of restic's error output that explain a failure.
#[derive(Debug, Default)]
pub(super) struct Diagnosis {
    damage: Option<String>,
    /// The first error that restic did not retry.
    cause: Option<String>,
    /// The last error that it retried.
    retried: Option<String>,
    fatal: Option<String>,
}

/// An error as restic 0.17 and later print it with `--json`.
#[derive(Deserialize)]
struct JsonLine {
    message: Option<String>,
    error: Option<Box<JsonLine>>,
}

impl Diagnosis {
    pub(super) fn push(&mut self, line: &str) {
        let json = serde_json::from_str::<JsonLine>(line).ok();
        let message = json.and_then(|json| json.message.or(json.error?.message));
        let words: Vec<_> = message
            .as_deref()
            .unwrap_or(line)
            .split_whitespace()
            .collect();
        let line = words.join(" ");
        let has_any = |texts: &[&str]| texts.iter().any(|text| line.contains(text));
        let is_missing_pack = line.starts_with("pack ") && line.ends_with(": does not exist");
        let shortened = || format!("{line:.LINE_CHARS_MAX$}");
        if (has_any(&DAMAGE) || is_missing_pack) && !has_any(&HARMLESS) {
            self.damage.get_or_insert_with(shortened);
        } else if line.contains("retrying after") {
            self.retried = Some(shortened());
        } else if line.starts_with("Fatal: ") {
            self.fatal.get_or_insert_with(shortened);
        } else if !line.is_empty() && self.fatal.is_none() {
            self.cause.get_or_insert_with(shortened);
        }
    }

    pub(super) fn damage(&self) -> Option<Error> {
        self.damage.clone().map(Error::Damaged)
    }

    /// Describes a failure. `outcome` completes "restic …".
    pub(super) fn failure(&self, outcome: &str) -> Error {
        if let Some(damage) = &self.damage {
            return Error::Storage(format!(
                "restic {outcome}, because the repository is damaged: {damage}"
            ));
        }
        let cause = self.cause.as_ref().or(self.retried.as_ref());
        let mut parts: Vec<_> = self.fatal.iter().chain(cause).map(String::as_str).collect();
        let remedy = REMEDIES
            .iter()
            .find(|(text, _)| parts.iter().any(|part| part.contains(text)));
        parts.extend(remedy.map(|(_, remedy)| *remedy));
        Error::Storage(if parts.is_empty() {
            format!("restic {outcome}")
        } else {
            format!("restic {outcome}: {}", parts.join("; "))
        })
    }
}

/// Returns the version in the output of `restic version`, if it is older than 0.14.
pub(super) fn outdated_version(output: &str) -> Option<&str> {
    let version = output.split(' ').nth(1)?;
    let minor: u32 = version
        .strip_prefix("0.")?
        .split('.')
        .next()?
        .parse()
        .ok()?;
    (minor < 14).then_some(version)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diagnose(output: &str) -> Diagnosis {
        let mut diagnosis = Diagnosis::default();
        output.lines().for_each(|line| diagnosis.push(line));
        diagnosis
    }

    #[test]
    fn only_proof_of_damage_counts_as_damage() {
        for (output, expected) in [
            ("pack a2: unexpected file size: got 10, expected 30", true),
            ("pack a2: does not exist", true),
            ("Pack ID does not match, want a2, got 5f", true),
            ("error: load <snapshot/30>: invalid data returned", true),
            (
                "Fatal: config or key 56 is damaged: ciphertext verification failed",
                true,
            ),
            (
                "pack a2 failed to download: i/o timeout\nFatal: repository contains errors",
                false,
            ),
            (
                "check successful on second attempt, original error: ciphertext verification failed",
                false,
            ),
            (
                "Load(<data/a2>) returned error, retrying after 1s: invalid data returned",
                false,
            ),
            ("LoadRaw(<lock/73>): invalid data returned", false),
            ("Fatal: repository does not exist", false),
        ] {
            assert_eq!(diagnose(output).damage().is_some(), expected, "{output}");
        }
    }

    #[test]
    fn failure_names_its_cause_and_remedy() {
        let retries = "Save(<data/a2>) returned error, retrying after 1s: disk full\n".repeat(50);
        for (output, ending) in [
            ("", "restic failed"),
            (
                retries.as_str(),
                "failed: Save(<data/a2>) returned error, retrying after 1s: disk full",
            ),
            (
                r#"{"message_type":"error","error":{"message":"read failed"}}"#,
                "failed: read failed",
            ),
            (
                r#"{"code":12,"message":"Fatal: wrong password or no key found"}"#,
                "to a new destination",
            ),
            (
                r#"{"code":11,"message":"repository is already locked\nby PID 7"}"#,
                "directory `locks`",
            ),
            (
                "Fatal: unable to open config file: stat\nIs there a repository?",
                "readable on this node",
            ),
        ] {
            let message = diagnose(output).failure("failed").to_string();
            assert!(message.ends_with(ending), "{message}");
        }
    }

    #[test]
    fn versions_before_0_14_are_outdated() {
        assert_eq!(
            outdated_version("restic 0.9.6 compiled with go1.12"),
            Some("0.9.6")
        );
        for output in ["restic 0.14.0 compiled with go1.19.8", "restic 1.2.0", ""] {
            assert_eq!(outdated_version(output), None, "{output}");
        }
    }
}
