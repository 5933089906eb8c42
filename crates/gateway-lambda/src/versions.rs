//! Versions of functions, as AWS's clients publish, list and read them.

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use axum::response::{IntoResponse, Response};
use catalog::{VersionError, Versioned};
use gateway_core::{AwsKind, Error, Query};
use http::StatusCode;
use protocol::version::LATEST;
use protocol::{Function, Version};
use serde_json::{Map, Value, json};
use store::retry::ContentionError;
use store::retry_on_conflict;

use crate::context::Context;
use crate::function_request::FunctionRequest;
use crate::name::FunctionRef;
use crate::page::Page;
use crate::qualified::{QualifiedFunction, find, refused};
use crate::record::{read, revision_mismatch};
use crate::sent::RequestBody;
use crate::{attached, configuration};

/// Publishes a function's current record if `check` accepts it. The check runs again on each retry.
///
/// # Errors
/// Fails if the function does not exist, `check` rejects it, or it has too many versions.
pub(crate) async fn publish_if(
    context: &Context,
    named: &FunctionRef,
    description: Option<String>,
    check: impl Fn(&Versioned<Function>) -> Result<(), Error>,
) -> Result<Map<String, Value>, Error> {
    let catalog = context.catalog();
    retry_on_conflict!(format!("function {}", named.id), {
        let stored = read(context, named).await?;
        check(&stored)?;
        let space = context.space.as_str();
        let id = named.id.as_str();
        let published = catalog.publish(space, id, description.clone(), Some(stored.revision));
        match published.await {
            Ok(published) => {
                return Ok(QualifiedFunction::of_version(published.stored).configuration(context));
            }
            Err(catalog::Error::Changed { .. }) => {}
            Err(error) => return Err(refused(error, context, named)),
        }
    })
    .map_err(|ContentionError(_)| revision_mismatch())
}

/// Publish a version of a function (AWS Lambda's `PublishVersion`).
#[utoipa::path(
    post,
    path = "/2015-03-31/functions/{name}/versions",
    operation_id = "aws_publish_version",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN")),
    request_body = Value,
    responses(
        (status = 201, description = "The new version, or the newest existing one if the function has not changed since", body = Value),
        (status = 404, description = "There is no such function"),
        (status = 409, description = "The function has reached its limit of versions"),
        (status = 412, description = "`RevisionId` does not match the function's current revision"),
    ),
)]
pub(crate) async fn publish(function: FunctionRequest, body: Bytes) -> Result<Response, Error> {
    let (context, named) = function.authorize(Scope::Write)?;
    let mut sent = RequestBody::read(&body)?;
    let description = sent.text("Description")?.filter(|text| !text.is_empty());
    let revision_id = sent.text("RevisionId")?;
    let hash = sent.text("CodeSha256")?;
    sent.finish("")?;
    let check = |stored: &Versioned<Function>| {
        if let Some(expected) = &revision_id
            && *expected != configuration::revision_id(stored)
        {
            return Err(revision_mismatch());
        }
        let current = configuration::code_hash(&stored.record).unwrap_or_default();
        match &hash {
            Some(expected) if *expected != current => Err(Error::aws(
                AwsKind::InvalidParameterValue,
                format!(
                    "CodeSHA256 ({expected}) is different from current CodeSHA256 in $LATEST ({current}). Please try again with the CodeSHA256 in $LATEST."
                ),
            )),
            _ => Ok(()),
        }
    };
    let version = publish_if(&context, &named, description, check).await?;
    Ok((StatusCode::CREATED, Json(version)).into_response())
}

/// List the versions of a function (AWS Lambda's `ListVersionsByFunction`).
#[utoipa::path(
    get,
    path = "/2015-03-31/functions/{name}/versions",
    operation_id = "aws_list_versions_by_function",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), Page),
    responses(
        (status = 200, description = "`$LATEST`, followed by the published versions, oldest first", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn list(
    function: FunctionRequest,
    Query(page): Query<Page>,
) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize(Scope::Read)?;
    let latest = find(&context, &named).await?;
    let catalog = context.catalog();
    let space = context.space.as_str();
    let id = named.id.as_str();
    let published = catalog.versions(space, id).await;
    let published = published.map_err(|error| refused(error, &context, &named))?;
    let published = published.into_iter().map(QualifiedFunction::of_version);
    let all: Vec<_> = std::iter::once(latest).chain(published).collect();
    let name = |function: &QualifiedFunction| sort_key(&function.stored.record);
    let (versions, next) = page.select(all, name, context.page_len_max())?;
    let versions: Vec<_> = versions
        .iter()
        .map(|function| function.listed_version(&context))
        .collect();
    Ok(Json(json!({"Versions": versions, "NextMarker": next})))
}

/// A key that sorts `$LATEST` first, and then versions by number.
pub(crate) fn sort_key(function: &Function) -> String {
    match function.version {
        None => LATEST.to_owned(),
        Some(version) => format!("{:010}", version.number()),
    }
}

/// Removes a version, if it exists.
///
/// # Errors
/// When there is no such function, or an alias uses the version.
pub(crate) async fn delete(
    context: &Context,
    named: &FunctionRef,
    version: Version,
) -> Result<(), Error> {
    let catalog = context.catalog();
    let deleted = catalog.delete_version(context.space.as_str(), named.id.as_str(), version);
    match deleted.await {
        Ok(()) | Err(catalog::Error::Version(VersionError::NotFound { .. })) => {
            attached::forget(context, named).await
        }
        Err(error) => Err(refused(error, context, &named.unqualified())),
    }
}
