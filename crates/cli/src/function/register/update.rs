//! Applies the options of `hearth function register --update` to a stored record.

use protocol::SecretUse;
use serde::Deserialize;
use serde_json::Value;

use crate::failure::{Exit, Failure};
use crate::records::text;

/// The objects whose fields have options of their own. Any other value is replaced as a whole.
const SECTIONS: [&str; 11] = [
    "",
    "/provider",
    "/provider/env",
    "/provider/headers",
    "/limits",
    "/limits/rate",
    "/scaling",
    "/delivery",
    "/sandbox",
    "/placement",
    "/durable",
];

/// Returns the record to store. `given` is a record with only the options of the command line.
pub(super) fn merge(mut stored: Value, given: &[u8]) -> Result<Vec<u8>, Failure> {
    let mut given: Value = serde_json::from_slice(given).expect("the options form a JSON object");
    if given["provider"]["image"] == "" {
        remove(&mut given, "", "type");
        remove(&mut given, "/provider", "image");
    } else if given["type"] == stored["type"] {
        remove(&mut stored, "/provider", "digest");
    } else {
        let message = format!(
            "the function has the type {}, so its settings do not fit the type {}",
            text(&stored["type"]),
            text(&given["type"])
        );
        return Err(Failure::new(Exit::Failed, message)
            .hint("pass the whole record with --file, or delete the function first"));
    }
    if !given["health"].is_null() {
        remove(&mut stored, "", "healthCommand");
    } else if !given["healthCommand"].is_null() {
        remove(&mut stored, "", "health");
        remove(&mut stored, "", "healthHost");
    }
    // The node keeps this setting as long as it suits the contract.
    remove(&mut stored, "/scaling", "freeze");
    merge_at("", &mut stored, given);
    Ok(stored.to_string().into_bytes())
}

fn merge_at(path: &str, stored: &mut Value, given: Value) {
    match (stored, given) {
        (Value::Object(stored), Value::Object(given)) if SECTIONS.contains(&path) => {
            for (name, value) in given {
                let path = format!("{path}/{name}");
                merge_at(&path, stored.entry(name).or_insert(Value::Null), value);
            }
        }
        (Value::Array(stored), Value::Array(given)) if path == "/provider/secrets" => {
            stored.retain(|old| !given.iter().any(|new| has_same_target(old, new)));
            stored.extend(given);
        }
        (stored, given) => *stored = given,
    }
}

fn has_same_target(one: &Value, other: &Value) -> bool {
    let secrets = [one, other].map(SecretUse::deserialize);
    matches!(secrets, [Ok(one), Ok(other)] if one.target() == other.target())
}

fn remove(record: &mut Value, section: &str, field: &str) {
    if let Some(Value::Object(fields)) = record.pointer_mut(section) {
        fields.remove(field);
    }
}
