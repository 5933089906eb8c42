//! Runs the release commands and the checks of new versions through the invoker.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use protocol::application::{Release, ReleaseId, VersionCheck};
use protocol::event::AwsAccount;
use protocol::invocation::{AnswerRule, Body, Call, Outcome};
use protocol::one_off::OneOff;
use protocol::{Component, Effect, ErrorCode, Failure, Function, Reply, Workload};
use serde::Deserialize;
use support::Backoff;
use support::clock::now_ms;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::http_check::HttpCheck;
use crate::node::Invocation;
use crate::{Candidate, Rejection, Runner, Verifier};

/// How long to retry while the nodes lack capacity or the version reports that it is not ready.
const WARM_UP: Duration = Duration::from_mins(1);
/// How long to retry a check after any other unexpected status.
const WRONG_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSES: Backoff = Backoff::capped(Duration::from_millis(100), Duration::from_secs(1));
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);
const OUTPUT_BYTES_MAX: usize = 8 * 1024;
/// The checks that start an extra instance at once. A node runs only a few such instances for each space.
const STARTS_MAX: usize = 3;

/// Runs the code of a release on any node of the cluster.
pub(crate) struct NodeVerifier {
    pub(crate) runner: Runner,
    starts: Semaphore,
}

/// A line of a function's output.
#[derive(Deserialize)]
struct Line {
    #[serde(alias = "atMs")]
    at_ms: u64,
    instance: String,
    #[serde(default)]
    invocations: Vec<String>,
    text: String,
}

impl Verifier for NodeVerifier {
    async fn run_command(
        &self,
        release: ReleaseId,
        function: &Function,
    ) -> Result<Option<String>, Rejection> {
        let call = Call {
            answer: AnswerRule::Output,
            ..Call::default()
        };
        let request = Invocation {
            call: Some(call),
            ..Invocation::new(release, function)
        };
        let until = Instant::now() + WARM_UP + self.stop_timeout_before(function);
        let reply = self.invoke(&request, until, true).await;
        let reply = reply.map_err(|failure| Rejection {
            why: format!("the command did not finish: {failure}"),
            field: None,
            output: None,
        })?;
        let why = match reply.ended.as_deref() {
            Some(ended) if ended.outcome != Outcome::Ok => ended.why.as_deref(),
            _ => return Ok(body_text(&reply)),
        };
        let rejection = Rejection {
            why: format!("the command failed: {}", why.unwrap_or("no reason")),
            field: None,
            output: body_text(&reply),
        };
        Err(with_hint(rejection, function))
    }

    async fn check(&self, candidate: &Candidate) -> Result<(), Rejection> {
        let function = &candidate.function;
        let since_ms = now_ms();
        let request = check_request(candidate, self.runner.node.aws_account());
        let Err(mut rejection) = self.probe(candidate, &request).await else {
            return Ok(());
        };
        let lines = tokio::time::timeout(OUTPUT_TIMEOUT, self.lines(function)).await;
        let logged = output_of(&lines.unwrap_or_default(), request.id.as_str(), since_ms);
        rejection.output = logged.or(rejection.output);
        Err(with_hint(rejection, function))
    }

    async fn start_replacements(&self, release: &Release) -> Result<Vec<String>, Rejection> {
        let started = self.runner.node.start_replacements(release).await;
        started.map_err(|why| Rejection {
            why,
            field: None,
            output: None,
        })
    }
}

impl NodeVerifier {
    pub(crate) fn new(runner: Runner) -> Self {
        Self {
            runner,
            starts: Semaphore::new(STARTS_MAX),
        }
    }

    async fn probe(&self, candidate: &Candidate, request: &Invocation) -> Result<(), Rejection> {
        let function = &candidate.function;
        let mut patience = WARM_UP + self.stop_timeout_before(function);
        let mut _permit = None;
        if candidate.check == VersionCheck::Starts {
            _permit = self.starts.acquire().await.ok();
            // A node may have memory for only one of these instances at a time.
            patience += function.start_timeout(WARM_UP);
        }
        let until = Instant::now() + patience;
        let mut first_answer = None::<Instant>;
        let mut pauses = PAUSES;
        loop {
            let reply = self.invoke(request, until, false).await;
            let reply = reply.map_err(|failure| Rejection {
                why: format!("the new version failed: {failure}"),
                field: None,
                output: None,
            })?;
            let status = http_check(candidate).status(&reply);
            let (path, expected) = match &candidate.check {
                _ if candidate.accepts_any_status => return Ok(()),
                VersionCheck::Health(path) if !(200..300).contains(&status) => (path, "2xx"),
                VersionCheck::Responds(path) if status >= 500 => (path, "a status below 500"),
                _ => return Ok(()),
            };
            let patience = match status {
                502..=504 => WARM_UP,
                _ if function.may_be_starting(status) => function.start_timeout(WARM_UP),
                _ => WRONG_STATUS_TIMEOUT,
            };
            let waited = first_answer.get_or_insert_with(Instant::now).elapsed();
            if waited >= patience || self.runner.closing.is_cancelled() {
                return Err(Rejection {
                    why: format!("GET {path} answered {status}, expected {expected}"),
                    field: None,
                    output: body_text(&reply),
                });
            }
            drop(reply);
            tokio::time::sleep(pauses.next_pause()).await;
        }
    }

    /// How long the live instance may take to stop, if this version has to wait for that.
    fn stop_timeout_before(&self, function: &Function) -> Duration {
        let registry = self.runner.releases.catalog.registry().get();
        let records = registry
            .records_of(function)
            .filter(|_| Workload::of(function).stops_first());
        records
            .filter_map(|registered| registered.function.stop_timeout())
            .max()
            .unwrap_or_default()
    }

    /// Invokes a function, retrying only if nothing ran. With `is_detached`, an attempt continues even if the release
    /// is cancelled.
    async fn invoke(
        &self,
        request: &Invocation,
        until: Instant,
        is_detached: bool,
    ) -> Result<Reply, Failure> {
        let mut pauses = PAUSES;
        loop {
            let node = Arc::clone(&self.runner.node);
            let request = request.clone();
            let attempt = async move { node.invoke(request).await };
            let outcome = if is_detached {
                let ended = self.runner.tasks.spawn(attempt).await;
                ended.map_err(|error| {
                    Failure::new(
                        ErrorCode::Internal,
                        Component::Gateway,
                        Effect::Interrupted,
                        error.to_string(),
                    )
                })?
            } else {
                attempt.await
            };
            let failure = match outcome {
                Ok(reply) => return Ok(reply),
                Err(failure) => failure,
            };
            if !is_transient(&failure)
                || Instant::now() >= until
                || self.runner.closing.is_cancelled()
            {
                return Err(failure);
            }
            tokio::time::sleep(pauses.next_pause()).await;
        }
    }

    async fn lines(&self, function: &Function) -> Vec<Line> {
        let space = &function.space;
        let id = &function.function_id;
        let mut chunks = self.runner.node.output(space, id).await;
        let mut lines = Vec::new();
        while let Some(Ok(chunk)) = chunks.next().await {
            let texts = chunk.split(|byte| *byte == b'\n');
            lines.extend(texts.filter_map(|text| serde_json::from_slice::<Line>(text).ok()));
        }
        lines
    }
}

/// Adds the cause that the output suggests.
fn with_hint(mut rejection: Rejection, function: &Function) -> Rejection {
    let output = rejection.output.as_deref().unwrap_or_default();
    protocol::hint::add_host_ports(&mut rejection.why, function, output);
    rejection
}

/// Whether nothing ran and a retry may succeed, because a node lacks capacity or does not know the version yet.
fn is_transient(failure: &Failure) -> bool {
    failure.effect == Effect::Refused
        && matches!(
            failure.code,
            ErrorCode::Overloaded
                | ErrorCode::FunctionBusy
                | ErrorCode::RateLimited
                | ErrorCode::Draining
                | ErrorCode::NotFound
                | ErrorCode::FunctionNotFound
        )
}

fn http_check(candidate: &Candidate) -> HttpCheck<'_> {
    HttpCheck {
        function: &candidate.function,
        host: candidate.host.as_deref(),
    }
}

fn check_request(candidate: &Candidate, account: &AwsAccount) -> Invocation {
    let function = &candidate.function;
    let mut request = Invocation::new(candidate.release.clone(), function);
    match &candidate.check {
        VersionCheck::Invoke(payload) => request.payload = Some(payload.to_string().into()),
        // The check of new secrets starts an instance without calling it. Here none are new.
        VersionCheck::Starts => {
            request.payload = Some("[]".into());
            request.call = Some(Call {
                one_off: Some(Box::new(OneOff::CheckSecrets)),
                ..Call::default()
            });
        }
        VersionCheck::Health(target) | VersionCheck::Responds(target) => {
            request.payload = http_check(candidate).event(target, &request.id, account);
            if request.payload.is_none() {
                // A webhook has a host of its own.
                let host = candidate.host.as_deref().filter(|_| function.is_pooled());
                request.call = Some(Call::check(target, host));
            }
        }
    }
    request
}

/// Returns the log tail of the instances that handled `invocation`. If none logged anything for it, uses the instances
/// that are new since `since_ms`.
fn output_of(lines: &[Line], invocation: &str, since_ms: u64) -> Option<String> {
    let instances = |is_selected: &dyn Fn(&Line) -> bool| -> BTreeSet<String> {
        let selected = lines.iter().filter(|line| is_selected(line));
        selected.map(|line| line.instance.clone()).collect()
    };
    let called = instances(&|line| line.invocations.iter().any(|id| id == invocation));
    let older = instances(&|line| line.at_ms < since_ms);
    let selected = lines.iter().filter(|line| {
        called.contains(&line.instance) || (called.is_empty() && !older.contains(&line.instance))
    });
    let texts: Vec<&str> = selected.map(|line| line.text.as_str()).collect();
    tail(texts.join("\n").as_bytes())
}

fn body_text(reply: &Reply) -> Option<String> {
    match &reply.body {
        Body::Whole(body) => tail(body),
        Body::Stream(_) => None,
    }
}

fn tail(output: &[u8]) -> Option<String> {
    let kept = &output[output.len().saturating_sub(OUTPUT_BYTES_MAX)..];
    (!kept.is_empty()).then(|| String::from_utf8_lossy(kept).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn refused_connection_of_a_container_names_host_ports_once() {
        for (kind, provider, output, expected) in [
            ("container", json!({"image": "i"}), "Connection refused", 1),
            ("container", json!({"image": "i"}), "KeyError", 0),
            (
                "container",
                json!({"image": "i"}),
                "Connection refused\nFATAL: password authentication failed",
                0,
            ),
            (
                "process",
                json!({"command": ["c"]}),
                "Connection refused",
                0,
            ),
        ] {
            let record =
                json!({"space": "default", "functionId": "f", "type": kind, "provider": provider});
            let function: Function = serde_json::from_value(record).unwrap();
            let rejection = Rejection {
                why: "the command failed".to_owned(),
                field: None,
                output: Some(output.to_owned()),
            };
            let why = with_hint(with_hint(rejection, &function), &function).why;
            assert_eq!(why.matches("docker.host_ports").count(), expected, "{why}");
            let logins = usize::from(output.contains("password"));
            assert_eq!(why.matches("program's login").count(), logins, "{why}");
        }
    }

    #[test]
    fn output_leaves_out_the_instances_in_service() {
        let line = |at_ms: u64, instance: &str, invocation: &str, text: &str| Line {
            at_ms,
            instance: instance.to_owned(),
            invocations: vec![invocation.to_owned()],
            text: text.to_owned(),
        };
        let lines = [
            line(1, "old", "visitor", "GET /"),
            line(5, "new", "", "starting"),
            line(6, "old", "visitor", "GET /"),
            line(7, "new", "check", "KeyError"),
        ];
        let expected = Some("starting\nKeyError");
        assert_eq!(output_of(&lines, "check", 9).as_deref(), expected);
        assert_eq!(output_of(&lines, "silent", 4).as_deref(), expected);
        assert_eq!(output_of(&lines, "silent", 9), None);
    }
}
