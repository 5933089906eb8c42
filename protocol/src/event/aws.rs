//! The formats in which AWS services send events to Lambda functions, with one module per service.

pub(super) mod eventbridge;
pub(super) mod s3;
pub(super) mod sns;

use super::Event;

/// The AWS account and region that appear in events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwsAccount {
    /// The account id, 12 digits.
    pub id: String,
    /// The region.
    pub region: String,
}

impl AwsAccount {
    /// The ARN of a resource of a service.
    pub fn arn(&self, service: &str, resource: &str) -> String {
        format!("arn:aws:{service}:{}:{}:{resource}", self.region, self.id)
    }

    /// The account of AWS's documentation.
    #[cfg(test)]
    pub(crate) fn example() -> &'static Self {
        static EXAMPLE: std::sync::LazyLock<AwsAccount> = std::sync::LazyLock::new(|| AwsAccount {
            id: "123456789012".to_owned(),
            region: "us-east-1".to_owned(),
        });
        &EXAMPLE
    }
}

/// When an event happened. CloudEvents allows any offset, while AWS writes UTC.
fn utc_time(event: &Event) -> jiff::Timestamp {
    event.time().parse().unwrap_or(jiff::Timestamp::MAX)
}

#[cfg(test)]
mod tests;
