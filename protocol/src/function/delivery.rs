//! The `delivery` of a function: retries and destinations of its queued work.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{BackoffSpec, Function};
use crate::destination::Destination;

/// Retry and notification settings for a function's queued work.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeliverySpec {
    /// Whether the function can safely run twice for one invocation. If so, interrupted invocations are retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotent: Option<bool>,
    /// Maximum number of attempts for a queued event or invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Seconds after which a queued event or invocation is no longer started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u32>,
    /// Additional response statuses to retry: at most 32, each from 300 to 599.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_on: Option<Vec<u16>>,
    /// Whether `attempts` also applies when a workflow calls the function. It becomes true when `attempts` is first set, except
    /// through the Lambda API. An update without the field keeps the stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_in_workflows: Option<bool>,
    /// The delays between retries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<BackoffSpec>,
    /// The destination to notify when a queued event or invocation succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_success: Option<Destination>,
    /// The destination to notify when a queued event or invocation fails and will not be retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<Destination>,
    /// Loop protection: the maximum length of an undelayed chain of events and asynchronous invocations that may reach
    /// the function. 0 allows loops. Container and process functions default to 1000, or 16 through the
    /// Lambda API. An update without the field keeps the stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hops_max: Option<u32>,
    /// Maximum concurrent jobs, events and workflows per group, from 1 to 1000. With 1, they run in the order in which
    /// they were accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrent_per_group: Option<u32>,
}

impl DeliverySpec {
    /// The destinations that were set, each with the name of its field.
    pub fn destinations(&self) -> impl Iterator<Item = (&'static str, &Destination)> {
        let on_success = ("delivery.onSuccess", &self.on_success);
        let on_failure = ("delivery.onFailure", &self.on_failure);
        let both = [on_success, on_failure].into_iter();
        both.filter_map(|(field, destination)| Some((field, destination.as_ref()?)))
    }

    /// The maximum age of a queued event or invocation, where one was set.
    pub fn age_max(&self) -> Option<Duration> {
        let seconds = self.max_age_seconds?;
        Some(Duration::from_secs(seconds.into()))
    }
}

impl Function {
    /// `delivery.concurrentPerGroup`, if it is set.
    pub fn concurrent_per_group(&self) -> Option<u32> {
        self.delivery.as_ref()?.concurrent_per_group
    }

    /// Whether an interrupted invocation may be run again.
    pub fn is_idempotent(&self) -> bool {
        self.delivery
            .as_ref()
            .and_then(|delivery| delivery.idempotent)
            .unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::Function;

    #[test]
    fn concurrency_of_groups_is_checked() {
        let parse = |count: u32| {
            let body = json!({"type": "process", "provider": {"command": ["a"]}, "delivery": {"concurrentPerGroup": count}});
            Function::parse("default", Some("f"), body.to_string().as_bytes())
        };
        let function = parse(1).unwrap();
        assert_eq!(function.concurrent_per_group(), Some(1));
        for count in [0, 1_001] {
            let expected = format!("delivery.concurrentPerGroup is {count}, expected 1 to 1000");
            assert_eq!(parse(count).unwrap_err().0, expected);
        }
    }
}
