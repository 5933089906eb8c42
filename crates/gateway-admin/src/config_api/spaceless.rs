//! Event Gateway's legacy routes, which predate spaces. They serve the `default` space in the old format: the type is
//! inside the provider, creating returns 200, errors are `{"error"}`, and subscription IDs are `event-function` or
//! `event-METHOD-path`.

use std::fmt::Display;
use std::sync::Arc;

use accounts::Caller;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use gateway_core::{Error, GatewayState, PathParams, Query, routes, warnings};
use http::{HeaderMap, Uri};
use protocol::subscription::{self, escape_segment};
use protocol::{Function, Subscription};
use releases::FunctionUpdate;
use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::filter::MetadataFilter;
use super::{JsonLine, etag, no_content_response, read_body, record_warnings};
use crate::confirmation::Confirmation;
use crate::graceful::{self, GracefulOption};
use crate::ineffective;

const SPACE: &str = "default";

/// The legacy and current names of renamed provider fields.
const RENAMED: [(&str, &str); 1] = [("awsAccessKeyID", "awsAccessKeyId")];

/// An error that is written in the format of these routes.
struct Spaceless(Error);

/// An error of the routes without a space.
#[derive(ToSchema)]
#[expect(
    dead_code,
    reason = "only describes the error, which crates/gateway-core/src/error.rs writes"
)]
struct SpacelessError {
    /// What is wrong.
    error: String,
}

impl<E: Into<Error>> From<E> for Spaceless {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Spaceless {
    fn into_response(self) -> Response {
        self.0.spaceless().into_response()
    }
}

pub(super) fn routes() -> OpenApiRouter<Arc<GatewayState>> {
    OpenApiRouter::new()
        .routes(routes!(list_functions, create_function))
        .routes(routes!(read_function, replace_function, delete_function))
        .routes(routes!(list_subscriptions, create_subscription))
        .routes(routes!(delete_subscription))
}

/// Create a function in the space `default`.
#[utoipa::path(
    post,
    operation_id = "spaceless_create_function",
    path = "/v1/functions",
    tag = "spaceless",
    request_body = serde_json::Value,
    responses((status = 200, description = "The record", body = serde_json::Value, headers(("x-hearth-warning" = Option<String>, description = "Unknown fields that were ignored, if the type of the function allows them")))),
)]
async fn create_function(
    State(shared): State<Arc<GatewayState>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Spaceless> {
    let (_, body) = read_body(&shared, request).await?;
    let (function, unknown) = parse_function(None, &body)?;
    ineffective::check_function(&shared, &function).await?;
    let catalog = shared.catalog().on_behalf_of(&caller);
    let stored = catalog.create(function).await?;
    let created = etag::tagged(function_record(&stored.record), stored.revision);
    let found = record_warnings::of_function(&stored.record, &body, &unknown, &shared.limits);
    Ok(warnings::attach(created, found))
}

/// List the functions of the space `default`.
#[utoipa::path(
    get,
    operation_id = "spaceless_list_functions",
    path = "/v1/functions",
    tag = "spaceless",
    params(("metadata.KEY" = Option<String>, Query, description = "Only records whose metadata has this key with this value")),
    responses((status = 200, description = "The functions", body = serde_json::Value)),
)]
async fn list_functions(
    State(shared): State<Arc<GatewayState>>,
    filter: MetadataFilter,
) -> Result<Response, Spaceless> {
    let stored = shared.catalog().list::<Function>(SPACE).await?;
    let functions: Vec<Value> = stored
        .iter()
        .filter(|stored| filter.accepts(stored.record.metadata.as_ref()))
        .map(|stored| function_record(&stored.record))
        .collect();
    Ok(JsonLine(json!({ "functions": functions })).into_response())
}

/// Read a function in the space `default`.
#[utoipa::path(
    get,
    operation_id = "spaceless_read_function",
    path = "/v1/functions/{id}",
    tag = "spaceless",
    params(("id" = String, Path, description = "The function's id")),
    responses(
        (status = 200, description = "The record", body = serde_json::Value),
        (status = 404, description = "There is no such function", body = SpacelessError),
    ),
)]
async fn read_function(
    State(shared): State<Arc<GatewayState>>,
    PathParams(id): PathParams<String>,
) -> Result<Response, Spaceless> {
    let stored = shared.catalog().get::<Function>(SPACE, &id).await?;
    Ok(etag::tagged(
        function_record(&stored.record),
        stored.revision,
    ))
}

/// Replace a function in the space `default`.
#[utoipa::path(
    put,
    operation_id = "spaceless_replace_function",
    path = "/v1/functions/{id}",
    tag = "spaceless",
    params(("id" = String, Path, description = "The function's id"), ("if-match" = Option<String>, Header, description = "Only if the record has this `ETag`"), GracefulOption, Confirmation),
    request_body = serde_json::Value,
    responses(
        (status = 200, description = "The record", body = serde_json::Value, headers(("x-hearth-warning" = Option<String>, description = "Unknown fields that were ignored, if the type of the function allows them"))),
        (status = 404, description = "There is no such function", body = SpacelessError),
        (status = 409, description = "A concurrent request changed the function, or the change needs a confirmation", body = SpacelessError),
        (status = 412, description = "`if-match` does not match the current revision", body = SpacelessError),
        (status = 502, description = "The new version failed to start, so nothing was changed", body = SpacelessError),
    ),
)]
async fn replace_function(
    State(shared): State<Arc<GatewayState>>,
    PathParams(id): PathParams<String>,
    Query(Confirmation { confirm }): Query<Confirmation>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Spaceless> {
    let mode = graceful::mode(request.uri())?;
    let (fields, body) = read_body(&shared, request).await?;
    check_json(&body)?;
    // As in Event Gateway, a missing function is reported before an invalid body.
    shared.catalog().get::<Function>(SPACE, &id).await?;
    let (function, unknown) = parse_function(Some(&id), &body)?;
    let expected = etag::expected_revision::<Function>(&shared, SPACE, &id, &fields).await?;
    ineffective::check_function(&shared, &function).await?;
    let update = FunctionUpdate::new(function, expected, confirm);
    let applied = Box::pin(shared.changes.apply(&caller, update, mode)).await?;
    let stored = applied.stored;
    let replaced = etag::tagged(function_record(&stored.record), stored.revision);
    let mut found = record_warnings::of_function(&stored.record, &body, &unknown, &shared.limits);
    found.extend(applied.notes);
    Ok(warnings::attach(replaced, found))
}

/// Delete a function in the space `default`.
#[utoipa::path(
    delete,
    operation_id = "spaceless_delete_function",
    path = "/v1/functions/{id}",
    tag = "spaceless",
    params(("id" = String, Path, description = "The function's id"), ("if-match" = Option<String>, Header, description = "Only if the record has this `ETag`")),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "There is no such function", body = SpacelessError),
        (status = 409, description = "A concurrent request changed the function", body = SpacelessError),
        (status = 412, description = "`if-match` does not match the current revision", body = SpacelessError),
    ),
)]
async fn delete_function(
    State(shared): State<Arc<GatewayState>>,
    PathParams(id): PathParams<String>,
    fields: HeaderMap,
) -> Result<Response, Spaceless> {
    let expected = etag::expected_revision::<Function>(&shared, SPACE, &id, &fields).await?;
    let catalog = shared.catalog();
    catalog.delete::<Function>(SPACE, &id, expected).await?;
    Ok(no_content_response())
}

/// Create a subscription in the space `default`.
#[utoipa::path(
    post,
    operation_id = "spaceless_create_subscription",
    path = "/v1/subscriptions",
    tag = "spaceless",
    request_body = serde_json::Value,
    responses((status = 200, description = "The record", body = serde_json::Value)),
)]
async fn create_subscription(
    State(shared): State<Arc<GatewayState>>,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Result<Response, Spaceless> {
    let (_, body) = read_body(&shared, request).await?;
    let sent = Value::Object(check_json(&body)?);
    let subscription = Subscription::parse(SPACE, &body).map_err(|why| match why {
        subscription::Invalid::Validation(tail) => Error::invalid(format!(
            "Subscription doesn't validate. Validation error: {tail:?}"
        )),
        why @ (subscription::Invalid::UnknownFunction(_)
        | subscription::Invalid::UnknownAuthorizer(_)) => Error::invalid_subscription(&why),
    })?;
    ineffective::check_subscription(&subscription).map_err(Error::invalid)?;
    let catalog = shared.catalog().on_behalf_of(&caller);
    let id = spaceless_id(&subscription);
    match catalog.create(subscription).await {
        Ok(stored) => {
            let record = subscription_record(&stored.record);
            let mut found = record_warnings::of_subscription(&stored.record, &sent);
            found.extend(record_warnings::overridden(&sent, "space", SPACE));
            Ok(warnings::attach(
                etag::tagged(record, stored.revision),
                found,
            ))
        }
        Err(catalog::Error::Exists { .. }) => {
            let message = format!("Subscription \"{id}\" already exits.");
            Err(Error::invalid(message).into())
        }
        Err(error) => Err(error.into()),
    }
}

/// List the subscriptions of the space `default`.
#[utoipa::path(
    get,
    operation_id = "spaceless_list_subscriptions",
    path = "/v1/subscriptions",
    tag = "spaceless",
    params(("metadata.KEY" = Option<String>, Query, description = "Only records whose metadata has this key with this value")),
    responses((status = 200, description = "The subscriptions", body = serde_json::Value)),
)]
async fn list_subscriptions(
    State(shared): State<Arc<GatewayState>>,
    filter: MetadataFilter,
) -> Result<Response, Spaceless> {
    let stored = shared.catalog().list::<Subscription>(SPACE).await?;
    let subscriptions: Vec<Value> = stored
        .iter()
        .filter(|stored| filter.accepts(stored.record.metadata.as_ref()))
        .map(|stored| subscription_record(&stored.record))
        .collect();
    Ok(JsonLine(json!({ "subscriptions": subscriptions })).into_response())
}

/// Delete a subscription in the space `default`.
#[utoipa::path(
    delete,
    operation_id = "spaceless_delete_subscription",
    path = "/v1/subscriptions/{id}",
    tag = "spaceless",
    params(("id" = String, Path, description = "The subscription's id"), ("if-match" = Option<String>, Header, description = "Only if the record has this `ETag`")),
    responses(
        (status = 204, description = "Removed"),
        (status = 404, description = "There is no such subscription", body = SpacelessError),
        (status = 412, description = "`if-match` does not match the current revision", body = SpacelessError),
    ),
)]
async fn delete_subscription(
    State(shared): State<Arc<GatewayState>>,
    uri: Uri,
    fields: HeaderMap,
) -> Result<Response, Spaceless> {
    // As in the routes with a space, the id is taken from the path without decoding it.
    let id = uri.path().rsplit('/').next().unwrap_or_default();
    let stored = shared.catalog().list::<Subscription>(SPACE).await?;
    let mut subscriptions = stored.iter().map(|stored| &stored.record);
    let subscription = subscriptions.find(|subscription| spaceless_id(subscription) == id);
    let not_found = || catalog::Error::not_found::<Subscription>(id);
    let subscription_id = &subscription.ok_or_else(not_found)?.subscription_id;
    let expected =
        etag::expected_revision::<Subscription>(&shared, SPACE, subscription_id.as_str(), &fields)
            .await?;
    match shared
        .catalog()
        .delete::<Subscription>(SPACE, subscription_id.as_str(), expected)
        .await
    {
        Err(catalog::Error::NotFound { .. }) => Err(not_found().into()),
        deleted => {
            deleted?;
            Ok(no_content_response())
        }
    }
}

/// Parses a JSON object. Other bodies have an error of their own, as in Event Gateway.
fn check_json(body: &[u8]) -> Result<Map<String, Value>, Error> {
    serde_json::from_slice(body)
        .map_err(|why| Error::invalid(format!("Malformed JSON payload: {why}.")).undecodable())
}

/// Parses a function whose type is inside its provider. A type beside the provider is accepted as well.
fn parse_function(id: Option<&str>, body: &[u8]) -> Result<(Function, Vec<impl Display>), Error> {
    let mut record = check_json(body)?;
    if let Some(provider) = record.get_mut("provider").and_then(Value::as_object_mut) {
        for (old, new) in RENAMED {
            if let Some(value) = provider.remove(old) {
                provider.insert(new.to_owned(), value);
            }
        }
        if let Some(type_name) = provider.remove("type") {
            record.entry("type").or_insert(type_name);
        }
    }
    let body = Value::Object(record).to_string();
    Function::parse_with_unknown(SPACE, id, body.as_bytes()).map_err(|tail| {
        let tail = tail.to_string();
        Error::invalid(format!(
            "Function doesn't validate. Validation error: {tail:?}"
        ))
    })
}

fn function_record(function: &Function) -> Value {
    let mut record = object(function);
    record.remove("space");
    let type_name = record.remove("type");
    if let Some(provider) = record.get_mut("provider").and_then(Value::as_object_mut) {
        for (old, new) in RENAMED {
            if let Some(value) = provider.remove(new) {
                provider.insert(old.to_owned(), value);
            }
        }
        provider.extend(type_name.map(|type_name| ("type".to_owned(), type_name)));
    }
    Value::Object(record)
}

fn subscription_record(subscription: &Subscription) -> Value {
    let mut record = object(subscription);
    record.remove("space");
    record.insert(
        "subscriptionId".to_owned(),
        spaceless_id(subscription).into(),
    );
    if is_plain(subscription) {
        record.remove("path");
    }
    Value::Object(record)
}

fn object(record: &impl serde::Serialize) -> Map<String, Value> {
    match serde_json::to_value(record) {
        Ok(Value::Object(record)) => record,
        // Records are structs whose maps have string keys.
        _ => Map::new(),
    }
}

/// Whether the subscription has no method and only the default path `/`.
fn is_plain(subscription: &Subscription) -> bool {
    subscription.method.is_none() && subscription.path == "/"
}

fn spaceless_id(subscription: &Subscription) -> String {
    let event = subscription.event.escaped();
    if subscription.is_typed() {
        return subscription.subscription_id.to_string();
    }
    if is_plain(subscription) {
        return format!("{event}-{}", subscription.function_id);
    }
    let method = subscription.method.map_or("", |method| method.as_str());
    format!("{event}-{method}-{}", escape_segment(&subscription.path))
}
