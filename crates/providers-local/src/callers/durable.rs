//! The environment variables by which AWS's durable execution SDKs reach the node.

use protocol::Function;

const ENDPOINT: &str = "AWS_ENDPOINT_URL_LAMBDA";

/// AWS's clients send nothing without credentials. The node ignores them.
const PLACEHOLDERS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "hearth-placeholder"),
    ("AWS_SECRET_ACCESS_KEY", "hearth-placeholder"),
];

/// With one of these, a function has credentials of its own, which the placeholders would override.
const CREDENTIAL_SOURCES: [&str; 6] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_PROFILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];

/// The variables of a durable function that its record does not set.
pub(super) fn variables(
    function: &Function,
    endpoint: impl FnOnce() -> String,
) -> Vec<(&'static str, String)> {
    let mut variables = Vec::new();
    if !function.is_durable() {
        return variables;
    }
    let is_set = |name: &str| {
        let mut secrets = function.secrets().iter();
        function.env().is_some_and(|env| env.contains_key(name))
            || secrets.any(|secret| secret.env.as_deref() == Some(name))
    };
    if !is_set(ENDPOINT) {
        variables.push((ENDPOINT, endpoint()));
    }
    if !CREDENTIAL_SOURCES.into_iter().any(is_set) {
        variables.extend(PLACEHOLDERS.map(|(name, value)| (name, value.to_owned())));
    }
    variables
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn names(durable: &Value, env: &Value) -> Vec<&'static str> {
        let provider = json!({"command": ["x"], "contract": "lambda", "env": env});
        let record = json!({"space": "shop", "functionId": "f", "type": "process", "provider": provider, "durable": durable});
        let function = serde_json::from_value(record).unwrap();
        variables(&function, String::new)
            .into_iter()
            .map(|(name, _)| name)
            .collect()
    }

    #[test]
    fn durable_function_keeps_its_own_credentials() {
        assert_eq!(names(&json!({}), &json!({})).len(), 3);
        assert_eq!(
            names(&json!({}), &json!({"AWS_PROFILE": "shop"})),
            [ENDPOINT]
        );
        assert!(names(&Value::Null, &json!({})).is_empty());
    }
}
