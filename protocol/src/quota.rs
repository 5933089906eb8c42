//! Quotas: rates, calls in flight, and how much is stored.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The upper bound of all quotas.
const MAX: u32 = 1_000_000;

/// A limit on the rate of calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RateSpec {
    /// Calls per second, from 1 to 1,000,000.
    pub per_second: u32,
    /// The number of calls allowed at once after an idle period, from 1 to 1,000,000. Defaults to `perSecond`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst: Option<u32>,
}

/// A user's quotas. Absent fields default to the node's settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct UserLimits {
    /// Maximum requests per second, of any kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<RateSpec>,
    /// Maximum concurrent requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrent: Option<u32>,
}

/// A space's quotas. Absent fields default to the node's settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct SpaceLimits {
    /// Maximum invocations per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<RateSpec>,
    /// Maximum concurrent invocations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrent: Option<u32>,
    /// Maximum number of functions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub functions: Option<u32>,
    /// Maximum number of queued events and invocations. An event counts once per subscriber.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued: Option<u32>,
    /// Maximum total size of volumes, in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volumes_mb: Option<u32>,
    /// Maximum memory, in MiB, that members can give to instances that are never evicted: those with volumes, and one
    /// for each function of an application that has a `scaling.min`. Defaults to half of the smallest node's memory for
    /// instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protected_mb: Option<u32>,
}

impl RateSpec {
    /// The effective burst size.
    pub fn burst(&self) -> u32 {
        self.burst.unwrap_or(self.per_second)
    }

    fn check(&self) -> Result<(), String> {
        check("limits.rate.perSecond", Some(self.per_second))?;
        check("limits.rate.burst", self.burst)
    }
}

impl UserLimits {
    /// Checks the ranges.
    ///
    /// # Errors
    /// Names the field, its value and the valid range.
    pub fn check(&self) -> Result<(), String> {
        check_calls(self.rate.as_ref(), self.concurrent)
    }
}

impl SpaceLimits {
    /// Checks the ranges.
    ///
    /// # Errors
    /// Names the field, its value and the valid range.
    pub fn check(&self) -> Result<(), String> {
        check_calls(self.rate.as_ref(), self.concurrent)?;
        check("limits.functions", self.functions)?;
        check("limits.queued", self.queued)
    }
}

/// Checks the quotas of calls.
pub(crate) fn check_calls(rate: Option<&RateSpec>, concurrent: Option<u32>) -> Result<(), String> {
    rate.map_or(Ok(()), RateSpec::check)?;
    check("limits.concurrent", concurrent)
}

fn check(field: &str, value: Option<u32>) -> Result<(), String> {
    match value.filter(|value| !(1..=MAX).contains(value)) {
        Some(value) => Err(format!("{field} is {value}, expected 1 to {MAX}")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_range_limit_names_its_range() {
        let read = |text: &str| serde_json::from_str::<SpaceLimits>(text).unwrap().check();
        for (text, expected) in [
            (r#"{"rate":{"perSecond":0}}"#, "limits.rate.perSecond is 0"),
            (
                r#"{"rate":{"perSecond":1,"burst":1000001}}"#,
                "limits.rate.burst is 1000001",
            ),
            (r#"{"concurrent":0}"#, "limits.concurrent is 0"),
            (r#"{"functions":0}"#, "limits.functions is 0"),
            (r#"{"queued":0}"#, "limits.queued is 0"),
        ] {
            let why = read(text).unwrap_err();
            assert_eq!(why, format!("{expected}, expected 1 to 1000000"));
        }
        assert_eq!(read(r#"{"rate":{"perSecond":5},"queued":7}"#), Ok(()));
        // Later versions may have more fields.
        assert_eq!(read(r#"{"later":1}"#), Ok(()));
    }
}
