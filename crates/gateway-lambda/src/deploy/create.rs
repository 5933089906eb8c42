//! Creates functions.

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use axum::response::{IntoResponse, Response};
use gateway_core::{AwsKind, Error};
use http::StatusCode;
use protocol::Function;
use protocol::function::LAMBDA_HOPS_MAX;
use serde_json::{Value, json};

use super::{check_architectures, publish_stored};
use crate::code::Code;
use crate::configuration::{self, Changes};
use crate::context::Context;
use crate::name::{FunctionRef, invalid};
use crate::record::{parse, validate};
use crate::sent::{RequestBody, mismatch, refuse};

/// Create a function (AWS Lambda's `CreateFunction`).
///
/// The code is a container image, or a zip archive in the request or in S3.
#[utoipa::path(
    post,
    path = "/2015-03-31/functions",
    operation_id = "aws_create_function",
    tag = "aws",
    request_body = Value,
    responses(
        (status = 201, description = "The configuration of the function", body = Value),
        (status = 409, description = "A function with this name already exists"),
    ),
)]
pub(crate) async fn create(context: Context, body: Bytes) -> Result<Response, Error> {
    context.may(Scope::Write)?;
    let mut sent = RequestBody::read(&body)?;
    let (function, code) = new_function(&context, &mut sent).await?;
    let should_publish = sent.flag("Publish")?;
    sent.finish("")?;
    let catalog = context.catalog().on_behalf_of(&context.caller);
    let id = function.function_id.clone();
    catalog.check_package_size(&function)?;
    let exists = || {
        Error::aws(
            AwsKind::ResourceConflict,
            format!("Function already exist: {id}"),
        )
    };
    if catalog
        .get::<Function>(context.space.as_str(), id.as_str())
        .await
        .is_ok()
    {
        return Err(exists());
    }
    code.store(&context).await?;
    let stored = match catalog.create(function).await {
        Err(catalog::Error::Exists { .. }) => return Err(exists()),
        stored => stored?,
    };
    let mut response = if should_publish {
        publish_stored(&context, &stored).await?
    } else {
        configuration::to_json(&context, &stored)
    };
    // Unlike other operations that publish, this one returns the ARN without the version.
    response.insert("FunctionArn".to_owned(), context.arn(&id, None).into());
    Ok((StatusCode::CREATED, Json(response)).into_response())
}

async fn new_function(
    context: &Context,
    sent: &mut RequestBody,
) -> Result<(Function, Code), Error> {
    let name = sent.text("FunctionName")?;
    let expected = "a function's name";
    let name = name.ok_or_else(|| mismatch("FunctionName", &Value::Null, expected))?;
    let named = FunctionRef::read(&name, None)?;
    if named.qualifier.is_some() {
        return Err(invalid("functionName", &name, "a name without a qualifier"));
    }
    check_architectures(sent)?;
    let tags = configuration::take_tags(sent)?;
    let changes = Changes::take(context, sent).await?.with_defaults();
    let mut source = sent.object("Code")?.unwrap_or_else(RequestBody::empty);
    let code = Code::take(context, &mut source, "Code.").await?;
    source.finish("Code.")?;
    let expected = match code {
        Code::Image(_) => "Image",
        Code::Zip(_) => "Zip",
    };
    if let Some(other) = sent.text("PackageType")?.filter(|name| name != expected) {
        return Err(refuse(format!(
            "PackageType is {other}, expected {expected} for this Code"
        )));
    }
    let record = json!({
        "functionId": named.id,
        "type": "container",
        "provider": changes.new_provider(&code.reference())?,
        "metadata": tags,
    });
    let mut function = parse(context, &record)?;
    changes.apply(&mut function)?;
    function.set_hops_max(LAMBDA_HOPS_MAX);
    crate::defaults::apply(context, &mut function);
    configuration::note_change(&mut function);
    Ok((validate(context, function)?, code))
}
