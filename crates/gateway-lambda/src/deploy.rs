//! Creates, changes, reads and deletes functions for AWS's clients.

use std::sync::Arc;

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use axum::response::{IntoResponse, Response};
use catalog::Versioned;
use gateway_core::Error;
use http::StatusCode;
use protocol::{Function, Qualifier};
use serde_json::{Map, Value, json};

use crate::code::Code;
use crate::configuration::{self, Changes};
use crate::context::Context;
use crate::download::Endpoint;
use crate::function_request::{FunctionRequest, QualifierQuery};
use crate::name::{FunctionRef, invalid};
use crate::record::{Image, change, read, revision_mismatch};
use crate::sent::{RequestBody, mismatch, refuse};
use crate::{qualified, versions};

pub(crate) mod create;
pub(crate) mod list;

/// Publishes the function that was just stored, unless it has been changed since.
async fn publish_stored(
    context: &Context,
    stored: &Versioned<Function>,
) -> Result<Map<String, Value>, Error> {
    let named = FunctionRef::new(stored.record.function_id.clone(), None);
    let is_unchanged = |latest: &Versioned<Function>| {
        if latest.revision == stored.revision {
            Ok(())
        } else {
            Err(revision_mismatch())
        }
    };
    versions::publish_if(context, &named, None, is_unchanged).await
}

/// Checks that the requested architecture is the node's, where the image runs.
fn check_architectures(sent: &mut RequestBody) -> Result<(), Error> {
    let Some(listed) = sent.list("Architectures")? else {
        return Ok(());
    };
    let supported = configuration::architecture();
    if listed.iter().all(|name| name == supported) {
        Ok(())
    } else {
        Err(mismatch(
            "Architectures",
            &json!(listed),
            &format!("[{supported}]"),
        ))
    }
}

/// Change the code of a function (AWS Lambda's `UpdateFunctionCode`).
#[utoipa::path(
    put,
    path = "/2015-03-31/functions/{name}/code",
    operation_id = "aws_update_function_code",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN")),
    request_body = Value,
    responses(
        (status = 200, description = "The configuration of the function", body = Value),
        (status = 404, description = "There is no such function"),
        (status = 412, description = "`RevisionId` does not match the function's current revision"),
    ),
)]
pub(crate) async fn update_code(function: FunctionRequest, body: Bytes) -> Result<Response, Error> {
    let (context, named) = function.authorize(Scope::Write)?;
    let mut sent = RequestBody::read(&body)?;
    let revision_id = sent.text("RevisionId")?;
    let is_dry_run = sent.flag("DryRun")?;
    let should_publish = sent.flag("Publish")?;
    check_architectures(&mut sent)?;
    let code = Code::take(&context, &mut sent, "").await?;
    sent.finish("")?;
    let reference = code.reference();
    // Validate the change first, so that a rejected one stores no archive.
    let mut stored = read(&context, &named).await?;
    if revision_id
        .as_ref()
        .is_some_and(|id| *id != configuration::revision_id(&stored))
    {
        return Err(revision_mismatch());
    }
    reference.apply(Arc::make_mut(&mut stored.record))?;
    context.catalog().check_package_size(&stored.record)?;
    if !is_dry_run {
        code.store(&context).await?;
        let options = (Image::Resolve, revision_id.as_deref());
        let edit = |function: &mut Function| reference.apply(function);
        stored = change(&context, &named, options, edit).await?;
    }
    let response = if should_publish && !is_dry_run {
        publish_stored(&context, &stored).await?
    } else {
        configuration::to_json(&context, &stored)
    };
    Ok(Json(response).into_response())
}

/// Change a function (AWS Lambda's `UpdateFunctionConfiguration`).
#[utoipa::path(
    put,
    path = "/2015-03-31/functions/{name}/configuration",
    operation_id = "aws_update_function_configuration",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN")),
    request_body = Value,
    responses(
        (status = 200, description = "The configuration of the function", body = Value),
        (status = 404, description = "There is no such function"),
        (status = 412, description = "`RevisionId` does not match the function's current revision"),
    ),
)]
pub(crate) async fn update_configuration(
    function: FunctionRequest,
    body: Bytes,
) -> Result<Json<Map<String, Value>>, Error> {
    let (context, named) = function.authorize(Scope::Write)?;
    let mut sent = RequestBody::read(&body)?;
    let changes = Changes::take(&context, &mut sent).await?;
    let revision_id = sent.text("RevisionId")?;
    sent.finish("")?;
    let image = if changes.has_runtime() {
        Image::Resolve
    } else {
        Image::Keep
    };
    let options = (image, revision_id.as_deref());
    let edit = |function: &mut Function| changes.apply(function);
    let stored = change(&context, &named, options, edit).await?;
    Ok(Json(configuration::to_json(&context, &stored)))
}

/// Read a function (AWS Lambda's `GetFunction`).
#[utoipa::path(
    get,
    path = "/2015-03-31/functions/{name}",
    operation_id = "aws_get_function",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN, with an optional qualifier"), QualifierQuery),
    responses(
        (status = 200, description = "The configuration of the function, the location of its code, and its tags", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn get(
    function: FunctionRequest,
    endpoint: Endpoint,
) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Read)?;
    let qualified = qualified::find(&context, &named).await?;
    let function = &qualified.stored.record;
    let code = match function.package() {
        None => configuration::code(function),
        Some(package) => {
            let location = endpoint
                .location(&context.shared, &context.space, package.code)
                .await?;
            json!({"RepositoryType": "S3", "Location": location})
        }
    };
    // Tags and reserved concurrency belong to the function, not to a version.
    let latest = match named.qualifier {
        None => qualified.stored.clone(),
        Some(_) => read(&context, &named.unqualified()).await?,
    };
    let mut response = json!({
        "Configuration": qualified.configuration(&context),
        "Code": code,
    });
    let tags = configuration::tags(&latest.record);
    if !tags.is_empty() {
        response["Tags"] = tags.into();
    }
    let limits = latest.record.limits.as_ref();
    if let Some(max) = limits.and_then(|limits| limits.concurrent) {
        response["Concurrency"] = json!({"ReservedConcurrentExecutions": max});
    }
    Ok(Json(response))
}

/// Read the configuration of a function (AWS Lambda's `GetFunctionConfiguration`).
#[utoipa::path(
    get,
    path = "/2015-03-31/functions/{name}/configuration",
    operation_id = "aws_get_function_configuration",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN, with an optional qualifier"), QualifierQuery),
    responses(
        (status = 200, description = "The configuration of the function", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn get_configuration(
    function: FunctionRequest,
) -> Result<Json<Map<String, Value>>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Read)?;
    let qualified = qualified::find(&context, &named).await?;
    Ok(Json(qualified.configuration(&context)))
}

/// Delete a function (AWS Lambda's `DeleteFunction`).
#[utoipa::path(
    delete,
    path = "/2015-03-31/functions/{name}",
    operation_id = "aws_delete_function",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), QualifierQuery),
    responses(
        (status = 204, description = "Removed, or the function has no such version"),
        (status = 400, description = "The qualifier is `$LATEST` or an alias"),
        (status = 404, description = "There is no such function"),
        (status = 409, description = "Another record still uses the function or version"),
    ),
)]
pub(crate) async fn delete(function: FunctionRequest) -> Result<StatusCode, Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    match &named.qualifier {
        None if named.sent_qualifier().is_none() => {}
        None | Some(Qualifier::Latest) => {
            return Err(refuse(
                "$LATEST version cannot be deleted without deleting the function; to delete the function, omit the qualifier",
            ));
        }
        Some(Qualifier::Version(version)) => {
            versions::delete(&context, &named, *version).await?;
            return Ok(StatusCode::NO_CONTENT);
        }
        Some(Qualifier::Alias(name)) => {
            let expected = "the number of a version, or none";
            return Err(invalid("qualifier", name.as_str(), expected));
        }
    }
    let deleted = context
        .catalog()
        .delete::<Function>(context.space.as_str(), named.id.as_str(), None)
        .await;
    match deleted {
        Ok(()) => Ok(StatusCode::NO_CONTENT),
        Err(catalog::Error::NotFound { .. }) => Err(context.not_found(&named)),
        Err(error) => Err(error.into()),
    }
}
