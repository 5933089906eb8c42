//! `Invoke`: a synchronous call, an asynchronous one, or a dry run.

use std::sync::Arc;

use accounts::Scope;
use actors::invoker::{self, CompletedInvocation, FailedInvocation};
use axum::body::{Body, Bytes};
use axum::response::Response;
use background::executions::QualifiedRequest;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use gateway_core::executions::{self, AsyncOptions};
use gateway_core::spans::{note_failure, open_span};
use gateway_core::{AwsKind, Error, GatewayState, headers, qualified};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use protocol::function::Contract;
use protocol::invocation::{AnswerRule, Call, Chain, TraceContext};
use protocol::version::LATEST;
use protocol::{
    Component, Effect, ErrorCode, Failure, Function, Qualifier, Reason, Reply, Version,
};
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::time::Instant;
use tracing::Instrument;

use crate::answer_headers::{EXECUTED_VERSION, FUNCTION_ERROR};
use crate::context::Context;
use crate::durable;
use crate::function_request::{FunctionRequest, QualifierQuery};
use crate::log_tail::{self, LOG_RESULT};
use crate::name::{FunctionRef, invalid};
use crate::sent::refuse;

/// How the call is made: `RequestResponse`, `Event` or `DryRun`.
const INVOCATION_TYPE: HeaderName = HeaderName::from_static("x-amz-invocation-type");
/// Base64-encoded JSON, passed to functions with the `lambda` contract.
const CLIENT_CONTEXT: HeaderName = HeaderName::from_static("x-amz-client-context");
/// Asks for instances that no other tenant shares.
const TENANT_ID: HeaderName = HeaderName::from_static("x-amz-tenant-id");

/// The longest client context, in bytes of base64.
const CLIENT_CONTEXT_LEN_MAX: usize = 3583;

/// The ARN that the client called, passed to a `lambda` function if it differs from the function's own.
const INVOKED_ARN: &str = "lambda-runtime-invoked-function-arn";

/// The caller's X-Ray trace header, passed to `lambda` functions.
const TRACE_ID: &str = "x-amzn-trace-id";

/// The error of a function that failed without reporting an error itself.
const UNHANDLED: HeaderValue = HeaderValue::from_static("Unhandled");

/// How a call is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    RequestResponse,
    Event,
    DryRun,
}

impl Kind {
    fn read(fields: &HeaderMap) -> Result<Self, Error> {
        let Some(value) = fields.get(INVOCATION_TYPE) else {
            return Ok(Self::RequestResponse);
        };
        match value.as_bytes() {
            b"RequestResponse" => Ok(Self::RequestResponse),
            b"Event" => Ok(Self::Event),
            b"DryRun" => Ok(Self::DryRun),
            other => Err(invalid(
                "invocationType",
                &String::from_utf8_lossy(other),
                "one of Event, RequestResponse, DryRun",
            )),
        }
    }
}

/// Whether a streaming call is a dry run.
///
/// # Errors
/// Rejects an asynchronous call, which has no response to stream.
pub(crate) fn is_dry_stream(fields: &HeaderMap) -> Result<bool, Error> {
    match Kind::read(fields)? {
        Kind::RequestResponse => Ok(false),
        Kind::DryRun => Ok(true),
        Kind::Event => Err(invalid(
            "invocationType",
            "Event",
            "one of RequestResponse, DryRun",
        )),
    }
}

/// Invoke a function (AWS Lambda's `Invoke`).
#[utoipa::path(
    post,
    path = "/2015-03-31/functions/{name}/invocations",
    operation_id = "aws_invoke",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN, with an optional qualifier"),
        QualifierQuery,
        ("x-amz-invocation-type" = Option<String>, Header, description = "`RequestResponse`, `Event` (the call is queued) or `DryRun`"),
        ("x-amz-log-type" = Option<String>, Header, description = "`Tail` returns the end of the log in `x-amz-log-result`"),
        ("x-amz-client-context" = Option<String>, Header, description = "Base64-encoded JSON, passed to functions with the `lambda` contract"),
        ("x-amz-durable-execution-name" = Option<String>, Header, description = "For a durable function: the name of the execution, which makes the call idempotent"),
    ),
    request_body(content = serde_json::Value, description = "The payload"),
    responses(
        (status = 200, description = "The function's response; `x-amz-function-error` is set if it failed", body = serde_json::Value),
        (status = 202, description = "The call is queued"),
        (status = 204, description = "The dry run succeeded: the function could be called"),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn invoke(
    function: FunctionRequest,
    fields: HeaderMap,
    payload: Bytes,
) -> Result<Response, Error> {
    let (context, named) = function.authorize_qualified(Scope::Invoke)?;
    let shared = &context.shared;
    let called = find(&context, &named, &fields)?;
    let kind = Kind::read(&fields)?;
    let wants_log = log_tail::is_wanted(&fields)?;
    let request = request(&context, (&called, &named), (&fields, payload))?;
    if !called.function.is_durable() {
        durable::require_no_name(&fields)?;
    }
    if kind == Kind::RequestResponse {
        context.admit_call(&named.id, &request.payload)?;
    }
    match kind {
        Kind::DryRun => Ok(dry_run_answer()),
        _ if called.function.is_durable() => {
            let waits = kind == Kind::RequestResponse;
            if !waits {
                check_event_size(&request.payload, shared.lambda.event_payload_max.as_u64())?;
            }
            let call = QualifiedRequest {
                request,
                qualifier: named.qualifier.clone(),
            };
            Box::pin(durable::invoke(&context, call, &fields, waits)).await
        }
        Kind::Event => {
            check_event_size(&request.payload, shared.lambda.event_payload_max.as_u64())?;
            let now = AsyncOptions::default();
            let call = QualifiedRequest {
                request,
                qualifier: named.qualifier,
            };
            let submitted = executions::submit(shared, call, &now, &fields);
            let (execution, _) = Box::pin(submitted).await?;
            let mut response = empty(StatusCode::ACCEPTED);
            let id = execution.invocation_id();
            let id = headers::text(id.as_str());
            response.headers_mut().insert(headers::INVOCATION, id);
            Ok(response)
        }
        Kind::RequestResponse => {
            check_size(&request.payload, shared.lambda.payload_max.as_u64())?;
            let mut response = run(&context, request, &fields).await?;
            let version = called.executed_version();
            response.headers_mut().insert(EXECUTED_VERSION, version);
            if wants_log {
                let log = log_tail::read(&context, &named.id).await;
                let log = headers::text(&log);
                response.headers_mut().insert(LOG_RESULT, log);
            }
            Ok(response)
        }
    }
}

/// The target of a call.
#[derive(Debug)]
pub(crate) struct InvocationTarget {
    function: Arc<Function>,
    /// `None` stands for `$LATEST`.
    version: Option<Version>,
}

impl InvocationTarget {
    /// The version that runs, as a header value.
    pub(crate) fn executed_version(&self) -> HeaderValue {
        match self.version {
            None => HeaderValue::from_static(LATEST),
            Some(version) => version.number().into(),
        }
    }
}

/// Finds the target of a call in this node's registry. An alias is resolved to one of its versions.
pub(crate) fn find(
    context: &Context,
    named: &FunctionRef,
    fields: &HeaderMap,
) -> Result<InvocationTarget, Error> {
    let registry = context.shared.node.registry();
    if !registry.is_loaded {
        return Err(Error::not_loaded());
    }
    let space = &context.space;
    let id = &named.id;
    let version = match &named.qualifier {
        None => None,
        Some(qualifier) => {
            let version = qualified::resolve(&registry, space, id, qualifier, fields);
            version.map_err(|_| context.not_found(named))?
        }
    };
    let function = registry.at(space, id, version);
    let function = function.map(|registered| Arc::clone(&registered.function));
    let function = function.ok_or_else(|| context.not_found(named))?;
    Ok(InvocationTarget { function, version })
}

impl Context {
    /// The error for a function or version that does not exist.
    pub(crate) fn not_found(&self, named: &FunctionRef) -> Error {
        let arn = self.arn(&named.id, named.sent_qualifier().as_deref());
        Error::aws(
            AwsKind::ResourceNotFound,
            format!("Function not found: {arn}"),
        )
    }
}

/// Whether a path belongs to the non-streaming `Invoke`.
pub(crate) fn is_path(path: &str) -> bool {
    path.ends_with("/invocations")
}

/// The error for a synchronous call whose payload is too large.
pub(crate) fn too_large(bytes_max: u64) -> Error {
    Error::aws(
        AwsKind::RequestEntityTooLarge,
        format!("Request must be smaller than {bytes_max} bytes for the InvokeFunction operation"),
    )
}

pub(crate) fn check_size(payload: &Bytes, bytes_max: u64) -> Result<(), Error> {
    if payload.len() as u64 > bytes_max {
        Err(too_large(bytes_max))
    } else {
        Ok(())
    }
}

/// Checks the payload of an asynchronous call.
fn check_event_size(payload: &Bytes, bytes_max: u64) -> Result<(), Error> {
    let bytes = payload.len() as u64;
    if bytes > bytes_max {
        Err(Error::aws(
            AwsKind::RequestEntityTooLarge,
            format!(
                "{bytes} byte payload is too large for the Event invocation type (limit {bytes_max} bytes)"
            ),
        ))
    } else {
        Ok(())
    }
}

/// Builds the request for the invoker. As on AWS, an empty payload becomes an empty object.
pub(crate) fn request(
    context: &Context,
    (called, named): (&InvocationTarget, &FunctionRef),
    (fields, payload): (&HeaderMap, Bytes),
) -> Result<invoker::Request, Error> {
    if let Some(tenant) = fields.get(TENANT_ID).filter(|tenant| !tenant.is_empty()) {
        return Err(refuse(format!(
            "TenantId is {tenant:?}, expected none, because all callers of a function share its instances"
        )));
    }
    let client_context = client_context(fields)?;
    let payload = if payload.is_empty() {
        Bytes::from_static(b"{}")
    } else {
        payload
    };
    serde_json::from_slice::<IgnoredAny>(&payload).map_err(|error| {
        Error::aws(
            AwsKind::InvalidRequestContent,
            format!("Could not parse request body into json: {error}"),
        )
    })?;
    let function = &called.function;
    // Functions that are called by HTTP get the attributes of the invocation, which a `Call` would replace.
    let call = (function.contract() == Some(Contract::Lambda)).then(|| {
        let invoked = invoked_by_alias(&context.shared, named);
        let trace = fields.get(TRACE_ID).map(|value| {
            (
                TRACE_ID.to_owned(),
                Bytes::copy_from_slice(value.as_bytes()),
            )
        });
        Arc::new(Call {
            headers: client_context
                .into_iter()
                .chain(invoked)
                .chain(trace)
                .collect(),
            answer: AnswerRule::Whole,
            ..Call::default()
        })
    });
    let x_ray = fields.get(TRACE_ID).and_then(|value| value.to_str().ok());
    Ok(invoker::Request {
        version: called.version,
        id: context.id.clone(),
        space: function.space.clone(),
        function_id: function.function_id.clone(),
        payload,
        content_type: "application/json".to_owned(),
        call,
        trace: TraceContext {
            chain: x_ray.and_then(Chain::from_x_ray).map(Arc::new),
            ..TraceContext::default()
        },
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    })
}

/// The ARN with the alias or `$LATEST` that a client called: the instance itself only knows its version.
fn invoked_by_alias(shared: &GatewayState, named: &FunctionRef) -> Option<(String, Bytes)> {
    if matches!(named.qualifier, Some(Qualifier::Version(_))) {
        return None;
    }
    let alias = named.sent_qualifier()?;
    let region = &shared.lambda.region;
    let account = &shared.lambda.account_id;
    let arn = format!(
        "arn:aws:lambda:{region}:{account}:function:{}:{alias}",
        named.id
    );
    Some((INVOKED_ARN.to_owned(), arn.into()))
}

/// Validates the client context (base64-encoded JSON within AWS's length limit), and returns it as a header for
/// `lambda` functions.
fn client_context(fields: &HeaderMap) -> Result<Option<(String, Bytes)>, Error> {
    let Some(value) = fields.get(CLIENT_CONTEXT) else {
        return Ok(None);
    };
    let decoded = STANDARD.decode(value.as_bytes()).ok();
    let is_json = |bytes: &Vec<u8>| serde_json::from_slice::<IgnoredAny>(bytes).is_ok();
    if value.len() <= CLIENT_CONTEXT_LEN_MAX && decoded.as_ref().is_some_and(is_json) {
        Ok(Some((
            CLIENT_CONTEXT.as_str().to_owned(),
            Bytes::copy_from_slice(value.as_bytes()),
        )))
    } else {
        Err(Error::aws(
            AwsKind::InvalidRequestContent,
            format!(
                "Client context must be a valid Base64-encoded JSON object of at most {CLIENT_CONTEXT_LEN_MAX} bytes."
            ),
        ))
    }
}

async fn run(
    context: &Context,
    mut request: invoker::Request,
    fields: &HeaderMap,
) -> Result<Response, Error> {
    let shared: &GatewayState = &context.shared;
    let is_lambda = request.call.is_some();
    let begun = Instant::now();
    let span = open_span(shared, &mut request, fields);
    let outcome = shared.node.invoke(request).instrument(span.clone()).await;
    let start = outcome.as_ref().ok().map(|completed| completed.start);
    if let Err(failed) = &outcome {
        note_failure(&span, failed.failure.code);
    }
    shared.invocations.duration(start).record(begun.elapsed());
    match outcome {
        Ok(completed) if completed.reply.body.expect_whole().len() > answer_bytes_max(shared) => {
            let mut fields = HeaderMap::new();
            shared.describe(&mut fields, &completed);
            Ok(unhandled(fields, answer_too_large(shared).to_string()))
        }
        Ok(completed) => succeeded(context, completed).await,
        Err(failed) => failure(context, *failed, is_lambda),
    }
}

/// The maximum size of a buffered response: the lower of AWS's limit and this node's.
fn answer_bytes_max(shared: &GatewayState) -> usize {
    let max = shared.lambda.answer_max.min(shared.limits.answer_max);
    usize::try_from(max.as_u64()).unwrap_or(usize::MAX)
}

/// AWS's error for an oversized response.
fn answer_too_large(shared: &GatewayState) -> serde_json::Value {
    let bytes_max = answer_bytes_max(shared);
    json!({
        "errorMessage": format!("Response payload size exceeded maximum allowed payload size ({bytes_max} bytes)."),
        "errorType": ANSWER_TOO_LARGE,
    })
}

async fn succeeded(context: &Context, completed: CompletedInvocation) -> Result<Response, Error> {
    let mut fields = HeaderMap::new();
    context.shared.describe(&mut fields, &completed);
    let Reply {
        content_type,
        headers,
        body,
        ..
    } = completed.reply;
    let function_error = headers.get(FUNCTION_ERROR.as_str());
    let function_error = function_error.and_then(|value| HeaderValue::from_bytes(value).ok());
    if let Some(error) = function_error {
        fields.insert(FUNCTION_ERROR, error);
    }
    let content_type = content_type.as_deref().map(headers::text);
    let content_type = content_type.unwrap_or(headers::JSON);
    let body = context.result_body(body.expect_whole().clone()).await?;
    Ok(answer(fields, content_type, body))
}

/// Responds to a failed call. As on AWS, a failure of the function itself returns 200; other failures are service
/// errors.
fn failure(
    context: &Context,
    failed: FailedInvocation,
    is_lambda: bool,
) -> Result<Response, Error> {
    let shared: &GatewayState = &context.shared;
    let mut fields = HeaderMap::new();
    headers::describe_failed(&mut fields, &failed);
    let failure = failed.failure;
    let of_runtime =
        protocol::lambda_error::to_object(&(&failure).into(), &context.id).filter(|_| is_lambda);
    if of_runtime.is_none() && !is_function_failure(&failure) {
        tracing::debug!(code = %failure.code, component = %failure.component, message = failure.message, "invocation failed");
        return Err(Error::from(failure).with_fields(fields));
    }
    let node = failure.node.as_deref().unwrap_or(shared.node.name());
    fields.insert(headers::NODE, headers::text(node));
    headers::describe_error(&mut fields, &failure);
    let error = of_runtime.unwrap_or_else(|| match error_type(&failure) {
        ANSWER_TOO_LARGE => answer_too_large(shared).to_string(),
        kind => json!({"errorMessage": failure.message, "errorType": kind}).to_string(),
    });
    Ok(unhandled(fields, error))
}

/// The response for a function that failed without reporting an error itself.
fn unhandled(mut fields: HeaderMap, error: String) -> Response {
    fields.insert(FUNCTION_ERROR, UNHANDLED);
    answer(fields, headers::JSON, Body::from(error))
}

/// Whether the function itself failed: it ran, and is not known to have been interrupted from outside.
pub(crate) fn is_function_failure(failure: &Failure) -> bool {
    let is_late = failure.code == ErrorCode::DeadlineExceeded;
    failure.component == Component::Function
        && (failure.effect == Effect::Finished || is_late && failure.effect != Effect::Refused)
}

/// The error type for an oversized response.
const ANSWER_TOO_LARGE: &str = "Function.ResponseSizeTooLarge";

/// The error type of a failed function: AWS's own name, if it has one.
pub(crate) fn error_type(failure: &Failure) -> &'static str {
    match failure.code {
        ErrorCode::DeadlineExceeded => "Sandbox.Timedout",
        ErrorCode::PayloadTooLarge => ANSWER_TOO_LARGE,
        ErrorCode::MalformedAnswer if failure.has_reason(Reason::ResponseTooLarge) => {
            ANSWER_TOO_LARGE
        }
        ErrorCode::MalformedAnswer => "Function.MalformedAnswer",
        _ => "Function.Failed",
    }
}

fn answer(mut fields: HeaderMap, content_type: HeaderValue, body: Body) -> Response {
    fields.insert(header::CONTENT_TYPE, content_type);
    let mut response = Response::new(body);
    *response.headers_mut() = fields;
    response
}

/// The response to a successful dry run.
pub(crate) fn dry_run_answer() -> Response {
    empty(StatusCode::NO_CONTENT)
}

fn empty(status: StatusCode) -> Response {
    let mut response = answer(HeaderMap::new(), headers::JSON, Body::empty());
    *response.status_mut() = status;
    response
}
