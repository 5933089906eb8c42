//! Lists the executions of a space, newest first. Delayed executions are stored separately, and are read only if the
//! filter can match them.

use std::cmp::Reverse;

use protocol::execution::Status;
use protocol::workflow::Workflow;
use protocol::{Execution, ExecutionId, FunctionId, Space, api};
use support::clock::now_ms;

use super::{EXECUTIONS, Error, Executions, PAGE, Record, delayed, execution_id, key_under, parse};

/// The maximum number of records that a request scans per prefix, whether or not they match.
pub(super) const SCANNED_RECORDS_MAX: usize = 5_000;

/// Selects executions to list. Unset fields match everything.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    pub function_id: Option<FunctionId>,
    pub group: Option<String>,
    pub status: Option<Status>,
    /// Only executions that are, or are not, waiting for their earliest start time.
    pub is_delayed: Option<bool>,
    /// Accepted at this moment or later, in milliseconds since 1970.
    pub since_ms: Option<u64>,
    /// Only jobs that become a workflow with this name when their group lets them start. They are listed as workflows.
    pub workflow_name: Option<String>,
}

impl Executions {
    /// Lists up to `max` executions of a space, newest first, starting after the cursor `after`. The result includes
    /// the next cursor. With a selective filter, a short page is not necessarily the last.
    ///
    /// # Errors
    /// Returns [`Error::Store`].
    pub async fn list(
        &self,
        space: &Space,
        filter: &Filter,
        after: Option<ExecutionId>,
        max: usize,
    ) -> Result<api::Executions, Error> {
        // Read delayed executions first, so that one that moves concurrently is seen twice rather than missed.
        let mut waiting = page(Vec::new(), None);
        if self.may_match_delayed(space, filter).await? {
            waiting = self
                .scan(delayed::RECORDS, space, filter, after, max)
                .await?;
        }
        let others = self.scan(EXECUTIONS, space, filter, after, max).await?;
        let mut executions = others.executions;
        let mut next = others.next.max(waiting.next);
        executions.extend(waiting.executions);
        // The merged list is complete only down to the newer of the two cursors.
        executions.retain(|execution| Some(execution.id) >= next);
        executions.sort_by_key(|execution| Reverse(execution.id));
        executions.dedup_by_key(|execution| execution.id);
        if executions.len() > max {
            executions.truncate(max);
            next = executions.last().map(|execution| execution.id);
        }
        Ok(page(executions, next))
    }

    async fn may_match_delayed(&self, space: &Space, filter: &Filter) -> Result<bool, Error> {
        if filter.status.is_some_and(|status| status != Status::Queued) {
            return Ok(false);
        }
        match &filter.function_id {
            Some(id) => Ok(self.delayed_usage.has_any(space, id).await?),
            None => Ok(true),
        }
    }

    /// Like [`Executions::list`], for the records under one prefix.
    async fn scan(
        &self,
        prefix: &str,
        space: &Space,
        filter: &Filter,
        after: Option<ExecutionId>,
        max: usize,
    ) -> Result<api::Executions, Error> {
        let mut after = after.map(|id| key_under(prefix, space, id));
        let prefix = format!("{prefix}{space}/");
        let mut executions = Vec::new();
        let mut scanned = 0;
        // etcd visits all remaining keys for each page, however short it is.
        let len = max.clamp(PAGE, 5 * PAGE);
        loop {
            let entries = self.store.list_page(&prefix, after.as_deref(), len).await?;
            let is_last = entries.len() < len;
            scanned += entries.len();
            after = entries.last().map(|entry| entry.key.clone());
            for entry in &entries {
                let Ok(Record {
                    mut execution,
                    workflow_name,
                    ..
                }) = parse(entry)
                else {
                    continue;
                };
                if filter.workflow_name.is_some() {
                    execution.workflow = workflow_name.map(unstarted_workflow);
                }
                if filter
                    .since_ms
                    .is_some_and(|since| execution.accepted_at_ms < since)
                {
                    return Ok(page(executions, None));
                }
                let id = execution.id;
                if filter.accepts(&execution) {
                    executions.push(execution);
                }
                if executions.len() == max {
                    return Ok(page(executions, Some(id)));
                }
            }
            if is_last {
                return Ok(page(executions, None));
            }
            if scanned >= SCANNED_RECORDS_MAX {
                // Take the cursor from the key, because the last record may be unreadable.
                let last = entries.last().and_then(|entry| execution_id(&entry.key));
                return Ok(page(executions, last));
            }
        }
    }
}

impl Filter {
    /// Whether an execution has the function, group, status, delay and workflow name.
    pub fn accepts(&self, execution: &Execution) -> bool {
        let Self {
            function_id,
            status,
            ..
        } = self;
        function_id
            .as_ref()
            .is_none_or(|id| *id == execution.function_id)
            && (self.group.is_none() || self.group == execution.group)
            && status.is_none_or(|status| status == execution.status)
            && self.accepts_delay(execution)
            && self.workflow_name.as_ref()
                == execution.workflow.as_ref().map(|workflow| &workflow.name)
    }

    /// Whether an execution matches [`Filter::is_delayed`].
    pub fn accepts_delay(&self, execution: &Execution) -> bool {
        self.is_delayed
            .is_none_or(|is_delayed| is_delayed == execution.is_delayed(now_ms()))
    }
}

fn unstarted_workflow(name: String) -> Workflow {
    Workflow {
        name,
        version: None,
        is_waiting: false,
        details_removed: false,
        is_moving: false,
        move_error: None,
    }
}

fn page(executions: Vec<Execution>, next: Option<ExecutionId>) -> api::Executions {
    api::Executions { executions, next }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn filter_selects_by_group() {
        for (wanted, group, expected) in [
            (None, Some("a"), true),
            (Some("a"), Some("a"), true),
            (Some("a"), Some("b"), false),
            (Some("a"), None, false),
        ] {
            let execution = json!({
                "id": ExecutionId::from_u128(1), "space": "default", "functionId": "f", "group": group, "status": "queued",
                "acceptedAtMs": 0, "acceptedBy": "n1", "attemptsMade": 0, "attempts": [],
            });
            let execution: Execution = serde_json::from_value(execution).unwrap();
            let filter = Filter {
                group: wanted.map(str::to_owned),
                ..Filter::default()
            };
            assert_eq!(filter.accepts(&execution), expected, "{wanted:?} {group:?}");
        }
    }
}
