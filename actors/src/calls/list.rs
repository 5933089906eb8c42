//! Writes each call to the on-disk call log of the node where it enters the cluster.

use std::time::UNIX_EPOCH;

use catalog::{Reader, Registry};
use log_store::{CALLER_LEFT, Call, Functions, LogStore};
use protocol::application::Application;
use protocol::text::truncate_middle;
use protocol::{Failure, InvocationId, Phases, Version};

use super::FunctionKey;
use crate::request::Request;

/// Longer methods and paths are truncated.
const METHOD_BYTES_MAX: usize = 16;
const PATH_BYTES_MAX: usize = 256;
/// Longer error messages are truncated.
const MESSAGE_CHARS_MAX: usize = 300;

/// What caused a call.
#[derive(Debug, Clone, Copy)]
pub enum Trigger<'a> {
    /// A request to a domain, a route or a function URL.
    Http(HttpRequest<'a>),
    /// A synchronous call by function name, or a call to an authorizer.
    Invoke,
    /// An asynchronous invocation.
    Execution,
    /// A queued event, with its type.
    Event(&'a str),
    Schedule,
    /// A batch of SQS messages.
    Sqs,
    /// A release command, or the check of a new version of an application.
    Release,
}

/// The HTTP request that caused a call.
#[derive(Debug, Clone, Copy)]
pub struct HttpRequest<'a> {
    pub method: &'a str,
    /// The request path. The query is not logged, because it often contains secrets.
    pub path: &'a str,
    /// Whether the client's status code comes from `statusCode` in the function's JSON response.
    pub has_status_in_body: bool,
}

/// A call in progress. Dropping the guard logs the call as abandoned by its caller.
#[derive(Debug)]
pub struct CallLogGuard<'a> {
    disk: &'a LogStore,
    /// `None` once the call was logged or discarded.
    function: Option<FunctionKey>,
    id: InvocationId,
    version: Option<Version>,
    trigger: Trigger<'a>,
    started_us: u64,
    start_and_run_us: Option<(u64, u64)>,
}

/// Lets the log store look up functions and releases in the registry.
#[derive(Debug, Clone)]
pub(crate) struct RegisteredFunctions(pub(crate) Reader<Registry>);

impl Trigger<'_> {
    /// The name in the call log and in spans.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Http(_) => "http",
            Self::Invoke => "invoke",
            Self::Execution => "execution",
            Self::Event(_) => "event",
            Self::Schedule => "schedule",
            Self::Sqs => "sqs",
            Self::Release => "release",
        }
    }
}

impl<'a> CallLogGuard<'a> {
    /// Starts timing a call.
    pub fn begin(disk: &'a LogStore, request: &Request, trigger: Trigger<'a>) -> Self {
        Self {
            disk,
            function: Some((request.space.clone(), request.function_id.clone())),
            id: request.id.clone(),
            version: request.version,
            trigger,
            started_us: now_us(),
            start_and_run_us: None,
        }
    }

    /// Notes where the call spent its time, unless it failed before that was known.
    pub fn set_phases(&mut self, phases: &Phases) {
        let start = [phases.pull, phases.create, phases.start, phases.ready];
        let start_us: u64 = start.into_iter().flatten().sum();
        let is_known = phases.queue.is_some() || phases.run.is_some();
        self.start_and_run_us = is_known.then_some((start_us, phases.run.unwrap_or(0)));
    }

    /// Logs the call with its response status and the `node` that ran it.
    pub fn answered(mut self, status: u16, node: &str) {
        self.add(Some(status), None, node);
    }

    /// Logs the call as failed.
    pub fn failed(mut self, failure: &Failure) {
        let message = truncate_middle(&failure.message, MESSAGE_CHARS_MAX);
        let is_unprintable = |character: char| character.is_control() && character != '\n';
        let error = format!("{}: {}", failure.code, message.replace(is_unprintable, " "));
        let status = failure.answered.as_ref().map(|answered| answered.status);
        let node = failure.node.as_deref().unwrap_or_default();
        self.add(status, Some(&error), node);
    }

    /// Drops the call without logging it.
    pub fn discard(mut self) {
        self.function = None;
    }

    fn add(&mut self, status: Option<u16>, error: Option<&str>, node: &str) {
        let Some(function) = self.function.take() else {
            return;
        };
        let http = match self.trigger {
            Trigger::Http(http) => Some(http),
            _ => None,
        };
        let path = match self.trigger {
            Trigger::Event(event_type) => Some(cut(event_type, PATH_BYTES_MAX)),
            _ => http.map(|http| listed_path(http.path)),
        };
        let call = Call {
            started_at_ms: self.started_us / 1_000,
            duration_us: now_us().saturating_sub(self.started_us),
            invocation: self.id.as_str(),
            version: self.version,
            trigger: self.trigger.name(),
            method: http.map(|http| cut(http.method, METHOD_BYTES_MAX)),
            path,
            status,
            error,
            node,
            start_and_run_us: self.start_and_run_us,
        };
        self.disk.add_call(function, &call);
    }
}

impl Drop for CallLogGuard<'_> {
    fn drop(&mut self) {
        self.add(Some(CALLER_LEFT), None, "");
    }
}

impl Functions for RegisteredFunctions {
    fn may_exist(&self, space: &str, id: &str) -> bool {
        let registry = self.0.load();
        // The function may be one that a release has removed, and its records explain why the release failed.
        let has_application = || {
            let mut applications = registry.table::<Application>().of_space(space);
            applications.next().is_some()
        };
        !registry.is_loaded || registry.functions.get(space, id).is_some() || has_application()
    }

    fn release(&self, space: &str, id: &str, version: Option<Version>, at_ms: u64) -> Option<u64> {
        self.0.load().release_of(space, id, version, at_ms)
    }

    fn switch_times_ms(&self) -> Vec<u64> {
        self.0.load().switches.times_ms()
    }
}

fn listed_path(target: &str) -> &str {
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    cut(path, PATH_BYTES_MAX)
}

fn cut(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

fn now_us() -> u64 {
    let since_1970 = support::clock::now().duration_since(UNIX_EPOCH);
    u64::try_from(since_1970.unwrap_or_default().as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_listed_without_query_and_within_its_limit() {
        assert_eq!(listed_path("/pay?token=secret"), "/pay");
        assert_eq!(listed_path(&format!("/{}", "é".repeat(200))).len(), 255);
    }
}
