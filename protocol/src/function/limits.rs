//! The `limits` of a function, and their defaults.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Function, Provider};
use crate::quota::RateSpec;

/// AWS Lambda's maximum run time of 900 s: <https://docs.aws.amazon.com/lambda/latest/dg/gettingstarted-limits.html>.
/// With a shorter timeout, the function could keep running while its response is lost.
const AWS_LAMBDA_TIMEOUT_MS: u32 = 900_000;

/// How long a server that listens may take to pass its first health check, unless its function has a start timeout.
const HEALTH_WARM_UP: Duration = Duration::from_mins(1);

/// A function's resource and request limits. Absent fields use their defaults.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct LimitsSpec {
    /// Memory of an instance in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mb: Option<u32>,
    /// The size of a container's `/dev/shm` in MiB. What is stored there counts toward `memoryMb`. Defaults to 64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shm_mb: Option<u32>,
    /// CPUs per instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpus: Option<f64>,
    /// Disk space that a container may write, in MiB. A container that exceeds it is stopped. If absent, only the
    /// node's disk reserve applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_mb: Option<u32>,
    /// Maximum processes and threads per container. Defaults to the node's `docker.pids_max`, or 1024 for a durable
    /// function. Capped at the higher of `docker.pids_max` and `lambda.threads_max`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub threads: Option<u32>,
    /// Time limit for an invocation in milliseconds, counted from when the function receives the payload. Defaults to
    /// 30000, to 900000 for `awslambda`, and to 5000 for other remote types.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u32>,
    /// Time limit for an instance to become ready, in seconds. Defaults to the node's `node.start_timeout`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_timeout_seconds: Option<u32>,
    /// Grace period between the stop signal and killing an instance, in seconds. Defaults to the node's
    /// `executor.stop_grace`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_timeout_seconds: Option<u32>,
    /// Maximum concurrent invocations per instance, or per node for remote types.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// Maximum payload size in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_bytes: Option<u32>,
    /// Maximum invocations per second across all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rate: Option<RateSpec>,
    /// Maximum concurrent invocations across all nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrent: Option<u32>,
}

/// The effective limits of a function.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Limits {
    /// Memory of an instance in MiB.
    pub memory_mb: u32,
    /// CPUs per instance.
    pub cpus: f64,
    /// Disk space that a container may write, in MiB, if limited.
    pub disk_mb: Option<u32>,
    /// Time limit for an invocation, counted from when the function receives the payload.
    pub timeout: Duration,
    /// Slots per instance; for remote types, calls in flight per node.
    pub concurrency: u32,
    /// Maximum payload size in bytes. With `None`, the node's limit applies.
    pub body_bytes: Option<u32>,
}

impl Function {
    /// The effective limits.
    pub fn limits(&self) -> Limits {
        let spec = self.limits.clone().unwrap_or_default();
        let is_remote = self.contract().is_none();
        let timeout_ms = spec.timeout_ms.unwrap_or(match self.provider {
            Provider::AwsLambda(_) => AWS_LAMBDA_TIMEOUT_MS,
            _ if is_remote => 5_000,
            _ => 30_000,
        });
        Limits {
            memory_mb: spec.memory_mb.unwrap_or(128),
            cpus: spec.cpus.unwrap_or(1.0),
            disk_mb: spec.disk_mb,
            timeout: Duration::from_millis(timeout_ms.into()),
            concurrency: spec.concurrency.unwrap_or(if is_remote { 256 } else { 1 }),
            body_bytes: spec.body_bytes,
        }
    }

    /// `limits.shmMb`, if it is set.
    pub fn shm_mb(&self) -> Option<u32> {
        self.limits.as_ref()?.shm_mb
    }

    /// `limits.threads`, if it is set.
    pub fn threads(&self) -> Option<u32> {
        self.limits.as_ref()?.threads
    }

    /// Whether `limits.timeoutMs` is set.
    pub fn has_own_timeout(&self) -> bool {
        (self.limits.as_ref()).is_some_and(|limits| limits.timeout_ms.is_some())
    }

    /// `limits.startTimeoutSeconds`, if it is set.
    pub fn own_start_timeout(&self) -> Option<Duration> {
        let seconds = self.limits.as_ref()?.start_timeout_seconds?;
        Some(Duration::from_secs(seconds.into()))
    }

    /// The effective time limit for an instance to become ready, given the node's `node.start_timeout`.
    pub fn start_timeout(&self, of_node: Duration) -> Duration {
        let warm_up = if self.has_health_check() {
            HEALTH_WARM_UP
        } else {
            Duration::ZERO
        };
        self.own_start_timeout().unwrap_or(of_node + warm_up)
    }

    /// `limits.stopTimeoutSeconds`, if it is set.
    pub fn stop_timeout(&self) -> Option<Duration> {
        let seconds = self.limits.as_ref()?.stop_timeout_seconds?;
        Some(Duration::from_secs(seconds.into()))
    }
}
