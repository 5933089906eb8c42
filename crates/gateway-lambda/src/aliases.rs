//! Function aliases. AWS's routing configuration maps to an alias's weights.

use std::collections::BTreeMap;

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use axum::response::{IntoResponse, Response};
use catalog::{AliasPrecondition, VersionError, Versioned};
use gateway_core::{Error, PathParams, Query};
use http::StatusCode;
use protocol::version::{LATEST, Target};
use protocol::{Alias, AliasName, Qualifier, Version};
use serde::Deserialize;
use serde_json::{Value, json};
use store::retry_on_conflict;
use utoipa::IntoParams;

use crate::context::Context;
use crate::name::{FunctionRef, invalid};
use crate::page::Page;
use crate::qualified::refused;
use crate::record::revision_mismatch;
use crate::sent::{RequestBody, mismatch, refuse};

const VERSIONS: &str = "the number of a version, or $LATEST";

/// The alias fields in a request.
#[derive(Debug)]
struct RequestedAlias {
    /// The inner `None` is `$LATEST`.
    version: Option<Option<Version>>,
    description: Option<String>,
    weights: Option<BTreeMap<Version, f64>>,
}

impl RequestedAlias {
    fn take(sent: &mut RequestBody) -> Result<Self, Error> {
        let version = match sent.text("FunctionVersion")? {
            None => None,
            Some(text) if text == LATEST => Some(None),
            Some(text) => {
                let parsed = text.parse::<Version>();
                let invalid = |_| mismatch("FunctionVersion", &json!(text), VERSIONS);
                Some(Some(parsed.map_err(invalid)?))
            }
        };
        let weights = match sent.object("RoutingConfig")? {
            None => None,
            Some(mut config) => {
                let member = "AdditionalVersionWeights";
                let weights = config.take(member).unwrap_or_else(|| json!({}));
                config.finish("RoutingConfig.")?;
                let parsed = serde_json::from_value(weights.clone());
                let expected = "an object that maps versions to weights from 0 to 1";
                Some(parsed.map_err(|_| mismatch(member, &weights, expected))?)
            }
        };
        Ok(Self {
            version,
            description: sent.text("Description")?,
            weights,
        })
    }

    /// Builds the alias's target, keeping the current values of omitted fields.
    fn target(&self, current: Option<&Target>) -> Result<Option<Target>, Error> {
        let weights = self.weights.as_ref();
        let weights = weights.or_else(|| current.map(|target| &target.weights));
        let weights = weights.cloned().unwrap_or_default();
        let current_version = current.map(|target| target.version);
        match self.version.unwrap_or(current_version) {
            Some(version) => Ok(Some(Target {
                version,
                weights,
                canary: current.and_then(|target| target.canary.clone()),
            })),
            None if weights.is_empty() => Ok(None),
            None => Err(refuse(
                "$LATEST is not supported for an alias pointing to more than 1 version",
            )),
        }
    }
}

/// Parses the function name of a path, which must not have a qualifier.
fn parse_function(name: &str) -> Result<FunctionRef, Error> {
    let named = FunctionRef::read(name, None)?;
    match named.qualifier {
        None => Ok(named),
        Some(_) => Err(invalid("functionName", name, "a name without a qualifier")),
    }
}

fn alias_name(text: &str) -> Result<AliasName, Error> {
    text.parse().map_err(|_| {
        invalid(
            "name",
            text,
            "an alias: letters, digits, '-' and '_', and not digits alone",
        )
    })
}

/// The full name of an alias, for errors.
fn qualified(named: &FunctionRef, name: &AliasName) -> FunctionRef {
    FunctionRef::new(named.id.clone(), Some(Qualifier::Alias(name.clone())))
}

fn alias_json(context: &Context, stored: &Versioned<Alias>) -> Value {
    let alias = &stored.record;
    let mut fields = json!({
        "AliasArn": context.arn(&alias.function_id, Some(alias.name.as_str())),
        "Name": alias.name,
        "FunctionVersion": version_text(alias),
        "Description": alias.description.as_deref().unwrap_or_default(),
        "RevisionId": stored.revision.0.to_string(),
    });
    if let Some(target) = &alias.target
        && !target.weights.is_empty()
    {
        fields["RoutingConfig"] = json!({"AdditionalVersionWeights": target.weights});
    }
    fields
}

fn version_text(alias: &Alias) -> String {
    match &alias.target {
        Some(target) => target.version.to_string(),
        None => LATEST.to_owned(),
    }
}

/// Create an alias of a function (AWS Lambda's `CreateAlias`).
#[utoipa::path(
    post,
    path = "/2015-03-31/functions/{name}/aliases",
    operation_id = "aws_create_alias",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN")),
    request_body = Value,
    responses(
        (status = 201, description = "The alias", body = Value),
        (status = 404, description = "There is no such function or version"),
        (status = 409, description = "An alias with this name already exists"),
    ),
)]
pub(crate) async fn create(
    PathParams(name): PathParams<String>,
    context: Context,
    body: Bytes,
) -> Result<Response, Error> {
    context.may(Scope::Write)?;
    let named = parse_function(&name)?;
    let mut sent = RequestBody::read(&body)?;
    let name = sent.text("Name")?.unwrap_or_default();
    let name = alias_name(&name)?;
    let requested = RequestedAlias::take(&mut sent)?;
    sent.finish("")?;
    if requested.version.is_none() {
        return Err(mismatch("FunctionVersion", &Value::Null, VERSIONS));
    }
    let alias = Alias {
        space: context.space.clone(),
        function_id: named.id.clone(),
        name,
        target: requested.target(None)?,
        description: requested.description.filter(|text| !text.is_empty()),
        previous: None,
    };
    let catalog = context.catalog();
    let written = catalog.set_alias(alias, AliasPrecondition::Absent).await;
    let written = written.map_err(|error| refused(error, &context, &named))?;
    Ok((
        StatusCode::CREATED,
        Json(alias_json(&context, &written.stored)),
    )
        .into_response())
}

/// Change an alias of a function (AWS Lambda's `UpdateAlias`). On every node, its version and weights change together.
#[utoipa::path(
    put,
    path = "/2015-03-31/functions/{name}/aliases/{alias}",
    operation_id = "aws_update_alias",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), ("alias" = String, Path, description = "The alias")),
    request_body = Value,
    responses(
        (status = 200, description = "The alias", body = Value),
        (status = 404, description = "There is no such alias"),
        (status = 412, description = "`RevisionId` does not match the alias's current revision"),
    ),
)]
pub(crate) async fn update(
    PathParams((name, alias)): PathParams<(String, String)>,
    context: Context,
    body: Bytes,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Write)?;
    let named = parse_function(&name)?;
    let name = alias_name(&alias)?;
    let mut sent = RequestBody::read(&body)?;
    let requested = RequestedAlias::take(&mut sent)?;
    let revision_id = sent.text("RevisionId")?;
    sent.finish("")?;
    let catalog = context.catalog();
    let space = context.space.as_str();
    let id = named.id.as_str();
    retry_on_conflict!(format!("alias {name}"), {
        let stored = catalog.alias(space, id, name.as_str()).await;
        let stored = stored.map_err(|error| refused(error, &context, &qualified(&named, &name)))?;
        if let Some(expected) = &revision_id
            && *expected != stored.revision.0.to_string()
        {
            return Err(revision_mismatch());
        }
        let mut alias = Alias::clone(&stored.record);
        alias.target = requested.target(alias.target.as_ref())?;
        if let Some(text) = &requested.description {
            alias.description = Some(text.clone()).filter(|text| !text.is_empty());
        }
        match catalog
            .set_alias(alias, AliasPrecondition::At(stored.revision))
            .await
        {
            Ok(written) => return Ok(Json(alias_json(&context, &written.stored))),
            Err(catalog::Error::Version(VersionError::AliasChanged { .. })) => {}
            Err(error) => return Err(refused(error, &context, &named)),
        }
    })
}

/// Read an alias of a function (AWS Lambda's `GetAlias`).
#[utoipa::path(
    get,
    path = "/2015-03-31/functions/{name}/aliases/{alias}",
    operation_id = "aws_get_alias",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), ("alias" = String, Path, description = "The alias")),
    responses(
        (status = 200, description = "The alias", body = Value),
        (status = 404, description = "There is no such alias"),
    ),
)]
pub(crate) async fn get(
    PathParams((name, alias)): PathParams<(String, String)>,
    context: Context,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let named = parse_function(&name)?;
    let name = alias_name(&alias)?;
    let catalog = context.catalog();
    let space = context.space.as_str();
    let id = named.id.as_str();
    let stored = catalog.alias(space, id, name.as_str()).await;
    let stored = stored.map_err(|error| refused(error, &context, &qualified(&named, &name)))?;
    Ok(Json(alias_json(&context, &stored)))
}

/// Selects aliases.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct AliasFilter {
    /// Only aliases that point to this version.
    #[serde(default, rename = "FunctionVersion")]
    function_version: Option<String>,
}

/// List the aliases of a function (AWS Lambda's `ListAliases`).
#[utoipa::path(
    get,
    path = "/2015-03-31/functions/{name}/aliases",
    operation_id = "aws_list_aliases",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), AliasFilter, Page),
    responses(
        (status = 200, description = "A page of aliases, sorted by name", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn list(
    PathParams(name): PathParams<String>,
    Query(filter): Query<AliasFilter>,
    Query(page): Query<Page>,
    context: Context,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let named = parse_function(&name)?;
    let catalog = context.catalog();
    let space = context.space.as_str();
    let id = named.id.as_str();
    let all = catalog.aliases(space, id).await;
    let mut all = all.map_err(|error| refused(error, &context, &named))?;
    if let Some(version) = filter.function_version {
        all.retain(|stored| version_text(&stored.record) == version);
    }
    all.sort_by(|one, other| one.record.name.cmp(&other.record.name));
    let name = |stored: &Versioned<Alias>| stored.record.name.to_string();
    let (aliases, next) = page.select(all, name, context.page_len_max())?;
    let aliases: Vec<_> = aliases
        .iter()
        .map(|stored| alias_json(&context, stored))
        .collect();
    Ok(Json(json!({"Aliases": aliases, "NextMarker": next})))
}

/// Delete an alias of a function (AWS Lambda's `DeleteAlias`).
#[utoipa::path(
    delete,
    path = "/2015-03-31/functions/{name}/aliases/{alias}",
    operation_id = "aws_delete_alias",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), ("alias" = String, Path, description = "The alias")),
    responses(
        (status = 204, description = "The alias was deleted, or did not exist"),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn delete(
    PathParams((name, alias)): PathParams<(String, String)>,
    context: Context,
) -> Result<StatusCode, Error> {
    context.may(Scope::Write)?;
    let named = parse_function(&name)?;
    let name = alias_name(&alias)?;
    let catalog = context.catalog();
    let space = context.space.as_str();
    let id = named.id.as_str();
    match catalog.delete_alias(space, id, name.as_str(), None).await {
        Ok(()) | Err(catalog::Error::Version(VersionError::AliasNotFound { .. })) => {}
        Err(error) => return Err(refused(error, &context, &named)),
    }
    super::attached::forget(&context, &qualified(&named, &name)).await?;
    Ok(StatusCode::NO_CONTENT)
}
