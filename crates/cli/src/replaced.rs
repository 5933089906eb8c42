//! Reports which fields of a record an update has changed or removed. Values are never printed, because they may be confidential.

use std::io;

use serde_json::Value;

use crate::api::{Api, ApiPath, ApiResponse};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;

/// Fields of responses that the node maintains.
const DERIVED: [&str; 5] = ["next", "last", "previous", "revision", "updatedAtMs"];

/// A record before its update; `null` if it does not exist, or the caller may not read it.
pub(crate) struct PreviousRecord(pub(crate) Value);

/// The paths of changed and removed fields, such as `provider.env.MODE`.
#[derive(Default)]
pub(crate) struct FieldChanges {
    changed: Vec<String>,
    removed: Vec<String>,
}

impl PreviousRecord {
    /// Reads a record from the config API.
    ///
    /// # Errors
    /// When the node does not respond.
    pub(crate) async fn read(options: &Options, path: &ApiPath) -> Result<Self, Failure> {
        let response = Api::config(options)?.call(path.get()).await?;
        let record = response.accept().and_then(|response| response.json());
        Ok(Self(record.unwrap_or_default()))
    }

    /// Reports differences from the update's response, which includes fields that the node kept or defaulted.
    pub(crate) fn report(
        &self,
        options: &Options,
        subject: &str,
        updated: &ApiResponse,
        console: &mut Console<'_>,
    ) -> io::Result<()> {
        let Ok(record) = updated.json::<Value>() else {
            return Ok(());
        };
        let changes = FieldChanges::between(&self.0, &record);
        changes.warn_of_removed(options, subject);
        if !changes.changed.is_empty() {
            writeln!(
                console.err,
                "changed fields of {subject}: {}",
                changes.changed.join(", ")
            )?;
        }
        Ok(())
    }
}

impl FieldChanges {
    pub(crate) fn between(before: &Value, after: &Value) -> Self {
        let mut changes = Self::default();
        changes.compare("", before, after);
        changes
    }

    pub(crate) fn warn_of_removed(&self, options: &Options, subject: &str) {
        if !self.removed.is_empty() {
            let fields = self.removed.join(", ");
            options.warnings.add(&format!(
                "the update removed fields that it did not set from {subject}: {fields}"
            ));
        }
    }

    fn compare(&mut self, prefix: &str, before: &Value, after: &Value) {
        for (name, old) in before.as_object().into_iter().flatten() {
            let path = format!("{prefix}{name}");
            let new = &after[name];
            if old.is_null() || old == new || DERIVED.contains(&path.as_str()) {
                continue;
            }
            if old
                .as_object()
                .is_some_and(|fields| !fields.is_empty() || new.is_object())
            {
                self.compare(&format!("{path}."), old, new);
            } else if new.is_null() {
                self.removed.push(path);
            } else {
                self.changed.push(path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::Server;

    #[test]
    fn updates_name_changed_and_removed_fields_without_values() {
        let before = r#"{"env":{"A":"hidden","B":"1"},"limits":{"queued":9},"next":"1","same":1}"#;
        let after = r#"{"env":{"B":"2"},"next":"2","same":1,"added":1}"#;
        for (line, subject) in [
            (
                "function register f --min 1 --update",
                "function f in space default",
            ),
            (
                "schedule create s --every 1m --event e --update",
                "schedule s in space default",
            ),
            (
                "alias set f live --version 1",
                "alias f:live in space default",
            ),
        ] {
            let outcome = Server::new(&[("200 OK", &[], before), ("200 OK", &[], after)]).run(line);
            let expected = format!(
                "changed fields of {subject}: env.B\nwarning: the update removed fields that it did not set from {subject}: env.A, limits.queued\n"
            );
            assert_eq!((outcome.code, outcome.err), (0, expected), "{line}");
        }
    }

    #[test]
    fn update_stops_if_it_cannot_read_the_settings_to_keep() {
        for (line, code) in [
            ("function register f --image i --update", 77),
            ("schedule create s --every 1m --event e --update", 77),
            ("alias set f live --version 1", 0),
        ] {
            let server = Server::new(&[("403 Forbidden", &[], "{}"), ("200 OK", &[], "{}")]);
            assert_eq!(server.run(line).code, code, "{line}");
        }
    }

    #[test]
    fn alias_keeps_its_description() {
        let server = Server::new(&[("200 OK", &[], r#"{"description":"shop"}"#)]);
        server.run("alias set f live --version 2");
        assert!(
            server
                .last_request()
                .body
                .contains(r#""description":"shop""#)
        );
    }
}
