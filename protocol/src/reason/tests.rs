//! Reasons and fields on the wire, in the manual, and in the messages of earlier nodes.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use utoipa::PartialSchema;

use super::*;
use crate::{Component, Effect, ErrorCode, Failure};

/// Messages of commit 10c6c90d, which sends no reasons. Never reword them.
#[rustfmt::skip]
const EARLIER_MESSAGES: &[(Reason, &str)] = &[
    (Reason::RecordExists, "Function \"web\" already registered."),
    (Reason::RecordExists, "Schedule \"nightly\" already exists."),
    (Reason::RecordNotFound, "Function \"web\" not found."),
    (Reason::RecordNotFound, "Schedule \"nightly\" not found."),
    (Reason::ApplicationNotFound, "Application \"shop\" not found."),
    (Reason::ReleaseInProgress, "release 3 of application shop is under way: wait until it has ended"),
    (Reason::FunctionTaken, "functions.db.function: Function \"db\" belongs to application blog."),
    (Reason::HostTaken, "functions.web.domains: host a.example belongs to another space, which must remove its domains first"),
    (Reason::HostNotAllowed, "host a.example is not allowed for space team; an admin allows it with: hearth space set --space team --domains 'a.example'"),
    (Reason::SecretNotSet, "provider.secrets[0].name is \"db\", expected a secret that is set in the space"),
    (Reason::SecretCheckFailed, "no secret was changed, since function web fails with the new value: exit code 1"),
    (Reason::ImageUnavailable, "provider.image: image web was not found: no registry has it"),
    (Reason::ImageUnavailable, "provider.image: image web cannot be fetched now: the registry is down"),
    (Reason::ProcessesDisabled, "type process is off: no node of the cluster was started with --allow-process"),
    (Reason::ProcessesDisabled, "no reachable node may run functions of type process (--allow-process)"),
    (Reason::LimitIsZero, "space team may have 0 calls in flight (limits.concurrent)"),
    (Reason::LimitIsZero, "the function's reserved concurrency is 0"),
    (Reason::SpaceAccessDenied, "access denied in space team: the caller is a viewer, expected a member"),
    (Reason::PasswordsDisabled, "passwords are switched off (auth.passwords): sign in through the identity provider"),
    (Reason::TokenExpired, "the token has expired"),
    (Reason::WrongAudience, "the token is for another audience"),
    (Reason::TlsRequired, "this listener speaks HTTPS: begin the URL with https://"),
    (Reason::InstanceStarting, "the node's first instance is still starting, and another node has a free slot"),
    (Reason::InitTimeout, "the runtime did not ask for an invocation in time"),
    (Reason::ExtensionInitFailed, "its extension agent failed: no key"),
    (Reason::ResponseTooLarge, "the function's answer is larger than 1024 bytes"),
];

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
fn earlier_node_decodes_a_failure_with_reason_and_field() {
    /// The required fields of `Failure` in commit 10c6c90d.
    #[derive(Deserialize, Serialize)]
    struct EarlierFailure {
        code: ErrorCode,
        component: Component,
        effect: Effect,
        message: String,
    }
    let sent = failure().with_reason(Reason::HostTaken).with_field("name");
    for received in transfer::<EarlierFailure>(&sent) {
        assert_eq!(json!(received), json!(failure()));
        assert_eq!(transfer::<Failure>(&received), [failure(), failure()]);
    }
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

#[test]
fn message_of_an_earlier_node_shows_only_its_own_reason() {
    let all = all_names();
    for (expected, message) in EARLIER_MESSAGES {
        let reasons = all.iter().map(|name| Reason::from_name(name).unwrap());
        let found: Vec<_> = reasons
            .filter(|reason| legacy::has_reason(None, message, *reason))
            .collect();
        assert_eq!(found, [*expected], "{message}");
    }
}

#[test]
fn message_of_an_earlier_node_shows_its_field() {
    #[rustfmt::skip]
    let cases = [
        ("functions.web.check: GET / answered 500, expected 2xx", Some("functions.web.check")),
        ("functions.web.function.provider.image: provider.image: image web was not found: no", Some("functions.web.function.provider.image")),
        ("provider.image: image web was not found: no registry has it", Some("provider.image")),
        ("function f in space a is limited to 1 calls a second, with bursts of 1 (limits.rate)", Some("function.limits.rate")),
        ("function f in space a may have 3 calls in flight (limits.concurrent)", Some("function.limits.concurrent")),
        ("user ada is limited to 1 calls a second, with bursts of 1 (limits.rate)", Some("limits.rate")),
        ("functions is empty, expected at least one function", None),
    ];
    for (message, expected) in cases {
        assert_eq!(legacy::field(None, message), expected, "{message}");
    }
}

#[test]
fn sent_reason_and_field_override_the_message() {
    let mut sent = failure().with_reason(Reason::HostTaken).with_field("name");
    sent.message = "functions.web.check: release 3 is under way".to_owned();
    assert!(sent.has_reason(Reason::HostTaken));
    assert!(!sent.has_reason(Reason::ReleaseInProgress));
    assert_eq!(sent.field(), Some("name"));
}
