//! The metrics and failure logs of a poller.

use std::collections::HashMap;
use std::fmt::Display;
use std::sync::Arc;

use actors::results::{ResultCounts, WorkKind};
use parking_lot::Mutex;
use protocol::EventSourceMapping;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

use crate::node::Node;

/// Counts what happens to the messages of one mapping.
pub(super) struct Meters {
    node: Arc<dyn Node>,
    mapping: Arc<EventSourceMapping>,
    logs: Mutex<HashMap<&'static str, FailureLog>>,
}

impl Meters {
    pub(super) fn new(node: Arc<dyn Node>, mapping: Arc<EventSourceMapping>) -> Self {
        Self {
            node,
            mapping,
            logs: Mutex::default(),
        }
    }

    /// Adds to the function's results, which `hearth doctor` reads.
    pub(super) fn record_results(&self, counts: ResultCounts, error: Option<&str>) {
        if let Some(log) = self.node.results() {
            let function = (self.mapping.space.clone(), self.mapping.function_id.clone());
            log.add(function, WorkKind::Message, counts, error);
        }
    }

    /// Counts messages as `succeeded`, `failed` or `filtered`.
    pub(super) fn count(&self, outcome: &'static str, messages: usize) {
        let space = self.mapping.space.to_string();
        metrics::counter!("hearth_event_source_messages_total", "space" => space, "outcome" => outcome).increment(messages as u64);
    }

    /// Counts a failure of `receive`, `invoke`, `extend` or `delete`, and logs one a minute for each step.
    pub(super) fn report_failure(&self, step: &'static str, error: &dyn Display) {
        let EventSourceMapping {
            space, uuid, queue, ..
        } = &*self.mapping;
        metrics::counter!("hearth_event_source_failures_total", "space" => space.to_string(), "step" => step).increment(1);
        let mut logs = self.logs.lock();
        if let Some(FailureSummary { times, .. }) =
            logs.entry(step).or_default().record(Instant::now())
        {
            tracing::warn!(%space, mapping = %uuid, %queue, step, %error, times, "event source mapping failed");
        }
    }
}
