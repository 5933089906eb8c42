//! `delivery.backoff`: the delays between retries of a function's queued work.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::Invalid;
use super::parse::check_range;
use crate::origin::redact_quoted_urls;

/// One day.
const SECONDS_MAX: u32 = 86_400;

/// The delays between retries, which use exponential backoff with up to 50% jitter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackoffSpec {
    /// Seconds before the first retry, from 1 to 86400. Defaults to the node's `queue.retry_backoff`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub initial_seconds: Option<u32>,
    /// Maximum delay before jitter, in seconds, from `initialSeconds` to 86400. Defaults to the higher of
    /// `initialSeconds` and the node's `queue.retry_backoff_max`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_seconds: Option<u32>,
}

impl BackoffSpec {
    /// The effective initial and maximum delays, given the node's defaults.
    pub fn pauses(self, (initial, max): (Duration, Duration)) -> (Duration, Duration) {
        let duration = |seconds: u32| Duration::from_secs(seconds.into());
        let own_initial = self.initial_seconds.map(duration);
        let default_max = max.max(own_initial.unwrap_or_default());
        let max = self.max_seconds.map_or(default_max, duration);
        (own_initial.unwrap_or(initial).min(max), max)
    }

    /// Rejects anything but an object. serde would read an array as the fields, and name the Rust type in errors for
    /// other values.
    pub(super) fn check_type(sent: &Value) -> Result<(), Invalid> {
        if sent.is_object() || sent.is_null() {
            return Ok(());
        }
        Err(Invalid(redact_quoted_urls(&format!(
            "delivery.backoff is {sent}, expected an object with the whole numbers initialSeconds and maxSeconds"
        ))))
    }

    pub(super) fn check(self) -> Result<(), Invalid> {
        let initial = self.initial_seconds;
        let max = self.max_seconds;
        check_range("delivery.backoff.initialSeconds", initial, 1, SECONDS_MAX)?;
        let least = initial.unwrap_or(1);
        check_range("delivery.backoff.maxSeconds", max, least, SECONDS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Function;

    fn parse(backoff: &Value) -> Result<Function, Invalid> {
        let body = json!({"type": "process", "provider": {"command": ["a"]}, "delivery": {"backoff": backoff}});
        Function::parse("default", Some("f"), body.to_string().as_bytes())
    }

    #[test]
    fn absent_pauses_are_those_of_the_node() {
        let seconds = Duration::from_secs;
        for (sent, initial, max) in [
            (json!({}), 5, 300),
            (json!({"initialSeconds": 10}), 10, 300),
            (json!({"initialSeconds": 600}), 600, 600),
            (json!({"maxSeconds": 2}), 2, 2),
            (json!({"initialSeconds": 30, "maxSeconds": 900}), 30, 900),
        ] {
            let function = parse(&sent).unwrap();
            let backoff = function.delivery.unwrap().backoff.unwrap();
            let pauses = backoff.pauses((seconds(5), seconds(300)));
            assert_eq!(pauses, (seconds(initial), seconds(max)), "{sent}");
        }
    }

    #[test]
    fn backoff_must_be_an_object() {
        for sent in [json!("30s"), json!(30), json!([30, 900]), json!(true)] {
            let expected = format!(
                "delivery.backoff is {sent}, expected an object with the whole numbers initialSeconds and maxSeconds"
            );
            assert_eq!(parse(&sent).unwrap_err().0, expected);
        }
        assert_eq!(parse(&Value::Null).unwrap().delivery.unwrap().backoff, None);
    }

    #[test]
    fn invalid_pauses_are_refused() {
        for (sent, expected) in [
            (
                json!({"initialSeconds": 0}),
                "delivery.backoff.initialSeconds is 0, expected 1 to 86400",
            ),
            (
                json!({"maxSeconds": 86_401}),
                "delivery.backoff.maxSeconds is 86401, expected 1 to 86400",
            ),
            (
                json!({"initialSeconds": 9, "maxSeconds": 8}),
                "delivery.backoff.maxSeconds is 8, expected 9 to 86400",
            ),
            (
                json!({"initial": 9}),
                "unknown field \"delivery.backoff.initial\" for type process, expected one of initialSeconds, maxSeconds",
            ),
        ] {
            assert_eq!(parse(&sent).unwrap_err().0, expected);
        }
    }
}
