//! Event source mappings: the records that feed the messages of an SQS queue to a function.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::id::InvalidId;
use crate::{FunctionId, Qualifier, Record, Space};

/// Sends the messages of a queue to a function, in batches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EventSourceMapping {
    /// The space of the mapping and its function.
    pub space: Space,
    /// The mapping's ID.
    pub uuid: String,
    /// The queue.
    pub queue: QueueArn,
    /// The function.
    pub function_id: FunctionId,
    /// A version or alias of the function.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qualifier: Option<Qualifier>,
    /// Whether the queue is polled.
    pub enabled: bool,
    /// Maximum number of messages per invocation.
    pub batch_size: u32,
    /// How long a batch waits for more messages after its first one.
    #[serde(default)]
    pub window_seconds: u32,
    /// Maximum number of concurrent invocations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency_max: Option<u32>,
    /// Whether the function's response names the messages that failed.
    #[serde(default)]
    pub reports_item_failures: bool,
    /// Event patterns in JSON. If there are any, a message that matches none is deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<String>,
    /// The names in AWS's `MetricsConfig`, which have no effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub metrics: Vec<String>,
    /// User-defined tags.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// When the mapping last changed, in milliseconds since 1970.
    #[serde(default)]
    pub modified_at_ms: u64,
}

impl EventSourceMapping {
    /// Makes a mapping with a random id and AWS's defaults.
    pub fn new(space: Space, queue: QueueArn, function_id: FunctionId) -> Self {
        Self {
            space,
            uuid: uuid::Uuid::new_v4().to_string(),
            queue,
            function_id,
            qualifier: None,
            enabled: true,
            batch_size: 10,
            window_seconds: 0,
            concurrency_max: None,
            reports_item_failures: false,
            filters: Vec::new(),
            metrics: Vec::new(),
            tags: BTreeMap::new(),
            modified_at_ms: 0,
        }
    }
}

impl Record for EventSourceMapping {
    const PREFIX: &'static str = "eventsources/";
    const NOUN: &'static str = "Event source mapping";
    type Id = String;

    fn space(&self) -> &Space {
        &self.space
    }

    fn id(&self) -> String {
        self.uuid.clone()
    }
}

/// The ARN of an SQS queue: `arn:aws:sqs:REGION:ACCOUNT:NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct QueueArn(String);

impl QueueArn {
    /// The region of the queue.
    pub fn region(&self) -> &str {
        self.part(3)
    }

    /// The account that owns the queue.
    pub fn account(&self) -> &str {
        self.part(4)
    }

    /// The queue's name.
    pub fn name(&self) -> &str {
        self.part(5)
    }

    /// Whether this is a FIFO queue, which preserves the order within message groups.
    pub fn is_fifo(&self) -> bool {
        self.0.ends_with(".fifo")
    }

    fn part(&self, index: usize) -> &str {
        self.0.split(':').nth(index).unwrap_or_default()
    }
}

impl FromStr for QueueArn {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let is_name = |text: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            (1..=80).contains(&text.len()) && text.bytes().all(is_allowed)
        };
        match text.split(':').collect::<Vec<_>>()[..] {
            ["arn", partition, "sqs", region, account, name]
                if partition.starts_with("aws")
                    && is_name(partition)
                    && is_name(region)
                    && account.len() == 12
                    && account.bytes().all(|byte| byte.is_ascii_digit())
                    && is_name(name.trim_suffix(".fifo")) =>
            {
                Ok(Self(text.to_owned()))
            }
            _ => Err(InvalidId {
                value: text.to_owned(),
                tag: "queuearn",
                expected: "the ARN of an SQS queue is arn:aws:sqs:REGION:ACCOUNT:NAME",
            }),
        }
    }
}

impl TryFrom<String> for QueueArn {
    type Error = InvalidId;

    fn try_from(text: String) -> Result<Self, InvalidId> {
        text.parse()
    }
}

impl fmt::Display for QueueArn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_arns_of_queues_are_accepted() {
        let arn: QueueArn = "arn:aws:sqs:eu-west-1:123456789012:q.fifo".parse().unwrap();
        let parts = (arn.region(), arn.account(), arn.name(), arn.is_fifo());
        assert_eq!(parts, ("eu-west-1", "123456789012", "q.fifo", true));
        for text in [
            "",
            "arn:aws:kinesis:eu-west-1:123456789012:stream/s",
            "arn:aws:sqs:a.example/:123456789012:q",
            "arn:aws:sqs:eu-west-1:1234:q",
            "arn:aws:sqs:eu-west-1:123456789012:.fifo",
            "arn:aws:sqs:eu-west-1:123456789012:q:more",
        ] {
            assert!(text.parse::<QueueArn>().is_err(), "{text}");
        }
    }
}
