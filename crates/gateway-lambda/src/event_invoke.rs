//! How asynchronous invocations are delivered: AWS's event invoke configuration is `delivery` of a record.

mod destinations;

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use catalog::Versioned;
use gateway_core::{AwsKind, Error, Query};
use http::StatusCode;
use protocol::Function;
use protocol::function::DeliverySpec;
use protocol::version::LATEST;
use serde_json::{Value, json};

use self::destinations::{Destinations, SentConfig};
use crate::configuration;
use crate::context::Context;
use crate::function_request::{FunctionRequest, Qualified};
use crate::name::Named;
use crate::page::Page;
use crate::record::{Image, change, read};
use crate::sent::Sent;

/// The ranges that AWS's clients may set.
const ATTEMPTS: (u32, u32) = (0, 2);
const AGE_SECONDS: (u32, u32) = (60, 21_600);

/// The configuration that a client requests.
#[derive(Debug)]
struct RequestedConfig {
    retries: Option<u32>,
    age_seconds: Option<u32>,
    destinations: Destinations,
}

impl RequestedConfig {
    async fn read(body: &Bytes, context: &Context, named: &Named) -> Result<Self, Error> {
        let mut sent = Sent::read(body)?;
        let config = sent.object("DestinationConfig")?;
        let retries = sent.number("MaximumRetryAttempts", ATTEMPTS)?;
        let age_seconds = sent.number("MaximumEventAgeInSeconds", AGE_SECONDS)?;
        sent.finish("")?;
        if config.is_none() && retries.is_none() && age_seconds.is_none() {
            return Err(Error::aws(
                AwsKind::InvalidParameterValue,
                "You must specify at least one of error handling or destination setting.",
            ));
        }
        let config = config.map(SentConfig::take).transpose()?;
        let config = config.unwrap_or_default();
        Ok(Self {
            retries,
            age_seconds,
            destinations: config.resolve(context, named).await?,
        })
    }

    /// Sets the values that were sent.
    fn apply(&self, delivery: &mut DeliverySpec) {
        if let Some(retries) = self.retries {
            delivery.attempts = Some(retries + 1);
        }
        if let Some(seconds) = self.age_seconds {
            delivery.max_age_seconds = Some(seconds);
        }
        self.destinations.apply(delivery);
    }
}

/// Removes all that these operations set.
fn clear(delivery: &mut DeliverySpec) {
    delivery.attempts = None;
    delivery.max_age_seconds = None;
    delivery.on_success = None;
    delivery.on_failure = None;
}

/// A function's event invoke configuration, if it has one.
fn to_json(context: &Context, stored: &Versioned<Function>) -> Option<Value> {
    let function = &stored.record;
    let delivery = function.delivery.clone().unwrap_or_default();
    let mut rest = delivery.clone();
    clear(&mut rest);
    let modified = configuration::delivery_modified(function);
    rest.attempts = crate::defaults::attempts(function);
    if rest == delivery && modified.is_none() {
        return None;
    }
    let registry = context.shared.node.registry();
    let destination =
        |set: &Option<_>| destinations::destination_json(context, &registry, set.as_ref());
    let mut config = json!({
        "FunctionArn": context.arn(&function.function_id, Some(LATEST)),
        // Seconds since 1970; 0 if another API set the configuration.
        "LastModified": modified.unwrap_or_default(),
        "DestinationConfig": {
            "OnSuccess": destination(&delivery.on_success),
            "OnFailure": destination(&delivery.on_failure),
        },
    });
    if let Some(attempts) = delivery.attempts {
        config["MaximumRetryAttempts"] = json!(attempts.saturating_sub(1));
    }
    if let Some(seconds) = delivery.max_age_seconds {
        config["MaximumEventAgeInSeconds"] = json!(seconds);
    }
    Some(config)
}

/// Parses the name of a function. A qualifier is refused: deliveries are the same for all versions.
fn authorize(function: FunctionRequest, scope: Scope) -> Result<(Context, Named), Error> {
    let (context, named) = function.authorize_qualified(scope)?;
    match &named.qualifier {
        None => Ok((context, named)),
        Some(qualifier) => Err(Error::aws(
            AwsKind::InvalidParameterValue,
            format!(
                "Qualifier is {qualifier}, expected $LATEST or none: how calls are delivered is set for a function, not for a version or alias of it"
            ),
        )),
    }
}

async fn set(
    context: &Context,
    named: &Named,
    is_set: bool,
    edit: impl Fn(&mut DeliverySpec),
) -> Result<Versioned<Function>, Error> {
    let edit = |function: &mut Function| {
        let default_attempts = crate::defaults::attempts(function);
        let delivery = function.delivery.get_or_insert_default();
        edit(delivery);
        delivery.attempts = delivery.attempts.or(default_attempts);
        configuration::note_delivery(function, is_set);
        Ok(())
    };
    change(context, named, (Image::Keep, None), edit).await
}

/// The configuration that was just set.
fn answer(context: &Context, stored: &Versioned<Function>) -> Json<Value> {
    Json(to_json(context, stored).unwrap_or_else(|| json!({})))
}

fn missing(context: &Context, named: &Named) -> Error {
    let arn = context.arn(&named.id, Some(LATEST));
    Error::aws(
        AwsKind::ResourceNotFound,
        format!("The function {arn} doesn't have an EventInvokeConfig"),
    )
}

/// Set how asynchronous invocations of a function are delivered (AWS Lambda's `PutFunctionEventInvokeConfig`).
#[utoipa::path(
    put,
    path = "/2019-09-25/functions/{name}/event-invoke-config",
    operation_id = "aws_put_function_event_invoke_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), Qualified),
    request_body = Value,
    responses(
        (status = 200, description = "The configuration of the function", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn put(function: FunctionRequest, body: Bytes) -> Result<Json<Value>, Error> {
    let (context, named) = authorize(function, Scope::Write)?;
    let requested = RequestedConfig::read(&body, &context, &named).await?;
    let stored = set(&context, &named, true, |delivery| {
        clear(delivery);
        requested.apply(delivery);
    });
    Ok(answer(&context, &stored.await?))
}

/// Change how asynchronous invocations of a function are delivered (AWS Lambda's `UpdateFunctionEventInvokeConfig`).
#[utoipa::path(
    post,
    path = "/2019-09-25/functions/{name}/event-invoke-config",
    operation_id = "aws_update_function_event_invoke_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), Qualified),
    request_body = Value,
    responses(
        (status = 200, description = "The configuration of the function", body = Value),
        (status = 404, description = "There is no such function, or it has no configuration"),
    ),
)]
pub(crate) async fn update(function: FunctionRequest, body: Bytes) -> Result<Json<Value>, Error> {
    let (context, named) = authorize(function, Scope::Write)?;
    let requested = RequestedConfig::read(&body, &context, &named).await?;
    let current = read(&context, &named).await?;
    if to_json(&context, &current).is_none() {
        return Err(missing(&context, &named));
    }
    let edit = |delivery: &mut DeliverySpec| requested.apply(delivery);
    let stored = set(&context, &named, true, edit).await?;
    Ok(answer(&context, &stored))
}

/// Read how asynchronous invocations of a function are delivered (AWS Lambda's `GetFunctionEventInvokeConfig`).
#[utoipa::path(
    get,
    path = "/2019-09-25/functions/{name}/event-invoke-config",
    operation_id = "aws_get_function_event_invoke_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), Qualified),
    responses(
        (status = 200, description = "The configuration of the function", body = Value),
        (status = 404, description = "There is no such function, or it has no configuration"),
    ),
)]
pub(crate) async fn get(function: FunctionRequest) -> Result<Json<Value>, Error> {
    let (context, named) = authorize(function, Scope::Read)?;
    let stored = read(&context, &named).await?;
    let config = to_json(&context, &stored);
    config.map(Json).ok_or_else(|| missing(&context, &named))
}

/// Reset how asynchronous invocations of a function are delivered (AWS Lambda's `DeleteFunctionEventInvokeConfig`).
#[utoipa::path(
    delete,
    path = "/2019-09-25/functions/{name}/event-invoke-config",
    operation_id = "aws_delete_function_event_invoke_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), Qualified),
    responses(
        (status = 204, description = "The configuration is removed"),
        (status = 404, description = "There is no such function, or it has no configuration"),
    ),
)]
pub(crate) async fn delete(function: FunctionRequest) -> Result<StatusCode, Error> {
    let (context, named) = authorize(function, Scope::Write)?;
    let stored = read(&context, &named).await?;
    if to_json(&context, &stored).is_none() {
        return Err(missing(&context, &named));
    }
    set(&context, &named, false, clear).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List how asynchronous invocations of a function are delivered (AWS Lambda's `ListFunctionEventInvokeConfigs`).
#[utoipa::path(
    get,
    path = "/2019-09-25/functions/{name}/event-invoke-config/list",
    operation_id = "aws_list_function_event_invoke_configs",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), Page),
    responses(
        (status = 200, description = "The configuration of the function, if it has one", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn list(
    function: FunctionRequest,
    Query(page): Query<Page>,
) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize(Scope::Read)?;
    let stored = read(&context, &named).await?;
    let all: Vec<_> = to_json(&context, &stored).into_iter().collect();
    let (all, _) = page.select(all, |_| named.id.to_string(), context.page_len_max())?;
    Ok(Json(json!({"FunctionEventInvokeConfigs": all})))
}
