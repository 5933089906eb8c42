//! `durable`, which makes each call of a function a workflow. See docs/adr/0073.

use std::fmt;

use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

use super::parse::check_range;
use super::{Contract, Function, Invalid};

/// The longest execution, wait or retry delay, as on AWS: 366 days.
pub const DURABLE_SECONDS_MAX: u32 = 31_622_400;

/// The longest retention, as on AWS.
pub const RETENTION_DAYS_MAX: u32 = 90;

const RETENTION_DAYS: u32 = 14;

/// Workflow settings of a durable function. Clients may also send `true` to use the defaults, or `false` to disable
/// workflows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct DurableSpec {
    /// Maximum duration of an execution including all waits, in seconds. Defaults to 31622400 (366 days).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub execution_timeout_seconds: Option<u32>,
    /// Days for which a finished execution is kept. Defaults to 14.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_days: Option<u32>,
}

impl DurableSpec {
    /// The effective `executionTimeoutSeconds`.
    pub fn timeout_seconds(self) -> u32 {
        self.execution_timeout_seconds
            .unwrap_or(DURABLE_SECONDS_MAX)
    }

    /// The effective `retentionDays`.
    pub fn retention_days(self) -> u32 {
        self.retention_days.unwrap_or(RETENTION_DAYS)
    }
}

impl Function {
    /// Whether each call starts a workflow.
    pub fn is_durable(&self) -> bool {
        self.durable.is_some()
    }

    /// Checks `durable`, and the fields that it excludes.
    ///
    /// # Errors
    /// Names the field.
    pub fn check_durable(&self) -> Result<(), Invalid> {
        let Some(spec) = self.durable else {
            return Ok(());
        };
        let seconds = spec.execution_timeout_seconds;
        let days = spec.retention_days;
        check_range(
            "durable.executionTimeoutSeconds",
            seconds,
            1,
            DURABLE_SECONDS_MAX,
        )?;
        check_range("durable.retentionDays", days, 1, RETENTION_DAYS_MAX)?;
        let refuse = |why: &str| Err(Invalid(why.to_owned()));
        if self.contract() != Some(Contract::Lambda) {
            return refuse(
                "durable is set, but requires a container or process with the contract \"lambda\"",
            );
        }
        if !self.sandbox().network {
            return refuse(
                "sandbox.network is false, expected true: a durable function sends its checkpoints to the node",
            );
        }
        if self.is_idempotent() {
            return refuse(
                "delivery.idempotent is true, expected false: a durable function continues at its last checkpoint",
            );
        }
        Ok(())
    }
}

/// Reads `durable` as a client sends it.
pub(super) fn read<'de, D: Deserializer<'de>>(from: D) -> Result<Option<DurableSpec>, D::Error> {
    from.deserialize_any(DurableVisitor)
}

struct DurableVisitor;

impl<'de> Visitor<'de> for DurableVisitor {
    type Value = Option<DurableSpec>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("true, false or an object")
    }

    fn visit_bool<E: de::Error>(self, is_set: bool) -> Result<Self::Value, E> {
        Ok(is_set.then(DurableSpec::default))
    }

    fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
        DurableSpec::deserialize(de::value::MapAccessDeserializer::new(map)).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(fields: &Value) -> Result<Option<DurableSpec>, String> {
        let mut body = json!({"type": "process", "provider": {"command": ["x"], "contract": "lambda"}, "durable": true});
        let object = body.as_object_mut().unwrap();
        object.extend(fields.as_object().unwrap().clone());
        let function = Function::parse("default", Some("f"), body.to_string().as_bytes());
        function
            .map(|function| function.durable)
            .map_err(|why| why.0)
    }

    #[test]
    fn durable_is_a_flag_or_a_table() {
        assert_eq!(parse(&json!({})), Ok(Some(DurableSpec::default())));
        assert_eq!(parse(&json!({"durable": false})), Ok(None));
        assert_eq!(parse(&json!({"durable": null})), Ok(None));
        let spec = parse(&json!({"durable": {"retentionDays": 3}}));
        assert_eq!(spec.unwrap().map(DurableSpec::retention_days), Some(3));
    }

    #[test]
    fn invalid_durable_function_is_refused_by_field() {
        for (fields, expected) in [
            (
                json!({"durable": "yes"}),
                "expected true, false or an object",
            ),
            (
                json!({"durable": {"retentionDays": 91}}),
                "durable.retentionDays is 91",
            ),
            (
                json!({"durable": {"timeout": 1}}),
                "unknown field \"durable.timeout\"",
            ),
            (
                json!({"provider": {"command": ["x"]}}),
                "the contract \"lambda\"",
            ),
            (
                json!({"delivery": {"idempotent": true}}),
                "delivery.idempotent is true",
            ),
        ] {
            let why = parse(&fields).unwrap_err();
            assert!(why.contains(expected), "{fields}: {why}");
        }
    }
}
