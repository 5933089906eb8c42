//! Each shape is read with the types of `aws_lambda_events`.

use aws_lambda_events::eventbridge::EventBridgeEvent;
use aws_lambda_events::s3::S3Event;
use aws_lambda_events::sns::SnsEvent;
use bytes::Bytes;
use serde_json::{Value, json};

use super::*;
use crate::event::Payload;

fn event(data: Payload) -> Event {
    let mut event = Event::new("order.placed", "shop", data, "application/json", 255);
    event.id = "id".into();
    event.attributes.time = Some("2020-03-04T21:03:58.39+02:00".into());
    event.attributes.subject = Some("order/7".into());
    event
}

fn json_data(text: &'static str) -> Payload {
    Payload::Json(text.into())
}

#[test]
fn eventbridge_event_has_attributes_and_utc_time() {
    let payload = eventbridge::encode(&event(json_data(r#"{"n":1}"#)), AwsAccount::example());
    let typed: EventBridgeEvent = serde_json::from_slice(&payload).unwrap();
    let expected = json!({
        "version": "0", "id": "id", "detail-type": "order.placed", "source": "shop", "account": "123456789012",
        "time": "2020-03-04T19:03:58Z", "region": "us-east-1", "resources": ["order/7"], "detail": {"n": 1},
    });
    assert_eq!(serde_json::from_slice::<Value>(&payload).unwrap(), expected);
    assert_eq!(json!(typed), expected);
}

#[test]
fn eventbridge_detail_is_always_an_object() {
    for (data, detail) in [
        (json_data(r#"{"n":1.10}"#), r#"{"n":1.10}"#),
        (json_data("null"), "{}"),
        (json_data("[1]"), r#"{"data":[1]}"#),
        (Payload::Bytes(Bytes::new()), "{}"),
        (Payload::Bytes("hi".into()), r#"{"data_base64":"aGk="}"#),
    ] {
        let payload = eventbridge::encode(&event(data), AwsAccount::example());
        let end = format!(r#""detail":{detail}}}"#);
        assert!(payload.ends_with(end.as_bytes()), "{payload:?}");
    }
}

#[test]
fn sns_message_is_text_or_marked_base64() {
    for (data, message, attributes) in [
        (json_data(r#"{"n":1.10}"#), r#"{"n":1.10}"#, 0),
        (Payload::Bytes(Bytes::from_static(b"\xff")), "/w==", 1),
    ] {
        let payload = sns::encode(&event(data), AwsAccount::example());
        let typed: SnsEvent = serde_json::from_slice(&payload).unwrap();
        let sns = &typed.records[0].sns;
        assert_eq!(sns.message, message);
        assert_eq!(sns.message_attributes.len(), attributes);
        assert_eq!(
            sns.topic_arn,
            "arn:aws:sns:us-east-1:123456789012:order.placed"
        );
        assert_eq!(sns.timestamp.timestamp_millis(), 1_583_348_638_390);
    }
}

fn s3_payload(data: &'static str) -> Result<Bytes, String> {
    s3::encode(&event(json_data(data)), AwsAccount::example()).map_err(|why| why.to_string())
}

#[test]
fn s3_record_has_encoded_key_and_no_size_after_removal() {
    for (data, name, size) in [
        (
            r#"{"bucket":"b","key":"a/b c+%2F","size":5}"#,
            "ObjectCreated:Put",
            Some(5),
        ),
        (
            r#"{"bucket":"b","key":"a/b c+%2F","eventName":"s3:ObjectRemoved:Delete"}"#,
            "ObjectRemoved:Delete",
            None,
        ),
    ] {
        let typed: S3Event = serde_json::from_slice(&s3_payload(data).unwrap()).unwrap();
        let record = &typed.records[0];
        assert_eq!(record.event_name.as_deref(), Some(name));
        assert_eq!(record.s3.bucket.arn.as_deref(), Some("arn:aws:s3:::b"));
        assert_eq!(record.s3.object.key.as_deref(), Some("a/b+c%2B%252F"));
        assert_eq!(record.s3.object.size, size);
    }
}

#[test]
fn s3_notification_is_passed_on_unchanged() {
    let sent = r#"{"Records": [{"eventSource": "aws:s3"}]}"#;
    assert_eq!(s3_payload(sent).unwrap(), sent);
}

#[test]
fn s3_error_names_field_and_value() {
    for (data, expected) in [
        ("[]", r#"data is "[]", expected a JSON object"#),
        (r#"{"key":"k"}"#, "data.bucket is null, expected a string"),
        (r#"{"bucket":"b","key":1}"#, "data.key is 1, expected"),
        (r#"{"bucket":"b","key":"k","size":-1}"#, "data.size is -1,"),
    ] {
        let why = s3_payload(data).unwrap_err();
        assert!(why.contains(expected), "{why}");
    }
}
