//! Reasons and fields on the wire and in the manual.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use utoipa::PartialSchema;

use super::*;
use crate::{Component, Effect, ErrorCode, Failure};

fn all_names() -> Vec<String> {
    serde_json::from_value(json!(Reason::schema())["enum"].take()).unwrap()
}

fn failure() -> Failure {
    Failure::new(ErrorCode::Conflict, Component::Peer, Effect::Refused, "why")
}

/// Sends a value as JSON and as MessagePack, and reads both as another type.
fn transfer<T: serde::de::DeserializeOwned>(sent: &impl Serialize) -> [T; 2] {
    [
        serde_json::from_slice(&serde_json::to_vec(sent).unwrap()).unwrap(),
        rmp_serde::from_slice(&rmp_serde::to_vec_named(sent).unwrap()).unwrap(),
    ]
}

#[test]
fn error_reference_lists_exactly_the_reasons() {
    let page = include_str!("../../../docs/reference/errors.md");
    let (_, section) = page.split_once("\n## Reasons\n").unwrap();
    let section = section.split("\n#").next().unwrap();
    let rows = section.lines().filter_map(|line| line.strip_prefix("| `"));
    let listed: BTreeSet<_> = rows.map(|row| row.split('`').next().unwrap()).collect();
    assert_eq!(listed, all_names().iter().map(String::as_str).collect());
}

#[test]
fn every_reason_survives_headers_and_both_encodings() {
    for name in all_names() {
        let reason = Reason::from_name(&name).unwrap();
        assert_eq!(reason.to_string(), name);
        let sent = failure().with_reason(reason).with_field("items[0]");
        assert_eq!(transfer::<Failure>(&sent), [sent.clone(), sent]);
    }
}

#[test]
fn unknown_reason_decodes_as_absent() {
    for reason in [json!("of_a_later_version"), Value::Null] {
        let mut sent = json!(failure());
        sent["reason"] = reason;
        assert_eq!(transfer::<Failure>(&sent), [failure(), failure()]);
    }
    assert_eq!(Reason::from_name("of_a_later_version"), None);
}

#[test]
fn invalid_path_becomes_its_enclosing_field() {
    let long = format!("provider.env.{}", "A".repeat(600));
    for (path, expected) in [
        ("provider.secrets[0].name", "provider.secrets[0].name"),
        ("provider.env.A\r\nx-b: 1", "provider.env"),
        ("provider.env.café", "provider.env"),
        ("items[ 1]", "items"),
        (long.as_str(), "provider.env"),
        ("é", ""),
    ] {
        assert_eq!(FieldPath::from(path.to_owned()).as_str(), expected);
        assert_eq!(transfer::<FieldPath>(&path)[1].as_str(), expected);
    }
}
