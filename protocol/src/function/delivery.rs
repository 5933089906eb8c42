//! The `delivery` of a function: retries and destinations of its queued work.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{BackoffSpec, Function};
use crate::destination::Destination;

/// `delivery` as it was set.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeliverySpec {
    /// The function may run twice for one invocation, so an interrupted one is retried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotent: Option<bool>,
    /// How often a queued event or invocation is tried.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<u32>,
    /// Seconds after which a queued event or invocation is no longer started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_age_seconds: Option<u32>,
    /// Statuses of the function's answer that are retried, besides those that always are: at most 32, each from 300 to 599.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_on: Option<Vec<u16>>,
    /// The pauses between attempts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<BackoffSpec>,
    /// The destination that is notified when a queued event or invocation succeeded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_success: Option<Destination>,
    /// The destination that is notified when one failed and is not tried again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_failure: Option<Destination>,
    /// How long a chain of events and asynchronous invocations without delays may be when it reaches the function; 0 or absent allows
    /// loops. A new container or process function gets 1000, or 16 through the Lambda API. An update without the field keeps the
    /// stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hops_max: Option<u32>,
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
    /// Whether an interrupted invocation may be run again.
    pub fn is_idempotent(&self) -> bool {
        self.delivery
            .as_ref()
            .and_then(|delivery| delivery.idempotent)
            .unwrap_or(false)
    }
}
