//! Lambda's formats for SQS: the event with a batch of messages, and the response that names the failed ones.

use std::collections::HashSet;

use bytes::Bytes;
use protocol::QueueArn;
use serde_json::{Map, Value, json};

use super::Pattern;

/// Bytes of an event besides its records.
pub(super) const ENVELOPE_BYTES: usize = r#"{"Records":[]}"#.len();

/// A received message.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) id: String,
    pub(super) receipt_handle: String,
    /// Its record in an event, as JSON.
    record: String,
}

impl Message {
    /// Reads a message of a `ReceiveMessage` response.
    pub(super) fn read(message: &Value, queue: &QueueArn) -> Option<Self> {
        let id = message["MessageId"].as_str()?.to_owned();
        let receipt_handle = message["ReceiptHandle"].as_str()?.to_owned();
        let attributes = message["MessageAttributes"]
            .as_object()
            .into_iter()
            .flatten();
        let attributes: Map<_, _> = attributes
            .map(|(name, value)| (name.clone(), attribute(value)))
            .collect();
        let mut record = json!({
            "messageId": id,
            "receiptHandle": receipt_handle,
            "body": message["Body"].as_str()?,
            "attributes": message["Attributes"].as_object().cloned().unwrap_or_default(),
            "messageAttributes": attributes,
            "md5OfBody": message["MD5OfBody"],
            "eventSource": "aws:sqs",
            "eventSourceARN": queue,
            "awsRegion": queue.region(),
        });
        if let Some(digest) = message.get("MD5OfMessageAttributes") {
            record["md5OfMessageAttributes"] = digest.clone();
        }
        Some(Self {
            id,
            receipt_handle,
            record: record.to_string(),
        })
    }

    /// Its bytes in an event, with the comma.
    pub(super) fn bytes(&self) -> usize {
        self.record.len() + 1
    }

    /// Whether there are no filters, or one matches. A body that is a JSON object is matched as that object, any other as text.
    pub(super) fn passes(&self, filters: &[Pattern]) -> bool {
        if filters.is_empty() {
            return true;
        }
        let mut record: Value = serde_json::from_str(&self.record).expect("it was written as JSON");
        if let Some(Ok(body)) = record["body"]
            .as_str()
            .map(serde_json::from_str::<Map<_, _>>)
        {
            record["body"] = Value::Object(body);
        }
        filters.iter().any(|filter| filter.matches(&record))
    }
}

fn attribute(sent: &Value) -> Value {
    let mut attribute =
        json!({"dataType": sent["DataType"], "stringListValues": [], "binaryListValues": []});
    for (from, to) in [
        ("StringValue", "stringValue"),
        ("BinaryValue", "binaryValue"),
    ] {
        if let Some(value) = sent.get(from) {
            attribute[to] = value.clone();
        }
    }
    attribute
}

/// The payload of an invocation.
pub(super) fn event(messages: &[Message]) -> Bytes {
    let records: Vec<_> = messages
        .iter()
        .map(|message| message.record.as_str())
        .collect();
    format!(r#"{{"Records":[{}]}}"#, records.join(",")).into()
}

/// Reads the ids in `batchItemFailures`.
///
/// # Errors
/// When the response is invalid, which fails the whole batch.
pub(super) fn failed_ids(response: &[u8], messages: &[Message]) -> Result<HashSet<String>, String> {
    if response.trim_ascii().is_empty() {
        return Ok(HashSet::new());
    }
    let response: Option<Map<String, Value>> = serde_json::from_slice(response)
        .map_err(|_| "the response is neither a JSON object nor null")?;
    let failures = match response
        .as_ref()
        .and_then(|fields| fields.get("batchItemFailures"))
    {
        None | Some(Value::Null) => return Ok(HashSet::new()),
        Some(Value::Array(failures)) => failures,
        Some(other) => {
            return Err(format!(
                "batchItemFailures is {:.100}, expected a list",
                other.to_string()
            ));
        }
    };
    let known: HashSet<_> = messages.iter().map(|message| message.id.as_str()).collect();
    let read = |failure: &Value| match &failure["itemIdentifier"] {
        Value::String(id) if known.contains(id.as_str()) => Ok(id.clone()),
        other => Err(format!(
            "itemIdentifier is {:.100}, expected a messageId of the batch",
            other.to_string()
        )),
    };
    failures.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(id: &str, body: &str) -> Message {
        let queue = "arn:aws:sqs:eu-west-1:123456789012:q".parse().unwrap();
        Message::read(
            &json!({"MessageId": id, "ReceiptHandle": id, "Body": body}),
            &queue,
        )
        .unwrap()
    }

    #[test]
    fn invalid_response_fails_the_whole_batch() {
        let batch = [message("a", ""), message("b", "")];
        for (response, failed) in [
            ("", Some(0)),
            ("null", Some(0)),
            (r#"{"statusCode":200}"#, Some(0)),
            (r#"{"batchItemFailures":null}"#, Some(0)),
            (r#"{"batchItemFailures":[]}"#, Some(0)),
            (r#"{"batchItemFailures":[{"itemIdentifier":"b"}]}"#, Some(1)),
            (r#"{"batchItemFailures":[{"itemIdentifier":"c"}]}"#, None),
            (r#"{"batchItemFailures":[{"itemIdentifier":""}]}"#, None),
            (r#"{"batchItemFailures":[{"id":"a"}]}"#, None),
            (r#"{"batchItemFailures":["a"]}"#, None),
            (r#"{"batchItemFailures":"a"}"#, None),
            ("{", None),
        ] {
            let ids = failed_ids(response.as_bytes(), &batch);
            assert_eq!(ids.ok().map(|ids| ids.len()), failed, "{response}");
        }
    }

    #[test]
    fn body_matches_only_patterns_of_its_format() {
        let filters = [r#"{"body":{"a":[1]}}"#, r#"{"body":[{"prefix":"{"}]}"#];
        let passes = |body| filters.map(|text| message("a", body).passes(&[text.parse().unwrap()]));
        assert_eq!(passes(r#"{"a":1}"#), [true, false]);
        assert_eq!(passes("{a"), [false, true]);
    }
}
