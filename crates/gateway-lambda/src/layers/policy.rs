//! Resource policies of layers. They are stored for deploy tools and grant nothing: a layer stays in its space.

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use gateway_core::{AwsKind, Error, PathParams, Query};
use http::StatusCode;
use protocol::package::LayerVersion;
use serde_json::{Value, json};
use store::retry_on_conflict;

use super::read_stored;
use crate::context::Context;
use crate::layer_name;
use crate::permissions::{
    ExpectedRevision, add_statement, document, remove_statement, take_statement,
};
use crate::record::revision_mismatch;
use crate::sent::RequestBody;

/// Add a statement to the policy of a layer version (AWS Lambda's `AddLayerVersionPermission`).
///
/// The policy is stored and has no effect.
#[utoipa::path(
    post,
    path = "/2018-10-31/layers/{name}/versions/{version}/policy",
    operation_id = "aws_add_layer_version_permission",
    tag = "aws",
    params(
        ("name" = String, Path, description = "The layer's name or ARN"),
        ("version" = u32, Path, description = "The number of the version"),
        ExpectedRevision,
    ),
    request_body = Value,
    responses(
        (status = 201, description = "The statement", body = Value),
        (status = 404, description = "There is no such version"),
        (status = 409, description = "A statement with this ID already exists"),
        (status = 412, description = "`RevisionId` does not match the policy's current revision"),
    ),
)]
pub(super) async fn add(
    PathParams((layer, version)): PathParams<(String, String)>,
    Query(expected): Query<ExpectedRevision>,
    context: Context,
    body: Bytes,
) -> Result<(StatusCode, Json<Value>), Error> {
    context.may(Scope::Write)?;
    let (name, version) = parse(&layer, &version)?;
    let mut sent = RequestBody::read(&body)?;
    let arn = format!("{}:{version}", context.layer_arn(name));
    let mut statement = take_statement(&mut sent, &arn)?;
    if let Some(id) = sent.text("OrganizationId")? {
        statement["Condition"]["StringEquals"]["aws:PrincipalOrgID"] = json!(id);
    }
    sent.finish("")?;
    let edit = |all: &mut Vec<Value>| add_statement(all, &statement);
    let revision_id = change(&context, (name, version), &expected, edit).await?;
    let response = json!({"Statement": statement.to_string(), "RevisionId": revision_id});
    Ok((StatusCode::CREATED, Json(response)))
}

/// Read the policy of a layer version (AWS Lambda's `GetLayerVersionPolicy`).
#[utoipa::path(
    get,
    path = "/2018-10-31/layers/{name}/versions/{version}/policy",
    operation_id = "aws_get_layer_version_policy",
    tag = "aws",
    params(
        ("name" = String, Path, description = "The layer's name or ARN"),
        ("version" = u32, Path, description = "The number of the version"),
    ),
    responses(
        (status = 200, description = "The policy", body = Value),
        (status = 404, description = "There is no such version, or it has no policy"),
    ),
)]
pub(super) async fn get(
    PathParams((layer, version)): PathParams<(String, String)>,
    context: Context,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let (name, version) = parse(&layer, &version)?;
    let stored = read_stored(&context, name, version).await?;
    let all = statements(&stored.record);
    if all.is_empty() {
        let message = "No policy is associated with the given resource.";
        return Err(Error::aws(AwsKind::ResourceNotFound, message));
    }
    let revision_id = stored.revision.0.to_string();
    Ok(Json(
        json!({"Policy": document(&all), "RevisionId": revision_id}),
    ))
}

/// Remove a statement from the policy of a layer version (AWS Lambda's `RemoveLayerVersionPermission`).
#[utoipa::path(
    delete,
    path = "/2018-10-31/layers/{name}/versions/{version}/policy/{statement}",
    operation_id = "aws_remove_layer_version_permission",
    tag = "aws",
    params(
        ("name" = String, Path, description = "The layer's name or ARN"),
        ("version" = u32, Path, description = "The number of the version"),
        ("statement" = String, Path, description = "The id of the statement"),
        ExpectedRevision,
    ),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "There is no such version or statement"),
        (status = 412, description = "`RevisionId` does not match the policy's current revision"),
    ),
)]
pub(super) async fn remove(
    PathParams((layer, version, id)): PathParams<(String, String, String)>,
    Query(expected): Query<ExpectedRevision>,
    context: Context,
) -> Result<StatusCode, Error> {
    context.may(Scope::Write)?;
    let edit = |all: &mut Vec<Value>| remove_statement(all, &id);
    change(&context, parse(&layer, &version)?, &expected, edit).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn parse<'a>(layer: &'a str, version: &str) -> Result<(&'a str, u32), Error> {
    Ok((
        layer_name::parse(layer)?,
        layer_name::parse_version(version)?,
    ))
}

fn statements(layer: &LayerVersion) -> Vec<Value> {
    let texts = layer.policy.iter();
    texts
        .filter_map(|text| serde_json::from_str(text).ok())
        .collect()
}

/// Edits the statements, retrying on conflict. Returns the new `RevisionId`.
async fn change(
    context: &Context,
    (name, version): (&str, u32),
    expected: &ExpectedRevision,
    edit: impl Fn(&mut Vec<Value>) -> Result<(), Error>,
) -> Result<String, Error> {
    retry_on_conflict!(format!("the policy of layer {name}"), {
        let stored = read_stored(context, name, version).await?;
        if let Some(id) = &expected.revision_id
            && *id != stored.revision.0.to_string()
        {
            return Err(revision_mismatch());
        }
        let mut all = statements(&stored.record);
        edit(&mut all)?;
        let policy = all.iter().map(Value::to_string).collect();
        if let Some(revision) = context
            .catalog()
            .layers()
            .set_policy(&stored, policy)
            .await?
        {
            return Ok(revision.0.to_string());
        }
    })
}
