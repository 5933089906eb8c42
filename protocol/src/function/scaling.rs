//! The `scaling` of a function, and its defaults.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Function;

/// Autoscaling settings. Absent fields use their defaults.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScalingSpec {
    /// Minimum number of running instances. Defaults to 0 (scale to zero), or to 1 for a worker or a function with a
    /// volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<u32>,
    /// Maximum number of running instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<u32>,
    /// Seconds without an invocation after which an instance above `min` is stopped. Without it, an instance is kept while another
    /// invocation is likely.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_seconds: Option<u32>,
    /// Whether idle instances are frozen until their next invocation. Only for containers with the `http` or `lambda`
    /// contract. Defaults to `true` for `lambda` containers. An update without the field keeps the stored value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze: Option<bool>,
    /// Whether an idle instance sleeps instead of being stopped: it is frozen, and reserves only the memory that it uses. Only for
    /// containers with the `http` or `lambda` contract. Defaults to the value of `freeze`. Processes, workers, and functions with volumes
    /// or `idleSeconds`, never sleep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleep: Option<bool>,
}

/// The effective scaling of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scaling {
    /// Instances that are kept running.
    pub min: u32,
    /// Instances that may run at once.
    pub max: u32,
    /// Idle time after which an instance above `min` is stopped. Without it, the node decides by demand.
    pub idle: Option<Duration>,
    /// Whether idle instances are frozen.
    pub freeze: bool,
    /// Whether idle instances sleep instead of being stopped.
    pub sleep: bool,
}

impl Function {
    /// The effective scaling.
    pub fn scaling(&self) -> Scaling {
        let spec = self.scaling.clone().unwrap_or_default();
        let is_resident = self.worker || self.has_volumes();
        let may_sleep = !is_resident && spec.idle_seconds.is_none();
        Scaling {
            min: spec.min.unwrap_or_else(|| is_resident.into()),
            max: if self.has_volumes() {
                1
            } else {
                spec.max.unwrap_or_else(|| spec.min.unwrap_or(0).max(10))
            },
            idle: spec.idle_seconds.map(u64::from).map(Duration::from_secs),
            freeze: spec.freeze.unwrap_or(false),
            sleep: may_sleep && spec.sleep.or(spec.freeze) == Some(true) && self.can_freeze(),
        }
    }
}
