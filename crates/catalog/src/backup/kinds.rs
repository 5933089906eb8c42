//! The kinds of exported record, with their validation and guards.

use protocol::alert::AlertTarget;
use protocol::certificate::AcmeSettings;
use protocol::json::read_exported;
use protocol::{Record, SecretRecord};
use serde::Deserialize;
use serde_json::Value;

use super::Error;
use crate::Guarded;
use crate::kinds::BACKUP_KINDS;

/// Validates a value for its key, and normalizes its numbers to the form that nodes read.
type Check = fn(&str, &mut Value) -> Result<(), String>;

/// How to import one kind of record.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kind {
    pub(super) prefix: &'static str,
    /// Whether the records belong to accounts: the account of the importing admin may exist before an import.
    is_account: bool,
    check: Check,
    /// The guards to write along with a record.
    guards: fn(&Value) -> Vec<String>,
}

impl Kind {
    /// The one record with the settings of ACME.
    pub(crate) const ACME: Self = Self {
        prefix: AcmeSettings::KEY,
        is_account: false,
        check: |_, value| read_exported::<AcmeSettings>(value).map(drop),
        guards: |_| Vec::new(),
    };

    /// Alert targets, which belong to no space.
    pub(crate) const ALERT_TARGET: Self = Self {
        prefix: AlertTarget::PREFIX,
        is_account: false,
        check: |key, value| {
            let target: AlertTarget = read_exported(value)?;
            check_key(key, &AlertTarget::key_of(&target.name))
        },
        guards: |_| Vec::new(),
    };

    pub(crate) const fn record<R: Guarded>() -> Self {
        Self {
            prefix: R::PREFIX,
            is_account: false,
            check: check_record::<R>,
            guards: |value| {
                let read = R::deserialize(value);
                read.map_or_else(|_| Vec::new(), |record| record.guards())
            },
        }
    }

    pub(crate) const fn plain(prefix: &'static str, check: Check) -> Self {
        Self {
            prefix,
            is_account: false,
            check,
            guards: |_| Vec::new(),
        }
    }

    pub(crate) const fn account(prefix: &'static str, check: Check) -> Self {
        Self {
            prefix,
            is_account: true,
            check,
            guards: |_| Vec::new(),
        }
    }
}

/// Whether a record belongs to a user's account.
pub(super) fn is_of_user(key: &str, value: &Value, user: &str) -> bool {
    let kind = BACKUP_KINDS
        .iter()
        .find(|kind| key.starts_with(kind.prefix));
    if !kind.is_some_and(|kind| kind.is_account) {
        return false;
    }
    value.as_str() == Some(user) || key.split('/').nth(1) == Some(user)
}

pub(super) fn check(key: &str, value: &mut Value) -> Result<(), Error> {
    let invalid = |why: String| Error::Record {
        key: key.to_owned(),
        why,
    };
    let kind = BACKUP_KINDS
        .iter()
        .find(|kind| key.starts_with(kind.prefix));
    let kind = kind.ok_or_else(|| {
        let known = BACKUP_KINDS.map(|kind| kind.prefix).join(", ");
        invalid(format!(
            "the key has an unknown prefix, expected one of {known}"
        ))
    })?;
    if !value.is_object() && kind.prefix != accounts::records::user::EMAILS_PREFIX {
        return Err(invalid(
            "the value is not an object, expected a record exported by GET /v1/export".to_owned(),
        ));
    }
    (kind.check)(key, value).map_err(invalid)
}

pub(super) fn guards_of((key, value): (&String, &Value)) -> Vec<String> {
    let kind = BACKUP_KINDS
        .iter()
        .find(|kind| key.starts_with(kind.prefix));
    kind.map_or_else(Vec::new, |kind| (kind.guards)(value))
}

fn check_record<R: Record>(key: &str, value: &mut Value) -> Result<(), String> {
    let record: R = read_exported(value).map_err(|why| {
        if !key.starts_with(SecretRecord::PREFIX) || why.starts_with("missing field") {
            return why;
        }
        // The parser's message could quote the secret.
        let (field, _) = why.split_once(": ").unwrap_or(("a field", ""));
        format!("{field} does not match the format of GET /v1/export")
    })?;
    check_key(key, &record.key())
}

fn check_key(key: &str, expected: &str) -> Result<(), String> {
    if key == expected {
        Ok(())
    } else {
        Err(format!("its fields belong to the key {expected:?}"))
    }
}

/// Validates the version counter of a function or layer.
pub(crate) fn check_numbers(_: &str, value: &mut Value) -> Result<(), String> {
    #[derive(Deserialize)]
    struct VersionCounter {
        #[serde(rename = "last")]
        _last: u32,
    }
    read_exported::<VersionCounter>(value).map(drop)
}
