//! Versions of functions, as AWS's clients publish, list and read them.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use catalog::{VersionError, Versioned};
use http::StatusCode;
use protocol::version::LATEST;
use protocol::{Function, PublishedVersion, Qualifier, Version};
use serde_json::{Map, Value, json};

use super::deploy::{Page, TRIES, changed_meanwhile, read};
use super::name::Named;
use super::sent::Sent;
use super::{Context, configuration};
use crate::admin::{Query, Segments};
use crate::error::{AwsKind, Error};
use crate::surface::Shared;

/// A function as it is now, or a version of it.
pub(super) struct QualifiedFunction {
    pub(super) stored: Versioned<Function>,
    /// The description of the version.
    description: Option<String>,
    /// The alias that it was found by.
    alias: Option<String>,
    /// When it was published.
    published_at: Option<SystemTime>,
}

impl QualifiedFunction {
    pub(super) fn latest(stored: Versioned<Function>) -> Self {
        Self {
            stored,
            description: None,
            alias: None,
            published_at: None,
        }
    }

    pub(super) fn of_version(version: Versioned<PublishedVersion>) -> Self {
        Self {
            description: version.record.description.clone(),
            stored: Versioned {
                record: Arc::new(version.record.function.clone()),
                revision: version.revision,
            },
            alias: None,
            published_at: Some(UNIX_EPOCH + Duration::from_millis(version.record.published_at_ms)),
        }
    }

    /// The record as AWS's `FunctionConfiguration`.
    pub(super) fn configuration(&self, context: &Context) -> Map<String, Value> {
        let mut fields = configuration::to_json(context, &self.stored);
        if let Some(text) = &self.description {
            fields.insert("Description".to_owned(), json!(text));
        }
        if let Some(moment) = self.published_at {
            let moment = configuration::time(moment);
            fields.insert("LastModified".to_owned(), json!(moment));
        }
        if let Some(alias) = &self.alias {
            let arn = context.arn(&self.stored.record.function_id, Some(alias));
            fields.insert("FunctionArn".to_owned(), json!(arn));
        }
        fields
    }
}

/// Reads a function, a version, or the version that an alias stands for.
///
/// # Errors
/// When it does not exist.
pub(super) async fn find(
    shared: &Shared,
    context: &Context,
    named: &Named,
) -> Result<QualifiedFunction, Error> {
    let (space, id) = (context.space.as_str(), named.id.as_str());
    let catalog = shared.catalog();
    let version = match &named.qualifier {
        None | Some(Qualifier::Latest) => {
            let stored = read(shared, context, named).await?;
            return Ok(QualifiedFunction::latest(stored));
        }
        Some(Qualifier::Version(version)) => catalog.version(space, id, *version).await,
        Some(Qualifier::Alias(name)) => match catalog.alias(space, id, name.as_str()).await {
            Ok(alias) => {
                let version = alias.record.target.version;
                let version = catalog.version(space, id, version).await;
                let function = version.map(QualifiedFunction::of_version);
                let alias = Some(name.to_string());
                return function
                    .map(|function| QualifiedFunction { alias, ..function })
                    .map_err(|error| refused(error, context, named));
            }
            Err(error) => Err(error),
        },
    };
    version
        .map(QualifiedFunction::of_version)
        .map_err(|error| refused(error, context, named))
}

/// Converts a catalog's error. A missing function, version or alias becomes AWS's "not found" error.
pub(super) fn refused(error: catalog::Error, context: &Context, named: &Named) -> Error {
    match error {
        catalog::Error::NotFound { .. }
        | catalog::Error::Version(
            VersionError::NotFound { .. } | VersionError::AliasNotFound { .. },
        ) => context.not_found(named),
        error => error.into(),
    }
}

/// Publishes the current record of a function, if `check` accepts it. Each record that is read is checked.
///
/// # Errors
/// When there is no such function, `check` refuses it, or it has too many versions.
pub(super) async fn publish_if(
    shared: &Shared,
    context: &Context,
    named: &Named,
    description: Option<String>,
    check: impl Fn(&Versioned<Function>) -> Result<(), Error>,
) -> Result<Map<String, Value>, Error> {
    let catalog = shared.catalog();
    for _ in 0..TRIES {
        let stored = read(shared, context, named).await?;
        check(&stored)?;
        let (space, id) = (context.space.as_str(), named.id.as_str());
        let published = catalog.publish(space, id, description.clone(), Some(stored.revision));
        match published.await {
            Ok(published) => {
                return Ok(QualifiedFunction::of_version(published.stored).configuration(context));
            }
            Err(catalog::Error::Changed { .. }) => {}
            Err(error) => return Err(refused(error, context, named)),
        }
    }
    Err(changed_meanwhile())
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
        (status = 201, description = "The version. If the function has not changed since the newest version, that one", body = Value),
        (status = 404, description = "There is no such function"),
        (status = 409, description = "The function has as many versions as it may have"),
        (status = 412, description = "`RevisionId` is not that of the function"),
    ),
)]
pub(super) async fn publish(
    State(shared): State<Arc<Shared>>,
    Segments(name): Segments<String>,
    context: Context,
    body: Bytes,
) -> Result<Response, Error> {
    context.may(Scope::Write)?;
    let named = Named::read(&name, None)?;
    let mut sent = Sent::read(&body)?;
    let description = sent.text("Description")?.filter(|text| !text.is_empty());
    let revision_id = sent.text("RevisionId")?;
    let hash = sent.text("CodeSha256")?;
    sent.finish("")?;
    let check = |stored: &Versioned<Function>| {
        if let Some(expected) = &revision_id
            && *expected != configuration::revision_id(stored)
        {
            return Err(changed_meanwhile());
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
    let version = publish_if(&shared, &context, &named, description, check).await?;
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
        (status = 200, description = "The function as it is now, then its versions, oldest first", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(super) async fn list(
    State(shared): State<Arc<Shared>>,
    Segments(name): Segments<String>,
    Query(page): Query<Page>,
    context: Context,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let named = Named::read(&name, None)?;
    let latest = find(&shared, &context, &named).await?;
    let catalog = shared.catalog();
    let (space, id) = (context.space.as_str(), named.id.as_str());
    let published = catalog.versions(space, id).await;
    let published = published.map_err(|error| refused(error, &context, &named))?;
    let published = published.into_iter().map(QualifiedFunction::of_version);
    let all: Vec<_> = std::iter::once(latest).chain(published).collect();
    let name = |function: &QualifiedFunction| sort_key(&function.stored.record);
    let (versions, next) = page.select(all, name, shared.lambda.page_len_max)?;
    let versions: Vec<_> = versions
        .iter()
        .map(|function| function.configuration(&context))
        .collect();
    Ok(Json(json!({"Versions": versions, "NextMarker": next})))
}

/// A text that sorts versions by their number, after the function as it is now.
pub(super) fn sort_key(function: &Function) -> String {
    match function.version {
        None => LATEST.to_owned(),
        Some(version) => format!("{:010}", version.number()),
    }
}

/// Removes a version.
///
/// # Errors
/// When there is none, or an alias uses it.
pub(super) async fn delete(
    shared: &Shared,
    context: &Context,
    named: &Named,
    version: Version,
) -> Result<(), Error> {
    let catalog = shared.catalog();
    let deleted = catalog.delete_version(context.space.as_str(), named.id.as_str(), version);
    deleted
        .await
        .map_err(|error| refused(error, context, named))?;
    super::attached::forget(shared, context, named).await
}
