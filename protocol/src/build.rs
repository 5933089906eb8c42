//! Build steps, which run a command on a list of layers and produce one more layer. See docs/adr/0098.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

use crate::function::Invalid;
use crate::image::{ImageDirectory, LAYERS_MAX};
use crate::one_off::{from_base64, to_base64};
use crate::package::Digest;

/// The size limit of a command and its variables together, and of each secret.
const TEXT_BYTES_MAX: usize = 64 << 10;
const SECRETS_MAX: usize = 32;
const DIRECTORIES_MAX: usize = 64;

/// Whether the cluster can run build steps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BuildSupport {
    /// Whether a node can run steps. It may have no capacity at the moment.
    pub available: bool,
    /// Why no node can.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A command whose changes to the file system become a layer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct StepRequest {
    /// The SHA-256 of each uncompressed layer that the command sees, lowest first. The space must have these blobs.
    #[schema(value_type = Vec<String>)]
    pub layers: Vec<Digest>,
    /// The architecture of the layers, such as `amd64`.
    pub architecture: String,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The variables, each as `NAME=VALUE`.
    #[serde(default)]
    pub env: Vec<String>,
    /// `USER` or `USER:GROUP`, as names or numbers. Defaults to root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The absolute path of the working directory, which is created if it is missing. Defaults to `/`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workdir: Option<String>,
    /// The files in `/run/secrets`, by name. Their content is not stored, and does not affect the cache.
    #[serde(default)]
    #[schema(value_type = BTreeMap<String, String>)]
    pub secrets: BTreeMap<String, BuildSecret>,
    /// Whether to run the command even if its result is cached, and to replace that result.
    #[serde(default)]
    pub no_cache: bool,
    /// The absolute paths of the directories to which the client will add files.
    #[serde(default)]
    pub directories: Vec<String>,
}

/// The content of a build secret, which `Debug` hides.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct BuildSecret(pub String);

/// A line of the response to a [`StepRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepEvent {
    /// Bytes of the command's standard output and standard error.
    Output(#[serde(serialize_with = "to_base64", deserialize_with = "from_base64")] Bytes),
    /// A message from the cluster, such as the reason for a wait.
    Note(String),
    /// The last line, if the step succeeded.
    Built(BuiltStep),
    /// The last line, if the step failed.
    Error(String),
}

/// The result of a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BuiltStep {
    /// The new layer, which is now a blob of the space.
    pub layer: Digest,
    /// Whether the layer comes from an earlier run.
    pub is_cached: bool,
    /// For each requested path, the directories from the root down to it, as they are after the step.
    pub directories: BTreeMap<String, Vec<ImageDirectory>>,
}

impl StepRequest {
    /// Checks the fields, except whether the layers exist.
    ///
    /// # Errors
    /// Names the first invalid field.
    pub fn validate(&self) -> Result<(), Invalid> {
        check_count("layers", self.layers.len(), 1, LAYERS_MAX - 1)?;
        check_count("secrets", self.secrets.len(), 0, SECRETS_MAX)?;
        check_count("directories", self.directories.len(), 0, DIRECTORIES_MAX)?;
        check_each(
            "architecture",
            [&self.architecture],
            "a name such as amd64",
            is_plain_name,
        )?;
        if self.command.first().is_none_or(String::is_empty) {
            return Err(Invalid("command names no program".to_owned()));
        }
        check_each("command", &self.command, "text without NUL", |_| true)?;
        check_each("env", &self.env, "NAME=VALUE", |text| {
            text.find('=') > Some(0)
        })?;
        let is_user = |text: &str| text.splitn(2, ':').all(is_plain_name);
        check_each("user", &self.user, "USER or USER:GROUP", is_user)?;
        let is_path = |text: &str| text.starts_with('/') && text.len() < 4096;
        check_each("workdir", &self.workdir, "an absolute path", is_path)?;
        check_each(
            "directories",
            &self.directories,
            "an absolute path",
            is_path,
        )?;
        let name = "a name of letters, digits, '.', '-' and '_'";
        check_each("secrets", self.secrets.keys(), name, is_plain_name)?;
        let words = self.command.iter().chain(&self.env);
        check_size("command and env", words.map(|word| word.len() + 1).sum())?;
        for (name, secret) in &self.secrets {
            check_size(&format!("secret {name}"), secret.0.len())?;
        }
        Ok(())
    }

    /// The hash of everything that determines the step's result, except the values of secrets.
    ///
    /// Admins and members do not share steps that have secrets. Otherwise a member could choose the code of a privileged
    /// function, for example with a secret that names another package index.
    pub fn cache_key(&self, is_admin: bool) -> Digest {
        let Self {
            layers,
            architecture,
            command,
            env,
            user,
            workdir,
            secrets,
            no_cache: _,
            directories: _,
        } = self;
        let names = Vec::from_iter(secrets.keys());
        let is_separate = is_admin && !names.is_empty();
        let inputs = (
            layers,
            architecture,
            command,
            env,
            user,
            workdir,
            names,
            is_separate,
        );
        Digest(Sha256::digest(crate::stored::encode(&inputs)).into())
    }
}

impl fmt::Debug for BuildSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<redacted>")
    }
}

/// This machine's architecture, as images name it.
pub fn own_architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn is_plain_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    text.len() <= 128 && text.chars().all(is_allowed) && !matches!(text, "" | "." | "..")
}

fn check_count(field: &str, count: usize, min: usize, max: usize) -> Result<(), Invalid> {
    if (min..=max).contains(&count) {
        return Ok(());
    }
    Err(Invalid(format!(
        "{field} has {count} items, expected {min} to {max}"
    )))
}

fn check_size(what: &str, bytes: usize) -> Result<(), Invalid> {
    if bytes <= TEXT_BYTES_MAX {
        return Ok(());
    }
    Err(Invalid(format!(
        "the size of {what} is {bytes} bytes, expected at most {TEXT_BYTES_MAX}"
    )))
}

fn check_each<'a>(
    field: &str,
    texts: impl IntoIterator<Item = &'a String>,
    expected: &str,
    is_valid: impl Fn(&str) -> bool,
) -> Result<(), Invalid> {
    let mut texts = texts.into_iter();
    match texts.find(|text| text.contains('\0') || !is_valid(text)) {
        Some(text) => Err(Invalid(format!(
            "{field} has {text:?}, expected {expected}"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn request(field: &str, value: Value) -> StepRequest {
        let mut fields =
            json!({"layers": [Digest([1; 32])], "architecture": "amd64", "command": ["make"]});
        fields[field] = value;
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn each_input_changes_the_key() {
        let mut keys = std::collections::HashSet::new();
        for (field, value) in [
            ("command", json!(["make"])),
            ("command", json!(["make", "all"])),
            ("command", json!(["make all"])),
            ("layers", json!([Digest([1; 32]), Digest([2; 32])])),
            ("layers", json!([Digest([2; 32]), Digest([1; 32])])),
            ("architecture", json!("arm64")),
            ("env", json!(["A=1"])),
            ("user", json!("app")),
            ("workdir", json!("/app")),
            ("secrets", json!({"pip": "one"})),
        ] {
            assert!(
                keys.insert(request(field, value).cache_key(false)),
                "{field}"
            );
        }
    }

    #[test]
    fn options_and_values_of_secrets_do_not_change_the_key() {
        let plain = request("noCache", json!(false)).cache_key(false);
        assert_eq!(request("noCache", json!(true)).cache_key(true), plain);
        assert_eq!(
            request("directories", json!(["/a"])).cache_key(false),
            plain
        );
        let first = request("secrets", json!({"pip": "first-value"}));
        let second = request("secrets", json!({"pip": "second-value"}));
        assert_eq!(first.cache_key(false), second.cache_key(false));
        assert_ne!(first.cache_key(true), second.cache_key(false));
        assert!(!format!("{first:?}").contains("first-value"));
    }

    #[test]
    fn invalid_field_is_named() {
        request("user", json!("1000:staff")).validate().unwrap();
        for (field, value) in [
            ("layers", json!([])),
            ("layers", json!(vec![Digest([1; 32]); LAYERS_MAX])),
            ("architecture", json!("")),
            ("command", json!([])),
            ("command", json!(["a", "\0"])),
            ("command", json!(["a".repeat(TEXT_BYTES_MAX)])),
            ("env", json!(["A"])),
            ("env", json!(["=1"])),
            ("user", json!("a:b:c")),
            ("workdir", json!("app")),
            ("directories", json!(["app"])),
            ("secrets", json!({"../a": ""})),
            ("secrets", json!({"..": ""})),
        ] {
            let Invalid(why) = request(field, value).validate().unwrap_err();
            assert!(why.contains(field), "{field}: {why}");
        }
    }
}
