//! Executions: asynchronous invocations with a stored status and result.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use strum::{EnumString, IntoStaticStr, VariantNames};
use utoipa::ToSchema;

use crate::code::Failure;
use crate::destination::QueuedNotification;
use crate::id::{FunctionId, InvocationId, Space};
use crate::invocation::{Phases, StartKind};
use crate::reason::Reason;
use crate::time::unix_ms;
use crate::version::{Qualifier, Version};
use crate::workflow::Workflow;

/// Maximum length of a group name.
const GROUP_BYTES_MAX: usize = 128;

/// An execution's ID, which is unique across spaces and never reused. IDs sort by creation time, also as strings.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExecutionId(uuid::Uuid);

/// A string is not a valid execution ID.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the id of an execution is a UUID, got \"{0}\"")]
pub struct InvalidExecutionId(String);

/// The state of an execution. Times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Execution {
    /// The execution's ID.
    pub id: ExecutionId,
    /// The function's space.
    pub space: Space,
    /// The function.
    pub function_id: FunctionId,
    /// The version or alias that the caller named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub qualifier: Option<Qualifier>,
    /// The name of the execution's group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The current status.
    pub status: Status,
    /// When the execution was accepted.
    pub accepted_at_ms: u64,
    /// The name of the node that accepted the execution.
    pub accepted_by: String,
    /// The earliest start time. Absent if the execution may start immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_before_ms: Option<u64>,
    /// When the cancellation of a running job was requested. Its status stays `running` until its run has ended, and can then
    /// only become `cancelled`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancel_requested_at_ms: Option<u64>,
    /// When the execution finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// The number of attempts.
    pub attempts_made: u32,
    /// The most recent attempts, oldest first.
    pub attempts: Vec<Attempt>,
    /// Why the execution did not succeed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Trouble>,
    /// The URL to notify when the execution finishes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callback: Option<String>,
    /// The completion notifications that were queued.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub told: Vec<QueuedNotification>,
    /// The failed execution that this one retries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_of: Option<ExecutionId>,
    /// The execution that retries this one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retried_as: Option<ExecutionId>,
    /// The job's idempotency key. Only its hash is stored, so this is set only in the result of a search for the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// Set if the function is durable. The workflow's operations and invocations are then at `…/operations`, and
    /// `attempts` is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<Workflow>,
}

/// The status of an execution. `succeeded`, `failed`, `cancelled` and `expired` are final, and an execution reaches
/// only one of them.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    ToSchema,
    EnumString,
    IntoStaticStr,
    VariantNames,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Status {
    /// The execution is being queued, and the client has not received a response yet.
    Accepted,
    /// The execution is waiting for its first attempt, a retry or a free slot.
    Queued,
    /// The function was called.
    Running,
    /// The function responded successfully.
    Succeeded,
    /// The execution failed, and will not be retried.
    Failed,
    /// The execution was cancelled.
    Cancelled,
    /// The execution exceeded its maximum age before it could start.
    Expired,
}

/// One attempt to run an execution.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Attempt {
    /// The node on which the attempt ran. While it is running, this is the node that made the call.
    pub node: String,
    /// The function version that ran, if one was selected. Set when the attempt finishes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// When the attempt started.
    pub started_at_ms: u64,
    /// When the attempt finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at_ms: Option<u64>,
    /// Whether the attempt used a warm instance or needed a cold start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<StartKind>,
    /// How long each phase took, in microseconds.
    #[serde(default)]
    pub phases: Phases,
    /// Why the attempt failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Trouble>,
    /// When the backoff after this attempt ends, and the next attempt may start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_attempt_at_ms: Option<u64>,
}

/// Why an execution or an attempt failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Trouble {
    /// The error code.
    pub code: String,
    /// The component that reported the error.
    pub component: String,
    /// What went wrong.
    pub message: String,
    /// The cause, where the code is too general to act on.
    #[serde(
        default,
        deserialize_with = "Reason::if_known",
        skip_serializing_if = "Option::is_none"
    )]
    pub reason: Option<Reason>,
    /// The status with which the function reported its failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The beginning of the function's error response.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub answer: String,
}

impl Execution {
    /// Whether the job was cancelled, but its run has not ended yet.
    pub fn is_cancelling(&self) -> bool {
        self.cancel_requested_at_ms.is_some() && !self.status.is_end()
    }

    /// Whether the execution is still waiting for its earliest start time.
    pub fn is_delayed(&self, now_ms: u64) -> bool {
        !self.status.is_end() && self.attempts_made == 0 && self.not_before_ms > Some(now_ms)
    }

    /// Whether the execution has its outcome. A failed workflow that is being moved to other code may still continue.
    pub fn is_finished(&self) -> bool {
        let workflow = self.workflow.as_ref();
        self.status.is_end() && workflow.is_none_or(|workflow| !workflow.is_moving)
    }

    /// Whether the execution is waiting to be retried after a failed attempt.
    pub fn is_in_backoff(&self) -> bool {
        let last = self.attempts.last();
        self.status == Status::Queued && last.is_some_and(|last| last.error.is_some())
    }

    /// Why the execution did not succeed or, while it is being retried, why its latest attempt failed.
    pub fn last_error(&self) -> Option<&Trouble> {
        if self.status.is_end() {
            return self.error.as_ref();
        }
        let mut attempts = self.attempts.iter().rev();
        attempts.find_map(|attempt| attempt.error.as_ref())
    }

    /// When the backoff ends, if the execution is in backoff and its node has recorded the time.
    pub fn next_attempt_at_ms(&self) -> Option<u64> {
        let last = self.attempts.last().filter(|_| self.is_in_backoff());
        last?.next_attempt_at_ms
    }
}

impl Status {
    /// The names of all statuses.
    pub const NAMES: &[&str] = Self::VARIANTS;

    /// The name used in records and queries.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Whether the status is final.
    pub fn is_end(self) -> bool {
        matches!(
            self,
            Self::Succeeded | Self::Failed | Self::Cancelled | Self::Expired
        )
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl From<&Failure> for Trouble {
    fn from(failure: &Failure) -> Self {
        let answered = failure.answered.as_deref();
        Self {
            code: failure.code.to_string(),
            component: failure.component.to_string(),
            message: failure.message.clone(),
            reason: failure.reason,
            status: answered.map(|answered| answered.status),
            answer: answered.map_or_default(|answered| answered.said.clone()),
        }
    }
}

crate::schema::text_schema!(ExecutionId);

impl ExecutionId {
    /// Creates the id of an execution that is accepted at this time. Ids sort by time to a quarter of a microsecond, so
    /// that they give the order of acceptance within a batch.
    pub fn at(accepted_at: SystemTime) -> Self {
        let millis = unix_ms(accepted_at);
        let random_uuid = uuid::Uuid::new_v4().into_bytes();
        let mut random = [0; 10];
        // Skip the bytes that hold the UUID's version and variant.
        random[2..8].copy_from_slice(&random_uuid[..6]);
        random[8..].copy_from_slice(&random_uuid[14..]);
        // The first 12 bits hold the fraction of the millisecond (RFC 9562, section 6.2).
        let since_epoch = accepted_at.duration_since(UNIX_EPOCH).unwrap_or_default();
        let fraction = (since_epoch.subsec_nanos() % 1_000_000) * 4096 / 1_000_000;
        random[..2].copy_from_slice(&fraction.to_be_bytes()[2..]);
        Self(uuid::Builder::from_unix_timestamp_millis(millis, &random).into_uuid())
    }

    /// Whether a text can be the end of an ID, of at least eight characters. The beginning is a time, which many IDs share.
    pub fn is_suffix(text: &str) -> bool {
        let is_allowed = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-');
        (8..=36).contains(&text.len()) && text.bytes().all(is_allowed)
    }

    /// The id as a number; later ones are greater.
    pub fn as_u128(self) -> u128 {
        self.0.as_u128()
    }

    /// The id with this number.
    pub fn from_u128(number: u128) -> Self {
        Self(uuid::Uuid::from_u128(number))
    }

    /// The time that the id was created for, to the millisecond.
    pub fn created_at(self) -> SystemTime {
        let mut millis = [0; 8];
        millis[2..].copy_from_slice(&self.0.as_bytes()[..6]);
        UNIX_EPOCH + Duration::from_millis(u64::from_be_bytes(millis))
    }

    /// The invocation ID that all attempts share in headers, logs and traces.
    pub fn invocation_id(self) -> InvocationId {
        let text = self.to_string();
        text.parse().expect("a UUID is an invocation id")
    }
}

impl FromStr for ExecutionId {
    type Err = InvalidExecutionId;

    fn from_str(value: &str) -> Result<Self, InvalidExecutionId> {
        let invalid = || InvalidExecutionId(value.to_owned());
        let parsed = uuid::Uuid::parse_str(value).map_err(|_| invalid())?;
        // Other spellings of a UUID would be other keys in the store.
        let is_canonical = parsed.as_hyphenated().to_string() == value;
        is_canonical.then_some(Self(parsed)).ok_or_else(invalid)
    }
}

impl fmt::Display for ExecutionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0.as_hyphenated(), f)
    }
}

impl fmt::Debug for ExecutionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for ExecutionId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ExecutionId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Validates a group name.
///
/// # Errors
/// Returns a message for the client.
pub fn check_group(name: &str) -> Result<(), String> {
    let bytes = name.len();
    if !(1..=GROUP_BYTES_MAX).contains(&bytes) {
        return Err(format!(
            "group has {bytes} bytes, expected 1 to {GROUP_BYTES_MAX}"
        ));
    }
    if name.contains(char::is_control) {
        return Err(format!("group is {name:?}, expected no control characters"));
    }
    Ok(())
}

/// The response to a retry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Retried {
    /// The ID of the new execution. A job in backoff keeps its own.
    pub execution: ExecutionId,
    /// That execution's status. Absent if it has finished and is no longer stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<Status>,
    /// Whether an earlier request created the new execution, so that this one started nothing.
    #[serde(default)]
    pub already_retried: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_is_short_text() {
        assert_eq!(check_group(&"é".repeat(64)), Ok(()));
        for (name, expected) in [
            ("", "group has 0 bytes, expected 1 to 128"),
            (&*"é".repeat(65), "group has 130 bytes, expected 1 to 128"),
            ("a\n", r#"group is "a\n", expected no control characters"#),
        ] {
            assert_eq!(check_group(name).unwrap_err(), expected);
        }
    }

    #[test]
    fn execution_ids_sort_by_creation_time() {
        let moments = [0, 1, 255, 256, 1_764_000_000_000, 1_764_000_000_001];
        let moments = moments.map(|millis| UNIX_EPOCH + Duration::from_millis(millis));
        let ids = moments.map(ExecutionId::at);
        assert!(ids.is_sorted());
        assert!(ids.map(|id| id.to_string()).is_sorted());
        assert_eq!(ids.map(ExecutionId::created_at), moments);
        let now = SystemTime::now();
        assert_ne!(ExecutionId::at(now), ExecutionId::at(now));
        let close = (0..2_000).map(|micros| ExecutionId::at(now + Duration::from_micros(micros)));
        assert!(close.is_sorted());
    }

    #[test]
    fn execution_id_has_one_spelling() {
        let id = ExecutionId::at(SystemTime::now());
        let text = id.to_string();
        assert_eq!(text.parse(), Ok(id));
        for other in [
            text.to_uppercase(),
            text.replace('-', ""),
            format!("{{{text}}}"),
            "x".to_owned(),
            String::new(),
        ] {
            let parsed = other.parse::<ExecutionId>();
            // An ID without letters is unchanged in upper case.
            assert!(parsed.is_err() || other == text, "{other}");
        }
    }

    #[test]
    fn a_status_reads_as_it_is_shown() {
        for name in Status::NAMES {
            let status: Status = name.parse().unwrap();
            let json = serde_json::to_string(&status).unwrap();
            assert_eq!(json, format!("\"{status}\""));
        }
    }
}
