//! Redacts credentials from responses to viewers, who could otherwise use them. Redaction works on the JSON, so it
//! covers every route.

use accounts::Caller;
use axum::body::Body;
use futures_util::TryStreamExt;
use gateway_core::{AnswerBody, Error};
use http::request::Parts;
use http::{Response, header};
use protocol::{Component, Effect, ErrorCode, Failure, redact_url};
use serde_json::Value;

use super::json;
use crate::auth::management::space_of;

mod visitors;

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

/// Whether the caller of a request is a viewer of its space.
pub(super) fn is_viewer(parts: &Parts) -> bool {
    let caller = parts.extensions.get::<Caller>();
    caller.is_some_and(|caller| {
        space_of(parts.uri.path(), caller).is_some_and(|space| caller.is_viewer(&space))
    })
}

/// Hides the credentials in a JSON response.
///
/// # Errors
/// When the body cannot be checked, and so must not be sent.
pub(super) async fn hide_credentials(response: &mut Response<AnswerBody>) -> Result<(), Error> {
    if json::is_json_lines(response) {
        response.headers_mut().remove(header::CONTENT_LENGTH);
        let body = std::mem::replace(response.body_mut(), AnswerBody::full(""));
        let pieces = Body::new(body).into_data_stream();
        let pieces = pieces.map_ok(|piece| visitors::redact_lines(&piece));
        *response.body_mut() = AnswerBody::Routed(Body::from_stream(pieces));
    }
    if !json::is_json(response) {
        return Ok(());
    }
    let body = json::copy(response.body_mut()).await;
    let body = body.ok_or_else(unchecked)?;
    response.headers_mut().remove(header::CONTENT_LENGTH);
    if !body.is_empty() {
        let mut value: Value = serde_json::from_slice(&body).map_err(|_| unchecked())?;
        redact(&mut value);
        visitors::redact(&mut value);
        *response.body_mut() = AnswerBody::full(format!("{value}\n"));
    }
    Ok(())
}

fn unchecked() -> Error {
    let message = "the response cannot be checked for credentials, so only members can read it";
    let code = ErrorCode::Internal;
    Failure::new(
        code,
        Component::Gateway,
        Effect::Refused,
        message.to_owned(),
    )
    .into()
}

fn redact(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(redact),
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
                    (_, field) => redact(field),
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
        redact(&mut all);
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
