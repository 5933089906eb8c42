//! Warnings about fields of a record that are accepted but have no effect. Event Gateway's clients rely on their being accepted.

use std::fmt::Display;

use config::settings::LimitsSettings;
use gateway_core::warnings;
use protocol::application::ApplicationSpec;
use protocol::json::UnknownField;
use protocol::subscription::Method;
use protocol::{Function, Space, Subscription};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::path_warnings;
use crate::ineffective;

/// The JSON of a body that has already been accepted as a record.
pub(super) fn sent_json(body: &[u8]) -> Value {
    serde_json::from_slice(body).unwrap_or_default()
}

/// The warning for a field, such as `space`, whose value in the body differs from the one that the URL selects.
pub(super) fn overridden(sent: &Value, field: &str, used: &str) -> Option<String> {
    let value = sent[field].as_str()?;
    (!value.is_empty() && value != used).then(|| {
        format!("{field} {value:?} in the body was ignored, because the URL selects {used:?}")
    })
}

/// The warning for the fields of a body that a `T` does not have.
pub(super) fn unknown<T: DeserializeOwned>(sent: &Value) -> Option<String> {
    warnings::unknown_fields(UnknownField::all::<T>(sent, ""))
}

pub(super) fn of_function(
    function: &Function,
    body: &[u8],
    unknown: &[impl Display],
    limits: &LimitsSettings,
) -> Vec<String> {
    let sent = sent_json(body);
    let mut found = Vec::from_iter(warnings::unknown_fields(unknown));
    found.extend(overridden(&sent, "space", function.space.as_str()));
    found.extend(overridden(
        &sent,
        "functionId",
        function.function_id.as_str(),
    ));
    found.extend(unexpanded_references(function));
    found.extend(unreachable_body_limit(function, limits));
    found
}

/// The warning for a function that allows larger bodies than the node reads.
fn unreachable_body_limit(function: &Function, limits: &LimitsSettings) -> Option<String> {
    let bytes = function.limits().body_bytes?;
    let bytes_max = limits.body_max.as_u64();
    (u64::from(bytes) > bytes_max).then(|| {
        format!(
            "limits.bodyBytes is {bytes}, but /invoke and routes accept at most {bytes_max} bytes: raise the nodes' \
             limits.body_max, or stream larger bodies through a domain"
        )
    })
}

fn unexpanded_references(function: &Function) -> impl Iterator<Item = String> {
    function.unexpanded_references().into_iter().map(|(field, name)| {
        format!(
            "{field} contains ${{{name}}}, which the program receives literally: to insert a secret, use a template \
             instead of a plain string"
        )
    })
}

pub(super) fn of_subscription(subscription: &Subscription, sent: &Value) -> Vec<String> {
    let mut found = Vec::from_iter(if subscription.answers() {
        path_warnings::of_pattern(&subscription.path)
    } else {
        path_warnings::of_literal(&subscription.path)
    });
    found.extend(warnings::unknown_fields(Subscription::unknown_fields(sent)));
    let mut warn = |text: &str| found.push(text.to_owned());
    if subscription.is_typed() {
        if sent["event"]
            .as_str()
            .is_some_and(|name| name != subscription.event.as_str())
        {
            warn("event was ignored, because eventType is set");
        }
        return found;
    }
    if !sent["type"].is_null() {
        warn(
            "type was ignored, because it applies only with eventType: use eventType instead of event",
        );
    }
    if !subscription.is_http() {
        if subscription
            .method
            .is_some_and(|method| method != Method::Post)
        {
            warn(
                "method has no effect, because events are emitted with POST: for a route, subscribe to the event http",
            );
        }
        if subscription.cors.is_some() {
            warn(
                "cors has no effect, because it applies only to the event http: create a CORS configuration for the path",
            );
        }
    }
    found
}

/// The warnings for the records of an application. An invalid one has none, because its release is rejected.
pub(super) fn of_application(
    spec: &ApplicationSpec,
    space: &Space,
    limits: &LimitsSettings,
) -> Vec<String> {
    let mut all = Vec::new();
    for (id, released) in spec.records(space).unwrap_or_default() {
        let sent = &spec.functions[&id];
        let mut found = Vec::from_iter(unexpanded_references(&released.record));
        if sent.domains.is_empty() {
            found.extend(unreachable_body_limit(&released.record, limits));
        }
        for (subscription, fields) in released.subscriptions.iter().zip(&sent.subscriptions) {
            found.extend(of_subscription(
                subscription,
                &Value::Object(fields.clone()),
            ));
        }
        if let Some((field, route)) = ineffective::unguarded_route(sent, &released) {
            found.push(format!(
                "{field} guards only the domains, so the route {} is open without it: set it on the subscription too",
                route.path
            ));
        }
        all.extend(
            found
                .iter()
                .map(|warning| format!("function {id}: {warning}")),
        );
    }
    all
}
