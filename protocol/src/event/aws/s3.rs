//! The format of S3 bucket notifications.

use bytes::Bytes;
use serde_json::{Map, Value, json};
use url::form_urlencoded::byte_serialize;

use super::{AwsAccount, utc_time};
use crate::event::{Event, Unencodable};

/// Maximum number of characters that an error quotes from a value.
const SHOWN_CHARS_MAX: usize = 64;

/// Encodes an event whose data names an S3 object. Data that is already an S3 notification is passed through.
pub(in crate::event) fn encode(event: &Event, account: &AwsAccount) -> Result<Bytes, Unencodable> {
    let sent = event.data.bare_bytes(&event.data_type);
    let data: Map<String, Value> = serde_json::from_slice(&sent).map_err(|_| {
        let text = Value::from(String::from_utf8_lossy(&sent));
        mismatch("data", &text, "a JSON object with bucket and key")
    })?;
    if data.get("Records").is_some_and(Value::is_array) {
        return Ok(sent);
    }
    let bucket = required_text(&data, "bucket")?;
    let name = text(&data, "eventName")?.unwrap_or("ObjectCreated:Put");
    let name = name.trim_prefix("s3:");
    let payload = json!({"Records": [{
        "eventVersion": "2.1",
        "eventSource": "aws:s3",
        "awsRegion": account.region,
        "eventTime": format!("{:.3}", utc_time(event)),
        "eventName": name,
        "userIdentity": {"principalId": account.id},
        "requestParameters": {"sourceIPAddress": "127.0.0.1"},
        "responseElements": {"x-amz-request-id": event.id, "x-amz-id-2": event.id},
        "s3": {
            "s3SchemaVersion": "1.0",
            "configurationId": event.event_type,
            "bucket": {
                "name": bucket,
                "ownerIdentity": {"principalId": account.id},
                "arn": format!("arn:aws:s3:::{bucket}"),
            },
            "object": object(&data, name, event.received_at_ms)?,
        },
    }]});
    Ok(payload.to_string().into())
}

fn object(data: &Map<String, Value>, event_name: &str, at_ms: u64) -> Result<Value, Unencodable> {
    // S3 form-encodes keys, except for slashes.
    let key: String = byte_serialize(required_text(data, "key")?.as_bytes()).collect();
    let mut object = json!({"key": key.replace("%2F", "/"), "sequencer": format!("{at_ms:018X}")});
    if let Some(version) = text(data, "versionId")? {
        object["versionId"] = version.into();
    }
    if !event_name.starts_with("ObjectRemoved") {
        object["eTag"] = text(data, "eTag")?.unwrap_or_default().into();
        object["size"] = match data.get("size") {
            None | Some(Value::Null) => 0.into(),
            Some(size) if size.is_u64() => size.clone(),
            Some(other) => return Err(mismatch("data.size", other, "a number of bytes")),
        };
    }
    Ok(object)
}

fn text<'a>(data: &'a Map<String, Value>, name: &str) -> Result<Option<&'a str>, Unencodable> {
    match data.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(_) => required_text(data, name).map(Some),
    }
}

fn required_text<'a>(data: &'a Map<String, Value>, name: &str) -> Result<&'a str, Unencodable> {
    let value = data.get(name).unwrap_or(&Value::Null);
    let text = value.as_str();
    text.ok_or_else(|| mismatch(&format!("data.{name}"), value, "a string"))
}

fn mismatch(field: &str, value: &Value, expected: &'static str) -> Unencodable {
    Unencodable::NoS3Object {
        field: field.to_owned(),
        value: value.to_string().chars().take(SHOWN_CHARS_MAX).collect(),
        expected,
    }
}
