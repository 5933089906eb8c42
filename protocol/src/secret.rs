//! Secrets: their records, and how a function's record passes them to its instances.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::function::{
    Invalid, RESERVED_PATHS, SECRETS_VARIABLE, TOKEN_VARIABLE, Text, URL_VARIABLE, is_plain_path,
    overlaps,
};
use crate::id::{SecretName, Space};
use crate::record::Record;

#[cfg(test)]
mod tests;

/// Maximum number of secrets per function.
const PER_FUNCTION_MAX: usize = 64;

/// The longest file name that every file system of Linux accepts.
const FILE_NAME_BYTES_MAX: usize = 255;

const EXPECTED_PATH: &str = "the absolute path of a file, such as /etc/app.conf, outside /dev, /proc, /sys and /run/secrets";

/// Variables that the node sets in every instance.
const RESERVED: [&str; 4] = [URL_VARIABLE, TOKEN_VARIABLE, SECRETS_VARIABLE, "PORT"];

/// A secret in the config store, which only has its sealed (encrypted) value.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SecretRecord {
    /// The secret's space.
    pub space: Space,
    /// The secret's name within the space.
    pub name: SecretName,
    /// Random; changes each time the value is set.
    pub version: String,
    /// The previous version, whose instances may run until their replacements are ready. If absent, as after `--force`,
    /// they stop immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows: Option<String>,
    /// The sealed value, in base64.
    pub sealed: String,
    /// When the secret was created, in milliseconds since 1970.
    pub created_at_ms: u64,
    /// When the value was last set.
    pub updated_at_ms: u64,
    /// The value that this one replaced. Read it with [`Self::restorable`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<PreviousValue>,
}

/// A replaced value of a secret, which can be restored for a while.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PreviousValue {
    /// The sealed value, in base64.
    pub sealed: String,
    /// The version of the record that this belongs to. An older node keeps the whole field when it sets a new value.
    pub replaced_by: String,
    /// When the value is deleted, in milliseconds since 1970.
    pub expires_at_ms: u64,
}

impl Record for SecretRecord {
    const PREFIX: &'static str = "secrets/";
    const NOUN: &'static str = "Secret";
    type Id = SecretName;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> SecretName {
        self.name.clone()
    }
}

impl SecretRecord {
    /// The bytes of the sealed value; `None` when the record's text is not base64.
    pub fn sealed(&self) -> Option<Vec<u8>> {
        STANDARD.decode(&self.sealed).ok()
    }

    /// The value before the current one, unless it has expired.
    pub fn restorable(&self, now_ms: u64) -> Option<&PreviousValue> {
        let previous = self.previous.as_ref()?;
        (previous.replaced_by == self.version && now_ms < previous.expires_at_ms)
            .then_some(previous)
    }

    /// Replaces the sealed value.
    pub fn set_sealed(&mut self, sealed: &[u8]) {
        self.sealed = STANDARD.encode(sealed);
    }
}

/// Omits the sealed value, which is harmless but useless in a log.
impl fmt::Debug for SecretRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SecretRecord")
            .field("space", &self.space)
            .field("name", &self.name)
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for PreviousValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PreviousValue").finish_non_exhaustive()
    }
}

/// A secret that is passed to a function's instances as a file or an environment variable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SecretUse {
    /// The secret's name in the function's space.
    pub name: SecretName,
    /// The environment variable that receives the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub env: Option<String>,
    /// The file in `$HEARTH_SECRETS` that receives the value. Defaults to the secret's name unless `env` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// The absolute path of a read-only file in the container that receives the value, instead of `env` or `file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
}

/// Where an instance finds the value of a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target<'a> {
    /// In the environment variable of this name.
    Env(&'a str),
    /// In the file of this name.
    File(&'a str),
    /// In the file at this absolute path.
    Path(&'a str),
}

impl SecretUse {
    /// Where an instance finds the value.
    pub fn target(&self) -> Target<'_> {
        match (&self.env, &self.file, &self.path) {
            (Some(env), ..) => Target::Env(env),
            (None, Some(file), _) => Target::File(file),
            (None, None, Some(path)) => Target::Path(path),
            (None, None, None) => Target::File(self.name.as_str()),
        }
    }
}

/// Validates a function's secrets. `env` holds the variables that the record sets itself.
///
/// # Errors
/// Names the field, its value and what was expected.
pub(crate) fn check(secrets: &[SecretUse], env: &BTreeMap<String, Text>) -> Result<(), Invalid> {
    if secrets.len() > PER_FUNCTION_MAX {
        let count = secrets.len();
        return Err(Invalid(format!(
            "provider.secrets has {count} entries, expected at most {PER_FUNCTION_MAX}"
        )));
    }
    let mut targets = BTreeSet::new();
    for (index, secret) in secrets.iter().enumerate() {
        let refused = |field: &str, value: &str, expected: &str| {
            Err(Invalid(format!(
                "provider.secrets[{index}].{field} is \"{value}\", expected {expected}"
            )))
        };
        if let (Some(env), Some(_)) = (&secret.env, &secret.file) {
            return refused("env", env, "either env or file");
        }
        if let Some(path) = secret
            .path
            .as_ref()
            .filter(|_| secret.env.is_some() || secret.file.is_some())
        {
            return refused("path", path, "only one of env, file and path");
        }
        let (field, value) = match secret.target() {
            Target::Env(name) if !is_variable(name) => {
                return refused(
                    "env",
                    name,
                    "letters, digits and '_', not starting with a digit",
                );
            }
            Target::Env(name) if RESERVED.contains(&name) => {
                return refused("env", name, "another name: the node itself sets this one");
            }
            Target::Env(name) if env.contains_key(name) => {
                return refused("env", name, "a name that provider.env does not have");
            }
            Target::File(name) if !is_file_name(name) => {
                return refused(
                    "file",
                    name,
                    "the name of a file, of at most 255 letters, digits, '.', '-' and '_'",
                );
            }
            Target::Path(path) if !is_file_path(path) => {
                return refused("path", path, EXPECTED_PATH);
            }
            Target::Path(path) => ("path", path),
            Target::Env(name) => ("env", name),
            Target::File(name) => ("file", name),
        };
        if !targets.insert(secret.target()) {
            return refused(field, value, "a name that no other entry has");
        }
    }
    Ok(())
}

/// Validates the files that a container makes from templates.
///
/// # Errors
/// Names the path and what was expected.
pub(crate) fn check_files(
    files: &BTreeMap<String, Text>,
    secrets: &[SecretUse],
) -> Result<(), Invalid> {
    let refused = |why: String| Err(Invalid(format!("provider.secretFiles has {why}")));
    if files.len() > PER_FUNCTION_MAX {
        return refused(format!(
            "{} entries, expected at most {PER_FUNCTION_MAX}",
            files.len()
        ));
    }
    for path in files.keys() {
        if !is_file_path(path) {
            return refused(format!("{path:?}, expected {EXPECTED_PATH}"));
        }
        if secrets
            .iter()
            .any(|secret| secret.target() == Target::Path(path))
        {
            return refused(format!(
                "{path:?}, expected a path that provider.secrets does not have"
            ));
        }
    }
    Ok(())
}

fn is_file_path(path: &str) -> bool {
    is_plain_path(path)
        && path
            .split('/')
            .skip(1)
            .all(|part| !matches!(part, "" | "."))
        && !RESERVED_PATHS
            .iter()
            .any(|reserved| overlaps(path, reserved))
}

fn is_variable(name: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    name.bytes().all(is_part)
        && name
            .bytes()
            .next()
            .is_some_and(|byte| !byte.is_ascii_digit())
}

fn is_file_name(name: &str) -> bool {
    let is_part = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    let is_sized = (1..=FILE_NAME_BYTES_MAX).contains(&name.len());
    is_sized && name.bytes().all(is_part) && !matches!(name, "." | "..")
}
