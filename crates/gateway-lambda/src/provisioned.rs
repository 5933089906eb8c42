//! Provisioned concurrency: the instances of a version or an alias that are kept running, like `scaling.min`.

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use catalog::attached::{AttachedSetting, INSTANCES_MAX, ProvisionedConcurrency};
use gateway_core::{AwsKind, Error, Query};
use http::StatusCode;
use protocol::api::NodeScaling;
use protocol::{Function, Qualifier, Version};
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::IntoParams;

use crate::context::Context;
use crate::function_request::{FunctionRequest, QualifierQuery};
use crate::name::FunctionRef;
use crate::page::Page;
use crate::sent::{RequestBody, mismatch};
use crate::{attached, configuration};

/// Selects between the two operations of one path.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Listing {
    /// `ALL` lists the configurations of all versions and aliases.
    #[serde(default, rename = "List")]
    list: Option<String>,
}

/// Keep instances of a version or an alias running (AWS Lambda's `PutProvisionedConcurrencyConfig`).
#[utoipa::path(
    put,
    path = "/2019-09-30/functions/{name}/provisioned-concurrency",
    operation_id = "aws_put_provisioned_concurrency_config",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
        QualifierQuery,
    ),
    request_body = Value,
    responses(
        (status = 202, description = "The configuration and its status", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn put(
    function: FunctionRequest,
    body: Bytes,
) -> Result<(StatusCode, Json<Value>), Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    let qualifier = qualifier_of(&named)?;
    let target = crate::qualified::find(&context, &named).await?;
    if target.stored.record.version.is_none() {
        return Err(unpublished());
    }
    let mut sent = RequestBody::read(&body)?;
    let member = "ProvisionedConcurrentExecutions";
    let instances = sent.number(member, (1, INSTANCES_MAX))?;
    let instances = instances.ok_or_else(|| mismatch(member, &Value::Null, "1 to 10000"))?;
    sent.finish("")?;
    let provisioned = ProvisionedConcurrency {
        instances,
        modified: configuration::time(support::clock::now()),
    };
    let edit = |function: &mut Function| {
        if !function.is_pooled() {
            let message = format!(
                "{member} is not supported for function {}, which keeps no instances running: expected the contract lambda or http",
                named.id
            );
            return Err(Error::aws(AwsKind::InvalidParameterValue, message));
        }
        AttachedSetting::Provisioned.set(
            function,
            Some(qualifier),
            Some(json!(provisioned).to_string()),
        );
        check_reserved(function)
    };
    attached::change(&context, &named, None, edit).await?;
    let nodes = context.shared.node.scaling(&context.space, &named.id).await;
    let versions = versions_of(&context, &named, qualifier);
    Ok((
        StatusCode::ACCEPTED,
        Json(describe(&provisioned, &versions, &nodes)),
    ))
}

/// Read provisioned concurrency (AWS Lambda's `GetProvisionedConcurrencyConfig`).
///
/// With `List=ALL` this is `ListProvisionedConcurrencyConfigs`.
#[utoipa::path(
    get,
    path = "/2019-09-30/functions/{name}/provisioned-concurrency",
    operation_id = "aws_get_provisioned_concurrency_config",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
        QualifierQuery,
        Listing,
        Page,
    ),
    responses(
        (status = 200, description = "The configuration and its status, or a page of them", body = Value),
        (status = 404, description = "There is no such function or configuration"),
    ),
)]
pub(crate) async fn get(
    function: FunctionRequest,
    Query(listing): Query<Listing>,
    Query(page): Query<Page>,
) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Read)?;
    let stored = attached::read(&context, &named).await?;
    let nodes = context.shared.node.scaling(&context.space, &named.id).await;
    let to_json = |(qualifier, provisioned): &(Qualifier, ProvisionedConcurrency)| {
        let mut item = describe(
            provisioned,
            &versions_of(&context, &named, qualifier),
            &nodes,
        );
        item["FunctionArn"] = json!(context.arn(&named.id, Some(&qualifier.to_string())));
        item
    };
    let all: Vec<_> = ProvisionedConcurrency::all(&stored.record).collect();
    if listing.list.is_some() {
        let (items, next) = page.select(
            all,
            |(qualifier, _)| qualifier.to_string(),
            context.page_len_max(),
        )?;
        let items: Vec<_> = items.iter().map(to_json).collect();
        return Ok(Json(
            json!({"ProvisionedConcurrencyConfigs": items, "NextMarker": next}),
        ));
    }
    let wanted = qualifier_of(&named)?;
    let found = all.iter().find(|(qualifier, _)| qualifier == wanted);
    found.map(to_json).map(Json).ok_or_else(|| {
        Error::aws(
            AwsKind::ProvisionedConcurrencyConfigNotFound,
            "No Provisioned Concurrency Config found for this function",
        )
    })
}

/// Delete provisioned concurrency (AWS Lambda's `DeleteProvisionedConcurrencyConfig`).
#[utoipa::path(
    delete,
    path = "/2019-09-30/functions/{name}/provisioned-concurrency",
    operation_id = "aws_delete_provisioned_concurrency_config",
    tag = "aws",
    params(
        ("name" = String, Path, description = "A name, a partial ARN or an ARN"),
        QualifierQuery,
    ),
    responses(
        (status = 204, description = "The configuration was deleted, or did not exist"),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn delete(function: FunctionRequest) -> Result<StatusCode, Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    let qualifier = qualifier_of(&named)?;
    let edit = |function: &mut Function| {
        AttachedSetting::Provisioned.set(function, Some(qualifier), None);
        Ok(())
    };
    // Skip the qualifier lookup, so that this also works for a version or alias that another API has deleted.
    attached::change(&context, &named.unqualified(), None, edit).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Checks that no more is provisioned than reserved.
pub(crate) fn check_reserved(function: &Function) -> Result<(), Error> {
    let total: u64 = ProvisionedConcurrency::all(function)
        .map(|(_, provisioned)| u64::from(provisioned.instances))
        .sum();
    match function
        .limits
        .as_ref()
        .and_then(|limits| limits.concurrent)
    {
        Some(reserved) if total > u64::from(reserved) => Err(Error::aws(
            AwsKind::InvalidParameterValue,
            format!(
                "ProvisionedConcurrentExecutions would be {total} in total, expected at most ReservedConcurrentExecutions, {reserved}"
            ),
        )),
        _ => Ok(()),
    }
}

fn qualifier_of(named: &FunctionRef) -> Result<&Qualifier, Error> {
    named.qualifier.as_ref().ok_or_else(unpublished)
}

fn unpublished() -> Error {
    let message =
        "Provisioned Concurrency Configs cannot be applied to unpublished function versions.";
    Error::aws(AwsKind::InvalidParameterValue, message)
}

fn versions_of(context: &Context, named: &FunctionRef, qualifier: &Qualifier) -> Vec<Version> {
    match qualifier {
        Qualifier::Latest => Vec::new(),
        Qualifier::Version(version) => vec![*version],
        Qualifier::Alias(name) => {
            let registry = context.shared.node.registry();
            let alias = registry.alias(&context.space, &named.id, name);
            alias
                .into_iter()
                .flat_map(|alias| alias.record.versions())
                .collect()
        }
    }
}

/// Derives the status from the instances on all nodes. Failed starts are retried, so the status is never `FAILED`.
fn describe(
    provisioned: &ProvisionedConcurrency,
    versions: &[Version],
    nodes: &[NodeScaling],
) -> Value {
    let is_provisioned =
        |version: Option<Version>| version.is_some_and(|version| versions.contains(&version));
    let instances = nodes.iter().flat_map(|node| &node.instances);
    let running = instances
        .filter(|instance| is_provisioned(instance.version) && instance.state != "stopping");
    let requested = provisioned.instances as usize;
    let allocated = running.count().min(requested);
    let decisions = nodes.iter().flat_map(|node| &node.decisions);
    let failures = decisions.filter(|decision| {
        allocated < requested && decision.action == "fail" && is_provisioned(decision.version)
    });
    json!({
        "RequestedProvisionedConcurrentExecutions": requested,
        "AllocatedProvisionedConcurrentExecutions": allocated,
        "AvailableProvisionedConcurrentExecutions": allocated,
        "Status": if allocated == requested { "READY" } else { "IN_PROGRESS" },
        "StatusReason": failures.max_by_key(|failure| failure.at_ms).map(|failure| &failure.reason),
        "LastModified": provisioned.modified,
    })
}
