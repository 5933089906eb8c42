//! Manages function URL configurations. `gateway-ingress` serves the URLs.

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use gateway_core::{Error, GatewayState, Query};
use http::StatusCode;
use protocol::event::rfc3339;
use protocol::function_url::{AuthType, InvokeMode};
use protocol::{AliasName, FunctionUrl, Qualifier};
use serde_json::{Value, json};
use store::retry_on_conflict;
use support::clock::now_ms;

mod requested;

use self::requested::RequestedUrl;
use crate::context::Context;
use crate::function_request::{FunctionRequest, QualifierQuery};
use crate::name::{FunctionRef, invalid};
use crate::page::Page;
use crate::qualified::{find, refused};

/// Give a function or alias a URL (AWS Lambda's `CreateFunctionUrlConfig`).
#[utoipa::path(
    post,
    path = "/2021-10-31/functions/{name}/url",
    operation_id = "aws_create_function_url_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), QualifierQuery),
    request_body = Value,
    responses(
        (status = 201, description = "The URL and its configuration", body = Value),
        (status = 404, description = "There is no such function or alias"),
        (status = 409, description = "The function or alias already has a URL"),
    ),
)]
pub(crate) async fn create(
    function: FunctionRequest,
    body: Bytes,
) -> Result<(StatusCode, Json<Value>), Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    let requested = RequestedUrl::read(&body, &context.shared.lambda)?;
    requested.require_auth_type()?;
    let now_ms = now_ms();
    let url = requested.apply(FunctionUrl {
        space: context.space.clone(),
        function_id: named.id.clone(),
        alias: alias(&named)?.cloned(),
        url_id: FunctionUrl::random_url_id(),
        auth_type: AuthType::AwsIam,
        invoke_mode: InvokeMode::Buffered,
        cors: None,
        created_at_ms: now_ms,
        modified_at_ms: now_ms,
    });
    let stored = context.catalog().create(url).await;
    let stored = stored.map_err(|error| refused(error, &context, &named))?;
    let answer = to_json(&context, &stored.record);
    Ok((StatusCode::CREATED, Json(answer)))
}

/// Read the URL of a function or alias (AWS Lambda's `GetFunctionUrlConfig`).
#[utoipa::path(
    get,
    path = "/2021-10-31/functions/{name}/url",
    operation_id = "aws_get_function_url_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), QualifierQuery),
    responses(
        (status = 200, description = "The URL and its configuration", body = Value),
        (status = 404, description = "There is no such URL"),
    ),
)]
pub(crate) async fn get(function: FunctionRequest) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Read)?;
    let space = context.space.as_str();
    let id = record_id(&named)?;
    let stored = context
        .catalog()
        .get_applied::<FunctionUrl>(space, &id)
        .await?;
    Ok(Json(to_json(&context, &stored.record)))
}

/// Change the configuration of a URL (AWS Lambda's `UpdateFunctionUrlConfig`). The address does not change.
#[utoipa::path(
    put,
    path = "/2021-10-31/functions/{name}/url",
    operation_id = "aws_update_function_url_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), QualifierQuery),
    request_body = Value,
    responses(
        (status = 200, description = "The URL and its configuration", body = Value),
        (status = 404, description = "There is no such URL"),
        (status = 409, description = "The update kept conflicting with concurrent changes"),
    ),
)]
pub(crate) async fn update(function: FunctionRequest, body: Bytes) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    let space = context.space.as_str();
    let id = record_id(&named)?;
    let requested = RequestedUrl::read(&body, &context.shared.lambda)?;
    retry_on_conflict!(format!("the URL of {id}"), {
        let stored = context.catalog().get::<FunctionUrl>(space, &id).await?;
        let url = requested.apply(FunctionUrl {
            modified_at_ms: now_ms(),
            ..FunctionUrl::clone(&stored.record)
        });
        match context.catalog().update(url, Some(stored.revision)).await {
            Err(catalog::Error::Changed { .. }) => {}
            written => return Ok(Json(to_json(&context, &written?.record))),
        }
    })
}

/// Delete the URL of a function or alias (AWS Lambda's `DeleteFunctionUrlConfig`).
#[utoipa::path(
    delete,
    path = "/2021-10-31/functions/{name}/url",
    operation_id = "aws_delete_function_url_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), QualifierQuery),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "There is no such URL"),
    ),
)]
pub(crate) async fn delete(function: FunctionRequest) -> Result<StatusCode, Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    let space = context.space.as_str();
    let id = record_id(&named)?;
    context
        .catalog()
        .delete::<FunctionUrl>(space, &id, None)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the URLs of a function and its aliases (AWS Lambda's `ListFunctionUrlConfigs`).
#[utoipa::path(
    get,
    path = "/2021-10-31/functions/{name}/urls",
    operation_id = "aws_list_function_url_configs",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), Page),
    responses(
        (status = 200, description = "A page of URLs, sorted by alias", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn list(
    function: FunctionRequest,
    Query(page): Query<Page>,
) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize(Scope::Read)?;
    find(&context, &named).await?;
    let all = context
        .catalog()
        .list::<FunctionUrl>(context.space.as_str())
        .await?;
    let all = all.iter().map(|stored| &*stored.record);
    let own = all.filter(|url| url.function_id == named.id).collect();
    let id = |url: &&FunctionUrl| protocol::Record::id(*url);
    let (urls, next) = page.select(own, id, context.page_len_max())?;
    let urls: Vec<_> = urls.iter().map(|url| to_json(&context, url)).collect();
    Ok(Json(
        json!({"FunctionUrlConfigs": urls, "NextMarker": next}),
    ))
}

fn alias(named: &FunctionRef) -> Result<Option<&AliasName>, Error> {
    match &named.qualifier {
        None | Some(Qualifier::Latest) => Ok(None),
        Some(Qualifier::Alias(alias)) => Ok(Some(alias)),
        Some(Qualifier::Version(version)) => Err(invalid(
            "qualifier",
            &version.to_string(),
            "an alias: a version cannot have a URL",
        )),
    }
}

fn record_id(named: &FunctionRef) -> Result<String, Error> {
    let alias = alias(named)?.map(AliasName::as_str);
    Ok(FunctionUrl::id_of(named.id.as_str(), alias))
}

fn to_json(context: &Context, url: &FunctionUrl) -> Value {
    let alias = url.alias.as_ref().map(AliasName::as_str);
    let mut fields = json!({
        "FunctionUrl": address(&context.shared, url),
        "FunctionArn": context.arn(&url.function_id, alias),
        "AuthType": url.auth_type,
        "InvokeMode": url.invoke_mode,
        "CreationTime": rfc3339(url.created_at_ms),
        "LastModifiedTime": rfc3339(url.modified_at_ms),
    });
    if let Some(cors) = &url.cors {
        fields["Cors"] = json!(cors);
    }
    fields
}

/// The address at which clients reach a URL.
fn address(shared: &GatewayState, url: &FunctionUrl) -> String {
    let settings = &shared.lambda;
    let [_, (scheme, port), _] = shared.places;
    let scheme = settings.url_scheme.as_deref().unwrap_or(scheme);
    let host = format!("{}.{}", url.url_id, settings.url_domain);
    match (scheme, settings.url_port.unwrap_or(port)) {
        ("http", 80) | ("https", 443) => format!("{scheme}://{host}/"),
        (_, port) => format!("{scheme}://{host}:{port}/"),
    }
}
