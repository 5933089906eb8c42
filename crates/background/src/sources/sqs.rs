//! The operations of SQS that a mapping needs: <https://docs.aws.amazon.com/AWSSimpleQueueService/latest/APIReference/>.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use bytes::Bytes;
use protocol::{QueueArn, Space};
use serde_json::{Value, json};

use super::message::Message;

/// The maximum number of messages per request.
pub(super) const REQUEST_MESSAGES_MAX: usize = 10;

/// The longest visibility timeout of SQS, 12 hours.
const VISIBILITY_SECONDS_MAX: u64 = 43_200;

/// The request timeout, excluding the time for long polling.
const TIMEOUT: Duration = Duration::from_secs(25);

/// The pauses before the retries of a deletion.
const DELETE_PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(1)];

/// Sends requests to SQS with the node's credentials.
#[boxed_async]
pub trait SqsApi: Send + Sync + fmt::Debug + 'static {
    /// Calls an operation of the JSON protocol for a space, and returns the body of the response.
    ///
    /// # Errors
    /// [`SqsError`].
    async fn call(
        &self,
        space: &Space,
        region: &str,
        operation: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, SqsError>;
}

/// Why a request to SQS failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum SqsError {
    /// The space may not use the node's credentials.
    #[error("{0}")]
    Forbidden(String),
    /// Credentials, a permission or the queue are missing.
    #[error("{0}")]
    Refused(String),
    /// A retry may succeed.
    #[error("{0}")]
    Unavailable(String),
}

/// A handle to an existing SQS queue.
#[derive(Debug)]
pub struct Queue {
    api: Arc<dyn SqsApi>,
    space: Space,
    arn: QueueArn,
    url: String,
    visibility_timeout: Duration,
}

impl Queue {
    /// Looks up the URL and the visibility timeout of a queue.
    ///
    /// # Errors
    /// [`SqsError`].
    pub async fn open(
        api: Arc<dyn SqsApi>,
        space: &Space,
        arn: &QueueArn,
    ) -> Result<Self, SqsError> {
        let mut queue = Self {
            api,
            space: space.clone(),
            arn: arn.clone(),
            url: String::new(),
            visibility_timeout: Duration::ZERO,
        };
        let request = json!({"QueueName": arn.name(), "QueueOwnerAWSAccountId": arn.account()});
        let found = queue.call("GetQueueUrl", &request, TIMEOUT).await?;
        queue.url = found["QueueUrl"]
            .as_str()
            .ok_or_else(|| malformed("a QueueUrl"))?
            .to_owned();
        let request = json!({"QueueUrl": queue.url, "AttributeNames": ["VisibilityTimeout"]});
        let found = queue.call("GetQueueAttributes", &request, TIMEOUT).await?;
        let seconds = found["Attributes"]["VisibilityTimeout"]
            .as_str()
            .and_then(|text| text.parse::<u32>().ok());
        let seconds = seconds.ok_or_else(|| malformed("a VisibilityTimeout"))?;
        queue.visibility_timeout = Duration::from_secs(seconds.into());
        Ok(queue)
    }

    /// How long the queue hides a received message.
    pub fn visibility_timeout(&self) -> Duration {
        self.visibility_timeout
    }

    /// Receives up to `count` messages. They stay hidden for `held_for` in addition to the visibility timeout.
    pub(super) async fn receive(
        &self,
        count: usize,
        wait: Duration,
        held_for: Duration,
    ) -> Result<Vec<Message>, SqsError> {
        let mut request = json!({
            "QueueUrl": self.url,
            "MaxNumberOfMessages": count.clamp(1, REQUEST_MESSAGES_MAX),
            "WaitTimeSeconds": whole_seconds(wait),
            // The older name of `MessageSystemAttributeNames`, which all compatible servers know.
            "AttributeNames": ["All"],
            "MessageAttributeNames": ["All"],
        });
        if !held_for.is_zero() {
            let seconds = whole_seconds(self.visibility_timeout + held_for);
            request["VisibilityTimeout"] = seconds.min(VISIBILITY_SECONDS_MAX).into();
        }
        let response = self
            .call("ReceiveMessage", &request, wait + TIMEOUT)
            .await?;
        let messages = response["Messages"].as_array().into_iter().flatten();
        let messages: Option<_> = messages
            .map(|message| Message::read(message, &self.arn))
            .collect();
        messages.ok_or_else(|| malformed("MessageId, ReceiptHandle and Body in each message"))
    }

    /// Hides received messages for this time from now. After an error, some of them may keep their earlier timeout.
    pub(super) async fn hide(&self, messages: &[Message], time: Duration) -> Result<(), SqsError> {
        let seconds = whole_seconds(time).min(VISIBILITY_SECONDS_MAX);
        for chunk in messages.chunks(REQUEST_MESSAGES_MAX) {
            let mut entries = batch_entries(chunk);
            for entry in &mut entries {
                entry["VisibilityTimeout"] = seconds.into();
            }
            self.call_batch("ChangeMessageVisibilityBatch", &mut entries)
                .await?;
        }
        Ok(())
    }

    /// Deletes up to ten messages, with retries.
    pub(super) async fn delete(&self, messages: &[Message]) -> Result<(), SqsError> {
        let operation = "DeleteMessageBatch";
        let mut entries = batch_entries(messages);
        for pause in DELETE_PAUSES {
            match self.call_batch(operation, &mut entries).await {
                Err(SqsError::Unavailable(_)) => tokio::time::sleep(pause).await,
                outcome => return outcome,
            }
        }
        self.call_batch(operation, &mut entries).await
    }

    /// Makes one attempt, and keeps the entries that failed.
    async fn call_batch(&self, operation: &str, entries: &mut Vec<Value>) -> Result<(), SqsError> {
        let request = json!({"QueueUrl": self.url, "Entries": entries});
        let response = self.call(operation, &request, TIMEOUT).await?;
        let Some(failed @ [first, ..]) = response["Failed"].as_array().map(Vec::as_slice) else {
            return Ok(());
        };
        entries.retain(|entry| failed.iter().any(|failure| failure["Id"] == entry["Id"]));
        let why = format!(
            "{operation} failed for {} messages: {}",
            failed.len(),
            first["Code"]
        );
        if failed.iter().all(|failure| failure["SenderFault"] == true) {
            Err(SqsError::Refused(why))
        } else {
            Err(SqsError::Unavailable(why))
        }
    }

    async fn call(
        &self,
        operation: &str,
        request: &Value,
        timeout: Duration,
    ) -> Result<Value, SqsError> {
        let body = request.to_string().into();
        let response = self
            .api
            .call(&self.space, self.arn.region(), operation, body, timeout)
            .await?;
        serde_json::from_slice(&response).map_err(|_| malformed("JSON"))
    }
}

fn batch_entries(messages: &[Message]) -> Vec<Value> {
    (messages.iter().enumerate())
        .map(|(index, message)| json!({"Id": index.to_string(), "ReceiptHandle": message.receipt_handle}))
        .collect()
}

fn malformed(expected: &str) -> SqsError {
    SqsError::Unavailable(format!(
        "the response of SQS is malformed, expected {expected}"
    ))
}

/// Rounds up, since SQS counts in seconds.
fn whole_seconds(time: Duration) -> u64 {
    time.as_secs() + u64::from(time.subsec_nanos() > 0)
}
