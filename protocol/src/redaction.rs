//! Hides credentials from viewers, who could otherwise use them. Responses are redacted, and so is the text that a viewer's
//! search is matched against, because a match would reveal it.

use std::borrow::Cow;

use serde_json::Value;

use crate::redact_url;

mod visitors;

pub use visitors::redact_lines;

/// Stands for a value that a viewer may not read.
const HIDDEN: &str = "(hidden)";

/// The provider fields that viewers may read. All others are hidden, including future ones.
const PROVIDER_FIELDS: [&str; 17] = [
    "type",
    "image",
    "digest",
    "contract",
    "port",
    "entrypoint",
    "command",
    "workingDirectory",
    "secrets",
    "package",
    "arn",
    "region",
    "streamName",
    "deliveryStreamName",
    "audience",
    "namespace",
    "action",
];

/// URL fields, whose user, path or query may be a credential. `Location` is the Lambda API's code download URL.
const URL_FIELDS: [&str; 8] = [
    "url",
    "queueUrl",
    "endpoint",
    "apiHost",
    "jwksUrl",
    "callback",
    "Destination",
    "Location",
];

/// The variables of a function in Lambda's API.
const LAMBDA_VARIABLES: &str = "Variables";

/// Hides the credentials of functions and of end users in a JSON value.
pub fn redact(value: &mut Value) {
    redact_records(value);
    visitors::redact(value);
}

/// Hides the credentials of end users in a log line or an error message.
pub fn redact_text(text: &str) -> Cow<'_, str> {
    visitors::redact_text(text, visitors::EMBEDDINGS_MAX).map_or_else(|| text.into(), Cow::Owned)
}

fn redact_records(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(redact_records),
        Value::Object(fields) => {
            for (name, field) in fields {
                match (name.as_str(), field) {
                    ("provider", Value::Object(provider)) => {
                        for (name, field) in provider {
                            if URL_FIELDS.contains(&name.as_str()) {
                                shorten_url(field);
                            } else if let ("headers", Value::Object(headers)) =
                                (name.as_str(), &mut *field)
                            {
                                let values = headers.values_mut();
                                values
                                    .filter(|header| !is_secret_reference(header))
                                    .for_each(hide);
                            } else if !PROVIDER_FIELDS.contains(&name.as_str()) {
                                hide(field);
                            }
                        }
                    }
                    (LAMBDA_VARIABLES, variables) => hide(variables),
                    (name, field) if field.is_string() && URL_FIELDS.contains(&name) => {
                        shorten_url(field);
                    }
                    (_, field) => redact_records(field),
                }
            }
        }
        _ => {}
    }
}

/// Reduces a URL to its scheme, host and port. ARNs are unchanged.
fn shorten_url(value: &mut Value) {
    if let Value::String(text) = value
        && !text.starts_with("arn:")
    {
        *text = redact_url(text);
    }
}

/// Replaces all strings but keeps the keys, so that clients can still parse the value.
fn hide(value: &mut Value) {
    match value {
        Value::String(text) => HIDDEN.clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(hide),
        Value::Object(fields) => fields.values_mut().for_each(hide),
        _ => {}
    }
}

/// Whether a webhook header refers to a secret. Such a header contains only the secret's name.
fn is_secret_reference(header: &Value) -> bool {
    header.get("secret").is_some()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn credentials_are_hidden_wherever_they_are() {
        let url = "https://ada:s3cret@a.example/s3cret?code=s3cret";
        let mut all = json!({"functions": [
            {"provider": {"image": "shop", "env": {"secret": "s3cret"}}},
            {"provider": {"url": url, "headers": {"a": "s3cret", "b": {"secret": "token"}}}},
            {"provider": {"awsAccessKeyID": "s3cret", "awsSecretAccessKey": "s3cret", "queueUrl": url}},
            {"provider": {"serviceAccountKey": {"private_key": "s3cret"}}},
            {"function": {"provider": {"functionKey": "s3cret", "key": "s3cret", "later": ["s3cret"]}}},
            {"delivery": {"onFailure": {"url": url}}, "callback": url},
            {"Environment": {"Variables": {"A": "s3cret"}}, "Code": {"Location": url}},
            {"OnSuccess": {"Destination": url}, "OnFailure": {"Destination": "arn:aws:events:r:1:event-bus/a"}},
        ]});
        redact_records(&mut all);
        assert!(!all.to_string().contains("s3cret"), "{all}");
        let shown = &all["functions"];
        let container = json!({"image": "shop", "env": {"secret": HIDDEN}});
        assert_eq!(shown[0]["provider"], container);
        let headers = json!({"a": HIDDEN, "b": {"secret": "token"}});
        let webhook = json!({"url": "https://a.example…", "headers": headers});
        assert_eq!(shown[1]["provider"], webhook);
        let arn = &shown[7]["OnFailure"]["Destination"];
        assert_eq!(arn, "arn:aws:events:r:1:event-bus/a");
    }
}
