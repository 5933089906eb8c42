//! The small record of an execution that each change rewrites. Its revision orders all changes of the execution.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use protocol::application::ReleaseId;
use protocol::function::DurableSpec;
use protocol::{ExecutionId, FunctionId, InvocationId, Space, Version};
use serde::{Deserialize, Serialize};

use crate::ErrorObject;
use crate::ending::Ending;
use crate::event::CallRetry;
use crate::resumption::Trial;
use crate::summary::Summary;

/// Work that is due within this time enters the queue.
pub(crate) const HORIZON_MS: u64 = 10_000;

/// Minimum and maximum delay before overdue work is requeued. The delay doubles between these bounds.
const REQUEUE_MS: (u64, u64) = (20_000, 600_000);

/// How long an ended execution is kept at least, so that a repeated start finds it.
const RETENTION_MIN_MS: u64 = 600_000;

/// An execution without its history. Times are in milliseconds since 1970.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Head {
    /// The execution's ID.
    pub id: ExecutionId,
    /// The function's space.
    pub space: Space,
    /// The function being executed.
    pub function_id: FunctionId,
    /// The version that it runs; `None` for `$LATEST`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
    /// The release that it runs, whose functions it calls.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) release: Option<ReleaseId>,
    /// The name that its caller chose.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) name: Option<String>,
    /// `None` for a call to a non-durable function. Listings omit these.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) durable: Option<DurableSpec>,
    /// The retry policy of a non-durable call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) retry: Option<CallRetry>,
    /// The state of its end hook.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ending: Option<Box<Ending>>,
    /// A pending move to other code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) trial: Option<Box<Trial>>,
    /// Why its last move was rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) trial_error: Option<String>,
    /// The execution's status.
    pub status: Status,
    /// The name of the node that accepted it.
    pub(crate) node: String,
    pub(crate) started_at_ms: u64,
    pub(crate) deadline_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ended_at_ms: Option<u64>,
    /// The truncated error of the execution or of its last invocation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<ErrorObject>,
    /// The calling workflow, kept until it has received the outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) caller: Option<Caller>,
    /// The number of ancestor workflows in the call chain.
    #[serde(default)]
    pub(crate) depth: u32,
    /// A random secret from which callback IDs are derived.
    pub(crate) secret: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) invocation: Option<Invocation>,
    /// When to invoke the function. If set during an invocation, the state has changed since that started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) invoke_at_ms: Option<u64>,
    pub(crate) invocations: u32,
    /// Invocations in a row that failed, or returned with nothing to wait for, since the last checkpoint.
    pub(crate) failures: u32,
    /// How many events the function knows of.
    pub(crate) events_seen: usize,
    /// How many of its calls were started.
    pub(crate) calls_started: usize,
    /// The last heartbeat of each open callback, by position. Storing these as events would grow the history without
    /// bound.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) heartbeats: BTreeMap<usize, u64>,
    pub(crate) timer: Timer,
    pub(crate) log: Log,
    /// Fields written by newer versions, preserved on rewrite.
    #[serde(flatten)]
    pub(crate) unknown: serde_json::Map<String, serde_json::Value>,
}

/// The status of an execution, by AWS's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Status {
    /// The execution is running or waiting.
    Running,
    /// The execution returned a result.
    Succeeded,
    /// The execution failed with an error.
    Failed,
    /// The execution exceeded its time limit.
    TimedOut,
    /// The execution was stopped on request.
    Stopped,
}

/// The operation of another workflow that waits for an execution.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Caller {
    pub(crate) id: ExecutionId,
    pub(crate) operation: usize,
}

/// The one invocation that may write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Invocation {
    pub(crate) id: InvocationId,
    /// The delivery that runs it. If that is leased again, the invocation was lost.
    pub(crate) delivery: String,
    /// The random prefix of the invocation's checkpoint tokens.
    pub(crate) secret: String,
    pub(crate) checkpoints: u32,
    pub(crate) started_at_ms: u64,
    /// The time after which the invocation cannot still be running.
    pub(crate) deadline_ms: u64,
    /// The `ClientToken` of its last checkpoint, and the events that it had seen before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) last_checkpoint: Option<(String, usize)>,
}

/// When the execution next needs processing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Timer {
    /// Incremented each time the timer is set.
    pub(crate) number: u32,
    pub(crate) due_ms: u64,
    /// The time in the timer index: the due time or, once queued, the time to requeue.
    pub(crate) indexed_ms: u64,
    pub(crate) is_queued: bool,
}

/// The stored history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Log {
    pub(crate) entries: u32,
    /// The entries' size as counted towards `workflows.bytes_max`.
    pub(crate) bytes: u64,
    /// CRC-32 of all entries. Detects a cached history that differs from a restored store.
    pub(crate) checksum: u32,
    /// The summary that replaces the head and the entries in the store once the details are removed.
    #[serde(skip)]
    pub(crate) summary: Option<Arc<Summary>>,
}

impl Head {
    /// Why a failed or timed-out execution has ended. The text may come from the function.
    pub fn failure_text(&self) -> String {
        let error = self
            .error
            .as_ref()
            .filter(|_| self.status != Status::TimedOut);
        let message =
            error.and_then(|error| error.error_message.as_ref().or(error.error_type.as_ref()));
        match message {
            Some(message) => message.clone(),
            None if self.status == Status::TimedOut => "the workflow timed out".to_owned(),
            None => "the workflow failed without an error message".to_owned(),
        }
    }

    /// When the execution started, and when it ended if it has, in milliseconds since 1970.
    pub fn period_ms(&self) -> (u64, Option<u64>) {
        (self.started_at_ms, self.ended_at_ms)
    }

    /// The execution's name, or its ID if it is unnamed.
    pub fn name(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.id.to_string())
    }

    /// Whether it has ended, nobody is left to notify, and no trial may resume it.
    pub(crate) fn is_settled(&self) -> bool {
        self.status != Status::Running
            && self.caller.is_none()
            && self.pending_end().is_none()
            && self.trial.is_none()
    }

    /// When the execution is removed. An unreadable execution never finishes, so its retention starts at its deadline.
    pub(crate) fn expires_at_ms(&self) -> u64 {
        let from_ms = match self.ended_at_ms {
            Some(at_ms) if self.is_settled() => at_ms,
            at_ms => at_ms.unwrap_or(0).max(self.deadline_ms),
        };
        from_ms + self.retention_ms()
    }

    pub(crate) fn retention_ms(&self) -> u64 {
        let days = self.durable.map_or(0, DurableSpec::retention_days);
        (u64::from(days) * 86_400_000).max(RETENTION_MIN_MS)
    }
}

impl Status {
    /// Whether it has failed or timed out.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::TimedOut)
    }
}

impl Invocation {
    /// The token of the checkpoint with this number. Hexadecimal digits in groups of four are base64, as AWS's clients expect.
    pub(crate) fn token(&self, checkpoint: u32) -> String {
        format!("{}{checkpoint:08x}", self.secret)
    }
}

impl Timer {
    /// Records that a delivery is being queued for it.
    pub(crate) fn mark_queued(&mut self, now_ms: u64) {
        let overdue_ms = now_ms.saturating_sub(self.due_ms);
        let pause_ms = overdue_ms.clamp(REQUEUE_MS.0, REQUEUE_MS.1);
        self.indexed_ms = self.due_ms.max(now_ms) + pause_ms + HORIZON_MS;
        self.is_queued = true;
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
