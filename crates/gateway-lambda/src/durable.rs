//! Durable executions: checkpoints, callbacks, and the start of an execution by `Invoke`.

use std::sync::Arc;

use accounts::Scope;
use axum::Json;
use axum::body::{Body, Bytes};
use axum::response::Response;
use background::executions::QualifiedRequest;
use gateway_core::{AwsKind, Error, GatewayState, PathParams, Query, headers, routes};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use protocol::ExecutionId;
use protocol::version::LATEST;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use workflows::{
    CallbackAction, Checkpoint, CompletionOptions, StartOptions, Status, TransitionError,
    execution_id_of,
};

use crate::answer_headers::{EXECUTED_VERSION, FUNCTION_ERROR};
use crate::context::Context;
use crate::name::invalid;

mod executions;

const EXECUTION_NAME: HeaderName = HeaderName::from_static("x-amz-durable-execution-name");
const EXECUTION_ARN: HeaderName = HeaderName::from_static("x-amz-durable-execution-arn");

/// The path prefix of the durable execution operations.
const PREFIX: &str = "/2025-12-01/";

/// The default and the maximum number of items on a page.
const PAGE_LEN: usize = 100;
const PAGE_LEN_MAX: usize = 1_000;

/// The routes of the nine operations.
pub(crate) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(checkpoint))
        .routes(routes!(state))
        .routes(routes!(succeed))
        .routes(routes!(fail))
        .routes(routes!(heartbeat))
        .routes(routes!(executions::get))
        .routes(routes!(executions::history))
        .routes(routes!(executions::stop))
        .routes(routes!(executions::list))
}

/// The kinds of durable execution requests that admission distinguishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DurableOperation {
    /// A running invocation stores or reads its state.
    Checkpoint,
    /// Completes or extends a callback.
    Callback,
    /// Reads or stops executions.
    Other,
    /// An unsupported management operation, with its name.
    Unsupported(&'static str),
}

impl DurableOperation {
    /// The operation of a request; `None` for other paths.
    pub fn of(method: &http::Method, path: &str) -> Option<Self> {
        let segments: Vec<_> = path
            .strip_prefix(PREFIX)?
            .trim_end_matches('/')
            .splitn(5, '/')
            .collect();
        let refused = match segments[..] {
            ["durable-executions", _, "checkpoint" | "state"] => return Some(Self::Checkpoint),
            ["durable-execution-callbacks", _, _] => return Some(Self::Callback),
            ["durable-executions", _] if method == http::Method::DELETE => "DeleteDurableExecution",
            ["durable-executions", _, "pause"] => "PauseDurableExecution",
            ["durable-executions", _, "resume"] => "ResumeDurableExecution",
            ["functions", _, "durable-executions", "stop"] => "StopDurableExecutionsByFunction",
            ["functions", _, "durable-execution-jobs"] => "ListDurableExecutionJobs",
            ["functions", _, "durable-execution-jobs", "job"] => "GetDurableExecutionJob",
            ["functions", _, "durable-execution-jobs", "cancel"] => "CancelDurableExecutionJob",
            ["durable-executions", ..] | ["functions", _, "durable-executions"] => {
                return Some(Self::Other);
            }
            _ => return None,
        };
        Some(Self::Unsupported(refused))
    }

    /// Rejects unsupported management operations.
    ///
    /// # Errors
    /// Names the unsupported operation.
    pub fn check(method: &http::Method, path: &str) -> Result<(), Error> {
        match Self::of(method, path) {
            Some(Self::Unsupported(name)) => Err(Error::aws(
                AwsKind::UnknownOperation,
                format!(
                    "{name} is not supported here; docs/lambda/durable.md lists the operations for durable executions"
                ),
            )),
            _ => Ok(()),
        }
    }
}

/// Starts an execution for `Invoke`, and waits for it to finish unless the call is asynchronous.
pub(crate) async fn invoke(
    context: &Context,
    call: QualifiedRequest,
    fields: &HeaderMap,
    waits: bool,
) -> Result<Response, Error> {
    let QualifiedRequest { request, qualifier } = call;
    let name = fields
        .get(EXECUTION_NAME)
        .map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
    check_name(name.as_deref())?;
    let workflows = context.shared.emitter.workflows()?;
    let head = workflows
        .start(
            &request,
            StartOptions {
                name,
                not_before: None,
                notify: CompletionOptions {
                    qualifier,
                    ..CompletionOptions::default()
                },
            },
        )
        .await?;
    let mut answer = HeaderMap::new();
    answer.insert(
        EXECUTION_ARN,
        headers::text(&workflows.arns().execution(&head)),
    );
    answer.insert(headers::INVOCATION, headers::text(&head.id.to_string()));
    let mut response = Response::new(Body::empty());
    if waits {
        let ended = workflows.wait(&head.space, head.id).await;
        let (head, outcome) =
            ended.map_err(|error| Error::from(error).with_fields(answer.clone()))?;
        let version = head
            .version
            .map_or(HeaderValue::from_static(LATEST), |version| {
                version.number().into()
            });
        answer.insert(EXECUTED_VERSION, version);
        *response.body_mut() = if head.status == Status::Succeeded {
            context.result_body(outcome.result_json()).await?
        } else {
            answer.insert(FUNCTION_ERROR, HeaderValue::from_static("Unhandled"));
            outcome.error.unwrap_or_default().to_runtime_json().into()
        };
    } else {
        *response.status_mut() = StatusCode::ACCEPTED;
    }
    answer.insert(header::CONTENT_TYPE, headers::JSON);
    *response.headers_mut() = answer;
    Ok(response)
}

/// Rejects an execution name for a function that is not durable, because the call would not be idempotent.
pub(crate) fn require_no_name(fields: &HeaderMap) -> Result<(), Error> {
    if fields.contains_key(EXECUTION_NAME) {
        return Err(crate::sent::refuse(
            "DurableExecutionName is set, expected none for a function without DurableConfig",
        ));
    }
    Ok(())
}

/// Store the progress of a durable execution (AWS Lambda's `CheckpointDurableExecution`).
#[utoipa::path(
    post,
    path = "/2025-12-01/durable-executions/{arn}/checkpoint",
    operation_id = "aws_checkpoint_durable_execution",
    tag = "aws",
    params(("arn" = String, Path, description = "The ARN of the execution")),
    request_body = Value,
    responses((status = 200, description = "The next token, and the operations that have changed", body = Value)),
)]
async fn checkpoint(
    context: Context,
    PathParams(arn): PathParams<String>,
    body: Bytes,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Invoke)?;
    let key = (&context.space, parse_arn(&arn)?);
    let checkpoint = Checkpoint::parse(&body).map_err(refused)?;
    let workflows = context.shared.emitter.workflows()?;
    Ok(Json(
        workflows
            .checkpoint(key, context.sender.as_ref(), &checkpoint)
            .await?,
    ))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(rename_all = "PascalCase")]
struct StateQuery {
    /// The token of the next checkpoint.
    checkpoint_token: String,
    /// The `NextMarker` of the previous page.
    marker: Option<String>,
    /// The maximum number of operations; 100 if omitted or 0.
    #[param(maximum = 1000)]
    max_items: Option<usize>,
}

/// Read the operations of a durable execution for its replay (AWS Lambda's `GetDurableExecutionState`).
#[utoipa::path(
    get,
    path = "/2025-12-01/durable-executions/{arn}/state",
    operation_id = "aws_get_durable_execution_state",
    tag = "aws",
    params(("arn" = String, Path, description = "The ARN of the execution"), StateQuery),
    responses((status = 200, description = "A page of operations", body = Value)),
)]
async fn state(
    context: Context,
    PathParams(arn): PathParams<String>,
    Query(query): Query<StateQuery>,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let key = (&context.space, parse_arn(&arn)?);
    let page = (
        parse_marker(query.marker.as_deref())?.unwrap_or(0),
        page_len(query.max_items)?,
    );
    let reader = (context.sender.as_ref(), query.checkpoint_token.as_str());
    Ok(Json(
        context
            .shared
            .emitter
            .workflows()?
            .operations(key, reader, page)
            .await?,
    ))
}

/// Complete a callback with a result (AWS Lambda's `SendDurableExecutionCallbackSuccess`).
#[utoipa::path(
    post,
    path = "/2025-12-01/durable-execution-callbacks/{callback}/succeed",
    operation_id = "aws_send_callback_success",
    tag = "aws",
    params(("callback" = String, Path, description = "The id of the callback")),
    request_body(content = Value, description = "The result"),
    responses((status = 200, description = "The callback has succeeded", body = Value), (status = 404, description = "There is no such callback")),
)]
async fn succeed(
    context: Context,
    PathParams(id): PathParams<String>,
    body: Bytes,
) -> Result<Json<Value>, Error> {
    send(&context, &id, CallbackAction::succeed(&body)).await
}

/// Complete a callback with an error (AWS Lambda's `SendDurableExecutionCallbackFailure`).
#[utoipa::path(
    post,
    path = "/2025-12-01/durable-execution-callbacks/{callback}/fail",
    operation_id = "aws_send_callback_failure",
    tag = "aws",
    params(("callback" = String, Path, description = "The id of the callback")),
    request_body(content = Value, description = "The error"),
    responses((status = 200, description = "The callback has failed", body = Value), (status = 404, description = "There is no such callback")),
)]
async fn fail(
    context: Context,
    PathParams(id): PathParams<String>,
    body: Bytes,
) -> Result<Json<Value>, Error> {
    send(&context, &id, CallbackAction::fail(&body)).await
}

/// Keep a callback from timing out (AWS Lambda's `SendDurableExecutionCallbackHeartbeat`).
#[utoipa::path(
    post,
    path = "/2025-12-01/durable-execution-callbacks/{callback}/heartbeat",
    operation_id = "aws_send_callback_heartbeat",
    tag = "aws",
    params(("callback" = String, Path, description = "The id of the callback")),
    responses((status = 200, description = "The callback is still open", body = Value), (status = 404, description = "There is no such callback")),
)]
async fn heartbeat(
    context: Context,
    PathParams(id): PathParams<String>,
) -> Result<Json<Value>, Error> {
    send(&context, &id, Ok(CallbackAction::Heartbeat)).await
}

async fn send(
    context: &Context,
    id: &str,
    action: Result<CallbackAction, TransitionError>,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Invoke)?;
    let workflows = context.shared.emitter.workflows()?;
    let action = action.map_err(refused)?;
    match workflows.callback(&context.space, id, &action).await {
        Ok(()) => Ok(Json(json!({}))),
        Err(error @ workflows::Error::Refused(TransitionError::CallbackEnded(_))) => {
            Err(Error::aws(AwsKind::CallbackTimeout, error.to_string()))
        }
        Err(error) => Err(error.into()),
    }
}

fn refused(refusal: TransitionError) -> Error {
    workflows::Error::from(refusal).into()
}

fn check_name(name: Option<&str>) -> Result<(), Error> {
    match name.filter(|name| !protocol::workflow::is_name(name)) {
        Some(name) => Err(invalid(
            "durableExecutionName",
            name,
            "1 to 64 letters, digits, '-' and '_'",
        )),
        None => Ok(()),
    }
}

fn parse_arn(arn: &str) -> Result<ExecutionId, Error> {
    execution_id_of(arn)
        .ok_or_else(|| invalid("durableExecutionArn", arn, "the ARN of a durable execution"))
}

fn parse_marker<T: std::str::FromStr>(marker: Option<&str>) -> Result<Option<T>, Error> {
    let parse = |text: &str| {
        text.parse()
            .map_err(|_| invalid("marker", text, "the NextMarker of a page"))
    };
    marker
        .filter(|text| !text.is_empty())
        .map(parse)
        .transpose()
}

fn page_len(max_items: Option<usize>) -> Result<usize, Error> {
    match max_items {
        None | Some(0) => Ok(PAGE_LEN),
        Some(len @ ..=PAGE_LEN_MAX) => Ok(len),
        Some(len) => Err(invalid("maxItems", &len.to_string(), "at most 1000")),
    }
}
