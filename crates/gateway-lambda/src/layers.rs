//! Publishes, reads and deletes versions of layers.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use catalog::Versioned;
use gateway_core::{AwsKind, Error, GatewayState, PathParams, routes};
use http::StatusCode;
use protocol::package::LayerVersion;
use serde_json::{Value, json};
use utoipa_axum::router::OpenApiRouter;

use crate::code::{self, Code, CodeReference};
use crate::context::Context;
use crate::download::Endpoint;
use crate::sent::{RequestBody, mismatch, refuse};
use crate::{configuration, layer_name};

mod list;
mod policy;

/// The routes of layers.
pub(crate) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list::layers))
        .routes(routes!(list::versions, publish))
        .routes(routes!(get, delete))
        .routes(routes!(policy::get, policy::add))
        .routes(routes!(policy::remove))
}

/// Publish a version of a layer (AWS Lambda's `PublishLayerVersion`).
#[utoipa::path(
    post,
    path = "/2018-10-31/layers/{name}/versions",
    operation_id = "aws_publish_layer_version",
    tag = "aws",
    params(("name" = String, Path, description = "The layer's name or ARN")),
    request_body = Value,
    responses(
        (status = 201, description = "The version", body = Value),
        (status = 409, description = "The space has reached its limit of layer versions"),
    ),
)]
async fn publish(
    PathParams(layer): PathParams<String>,
    context: Context,
    endpoint: Endpoint,
    body: Bytes,
) -> Result<(StatusCode, Json<Value>), Error> {
    context.may(Scope::Write)?;
    let name = layer_name::parse(&layer)?.to_owned();
    let mut sent = RequestBody::read(&body)?;
    let mut source = sent.object("Content")?.unwrap_or_else(RequestBody::empty);
    let code = Code::take(&context, &mut source, "Content.").await?;
    source.finish("Content.")?;
    let CodeReference::Zip(content) = code.reference() else {
        return Err(refuse("Content.ImageUri is set, expected a zip archive"));
    };
    let layer = LayerVersion {
        space: context.space.clone(),
        name,
        version: 0,
        content,
        published_at_ms: support::clock::now_ms(),
        description: sent.short_text("Description", 256)?.unwrap_or_default(),
        license: sent.short_text("LicenseInfo", 512)?,
        runtimes: sent.list("CompatibleRuntimes")?.unwrap_or_default(),
        architectures: sent.list("CompatibleArchitectures")?.unwrap_or_default(),
        policy: Vec::new(),
    };
    sent.finish("")?;
    check_compatibility(&layer)?;
    code.store(&context).await?;
    let layer = context.catalog().layers().publish(layer).await?;
    Ok((
        StatusCode::CREATED,
        describe(&context, &endpoint, &layer).await?,
    ))
}

/// Read a version of a layer (AWS Lambda's `GetLayerVersion`).
#[utoipa::path(
    get,
    path = "/2018-10-31/layers/{name}/versions/{version}",
    operation_id = "aws_get_layer_version",
    tag = "aws",
    params(("name" = String, Path, description = "The layer's name or ARN"), ("version" = u32, Path, description = "The number of the version")),
    responses(
        (status = 200, description = "The version, with the location of its archive", body = Value),
        (status = 404, description = "There is no such version"),
    ),
)]
async fn get(
    PathParams((layer, version)): PathParams<(String, String)>,
    context: Context,
    endpoint: Endpoint,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let layer = read(
        &context,
        layer_name::parse(&layer)?,
        layer_name::parse_version(&version)?,
    )
    .await?;
    describe(&context, &endpoint, &layer).await
}

/// Delete a version of a layer (AWS Lambda's `DeleteLayerVersion`).
///
/// Functions that already use the version keep it.
#[utoipa::path(
    delete,
    path = "/2018-10-31/layers/{name}/versions/{version}",
    operation_id = "aws_delete_layer_version",
    tag = "aws",
    params(("name" = String, Path, description = "The layer's name or ARN"), ("version" = u32, Path, description = "The number of the version")),
    responses((status = 204, description = "The version was deleted, or did not exist")),
)]
async fn delete(
    PathParams((layer, version)): PathParams<(String, String)>,
    context: Context,
) -> Result<StatusCode, Error> {
    context.may(Scope::Write)?;
    let name = layer_name::parse(&layer)?;
    let version = layer_name::parse_version(&version)?;
    context
        .catalog()
        .layers()
        .delete(context.space.as_str(), name, version)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Any runtime is accepted, since layers often list some that AWS has retired.
fn check_compatibility(layer: &LayerVersion) -> Result<(), Error> {
    let runtimes = &layer.runtimes;
    let architectures = &layer.architectures;
    if runtimes.len() > 15 || runtimes.iter().any(|name| name.len() > 64) {
        return Err(mismatch(
            "CompatibleRuntimes",
            &json!(runtimes),
            "at most 15 names of runtimes",
        ));
    }
    if architectures.len() > 2
        || architectures
            .iter()
            .any(|name| name != "x86_64" && name != "arm64")
    {
        return Err(mismatch(
            "CompatibleArchitectures",
            &json!(architectures),
            "x86_64, arm64 or both",
        ));
    }
    Ok(())
}

async fn read(context: &Context, name: &str, version: u32) -> Result<Arc<LayerVersion>, Error> {
    Ok(read_stored(context, name, version).await?.record)
}

async fn read_stored(
    context: &Context,
    name: &str,
    version: u32,
) -> Result<Versioned<LayerVersion>, Error> {
    let stored = context
        .catalog()
        .layers()
        .get(context.space.as_str(), name, version)
        .await?;
    stored.ok_or_else(|| {
        let arn = context.layer_arn(name);
        Error::aws(
            AwsKind::ResourceNotFound,
            format!("Layer version {arn}:{version} does not exist."),
        )
    })
}

/// Formats a layer version as a list item.
fn summary(context: &Context, layer: &LayerVersion) -> Value {
    json!({
        "LayerVersionArn": format!("{}:{}", context.layer_arn(&layer.name), layer.version),
        "Version": layer.version,
        "Description": layer.description,
        "CreatedDate": configuration::time(UNIX_EPOCH + Duration::from_millis(layer.published_at_ms)),
        "LicenseInfo": layer.license,
        "CompatibleRuntimes": (!layer.runtimes.is_empty()).then_some(&layer.runtimes),
        "CompatibleArchitectures": (!layer.architectures.is_empty()).then_some(&layer.architectures),
    })
}

async fn describe(
    context: &Context,
    endpoint: &Endpoint,
    layer: &LayerVersion,
) -> Result<Json<Value>, Error> {
    let location = endpoint
        .location(&context.shared, &layer.space, layer.content)
        .await?;
    let mut fields = summary(context, layer);
    fields["LayerArn"] = context.layer_arn(&layer.name).into();
    fields["Content"] = json!({"Location": location, "CodeSha256": code::sha256(&layer.content), "CodeSize": layer.content.size});
    Ok(Json(fields))
}
