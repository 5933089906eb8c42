//! The fields of web servers and workers in a manifest.

use protocol::JwtRequirement;
use protocol::domain::BasicAuth;
use protocol::function::Text;
use serde::de::{Error as _, Unexpected};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use super::Manifest;
use crate::Error;

/// How a function's health is checked.
#[derive(Debug)]
pub(super) enum Health {
    /// A `GET` request to this path.
    Path(String),
    /// A command that runs inside the instance.
    Command(Vec<Text>),
}

impl<'de> Deserialize<'de> for Health {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Table {
            command: Vec<Text>,
        }
        match Value::deserialize(deserializer)? {
            Value::String(path) => Ok(Self::Path(path)),
            Value::Object(table) if !table.contains_key("command") => {
                Err(D::Error::invalid_type(Unexpected::Map, &"a path"))
            }
            table @ Value::Object(_) => {
                match Table::deserialize(table).map_err(D::Error::custom)? {
                    Table { command } if command.is_empty() => Err(D::Error::custom(
                        "command is empty, expected a program and its arguments",
                    )),
                    Table { command } => Ok(Self::Command(command)),
                }
            }
            other => Err(D::Error::custom(format!(
                "the value is {other}, expected a path such as /healthz, or a table with command"
            ))),
        }
    }
}

/// Reads `basicAuth`. An environment turns it off with `false`.
pub(super) fn basic_auth_or_false<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<BasicAuth>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::Bool(false) => Ok(None),
        table @ Value::Object(_) => {
            serde_path_to_error::deserialize(table).map_err(D::Error::custom)
        }
        // The value may be a password, so the message does not quote it.
        _ => Err(D::Error::custom(
            "expected a table with user and secret, or false",
        )),
    }
}

impl Manifest {
    /// Rejects triggers on a worker, and the settings of domains on a function that has none.
    pub(super) fn check_callers(&self) -> Result<(), Error> {
        let file = &self.file;
        let of_calls = [
            ("domains", !file.domains.is_empty()),
            ("routes", !file.routes.is_empty()),
            ("events", !file.events.is_empty()),
            ("schedules", !file.schedules.is_empty()),
            ("payload", file.payload.is_some()),
        ];
        if let Some((field, _)) = of_calls
            .into_iter()
            .find(|(_, is_set)| file.worker && *is_set)
        {
            let message = format!("{field} is set, but a worker cannot receive calls");
            return Err(self.error(&message).hint(
                "to handle calls with the same image, add a second function with the same `dir`",
            ));
        }
        if file.affinity.is_some() && file.domains.is_empty() {
            return Err(self.error("affinity is set, but sticky sessions require `domains`"));
        }
        let of_domains = [
            ("redirects", !file.redirects.is_empty()),
            ("compress", file.compress),
            ("buffer", file.buffer.is_some()),
            ("timeoutScope", file.timeout_scope.is_some()),
            ("basicAuth", file.basic_auth.is_some()),
            ("public", !file.public.is_empty()),
        ];
        match of_domains
            .into_iter()
            .find(|(_, is_set)| *is_set && file.domains.is_empty())
        {
            Some((field, _)) => {
                Err(self.error(&format!("{field} is set, but the function has no domains")))
            }
            None => Ok(()),
        }
    }

    pub(super) fn add_server_fields(&self, record: &mut Map<String, Value>) {
        let file = &self.file;
        // Functions that receive requests as events are only checked during a release.
        let health = file.health_path().filter(|_| file.takes_requests());
        record.extend(health.map(|path| ("health".to_owned(), json!(path))));
        record.extend(
            file.affinity
                .map(|affinity| ("affinity".to_owned(), json!(affinity))),
        );
        if let Some(Health::Command(command)) = &file.health {
            record.insert("healthCommand".to_owned(), json!(command));
        }
        record.extend(
            file.log_output
                .map(|is_on| ("logOutput".to_owned(), json!(is_on))),
        );
        record.extend(file.worker.then(|| ("worker".to_owned(), json!(true))));
    }
}

/// Deserializes a manifest's `jwt` field. An environment can set it to `false` to drop the requirement.
pub(super) fn jwt_or_false<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<JwtRequirement>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::Bool(false) => Ok(None),
        Value::Object(table) if table.get("from").is_some_and(Value::is_string) => Err(
            D::Error::custom("from is a string, expected a table such as { cookie = \"session\" }"),
        ),
        table @ Value::Object(_) => {
            serde_path_to_error::deserialize(table).map_err(D::Error::custom)
        }
        other => Err(D::Error::custom(format!(
            "got {other}, expected a table with issuer and audience, or false"
        ))),
    }
}
