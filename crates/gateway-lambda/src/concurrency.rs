//! The concurrency limit of a function: AWS's reserved concurrency is `limits.concurrent` and `scaling.max` of a record.

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use catalog::attached::reserve_concurrency;
use gateway_core::Error;
use http::StatusCode;
use protocol::Function;
use serde_json::{Value, json};

use crate::context::Context;
use crate::function_request::FunctionRequest;
use crate::name::FunctionRef;
use crate::provisioned::check_reserved;
use crate::record::{Image, change, read};
use crate::sent::{RequestBody, mismatch};

/// The range of valid limits. A limit of 0 rejects all calls.
const RANGE: (u32, u32) = (0, 1_000_000);

/// Set the concurrency limit of a function (AWS Lambda's `PutFunctionConcurrency`).
#[utoipa::path(
    put,
    path = "/2017-10-31/functions/{name}/concurrency",
    operation_id = "aws_put_function_concurrency",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN")),
    request_body = Value,
    responses(
        (status = 200, description = "The limit", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn put(function: FunctionRequest, body: Bytes) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize(Scope::Write)?;
    let mut sent = RequestBody::read(&body)?;
    let member = "ReservedConcurrentExecutions";
    let max = sent.number(member, RANGE)?;
    let max = max.ok_or_else(|| mismatch(member, &Value::Null, "0 to 1000000"))?;
    sent.finish("")?;
    set(&context, &named, Some(max)).await?;
    Ok(Json(json!({"ReservedConcurrentExecutions": max})))
}

/// Delete the concurrency limit of a function (AWS Lambda's `DeleteFunctionConcurrency`).
#[utoipa::path(
    delete,
    path = "/2017-10-31/functions/{name}/concurrency",
    operation_id = "aws_delete_function_concurrency",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN")),
    responses(
        (status = 204, description = "The limit was removed, or was not set"),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn delete(function: FunctionRequest) -> Result<StatusCode, Error> {
    let (context, named) = function.authorize(Scope::Write)?;
    set(&context, &named, None).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Read the concurrency limit of a function (AWS Lambda's `GetFunctionConcurrency`).
#[utoipa::path(
    get,
    path = "/2019-09-30/functions/{name}/concurrency",
    operation_id = "aws_get_function_concurrency",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN")),
    responses(
        (status = 200, description = "The limit, if there is one", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn get(function: FunctionRequest) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize(Scope::Read)?;
    let stored = read(&context, &named).await?;
    let limits = &stored.record.limits;
    Ok(Json(
        match limits.as_ref().and_then(|limits| limits.concurrent) {
            Some(max) => json!({"ReservedConcurrentExecutions": max}),
            None => json!({}),
        },
    ))
}

async fn set(context: &Context, named: &FunctionRef, max: Option<u32>) -> Result<(), Error> {
    let edit = |function: &mut Function| {
        reserve_concurrency(function, max);
        check_reserved(function)
    };
    change(context, named, (Image::Keep, None), edit)
        .await
        .map(|_| ())
}
