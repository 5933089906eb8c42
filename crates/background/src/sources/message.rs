//! Lambda's formats for SQS: the event with a batch of messages, and the response that names the failed ones.

use std::collections::HashSet;

use bytes::Bytes;
use protocol::QueueArn;
use serde::de::IgnoredAny;
use serde_json::{Map, Value, json};

use super::{Pattern, fields};

/// Bytes of an event besides its records.
pub(super) const ENVELOPE_BYTES: usize = r#"{"Records":[]}"#.len();

/// A received message.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) id: String,
    pub(super) receipt_handle: String,
    /// Whether the queue has delivered the message before.
    pub(super) is_repeated: bool,
    /// The message's JSON record in the event.
    record: String,
}

impl Message {
    /// Reads a message of a `ReceiveMessage` response.
    pub(super) fn read(message: &Value, queue: &QueueArn) -> Option<Self> {
        let id = message["MessageId"].as_str()?.to_owned();
        let receipt_handle = message["ReceiptHandle"].as_str()?.to_owned();
        let receive_count = message["Attributes"]["ApproximateReceiveCount"].as_str();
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
            is_repeated: receive_count.is_some_and(|count| count != "1"),
            record: record.to_string(),
        })
    }

    /// The message's size in the event, including the separating comma.
    pub(super) fn bytes(&self) -> usize {
        self.record.len() + 1
    }

    /// Whether there are no filters, or one matches. A message whose named fields cannot be read passes, so that it is not deleted
    /// unseen.
    pub(super) fn passes(&self, filters: &[Pattern]) -> bool {
        filters.is_empty() || self.matches(filters).unwrap_or(true)
    }

    /// Matches a JSON object body by its fields, an array by its elements or as text, and any other body as text.
    /// Returns `None` if a needed field cannot be read.
    fn matches(&self, filters: &[Pattern]) -> Option<bool> {
        let is_match = |record: &Value| filters.iter().any(|filter| filter.matches(record));
        let mut record = fields::read(&self.record, None, filters)?;
        let matches_as_text = is_match(&record);
        let body = record["body"].as_str().unwrap_or_default();
        let body = body.trim_start_matches('\u{feff}').trim_start();
        let is_object = body.starts_with('{');
        let is_array = body.starts_with('[') && serde_json::from_str::<IgnoredAny>(body).is_ok();
        if !is_object && !is_array {
            return Some(matches_as_text);
        }
        let Some(content) = fields::read(body, Some("body"), filters) else {
            let needs_fields = filters.iter().any(|filter| filter.names_inside("body"));
            return (!needs_fields).then_some(matches_as_text);
        };
        record["body"] = content;
        Some(is_match(&record) || (is_array && matches_as_text))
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
        assert_eq!(passes(r#"[{"a":1}]"#), [true, false]);
        assert_eq!(passes("[a] text"), [false, false]);
        assert_eq!(passes("text"), [false, false]);
    }

    fn passes(pattern: &str, body: &str) -> bool {
        let pattern = format!(r#"{{"body":{pattern}}}"#);
        message("a", body).passes(&[pattern.parse().unwrap()])
    }

    fn nested_arrays(levels: usize) -> String {
        "[".repeat(levels) + &"]".repeat(levels)
    }

    #[test]
    fn fields_that_no_filter_names_do_not_matter() {
        let deep = nested_arrays(10_000);
        for other in [r#""cut \ud83d""#, "1e999", deep.as_str()] {
            let body = |kind: &str| format!(r#"{{"kind":"{kind}","other":{other}}}"#);
            let results =
                ["order", "refund"].map(|kind| passes(r#"{"kind":["order"]}"#, &body(kind)));
            assert_eq!(results, [true, false], "{other:.20}");
        }
    }

    #[test]
    fn dots_in_keys_are_the_same_as_nesting() {
        for pattern in [r#"{"a":{"b":{"c":[1]}}}"#, r#"{"a.b.c":[1]}"#] {
            for body in [
                r#"{"a.b.c":1}"#,
                r#"{"a.b":[{"c":1}]}"#,
                r#"{"a":[{"b.c":1}]}"#,
                r#"{"a":{"b":{"d":0}},"a.b":{"c":1}}"#,
            ] {
                assert!(passes(pattern, body), "{pattern} {body}");
                assert!(
                    !passes(pattern, &body.replace('1', "2")),
                    "{pattern} {body}"
                );
            }
        }
    }

    #[test]
    fn body_that_cannot_be_read_is_not_filtered_out() {
        let deep = format!(r#"{{"a":{}}}"#, nested_arrays(10_000));
        for body in [
            r#"{"a":{"b":"\ud83d"}}"#,
            r#"{"a":{"b":1e999}}"#,
            r#"{"a":{"b":2},"a.b":3}"#,
            r#"{"a":{"b":2},"c":NaN}"#,
            r#"{"a":"#,
            deep.as_str(),
        ] {
            assert!(passes(r#"{"a":{"b":[1]}}"#, body), "{body:.40}");
        }
        assert!(passes(r#"[{"prefix":"{"}]"#, "{a"));
        assert!(!passes(r#"["other"]"#, "{a"));
    }
}
