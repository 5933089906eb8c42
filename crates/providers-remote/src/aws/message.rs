//! Sends a message to an SQS queue or an SNS topic that a space names, with the node's credentials.

use std::time::Duration;

use protocol::Space;
use protocol::destination::{Message, MessageArn};
use serde_json::json;

use super::{AwsClient, Request, RequestError, percent_encode};

impl AwsClient {
    /// Sends one message.
    ///
    /// # Errors
    /// As [`AwsClient::send`], and when the space may not use the node's credentials.
    pub async fn send_message(
        &self,
        space: &Space,
        target: &MessageArn,
        message: &Message,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        self.credentials.check_space(space)?;
        if target.is_topic() {
            let request = Request {
                endpoint: self.settings.sns_endpoint.as_deref(),
                method: "POST",
                headers: &[("content-type", "application/x-www-form-urlencoded")],
                body: publish_form(target, message).into(),
                timeout,
                ..Request::get("sns", target.region(), "/")
            };
            return self.send(request).await.map(drop);
        }
        let path = format!("/{}/{}", target.account(), target.name());
        let queue_url = self.url(&Request {
            endpoint: self.settings.sqs_endpoint.as_deref(),
            ..Request::get("sqs", target.region(), &path)
        })?;
        let body = send_message_json(queue_url.as_str(), message).into();
        let sent = self.call_sqs(space, target.region(), "SendMessage", body, timeout);
        sent.await.map(drop)
    }
}

/// <https://docs.aws.amazon.com/AWSSimpleQueueService/latest/APIReference/API_SendMessage.html>.
fn send_message_json(queue_url: &str, message: &Message) -> String {
    let mut body = json!({"QueueUrl": queue_url, "MessageBody": message.body});
    for attribute in &message.attributes {
        body["MessageAttributes"][attribute.name.as_str()] =
            json!({"DataType": attribute.data_type, "StringValue": attribute.value});
    }
    body.to_string()
}

/// <https://docs.aws.amazon.com/sns/latest/api/API_Publish.html>.
fn publish_form(topic: &MessageArn, message: &Message) -> String {
    let topic = percent_encode(topic.as_str());
    let text = percent_encode(&message.body);
    let mut pairs = vec![format!(
        "Action=Publish&Version=2010-03-31&TopicArn={topic}&Message={text}"
    )];
    for (number, attribute) in (1..).zip(&message.attributes) {
        for (member, value) in [
            ("Name", &attribute.name),
            ("Value.DataType", &attribute.data_type),
            ("Value.StringValue", &attribute.value),
        ] {
            let value = percent_encode(value);
            pairs.push(format!("MessageAttributes.entry.{number}.{member}={value}"));
        }
    }
    pairs.join("&")
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use config::settings::{AwsSettings, Secret};

    use super::*;
    use crate::aws::tests::client;
    use crate::http::tests::{answer, server};

    #[tokio::test]
    async fn only_allowed_spaces_send_messages() {
        let (address, mut requests) = server(vec![answer("200 OK", "", "{}")]).await;
        let settings = AwsSettings {
            access_key_id: Some("AKNODE".into()),
            secret_access_key: Some(Secret::new("hidden")),
            endpoint: Some(format!("http://{address}")),
            spaces: vec!["default".to_owned()],
            ..AwsSettings::default()
        };
        let client = client(&settings, false);
        let timeout = Duration::from_secs(20);
        let allowed = Space::default_space();
        let other = "other".parse::<Space>().unwrap();
        let message = Message {
            body: "a".to_owned(),
            attributes: Vec::new(),
        };
        for service in ["sqs", "sns"] {
            let arn = format!("arn:aws:{service}:eu-west-1:123456789012:ended");
            let arn: MessageArn = arn.parse().unwrap();
            let refused = client.send_message(&other, &arn, &message, timeout).await;
            assert_matches!(refused, Err(RequestError::SpaceNotAllowed { .. }));
            assert!(requests.try_recv().is_err());
            client
                .send_message(&allowed, &arn, &message, timeout)
                .await
                .unwrap();
            let request = requests.recv().await.unwrap();
            assert!(
                request.contains(&format!("/eu-west-1/{service}/aws4_request")),
                "{request}"
            );
        }
    }
}
