//! `FilterLogEvents` of CloudWatch Logs, which `aws logs tail` calls. The protocol names the operation in a header, so
//! it bypasses the router.

use std::sync::Arc;

use accounts::Scope;
use boxed_async::boxed_async;
use gateway_core::{AnswerBody, AwsKind, Error, GatewayState};
use http::request::Parts;
use http::{HeaderValue, Method, Response, header};
use monitor::Filter;
use protocol::{FunctionId, InvocationId};
use serde::Deserialize;
use support::clock::now_ms;

use crate::context::{Context, LambdaCaller};
use crate::name::{FunctionRef, invalid};
use crate::record;

mod paging;
mod pattern;

use paging::Cursor;
use pattern::Pattern;

const TARGET: &str = "Logs_20140328.FilterLogEvents";
const EVENTS_MAX: usize = 10_000;
const STREAM_NAMES_MAX: usize = 100;
/// Lines newer than this are withheld. A client that follows the log resumes from the newest line it received, and
/// would miss an older line that another node stores a moment later.
const SETTLE_MS: u64 = 500;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Request {
    log_group_name: Option<String>,
    log_group_identifier: Option<String>,
    log_stream_names: Option<Vec<String>>,
    log_stream_name_prefix: Option<String>,
    start_time: Option<u64>,
    end_time: Option<u64>,
    filter_pattern: Option<String>,
    next_token: Option<String>,
    limit: Option<usize>,
    start_from_head: Option<bool>,
}

/// Whether a request calls `FilterLogEvents`.
pub fn is_logs_call(parts: &Parts) -> bool {
    parts.method == Method::POST
        && parts.uri.path() == "/"
        && parts
            .headers
            .get("x-amz-target")
            .is_some_and(|target| target == TARGET)
}

/// Handles `FilterLogEvents`, returning a page of a function's log lines.
///
/// # Errors
/// Fails if the request is invalid, the caller's space has no such function, or a live node returns incomplete results.
#[boxed_async]
pub async fn filter_log_events(
    shared: &Arc<GatewayState>,
    id: &InvocationId,
    body: &[u8],
    caller: LambdaCaller,
) -> Result<Response<AnswerBody>, Error> {
    let is_viewer = caller.caller.is_viewer(&caller.caller.home_space());
    let context = Context::new(id, caller, shared);
    context.may(Scope::Read)?;
    let request = Request::read(body)?;
    let named = FunctionRef::new(request.function()?, None);
    let pattern = Pattern::parse(request.filter_pattern.as_deref().unwrap_or_default())?;
    let cursor = match &request.next_token {
        Some(token) => Cursor::parse(token)?,
        None => Cursor::at(request.start_time.unwrap_or(0)),
    };
    record::read(&context, &named).await?;
    let settled_ms = now_ms().saturating_sub(SETTLE_MS);
    let limit = cursor.skip + request.limit.unwrap_or(EVENTS_MAX);
    let filter = Filter {
        function: Some(named.id),
        since_ms: cursor.at_ms,
        until_ms: request.end_time.unwrap_or(u64::MAX).min(settled_ms),
        text: pattern.required_term().map(str::to_owned),
        matches_redacted: is_viewer && pattern.required_term().is_some(),
        ..Filter::new(context.space, limit)
    };
    let found = shared.services()?.monitor.oldest_lines(filter).await;
    let mut found = found.map_err(|missing| {
        let message = format!(
            "node {} did not return complete results: {}. Try again, or use a shorter period; hearth logs \
             shows the lines of the other nodes",
            missing.node, missing.error
        );
        Error::aws(AwsKind::Service, message)
    })?;
    if is_viewer {
        // Both the pattern and the checksum in an event's ID would reveal hidden text.
        for line in &mut found.lines {
            line.text = protocol::redaction::redact_text(&line.text).into_owned();
        }
    }
    let page = paging::page(&found, cursor, |stream, text| {
        request.wants_stream(stream) && pattern.matches(text)
    });
    let mut response = Response::new(AnswerBody::full(page.to_string()));
    let content_type = HeaderValue::from_static("application/x-amz-json-1.1");
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    Ok(response)
}

impl Request {
    fn read(body: &[u8]) -> Result<Self, Error> {
        let request: Self = serde_json::from_slice(body).map_err(|error| {
            let message = format!("the body is not a valid FilterLogEvents request: {error}");
            Error::aws(AwsKind::InvalidParameterValue, message)
        })?;
        if let Some(limit) = request.limit
            && !(1..=EVENTS_MAX).contains(&limit)
        {
            return Err(invalid("limit", &limit.to_string(), "1 to 10000"));
        }
        if let Some(names) = &request.log_stream_names
            && names.len() > STREAM_NAMES_MAX
        {
            let value = format!("{} names", names.len());
            return Err(invalid("logStreamNames", &value, "at most 100 names"));
        }
        if request.start_from_head == Some(false) {
            return Err(invalid("startFromHead", "false", "true"));
        }
        Ok(request)
    }

    /// The function of the log group, which is given by its name or its ARN.
    fn function(&self) -> Result<FunctionId, Error> {
        let group = self.log_group_name.as_deref();
        let group = group
            .or(self.log_group_identifier.as_deref())
            .unwrap_or_default();
        let name = group
            .split_once(":log-group:")
            .map_or(group, |(_, name)| name);
        let id = name
            .strip_prefix("/aws/lambda/")
            .and_then(|id| id.parse().ok());
        id.ok_or_else(|| {
            invalid(
                "logGroupName",
                group,
                "/aws/lambda/ and the name of a function",
            )
        })
    }

    fn wants_stream(&self, stream: &str) -> bool {
        let names = self.log_stream_names.as_deref();
        let prefix = self.log_stream_name_prefix.as_deref().unwrap_or_default();
        stream.starts_with(prefix)
            && names.is_none_or(|names| names.iter().any(|name| name == stream))
    }
}
