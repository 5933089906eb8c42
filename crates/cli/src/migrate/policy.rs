//! Reads a function's resource policy on AWS, which decides who can call it there.

use std::slice;

use serde_json::{Value, json};

use super::endpoint::{Endpoint, Source};
use super::text;
use crate::api::paths::lambda;
use crate::failure::Failure;

const INVOKE_URL: &str = "lambda:invokefunctionurl";

/// The resource policy of a function or an alias.
pub(super) struct Policy(Value);

impl Policy {
    /// A function without a policy gets one without statements.
    pub(super) async fn read(source: &Source, qualified: &str) -> Result<Self, Failure> {
        let response = source.get(&lambda::POLICY.of(qualified)).await?;
        let response = response.unwrap_or_default();
        Ok(Self(
            serde_json::from_str(text(&response["Policy"])).unwrap_or_default(),
        ))
    }

    /// The services and accounts that push events to the function, which Lambda records nowhere else.
    pub(super) fn callers(&self) -> impl Iterator<Item = &str> {
        self.statements().filter_map(|statement| {
            [
                "/Condition/ArnLike/AWS:SourceArn",
                "/Principal/Service",
                "/Principal/AWS",
            ]
            .iter()
            .find_map(|pointer| statement.pointer(pointer)?.as_str())
        })
    }

    /// Whether everybody can call a URL whose `AuthType` is `NONE`. Any `Deny` counts as a restriction, because its
    /// conditions cannot be evaluated here.
    pub(super) fn has_public_url(&self) -> bool {
        self.statements().any(allows_public_url)
            && self
                .statements()
                .all(|statement| statement["Effect"] == "Allow")
    }

    fn statements(&self) -> impl Iterator<Item = &Value> {
        one_or_many(&self.0["Statement"])
    }
}

fn allows_public_url(statement: &Value) -> bool {
    let principal = &statement["Principal"];
    let is_everybody = one_or_many(principal.get("AWS").unwrap_or(principal)).any(|id| id == "*");
    let has_action = one_or_many(&statement["Action"]).any(|action| {
        let action = text(action).to_ascii_lowercase();
        action
            .strip_suffix('*')
            .map_or(action == INVOKE_URL, |prefix| {
                INVOKE_URL.starts_with(prefix)
            })
    });
    let is_unconditional = statement.get("Condition").is_none_or(|condition| {
        *condition == json!({"StringEquals": {"lambda:FunctionUrlAuthType": "NONE"}})
    });
    is_everybody && has_action && is_unconditional
}

/// A policy may have a single value in place of a list.
fn one_or_many(value: &Value) -> slice::Iter<'_, Value> {
    match value {
        Value::Null => [].iter(),
        Value::Array(items) => items.iter(),
        one => slice::from_ref(one).iter(),
    }
}
