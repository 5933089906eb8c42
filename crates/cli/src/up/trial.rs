//! Tests a single function for `hearth up` with an invocation, a workflow, a `GET` request or a start.

use std::time::Duration;

use protocol::api::{Accepted, CheckFunction, FunctionChecked};
use protocol::application::VersionCheck;
use protocol::time::{duration_ms, format_duration};
use protocol::{ErrorCode, FunctionId};
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::{Instant, sleep};

use super::workflow::{self, Progress};
use crate::api::{Api, ApiResponse, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::function::invoke;
use crate::options::Options;

/// How long a node may take to learn of a function that was registered through another node.
const KNOWN_WITHIN: Duration = Duration::from_secs(5);

/// The check that a function must pass.
pub(super) enum Trial {
    /// An invocation with this payload succeeds.
    Invoke(Box<RawValue>),
    /// An execution with this payload succeeds or reaches a wait. It is then cancelled, unless `keeps_running` is set.
    Workflow {
        payload: Box<RawValue>,
        keeps_running: bool,
    },
    /// A `GET` request for the path returns a status below the bound.
    Get { path: String, status_below: u16 },
    /// An instance starts, and is not called.
    Start,
}

/// The response to a trial, and its latency.
pub(super) struct Invocation {
    response: ApiResponse,
    took: Duration,
    /// The outcome of a `GET` or a start.
    verdict: Option<Result<String, String>>,
    /// The outcome of a workflow trial. In that case, `response` contains the execution.
    progress: Option<Progress>,
}

impl Trial {
    /// The trial for a check.
    pub(super) fn of(check: VersionCheck) -> Self {
        let (path, status_below) = match check {
            VersionCheck::Health(path) => (path, 300),
            VersionCheck::Responds(path) => (path, 500),
            VersionCheck::Invoke(payload) => {
                return Self::Invoke(to_raw_value(&payload).expect("a JSON value has a JSON form"));
            }
            VersionCheck::Starts => return Self::Start,
        };
        Self::Get { path, status_below }
    }

    /// Sends the request, and retries while the node does not know the function yet.
    pub(super) async fn run(
        &self,
        options: &Options,
        id: &FunctionId,
    ) -> Result<Invocation, Failure> {
        let began = Instant::now();
        loop {
            let (response, verdict) = match self {
                Self::Invoke(payload) => (invoke::once(options, id, payload).await?, None),
                Self::Workflow { payload, .. } => {
                    (invoke::start(options, id, payload).await?, None)
                }
                Self::Get { path, status_below } => get(options, id, path, *status_below).await?,
                Self::Start => start(options, id).await?,
            };
            if let Self::Workflow { keeps_running, .. } = self
                && response.status.is_success()
            {
                let id = response.json::<Accepted>()?.execution;
                let (response, progress) =
                    Box::pin(workflow::observe(options, id, *keeps_running)).await?;
                return Ok(Invocation {
                    response,
                    took: began.elapsed(),
                    verdict: None,
                    progress: Some(progress),
                });
            }
            let is_unknown = response.code() == ErrorCode::FunctionNotFound.as_str();
            let took = began.elapsed();
            if !is_unknown || took >= KNOWN_WITHIN {
                return Ok(Invocation {
                    response,
                    took,
                    verdict,
                    progress: None,
                });
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}

async fn start(
    options: &Options,
    id: &FunctionId,
) -> Result<(ApiResponse, Option<Result<String, String>>), Failure> {
    let call = paths::check_function(&options.space, id).post();
    let call = call.json(&CheckFunction { path: None });
    let response = Api::config(options)?
        .call(call.timeout(invoke::INVOKE_TIMEOUT))
        .await?;
    if !response.status.is_success() {
        return Ok((response, None));
    }
    let FunctionChecked { error, .. } = response.json()?;
    let verdict = error.map_or_else(|| Ok("an instance started".to_owned()), Err);
    Ok((response, Some(verdict)))
}

async fn get(
    options: &Options,
    id: &FunctionId,
    path: &str,
    status_below: u16,
) -> Result<(ApiResponse, Option<Result<String, String>>), Failure> {
    let route = paths::check_function(&options.space, id);
    let body = CheckFunction {
        path: Some(path.to_owned()),
    };
    let call = route.post().json(&body).timeout(invoke::INVOKE_TIMEOUT);
    let response = Api::config(options)?.call(call).await?;
    if !response.status.is_success() {
        return Ok((response, None));
    }
    let FunctionChecked { status, error } = response.json()?;
    let verdict = match status {
        Some(status) if status < status_below => Ok(format!("GET {path} returned {status}")),
        Some(status) => Err(format!(
            "GET {path} returned {status}, expected a status below {status_below}"
        )),
        None => Err(error.unwrap_or_default()),
    };
    Ok((response, Some(verdict)))
}

impl Invocation {
    /// Returns the trial's failure, if any. `on_api_error` converts an error response.
    pub(super) fn failure(
        &self,
        on_api_error: impl FnOnce(&ApiResponse) -> Failure,
    ) -> Option<Failure> {
        if let Some(Progress::Failed(why)) = &self.progress {
            return Some(Failure::new(Exit::Failed, why.as_str()));
        }
        match &self.verdict {
            Some(Err(why)) => Some(Failure::new(Exit::Failed, why.as_str())),
            None if !self.response.status.is_success() => Some(on_api_error(&self.response)),
            _ => None,
        }
    }

    /// Prints the result, where the function ran, and the time from the request to the response.
    pub(super) fn print(
        &self,
        options: &Options,
        console: &mut Console<'_>,
    ) -> Result<(), Failure> {
        let response = &self.response;
        let took = format_duration(Duration::from_millis(duration_ms(self.took)));
        if options.json {
            console.json(&response.text())?;
        }
        if let Some(progress) = &self.progress {
            return workflow::print(options, response, progress, console);
        }
        if let Some(Ok(message) | Err(message)) = &self.verdict {
            return Ok(writeln!(console.err, "{message} in {took}")?);
        }
        if !options.json {
            invoke::print(&response.json::<invoke::InvokeResult>()?.result, console)?;
        }
        let header = |name: &str| {
            response
                .headers
                .get(name)
                .and_then(|value| value.to_str().ok())
        };
        let node = header("x-hearth-node").unwrap_or("a node");
        let start = match header("x-hearth-start") {
            Some("cold") => " (cold start)",
            _ => "",
        };
        Ok(writeln!(console.err, "ran on {node}{start} in {took}")?)
    }
}
