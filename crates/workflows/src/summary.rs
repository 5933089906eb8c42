//! The small record that replaces the head and log of a succeeded or stopped execution when its space nears the storage
//! quota.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use protocol::function::DurableSpec;
use protocol::invocation::TraceContext;
use protocol::{ExecutionId, FunctionId, Space, Version};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::event::{Event, EventKind};
use crate::head::{Log, Timer};
use crate::{ErrorObject, Head, Outcome, State, Status};

/// A larger result is removed with the history.
const RESULT_BYTES_MAX: usize = 256;

/// An immutable summary, stored as MessagePack under the head's key, which contains the space and ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    #[serde(rename = "f")]
    function_id: FunctionId,
    #[serde(rename = "v", default, skip_serializing_if = "Option::is_none")]
    version: Option<Version>,
    #[serde(rename = "n", default, skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(rename = "g", default, skip_serializing_if = "Option::is_none")]
    pub(crate) group: Option<String>,
    #[serde(rename = "s")]
    status: Status,
    #[serde(rename = "o")]
    node: String,
    #[serde(rename = "a")]
    started_at_ms: u64,
    #[serde(rename = "e")]
    ended_at_ms: u64,
    #[serde(rename = "i")]
    invocations: u32,
    #[serde(rename = "t", default, skip_serializing_if = "Option::is_none")]
    timeout_seconds: Option<u32>,
    #[serde(rename = "d", default, skip_serializing_if = "Option::is_none")]
    retention_days: Option<u32>,
    #[serde(rename = "h")]
    input_hash: u64,
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    result: Option<Arc<str>>,
    /// Whether it had a result that was too large.
    #[serde(rename = "l", default, skip_serializing_if = "std::ops::Not::not")]
    lacks_result: bool,
    #[serde(rename = "x", default, skip_serializing_if = "Option::is_none")]
    error: Option<ErrorObject>,
}

impl Summary {
    /// The summary of an ended execution with this input and this result.
    pub(crate) fn new(head: &Head, input: &str, result: Option<Arc<str>>) -> Self {
        let durable = head.durable.unwrap_or_default();
        let lacks_result = result.as_deref().map_or(0, str::len) > RESULT_BYTES_MAX;
        Self {
            function_id: head.function_id.clone(),
            version: head.version,
            name: head.name.clone(),
            group: head.notify().group,
            status: head.status,
            node: head.node.clone(),
            started_at_ms: head.started_at_ms,
            ended_at_ms: head.ended_at_ms.unwrap_or(head.deadline_ms),
            invocations: head.invocations,
            timeout_seconds: durable.execution_timeout_seconds,
            retention_days: durable.retention_days,
            input_hash: hash(input),
            result: result.filter(|_| !lacks_result),
            lacks_result,
            error: head.error.clone(),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let bytes = rmp_serde::to_vec_named(self).expect("a summary can be serialized");
        // Drop spare capacity, because the embedded store keeps the buffer.
        bytes.into_boxed_slice().into()
    }

    /// The head that readers get. `len` is the size of the stored summary.
    pub(crate) fn into_head(self, space: Space, id: ExecutionId, len: usize) -> Head {
        let mut head = Head {
            id,
            space,
            function_id: self.function_id.clone(),
            version: self.version,
            release: None,
            name: self.name.clone(),
            durable: Some(DurableSpec {
                execution_timeout_seconds: self.timeout_seconds,
                retention_days: self.retention_days,
            }),
            status: self.status,
            node: self.node.clone(),
            started_at_ms: self.started_at_ms,
            deadline_ms: self.ended_at_ms,
            ended_at_ms: Some(self.ended_at_ms),
            error: self.error.clone(),
            retry: None,
            ending: None,
            trial: None,
            trial_error: None,
            caller: None,
            depth: 0,
            secret: String::new(),
            invocation: None,
            invoke_at_ms: None,
            invocations: self.invocations,
            failures: 0,
            events_seen: 0,
            calls_started: 0,
            heartbeats: BTreeMap::new(),
            timer: Timer::default(),
            log: Log {
                bytes: len as u64,
                summary: Some(Arc::new(self)),
                ..Log::default()
            },
            unknown: serde_json::Map::new(),
        };
        let expires_at_ms = head.expires_at_ms();
        (head.timer.due_ms, head.timer.indexed_ms) = (expires_at_ms, expires_at_ms);
        head
    }
}

impl Head {
    /// Whether its input and its history were removed, and only a summary is left.
    pub fn is_reduced(&self) -> bool {
        self.log.summary.is_some()
    }

    /// Whether the result was dropped when the execution was reduced to a summary.
    pub fn lacks_result(&self) -> bool {
        self.log
            .summary
            .as_ref()
            .is_some_and(|summary| summary.lacks_result)
    }

    /// Whether it may be reduced to a summary. The call of a function that is not durable expires within minutes anyway.
    pub(crate) fn is_reducible(&self) -> bool {
        matches!(self.status, Status::Succeeded | Status::Stopped)
            && self.is_settled()
            && self.durable.is_some()
            && !self.is_reduced()
    }
}

impl State {
    /// Builds the state of a summarized execution, with an empty input and no operations. Returns `None` if the head is
    /// not a summary.
    pub(crate) fn of_reduced(head: &Head) -> Option<Self> {
        let summary = head.log.summary.as_ref()?;
        let started = EventKind::ExecutionStarted {
            input: "".into(),
            trace: TraceContext::default(),
        };
        let outcome = Outcome {
            result: summary.result.clone(),
            error: summary.error.clone().map(Arc::new),
        };
        let event = |at_ms, kind| Event {
            at_ms,
            operation: 0,
            kind,
        };
        let ended = EventKind::ExecutionEnded(summary.status, outcome);
        let events = vec![
            event(summary.started_at_ms, started),
            event(summary.ended_at_ms, ended),
        ];
        Self::replay(head.clone(), events)
    }

    /// Whether it was started with this payload.
    pub(crate) fn has_input(&self, input: &str) -> bool {
        match &self.head.log.summary {
            Some(summary) => summary.input_hash == hash(input),
            None => **self.input() == *input,
        }
    }
}

/// Hashes an input. 64 bits suffice: a collision only returns the execution of the same name instead of an error.
fn hash(input: &str) -> u64 {
    let digest = Sha256::digest(input.as_bytes());
    u64::from_be_bytes(std::array::from_fn(|index| digest[index]))
}
