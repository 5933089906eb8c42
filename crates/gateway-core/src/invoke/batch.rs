//! `POST /invoke/batch`: many asynchronous invocations of one function. All items are checked before any is stored; then each is
//! submitted, and has its own result.

use std::time::Duration;

use actors::invoker;
use background::executions::QualifiedRequest;
use bytes::Bytes;
use http::request::Parts;
use http::{HeaderMap, Response, StatusCode, header};
use http1::server::Incoming;
use limits::RateLimitStatus;
use protocol::api::{BatchItem, BatchRequest, BatchResult, BatchResults};
use protocol::invocation::TraceContext;
use protocol::{ExecutionId, InvocationId, Qualifier, execution};
use tokio::time::Instant;

use super::{CallerIdentity, check_encoding, query_warning, resolve_version};
use crate::answer_body::AnswerBody;
use crate::error::{Error, ErrorFormat};
use crate::executions::{self, AsyncOptions, IDEMPOTENCY_KEY};
use crate::shared::GatewayState;
use crate::{body, headers, warnings};

mod rounds;
#[cfg(test)]
mod tests;

/// The HTTP path of batches.
pub const PATH: &str = "/invoke/batch";

/// No item is submitted later than this after the body was read. Proxies commonly wait twice as long for a response.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The execution of an item with its status, or why it was not accepted.
type Outcome = Result<(ExecutionId, Option<execution::Status>), Error>;

/// A batch whose caller and items are checked.
struct CheckedBatch {
    qualifier: Option<Qualifier>,
    /// The items without their payloads.
    items: Vec<BatchItem>,
    /// The call of each item.
    calls: Vec<(invoker::Request, AsyncOptions)>,
}

/// The part of a batch that the rate limit of its user allows.
#[derive(Default)]
struct RateAdmission {
    /// The outcomes of the trailing items that exceed the limit.
    refused: Vec<Outcome>,
    status: Option<RateLimitStatus>,
}

/// Handles `POST /invoke/batch`.
pub async fn answer(
    shared: &GatewayState,
    id: &InvocationId,
    parts: &Parts,
    body: &mut Incoming,
    caller: CallerIdentity,
) -> Response<AnswerBody> {
    let fields = &parts.headers;
    let fail = |error: &Error| error.answer(ErrorFormat::Functions, id, shared.node.name());
    let _in_flight = match shared.in_flight.enter(caller.requester()) {
        Ok(in_flight) => in_flight,
        Err(error) => {
            body::discard(fields, body).await;
            return fail(&error);
        }
    };
    let read = body::read_incoming(fields, body, &shared.limits).await;
    // Kept to the end, so that the payloads count against `limits.bodies_max`.
    let body = match read.and_then(|body| body::plain(fields, body, &shared.limits)) {
        Ok(body) => body,
        Err(error) => return fail(&error),
    };
    let mut ignored = Vec::from_iter(query_warning(&parts.uri));
    let response = match check(shared, id, fields, &body, &caller, &mut ignored) {
        Ok(batch) => Box::pin(submit(shared, &batch, fields, &caller)).await,
        Err(error) => fail(&error),
    };
    warnings::attach(response, ignored)
}

/// Parses a batch, and runs all checks that do not depend on the store or the queue.
fn check(
    shared: &GatewayState,
    id: &InvocationId,
    fields: &HeaderMap,
    body: &[u8],
    caller: &CallerIdentity,
    ignored: &mut Vec<String>,
) -> Result<CheckedBatch, Error> {
    if fields.contains_key(IDEMPOTENCY_KEY) {
        let why = "a batch does not support the Idempotency-Key header; set idempotency_key in each item instead";
        return Err(Error::invalid(why));
    }
    let BatchRequest {
        function_name,
        space,
        mut items,
    } = parse(body)?;
    let (function_id, qualifier) = Qualifier::split(&function_name)
        .map_err(|error| Error::invalid(format!("function_name: {error}")))?;
    let space = caller.select_space(space, fields, ignored)?;
    caller.check(shared, &space)?;
    let mut trace = TraceContext::default();
    if let CallerIdentity::Function(_, chain) = caller {
        trace.chain.clone_from(chain);
    }
    let mut calls = Vec::with_capacity(items.len());
    for (index, item) in items.iter_mut().enumerate() {
        let payload = match item.payload.take() {
            Some(payload) => Bytes::copy_from_slice(payload.get().as_bytes()),
            None => Bytes::from_static(b"null"),
        };
        let mut request = invoker::Request {
            id: id.clone(),
            space: space.clone(),
            function_id: function_id.clone(),
            version: None,
            payload,
            content_type: "application/json".to_owned(),
            call: None,
            trace: trace.clone(),
            begun: None,
            is_from_release: false,
            is_rate_counted: false,
            is_latest_named: false,
        };
        if let Some(qualifier) = &qualifier {
            resolve_version(shared, &mut request, qualifier, fields)?;
        }
        let async_options = AsyncOptions::of_item(item).map_err(|error| error.in_item(index))?;
        executions::check(shared, &request, &async_options)
            .map_err(|error| error.in_item(index))?;
        calls.push((request, async_options));
    }
    Ok(CheckedBatch {
        qualifier,
        items,
        calls,
    })
}

/// Parses the body. An error names the item and the field.
fn parse(body: &[u8]) -> Result<BatchRequest, Error> {
    check_encoding(body)?;
    if body.trim_ascii_start().first() != Some(&b'{') {
        return Err(Error::invalid(
            r#"the body is not an object, expected {"function_name": "...", "items": [...]}"#,
        ));
    }
    let syntax_error =
        |error: &serde_json::Error| Error::invalid(format!("the body is not valid JSON: {error}"));
    let mut deserializer = serde_json::Deserializer::from_slice(body);
    let parsed = serde_path_to_error::deserialize::<_, BatchRequest>(&mut deserializer);
    let request = parsed.map_err(|error| {
        let path = error.path().to_string();
        let error = error.into_inner();
        match path.as_str() {
            _ if !error.is_data() => syntax_error(&error),
            "." | "?" => Error::invalid(error.to_string()),
            _ => Error::invalid(format!("{path}: {error}")),
        }
    })?;
    deserializer.end().map_err(|error| syntax_error(&error))?;
    Ok(request)
}

async fn submit(
    shared: &GatewayState,
    batch: &CheckedBatch,
    fields: &HeaderMap,
    caller: &CallerIdentity,
) -> Response<AnswerBody> {
    let deadline = Instant::now() + TIMEOUT;
    let rate = count_items(shared, caller, batch.items.len(), deadline).await;
    let admitted = &batch.items[..batch.items.len() - rate.refused.len()];
    let submit_item = move |index: usize| {
        let (request, async_options) = &batch.calls[index];
        let call = QualifiedRequest {
            request: request.clone(),
            qualifier: batch.qualifier.clone(),
        };
        executions::submit(shared, call, async_options, fields)
    };
    let submit_together = move |indexes: Vec<usize>| {
        let calls = indexes.iter().map(|&index| &batch.calls[index]).collect();
        executions::submit_together(shared, calls, batch.qualifier.as_ref(), fields)
    };
    let in_flight = &shared.in_flight.calls;
    let mut outcomes =
        rounds::submit_all(admitted, in_flight, deadline, submit_item, submit_together).await;
    outcomes.extend(rate.refused);
    let mut response = respond(outcomes);
    if let Some(status) = &rate.status {
        headers::rate_limit(response.headers_mut(), status);
    }
    response
}

/// Counts items against the user's rate limit until one is rejected. The request itself already counted as one.
async fn count_items(
    shared: &GatewayState,
    caller: &CallerIdentity,
    len: usize,
    deadline: Instant,
) -> RateAdmission {
    let mut admission = RateAdmission::default();
    let (Some(quotas), CallerIdentity::Client(Some(caller))) = (shared.node.quotas(), caller)
    else {
        return admission;
    };
    for index in 1..len {
        let limits = quotas.limits_of_request(caller).without_concurrency();
        if limits.is_empty() || Instant::now() >= deadline {
            break;
        }
        match quotas.admit(limits).await {
            Ok(admitted) => admission.status = admitted.rate_limit_status,
            Err(exceeded) => {
                admission.refused = vec![Err(Error::exceeded(&exceeded)); len - index];
                admission.status = exceeded.rate_limit_status;
                break;
            }
        }
    }
    admission
}

fn respond(outcomes: Vec<Outcome>) -> Response<AnswerBody> {
    let status = if outcomes.iter().all(Result::is_ok) {
        StatusCode::ACCEPTED
    } else {
        StatusCode::MULTI_STATUS
    };
    let results = outcomes.into_iter().map(|outcome| match outcome {
        Ok((execution, status)) => BatchResult {
            execution: Some(execution),
            status,
            error: None,
        },
        Err(error) => BatchResult {
            error: Some(error.item_body()),
            ..BatchResult::default()
        },
    });
    let body = BatchResults {
        results: results.collect(),
    };
    let encoded = serde_json::to_vec(&body).expect("ids, numbers and texts have a JSON form");
    let mut response = Response::new(AnswerBody::full(encoded));
    *response.status_mut() = status;
    let fields = response.headers_mut();
    fields.insert(header::CONTENT_TYPE, headers::JSON);
    flag_total_rejection(fields, &body.results);
    response
}

/// Adds a warning and the longest retry delay if no item was accepted, because most clients treat 207 as a success.
fn flag_total_rejection(fields: &mut HeaderMap, results: &[BatchResult]) {
    let errors: Option<Vec<_>> = results.iter().map(|item| item.error.as_ref()).collect();
    let Some(errors @ [first, ..]) = errors.as_deref() else {
        return;
    };
    let warning = format!(
        "no item of the batch was accepted; items[0] was rejected with {}",
        first.code
    );
    warnings::append(fields, [warning]);
    let delays = errors.iter().filter_map(|error| error.retry_after_seconds);
    if let Some(seconds) = delays.max() {
        fields.insert(header::RETRY_AFTER, seconds.into());
    }
}
