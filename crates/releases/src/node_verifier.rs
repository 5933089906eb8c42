//! Runs the release commands and the checks of new versions and records.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use catalog::replacement::Replacement;
use futures_util::StreamExt;
use parking_lot::Mutex;
use protocol::application::{ReleaseId, VersionCheck};
use protocol::event::AwsAccount;
use protocol::invocation::{AnswerRule, Body, Call, Outcome};
use protocol::one_off::OneOff;
use protocol::{Component, Effect, ErrorCode, Failure, Function, InvocationId, Reply, Workload};
use serde::Deserialize;
use support::Backoff;
use support::clock::now_ms;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::http_check::HttpCheck;
use crate::node::{Invocation, Response};
use crate::{Candidate, ChangeMode, ChangeService, Node, Rejection, Verifier, can_start_idle};

/// How long to retry while the nodes lack capacity or the version reports that it is not ready.
const WARM_UP: Duration = Duration::from_mins(1);
/// How long to retry a check after any other unexpected status.
const WRONG_STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const PAUSES: Backoff = Backoff::capped(Duration::from_millis(100), Duration::from_secs(1));
/// A node stores output shortly after the function wrote it, which may be after the response.
const OUTPUT_DELAY: Duration = Duration::from_millis(100);
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);
const OUTPUT_BYTES_MAX: usize = 8 * 1024;
/// The checks that only start an instance and run at once. The nodes may not have memory for all functions of a release.
const STARTS_MAX: usize = 3;

/// Runs the code of a change on any node of the cluster.
pub(crate) struct NodeVerifier {
    service: ChangeService,
    mode: ChangeMode,
    starts: Semaphore,
    /// What the user should know about the starts of checks.
    notes: Mutex<Vec<String>>,
}

/// Why a check failed.
pub(crate) struct FailedCheck {
    pub(crate) failure: Failure,
    /// The last output of the new instance, or else its response.
    pub(crate) output: Option<String>,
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
            ..Invocation::new(Some(release), function)
        };
        let until = Instant::now() + WARM_UP + self.stop_timeout_before(function);
        let response = self.retry(until, || self.invoke_detached(&request)).await;
        let Response { reply, .. } = response.map_err(|failure| Rejection {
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
        let checked = self.run_check(candidate, now_ms()).await;
        checked.map(drop).map_err(|failed| Rejection {
            why: failed.failure.message,
            field: None,
            output: failed.output,
        })
    }

    fn standby_node(&self) -> Option<&dyn Node> {
        (self.mode != ChangeMode::Immediate).then_some(&*self.service.node)
    }

    fn take_notes(&self) -> Vec<String> {
        std::mem::take(&mut *self.notes.lock())
    }
}

impl From<Failure> for FailedCheck {
    fn from(failure: Failure) -> Self {
        Self {
            failure,
            output: None,
        }
    }
}

/// Starts an instance of a stored function without calling it. A function that cannot be started like that passes.
///
/// # Errors
/// Fails if the instance does not start.
pub async fn check_start(service: &ChangeService, function: &Function) -> Result<(), Failure> {
    if !can_start_idle(function) {
        return Ok(());
    }
    let candidate = Candidate {
        function: function.clone(),
        release: None,
        check: VersionCheck::Starts,
        payload_text: None,
        accepts_any_status: false,
        host: None,
        unstored: None,
    };
    let request = check_request(&candidate, service.node.aws_account());
    let verifier = NodeVerifier::new(service, ChangeMode::Graceful);
    verifier.attempt(&candidate, &request).await.map(drop)
}

impl NodeVerifier {
    pub(crate) fn new(service: &ChangeService, mode: ChangeMode) -> Self {
        Self {
            service: service.clone(),
            mode,
            starts: Semaphore::new(STARTS_MAX),
            notes: Mutex::default(),
        }
    }

    /// Runs a check whose instance started after `since_ms`. The reply has the status that a client would see.
    pub(crate) async fn run_check(
        &self,
        candidate: &Candidate,
        since_ms: u64,
    ) -> Result<Response, FailedCheck> {
        let request = check_request(candidate, self.service.node.aws_account());
        let failed = match self.probe(candidate, &request).await {
            Ok(response) => return Ok(response),
            Err(failed) => failed,
        };
        let function = &candidate.function;
        Err(self
            .add_output(failed, function, Some(&request.id), since_ms)
            .await)
    }

    /// Adds what the new instance has logged, and the cause that this suggests.
    pub(crate) async fn add_output(
        &self,
        mut failed: FailedCheck,
        function: &Function,
        invocation: Option<&InvocationId>,
        since_ms: u64,
    ) -> FailedCheck {
        tokio::time::sleep(OUTPUT_DELAY).await;
        let lines = tokio::time::timeout(OUTPUT_TIMEOUT, self.lines(function)).await;
        let invocation = invocation.map(InvocationId::as_str);
        let logged = output_of(&lines.unwrap_or_default(), invocation, since_ms);
        failed.output = logged.or(failed.output);
        let output = failed.output.as_deref().unwrap_or_default();
        add_hint(&mut failed.failure.message, function, output);
        failed
    }

    async fn probe(
        &self,
        candidate: &Candidate,
        request: &Invocation,
    ) -> Result<Response, FailedCheck> {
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
            let response = self.retry(until, || self.attempt(candidate, request)).await;
            let mut response = response.map_err(|failure| Failure {
                message: format!("the new version failed: {failure}"),
                ..failure
            })?;
            if let Some(check) = http_check(candidate) {
                response.reply.status = check.status(&response.reply);
            }
            let status = response.reply.status;
            let (path, expected) = match &candidate.check {
                _ if candidate.accepts_any_status => return Ok(response),
                VersionCheck::Health(path) if !(200..300).contains(&status) => (path, "2xx"),
                VersionCheck::Responds(path) if status >= 500 => (path, "a status below 500"),
                _ => return Ok(response),
            };
            let patience = match status {
                502..=504 => WARM_UP,
                _ if function.may_be_starting(status) => function.start_timeout(WARM_UP),
                _ => WRONG_STATUS_TIMEOUT,
            };
            let waited = first_answer.get_or_insert_with(Instant::now).elapsed();
            if waited >= patience || self.service.closing.is_cancelled() {
                let code = ErrorCode::FunctionFailed;
                let why = format!("GET {path} answered {status}, expected {expected}");
                return Err(FailedCheck {
                    failure: Failure::new(code, Component::Function, Effect::Finished, why),
                    output: body_text(&response.reply),
                });
            }
            drop(response);
            tokio::time::sleep(pauses.next_pause()).await;
        }
    }

    /// Makes the call of a check, or starts the instance that the check consists of. That instance goes on to serve.
    async fn attempt(
        &self,
        candidate: &Candidate,
        request: &Invocation,
    ) -> Result<Response, Failure> {
        let node = &self.service.node;
        let function = &candidate.function;
        if candidate.check != VersionCheck::Starts || !function.is_pooled() {
            return node.invoke(request.clone()).await;
        }
        // A record that is not stored already has its standby instance.
        if candidate.unstored.is_none() {
            let registry = self.service.catalog().registry().get();
            let old = registry.in_service(&function.space, &function.function_id);
            let replacement = Replacement {
                is_required: true,
                ..Replacement::new(Arc::new(function.clone()), old.map(|old| old.key))
            };
            drop(registry);
            let started = node.start_standby(vec![replacement]).await;
            let notes = started.map_err(|error| error.failure)?.notes;
            self.notes.lock().extend(notes);
        }
        Ok(Response::default())
    }

    /// How long the live instance may take to stop, if this version has to wait for that.
    fn stop_timeout_before(&self, function: &Function) -> Duration {
        let registry = self.service.catalog().registry().get();
        let records = registry
            .records_of(function)
            .filter(|_| Workload::of(function).stops_first());
        records
            .filter_map(|registered| registered.function.stop_timeout())
            .max()
            .unwrap_or_default()
    }

    /// Repeats an attempt `until` a deadline, but only if nothing ran.
    async fn retry<F: Future<Output = Result<Response, Failure>>>(
        &self,
        until: Instant,
        attempt: impl Fn() -> F,
    ) -> Result<Response, Failure> {
        let mut pauses = PAUSES;
        loop {
            let failure = match attempt().await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            if !is_transient(&failure)
                || Instant::now() >= until
                || self.service.closing.is_cancelled()
            {
                return Err(failure);
            }
            tokio::time::sleep(pauses.next_pause()).await;
        }
    }

    /// Invokes a function in a task, which continues even if the release is cancelled.
    async fn invoke_detached(&self, request: &Invocation) -> Result<Response, Failure> {
        let node = Arc::clone(&self.service.node);
        let request = request.clone();
        let attempt = async move { node.invoke(request).await };
        let ended = self.service.tasks.spawn(attempt).await;
        ended.map_err(|error| {
            Failure::new(
                ErrorCode::Internal,
                Component::Gateway,
                Effect::Interrupted,
                error.to_string(),
            )
        })?
    }

    async fn lines(&self, function: &Function) -> Vec<Line> {
        let space = &function.space;
        let id = &function.function_id;
        let mut chunks = self.service.node.output(space, id).await;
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
    add_hint(&mut rejection.why, function, output);
    rejection
}

/// The logs also have the node's line about a failed start, whose refused connection is not the program's.
fn add_hint(message: &mut String, function: &Function, output: &str) {
    let is_of_program = |line: &&str| !line.starts_with(protocol::hint::START_FAILED);
    let lines: Vec<_> = output.lines().filter(is_of_program).collect();
    protocol::hint::add_host_ports(message, function, &lines.join("\n"));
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

/// Returns `None` for a single function with `health`, which serves plain requests whatever its event format.
fn http_check(candidate: &Candidate) -> Option<HttpCheck<'_>> {
    let is_plain = candidate.release.is_none() && candidate.function.health.is_some();
    (!is_plain).then_some(HttpCheck {
        function: &candidate.function,
        host: candidate.host.as_deref(),
    })
}

fn check_request(candidate: &Candidate, account: &AwsAccount) -> Invocation {
    let function = &candidate.function;
    let mut request = Invocation {
        unstored: candidate.unstored.clone(),
        ..Invocation::new(candidate.release.clone(), function)
    };
    match &candidate.check {
        VersionCheck::Invoke(payload) => {
            let text = candidate.payload_text.clone();
            request.payload = Some(text.unwrap_or_else(|| payload.to_string().into()));
        }
        // This is sent only for a `stdio` program, which a start would run.
        VersionCheck::Starts => {
            request.call = Some(Call {
                one_off: Some(Box::new(OneOff::CheckSecrets)),
                ..Call::default()
            });
            request.payload = Some("[]".into());
        }
        VersionCheck::Health(target) | VersionCheck::Responds(target) => {
            let check = http_check(candidate);
            request.payload = check.and_then(|check| check.event(target, &request.id, account));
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
fn output_of(lines: &[Line], invocation: Option<&str>, since_ms: u64) -> Option<String> {
    let instances = |is_selected: &dyn Fn(&Line) -> bool| -> BTreeSet<String> {
        let selected = lines.iter().filter(|line| is_selected(line));
        selected.map(|line| line.instance.clone()).collect()
    };
    let called = instances(&|line| {
        line.invocations
            .iter()
            .any(|id| Some(id.as_str()) == invocation)
    });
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
        assert_eq!(output_of(&lines, Some("check"), 9).as_deref(), expected);
        assert_eq!(output_of(&lines, None, 4).as_deref(), expected);
        assert_eq!(output_of(&lines, Some("silent"), 9), None);
    }

    #[test]
    fn only_a_refused_connection_of_the_program_suggests_host_ports() {
        let record = br#"{"type": "container", "provider": {"image": "a"}}"#;
        let function = Function::parse("default", Some("f"), record).unwrap();
        for (prefix, has_hint) in [("", true), (protocol::hint::START_FAILED, false)] {
            let output = format!("{prefix}Connection refused");
            let mut message = String::new();
            add_hint(&mut message, &function, &output);
            assert_eq!(message.contains("docker.host_ports"), has_hint);
        }
    }
}
