//! `alerting`: when `hearth doctor` reports that a function's calls or background work are failing.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Invalid;
use super::parse::check_range;

const FAILURES_MIN_MAX: u32 = 1_000_000;

/// When failed calls, jobs, events and workflows become a finding, and so an alert.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AlertingSpec {
    /// Whether the checks `calls`, `background_work` and `resources` report the function. Defaults to true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// The percentage of recent results that must be failures, from 1 to 100. Defaults to 50.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_percent: Option<u32>,
    /// The minimum number of failures or dead letters, from 1 to 1000000. Defaults to 10 for calls, and to 3 for
    /// background work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failures_min: Option<u32>,
}

impl AlertingSpec {
    /// Whether failures are reported at all.
    pub fn is_enabled(self) -> bool {
        self.enabled != Some(false)
    }

    pub(super) fn check(self) -> Result<(), Invalid> {
        check_range("alerting.failedPercent", self.failed_percent, 1, 100)?;
        check_range(
            "alerting.failuresMin",
            self.failures_min,
            1,
            FAILURES_MIN_MAX,
        )
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::Function;

    fn parse(alerting: &Value) -> Result<Function, String> {
        let record =
            json!({"type": "process", "provider": {"command": ["true"]}, "alerting": alerting});
        Function::parse("shop", Some("web"), record.to_string().as_bytes())
            .map_err(|why| why.to_string())
    }

    #[test]
    fn field_is_stored() {
        let sent = json!({"enabled": false, "failedPercent": 100, "failuresMin": 1});
        let function = parse(&sent).unwrap();
        assert_eq!(json!(function)["alerting"], sent);
    }

    #[test]
    fn invalid_values_are_rejected_by_name() {
        for (sent, expected) in [
            (json!({"failedPercent": 0}), "alerting.failedPercent is 0"),
            (
                json!({"failedPercent": 101}),
                "alerting.failedPercent is 101",
            ),
            (json!({"failedPercent": 0.5}), "alerting.failedPercent"),
            (json!({"failuresMin": 0}), "alerting.failuresMin is 0"),
            (json!({"enabled": "no"}), "alerting.enabled"),
            (json!({"failurePercent": 5}), "alerting.failurePercent"),
            (json!(false), "alerting"),
            (json!([true]), "alerting"),
        ] {
            let error = parse(&sent).unwrap_err();
            assert!(error.contains(expected), "{sent}: {error}");
        }
    }
}
