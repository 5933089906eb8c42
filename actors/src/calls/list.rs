//! Adds each call to the list on the disk of the node where it enters the cluster.

use std::time::UNIX_EPOCH;

use catalog::{Reader, Registry};
use log_store::{CALLER_LEFT, Call, Functions, LogStore};
use protocol::application::Application;
use protocol::text::truncate_middle;
use protocol::{Failure, InvocationId, Version};

use super::FunctionKey;
use crate::request::Request;

/// The most bytes that are kept of a method, and of a path.
const METHOD_BYTES_MAX: usize = 16;
const PATH_BYTES_MAX: usize = 256;
/// The most characters that are kept of an error's message.
const MESSAGE_CHARS_MAX: usize = 300;

/// What caused a call.
#[derive(Debug, Clone, Copy)]
pub enum Trigger<'a> {
    /// A request to a domain, a route or a function URL.
    Http(HttpRequest<'a>),
    /// A synchronous call by the function's name, or that of an authorizer.
    Invoke,
    /// An asynchronous invocation.
    Execution,
    /// A queued event, with its type.
    Event(&'a str),
    /// A schedule.
    Schedule,
    /// A batch of SQS messages.
    Sqs,
    /// A release command, or the check of a new version of an application.
    Release,
}

/// The request of a function's visitor.
#[derive(Debug, Clone, Copy)]
pub struct HttpRequest<'a> {
    /// Its method.
    pub method: &'a str,
    /// Its path. A query is cut off, as it often has secrets.
    pub path: &'a str,
    /// Whether the function answers with JSON whose `statusCode` the visitor gets.
    pub has_status_in_body: bool,
}

/// A call that has begun. If it is dropped, it is listed as one whose caller has left.
#[derive(Debug)]
pub struct CallLogGuard<'a> {
    disk: &'a LogStore,
    /// `None` once it has ended.
    function: Option<FunctionKey>,
    id: InvocationId,
    version: Option<Version>,
    trigger: Trigger<'a>,
    started_us: u64,
}

/// Answers the log store from the registry.
#[derive(Debug, Clone)]
pub(crate) struct RegisteredFunctions(pub(crate) Reader<Registry>);

impl<'a> CallLogGuard<'a> {
    /// Begins a call now.
    pub fn begin(disk: &'a LogStore, request: &Request, trigger: Trigger<'a>) -> Self {
        Self {
            disk,
            function: Some((request.space.clone(), request.function_id.clone())),
            id: request.id.clone(),
            version: request.version,
            trigger,
            started_us: now_us(),
        }
    }

    /// Lists it as answered; `node` is where it ran.
    pub fn answered(mut self, status: u16, node: &str) {
        self.add(Some(status), None, node);
    }

    /// Lists it as failed.
    pub fn failed(mut self, failure: &Failure) {
        let message = truncate_middle(&failure.message, MESSAGE_CHARS_MAX);
        let is_unprintable = |character: char| character.is_control() && character != '\n';
        let error = format!("{}: {}", failure.code, message.replace(is_unprintable, " "));
        let status = failure.answered.as_ref().map(|answered| answered.status);
        let node = failure.node.as_deref().unwrap_or_default();
        self.add(status, Some(&error), node);
    }

    /// Does not list it.
    pub fn discard(mut self) {
        self.function = None;
    }

    fn add(&mut self, status: Option<u16>, error: Option<&str>, node: &str) {
        let Some(function) = self.function.take() else {
            return;
        };
        let (trigger, http) = match self.trigger {
            Trigger::Http(http) => ("http", Some(http)),
            Trigger::Invoke => ("invoke", None),
            Trigger::Execution => ("execution", None),
            Trigger::Event(_) => ("event", None),
            Trigger::Schedule => ("schedule", None),
            Trigger::Sqs => ("sqs", None),
            Trigger::Release => ("release", None),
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
            trigger,
            method: http.map(|http| cut(http.method, METHOD_BYTES_MAX)),
            path,
            status,
            error,
            node,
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
