//! AWS settings that deploy tools query: loop detection, code signing and runtime updates. Only loop detection has an
//! effect.

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use catalog::attached::AttachedSetting;
use gateway_core::Error;
use http::StatusCode;
use protocol::function::LAMBDA_HOPS_MAX;
use protocol::{Function, Qualifier};
use serde_json::{Value, json};

use crate::attached;
use crate::context::Context;
use crate::function_request::{FunctionRequest, QualifierQuery};
use crate::name::FunctionRef;
use crate::sent::{RequestBody, mismatch};

/// A setting with two values.
struct Choice {
    member: &'static str,
    default: &'static str,
    other: &'static str,
    /// Whether a function has the non-default value.
    is_other: fn(&Function, Option<&Qualifier>) -> bool,
    /// Stores the non-default value, or restores the default with `None`.
    set: fn(&mut Function, Option<&Qualifier>, Option<String>),
}

const RECURSION: Choice = Choice {
    member: "RecursiveLoop",
    default: "Terminate",
    other: "Allow",
    is_other: |function, _| function.hops_max().is_none(),
    set: |function, _, other| function.set_hops_max(other.map_or(LAMBDA_HOPS_MAX, |_| 0)),
};
/// AWS also has `Manual`, which names one of its own runtime versions.
const RUNTIME_UPDATES: Choice = Choice {
    member: "UpdateRuntimeOn",
    default: "Auto",
    other: "FunctionUpdate",
    is_other: |function, qualifier| {
        AttachedSetting::RuntimeUpdates
            .get(function, qualifier)
            .is_some()
    },
    set: |function, qualifier, other| {
        AttachedSetting::RuntimeUpdates.set(function, qualifier, other);
    },
};

/// Read the code signing configuration of a function (AWS Lambda's `GetFunctionCodeSigningConfig`).
#[utoipa::path(
    get,
    path = "/2020-06-30/functions/{name}/code-signing-config",
    operation_id = "aws_get_function_code_signing_config",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
    ),
    responses(
        (status = 200, description = "The function has no code signing configuration", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn get_code_signing(function: FunctionRequest) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize(Scope::Read)?;
    attached::read(&context, &named).await?;
    Ok(Json(json!({"FunctionName": named.id})))
}

/// Remove the code signing configuration of a function (AWS Lambda's `DeleteFunctionCodeSigningConfig`).
#[utoipa::path(
    delete,
    path = "/2020-06-30/functions/{name}/code-signing-config",
    operation_id = "aws_delete_function_code_signing_config",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
    ),
    responses(
        (status = 204, description = "The function has no code signing configuration"),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn delete_code_signing(function: FunctionRequest) -> Result<StatusCode, Error> {
    let (context, named) = function.authorize(Scope::Write)?;
    attached::read(&context, &named).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List code signing configurations (AWS Lambda's `ListCodeSigningConfigs`).
#[utoipa::path(
    get,
    path = "/2020-04-22/code-signing-configs",
    operation_id = "aws_list_code_signing_configs",
    tag = "aws",
    responses(
        (status = 200, description = "An empty list, since none can be created", body = Value),
    ),
)]
pub(crate) async fn list_code_signing(context: Context) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    Ok(Json(json!({"CodeSigningConfigs": []})))
}

/// Read the setting for recursive loops (AWS Lambda's `GetFunctionRecursionConfig`).
#[utoipa::path(
    get,
    path = "/2024-08-31/functions/{name}/recursion-config",
    operation_id = "aws_get_function_recursion_config",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
    ),
    responses(
        (status = 200, description = "The setting", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn get_recursion(function: FunctionRequest) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize(Scope::Read)?;
    RECURSION.read(&context, &named).await
}

/// Change the setting for recursive loops (AWS Lambda's `PutFunctionRecursionConfig`).
///
/// `Terminate` sets `delivery.hopsMax` to 16, and `Allow` to 0.
#[utoipa::path(
    put,
    path = "/2024-08-31/functions/{name}/recursion-config",
    operation_id = "aws_put_function_recursion_config",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
    ),
    request_body = Value,
    responses(
        (status = 200, description = "The setting", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn put_recursion(
    function: FunctionRequest,
    body: Bytes,
) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize(Scope::Write)?;
    RECURSION.write(&context, &named, &body).await
}

/// Read the setting for runtime updates (AWS Lambda's `GetRuntimeManagementConfig`).
#[utoipa::path(
    get,
    path = "/2021-07-20/functions/{name}/runtime-management-config",
    operation_id = "aws_get_runtime_management_config",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
        QualifierQuery,
    ),
    responses(
        (status = 200, description = "The setting", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn get_runtime_updates(function: FunctionRequest) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Read)?;
    RUNTIME_UPDATES.read(&context, &named).await
}

/// Change the setting for runtime updates (AWS Lambda's `PutRuntimeManagementConfig`).
///
/// The setting is stored but has no effect.
#[utoipa::path(
    put,
    path = "/2021-07-20/functions/{name}/runtime-management-config",
    operation_id = "aws_put_runtime_management_config",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
        QualifierQuery,
    ),
    request_body = Value,
    responses(
        (status = 200, description = "The setting", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn put_runtime_updates(
    function: FunctionRequest,
    body: Bytes,
) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    RUNTIME_UPDATES.write(&context, &named, &body).await
}

impl Choice {
    async fn read(&self, context: &Context, named: &FunctionRef) -> Result<Json<Value>, Error> {
        let stored = attached::read(context, named).await?;
        let is_other = (self.is_other)(&stored.record, named.qualifier.as_ref());
        let value = if is_other { self.other } else { self.default };
        Ok(self.answer(context, named, value))
    }

    async fn write(
        &self,
        context: &Context,
        named: &FunctionRef,
        body: &Bytes,
    ) -> Result<Json<Value>, Error> {
        let mut sent = RequestBody::read(body)?;
        let value = match sent.text(self.member)? {
            Some(value) if value == self.default || value == self.other => value,
            value => {
                return Err(mismatch(
                    self.member,
                    &json!(value),
                    &format!("{} or {}", self.default, self.other),
                ));
            }
        };
        sent.finish("")?;
        let edit = |function: &mut Function| {
            (self.set)(
                function,
                named.qualifier.as_ref(),
                (value != self.default).then(|| value.clone()),
            );
            Ok(())
        };
        attached::change(context, named, None, edit).await?;
        Ok(self.answer(context, named, &value))
    }

    fn answer(&self, context: &Context, named: &FunctionRef, value: &str) -> Json<Value> {
        Json(json!({self.member: value, "FunctionArn": attached::arn(context, named)}))
    }
}
