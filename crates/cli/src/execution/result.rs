//! Fetches the results of executions, through node restarts and store outages.

use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use protocol::api::ExecutionResult;
use protocol::event::is_json;
use protocol::execution::{Status, Trouble};
use protocol::{ExecutionId, Space};
use reqwest::StatusCode;
use serde::Deserialize;
use serde_json::value::{RawValue, to_raw_value};
use support::Backoff;
use tokio::time::{Instant, sleep};

use crate::api::{Api, ApiResponse, Call, paths};
use crate::failure::{Exit, Failure};

/// The pauses after a failed request, and after a node has responded without waiting.
pub(crate) const BACKOFF: Backoff =
    Backoff::capped(Duration::from_millis(50), Duration::from_secs(1));

/// How long to tolerate consecutive failures.
pub(crate) const OUTAGE_MAX: Duration = Duration::from_mins(1);

/// How long one request waits for executions.
const WAIT: Duration = Duration::from_secs(30);

/// The `encoding` of a result that is not text.
pub(super) const BASE64: &str = "base64";

/// Sends requests that are safe to repeat, and repeats them during an outage.
pub(crate) struct RetryingClient<'a> {
    api: &'a Api,
    /// No request is repeated after this time.
    deadline: Option<Instant>,
    /// The first request is not repeated, because the address may be wrong.
    has_responded: bool,
}

/// The outcome of an execution, from a response that describes it.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Finished {
    pub(crate) id: ExecutionId,
    status: Status,
    error: Option<Trouble>,
    result: Option<ExecutionResult>,
}

impl<'a> RetryingClient<'a> {
    pub(crate) fn new(api: &'a Api, deadline: Option<Instant>) -> Self {
        Self {
            api,
            deadline,
            has_responded: false,
        }
    }

    /// How long the next request may wait for executions, within its own timeout and the deadline.
    pub(crate) fn wait(&self) -> Duration {
        let wait = WAIT.min(self.api.limit() / 2);
        let remaining = |deadline: Instant| deadline.saturating_duration_since(Instant::now());
        self.deadline.map_or(wait, |at| wait.min(remaining(at)))
    }

    /// Sends the request that `call` builds, and returns the last response, whatever its status. `call` receives the
    /// current value of [`Self::wait`].
    ///
    /// # Errors
    /// When no node responds.
    pub(crate) async fn call<T>(
        &mut self,
        call: impl Fn(Duration) -> Call<T>,
    ) -> Result<ApiResponse, Failure> {
        let mut backoff = BACKOFF;
        let mut outage_start = None;
        loop {
            let response = self.api.call(call(self.wait()).repeatable()).await;
            if !is_outage(&response) {
                self.has_responded = true;
                return response;
            }
            let pause = backoff.next_pause();
            let is_late = self.deadline.is_some_and(|at| Instant::now() + pause > at);
            let outage = outage_start.get_or_insert_with(Instant::now).elapsed();
            if !self.has_responded || is_late || outage > OUTAGE_MAX {
                return response;
            }
            sleep(pause).await;
        }
    }
}

impl Finished {
    /// Returns the whole result, and downloads it if the record has only its beginning.
    ///
    /// # Errors
    /// When the execution has not succeeded, or its whole result is not available.
    pub(crate) async fn whole_result(
        self,
        client: &mut RetryingClient<'_>,
        space: &Space,
    ) -> Result<ExecutionResult, Failure> {
        let Self { id, status, .. } = self;
        let failed = |why: String| Failure::new(Exit::Failed, format!("execution {id} {why}"));
        if status != Status::Succeeded {
            let describe = |Trouble { code, message, .. }| format!(": {message} ({code})");
            let why = self.error.map_or_default(describe);
            return Err(failed(format!("is {status}{why}")));
        }
        let Some(result) = self.result else {
            return Err(failed("has succeeded, but its result was removed".into()));
        };
        if !result.truncated {
            return Ok(result);
        }
        if result.url.is_none() {
            return Err(failed(format!(
                "has succeeded, but only the beginning of its result of {} bytes was stored",
                result.bytes
            )));
        }
        let path = paths::execution_result(space, id);
        let response = client.call(|_| path.get()).await?.accept()?;
        Ok(with_body(result, response.bytes()))
    }
}

/// Whether the node or its store is unavailable or overloaded. A proxy in front of the node reports this as 502 or 504.
fn is_outage(response: &Result<ApiResponse, Failure>) -> bool {
    match response {
        Ok(response) => matches!(
            response.status,
            StatusCode::TOO_MANY_REQUESTS
                | StatusCode::BAD_GATEWAY
                | StatusCode::SERVICE_UNAVAILABLE
                | StatusCode::GATEWAY_TIMEOUT
        ),
        Err(failure) => failure.exit == Exit::Unreachable,
    }
}

/// Replaces a truncated value with the whole body, in the form that the API uses for short results.
fn with_body(result: ExecutionResult, body: &[u8]) -> ExecutionResult {
    let text = std::str::from_utf8(body)
        .ok()
        .filter(|_| result.encoding.is_none());
    let has_json_type = result.content_type.as_deref().is_some_and(is_json);
    let value = match text {
        Some(text) if has_json_type => {
            serde_json::from_str::<Box<RawValue>>(text).or_else(|_| to_raw_value(text))
        }
        Some(text) => to_raw_value(text),
        None => to_raw_value(&BASE64_STANDARD.encode(body)),
    };
    ExecutionResult {
        value: value.expect("a string can be serialized"),
        encoding: text.is_none().then(|| BASE64.to_owned()),
        truncated: false,
        url: None,
        ..result
    }
}
