//! The format of SNS notifications.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde_json::{Map, json};

use super::{AwsAccount, utc_time};
use crate::event::Event;

/// A placeholder for the certificate and unsubscribe URLs, which parsers require. This name never resolves (RFC 6761).
const NO_URL: &str = "https://sns.invalid/";

/// Writes an event as the payload of a function.
pub(in crate::event) fn encode(event: &Event, account: &AwsAccount) -> Bytes {
    let attribute = |value: &str| json!({"Type": "String", "Value": value});
    let extensions = event.attributes.extensions.iter();
    let mut attributes: Map<_, _> = extensions
        .map(|(name, value)| (name.clone(), attribute(value)))
        .collect();
    let data = event.data.bare_bytes(&event.data_type);
    let message = match std::str::from_utf8(&data) {
        Ok(text) => text.to_owned(),
        Err(_) => {
            attributes.insert("content-transfer-encoding".to_owned(), attribute("base64"));
            STANDARD.encode(&data)
        }
    };
    let topic = account.arn("sns", &event.event_type);
    let payload = json!({"Records": [{
        "EventSource": "aws:sns",
        "EventVersion": "1.0",
        "EventSubscriptionArn": format!("{topic}:{}", uuid::Uuid::nil()),
        "Sns": {
            "Type": "Notification",
            "MessageId": event.id,
            "TopicArn": topic,
            "Subject": event.attributes.subject,
            "Message": message,
            "Timestamp": format!("{:.3}", utc_time(event)),
            "SignatureVersion": "1",
            "Signature": "",
            "SigningCertUrl": NO_URL,
            "UnsubscribeUrl": NO_URL,
            "MessageAttributes": attributes,
        },
    }]});
    payload.to_string().into()
}
