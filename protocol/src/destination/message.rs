//! Messages and ARNs for SQS queues and SNS topics.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::id::InvalidId;

/// The ARN of a standard SQS queue or SNS topic. AWS accepts no FIFO ones as destinations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct MessageArn(String);

/// A message for a queue or a topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The message text.
    pub body: String,
    /// The message attributes.
    pub attributes: Vec<MessageAttribute>,
}

/// An attribute of a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageAttribute {
    /// The attribute's name.
    pub name: String,
    /// `String` or `Number`.
    pub data_type: String,
    /// The attribute's value, which must not be empty.
    pub value: String,
}

impl MessageArn {
    /// The whole ARN.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the ARN names a topic rather than a queue.
    pub fn is_topic(&self) -> bool {
        self.part(2) == "sns"
    }

    /// The region of the queue or topic.
    pub fn region(&self) -> &str {
        self.part(3)
    }

    /// The account that owns the queue or topic.
    pub fn account(&self) -> &str {
        self.part(4)
    }

    /// The name of the queue or topic.
    pub fn name(&self) -> &str {
        self.part(5)
    }

    fn part(&self, index: usize) -> &str {
        self.0.split(':').nth(index).unwrap_or_default()
    }
}

impl FromStr for MessageArn {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let is_name = |text: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            (1..=256).contains(&text.len()) && text.bytes().all(is_allowed)
        };
        match text.split(':').collect::<Vec<_>>()[..] {
            ["arn", partition, "sqs" | "sns", region, account, name]
                if partition.starts_with("aws")
                    && [partition, region, name].into_iter().all(is_name)
                    && account.len() == 12
                    && account.bytes().all(|byte| byte.is_ascii_digit()) =>
            {
                Ok(Self(text.to_owned()))
            }
            _ => Err(InvalidId {
                value: text.to_owned(),
                tag: "messagearn",
                expected: "the ARN of a standard queue or topic is arn:aws:sqs:REGION:ACCOUNT:NAME, or the same with sns",
            }),
        }
    }
}

impl TryFrom<String> for MessageArn {
    type Error = InvalidId;

    fn try_from(text: String) -> Result<Self, InvalidId> {
        text.parse()
    }
}

crate::schema::text_schema!(MessageArn);
