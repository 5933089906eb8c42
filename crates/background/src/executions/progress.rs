//! Stores the progress that a running attempt reports. It is part of the execution's record, so one conditional write checks
//! the attempt and stores the value, and the value is deleted with its job. See ADR 0023.

use std::time::Duration;

use protocol::execution::Status;
use protocol::{Component, Effect, ErrorCode, ExecutionId, Failure, FunctionId, Space};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{Error, Executions, Record, not_found, now_ms};

const BYTES_MAX: usize = 4096;

/// An attempt may store one value per interval, and one more, so that its last value need not wait.
const INTERVAL_MS: u64 = 1000;

/// A value that an instance reports for the job that it runs.
#[derive(Debug, Clone, Copy)]
pub struct ProgressReport<'a> {
    /// The function of the instance.
    pub function_id: &'a FunctionId,
    /// The number that the attempt received in `x-hearth-attempt`.
    pub attempt: u32,
    pub json: &'a [u8],
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct StoredProgress {
    /// Stored as a string, so that no reader of the record rounds its numbers or rejects its depth.
    pub(super) json: String,
    pub(super) at_ms: u64,
    attempt: u32,
    /// When the attempt's next value is due.
    due_at_ms: u64,
}

impl Executions {
    /// Stores the progress of a running attempt.
    ///
    /// # Errors
    /// Fails if the value is invalid or comes too soon, the job is another function's, or the attempt is not running.
    pub async fn report_progress(
        &self,
        space: &Space,
        id: ExecutionId,
        report: ProgressReport<'_>,
    ) -> Result<(), Error> {
        let json = parse(report.json)?;
        let mut rejection = None;
        let changed = self.change(space, id, Duration::ZERO, |record| {
            rejection = record.set_progress(report, json, now_ms()).err();
            rejection.is_none().then(Vec::new)
        });
        changed.await?.ok_or_else(|| not_found(space, id))?;
        rejection.map_or(Ok(()), |failure| Err(failure.into()))
    }
}

impl Record {
    /// Sets the progress to `json`, which is the report's validated value.
    pub(super) fn set_progress(
        &mut self,
        report: ProgressReport<'_>,
        json: &str,
        now: u64,
    ) -> Result<(), Failure> {
        let execution = &self.execution;
        let id = execution.id;
        let attempt = report.attempt;
        if execution.function_id != *report.function_id {
            let why = format!(
                "execution {id} is not a job of function {}",
                report.function_id
            );
            return Err(reject(ErrorCode::Forbidden, why));
        }
        if execution.status != Status::Running || self.attempts_used() != attempt {
            let why = format!("attempt {attempt} of execution {id} is not running");
            return Err(reject(ErrorCode::Conflict, why));
        }
        // A value from the future shows that the clock was set back.
        let is_recent = |last: &&StoredProgress| last.attempt == attempt && last.at_ms <= now;
        let last = self.progress.as_deref().filter(is_recent);
        let due_at_ms = last.map_or(now, |last| last.due_at_ms.max(now));
        if due_at_ms > now + INTERVAL_MS {
            let why = "progress is reported too often, expected at most once a second";
            return Err(reject(ErrorCode::RateLimited, why).retry_after_ms(INTERVAL_MS));
        }
        self.progress = Some(Box::new(StoredProgress {
            json: json.to_owned(),
            at_ms: now,
            attempt,
            due_at_ms: due_at_ms + INTERVAL_MS,
        }));
        Ok(())
    }
}

fn parse(json: &[u8]) -> Result<&str, Failure> {
    let bytes = json.len();
    if bytes > BYTES_MAX {
        let why = format!("progress has {bytes} bytes, expected at most {BYTES_MAX}");
        return Err(reject(ErrorCode::PayloadTooLarge, why));
    }
    let value = serde_json::from_slice::<&RawValue>(json);
    value.map(RawValue::get).map_err(|error| {
        let why = format!("progress is not JSON: {error}");
        reject(ErrorCode::InvalidRequest, why)
    })
}

fn reject(code: ErrorCode, why: impl Into<String>) -> Failure {
    Failure::new(code, Component::Gateway, Effect::Refused, why)
}
