//! How asynchronous invocations are delivered: AWS's event invoke configuration is `delivery` of a record, or is attached to
//! the record for a version or an alias.

mod destinations;

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use catalog::Versioned;
use gateway_core::{AwsKind, Error, Query};
use http::StatusCode;
use protocol::function::DeliverySpec;
use protocol::{Function, Qualifier};
use serde_json::{Value, json};

use self::destinations::{DestinationArns, Destinations};
use crate::context::Context;
use crate::function_request::{FunctionRequest, QualifierQuery};
use crate::name::FunctionRef;
use crate::page::Page;
use crate::record::{Image, change, read};
use crate::sent::RequestBody;
use crate::{configuration, qualified};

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
    async fn read(body: &Bytes, context: &Context, named: &FunctionRef) -> Result<Self, Error> {
        let mut sent = RequestBody::read(body)?;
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
        let config = config.map(DestinationArns::take).transpose()?;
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

/// Clears all fields that these operations can set.
fn clear(delivery: &mut DeliverySpec) {
    delivery.attempts = None;
    delivery.max_age_seconds = None;
    delivery.on_success = None;
    delivery.on_failure = None;
}

/// The configuration of a function itself and the time of its last change, if it has one.
fn of_function(function: &Function) -> Option<(DeliverySpec, f64)> {
    let delivery = function.delivery.clone().unwrap_or_default();
    let mut rest = delivery.clone();
    clear(&mut rest);
    let modified = configuration::delivery_modified(function);
    rest.attempts = crate::defaults::attempts(function);
    if rest == delivery && modified.is_none() {
        return None;
    }
    Some((delivery, modified.unwrap_or_default()))
}

/// The event invoke configuration of a function, a version or an alias, if it has one.
fn to_json(
    context: &Context,
    stored: &Versioned<Function>,
    qualifier: Option<&Qualifier>,
) -> Option<Value> {
    let function = &stored.record;
    let (delivery, modified) = match qualifier {
        None => of_function(function)?,
        Some(qualifier) => {
            let own = function.qualified_delivery(qualifier)?;
            (own.delivery, own.modified_at_ms as f64 / 1000.0)
        }
    };
    let registry = context.shared.node.registry();
    let destination =
        |set: &Option<_>| destinations::destination_json(context, &registry, set.as_ref());
    let mut config = json!({
        "FunctionArn": context.arn(&function.function_id, Some(&qualifier_text(qualifier))),
        // Seconds since 1970; 0 if another API set the configuration.
        "LastModified": modified,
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

fn qualifier_text(qualifier: Option<&Qualifier>) -> String {
    qualifier.unwrap_or(&Qualifier::Latest).to_string()
}

/// Reads the configuration that a request names.
async fn current(context: &Context, named: &FunctionRef) -> Result<Value, Error> {
    let stored = read(context, &named.unqualified()).await?;
    to_json(context, &stored, named.qualifier.as_ref()).ok_or_else(|| missing(context, named))
}

async fn set(
    context: &Context,
    named: &FunctionRef,
    is_set: bool,
    edit: impl Fn(&mut DeliverySpec),
) -> Result<Versioned<Function>, Error> {
    // The configuration of an alias that another API has deleted can still be removed.
    if is_set && named.qualifier.is_some() {
        qualified::find(context, named).await?;
    }
    let edit = |function: &mut Function| {
        if let Some(qualifier) = &named.qualifier {
            let mut own = function.qualified_delivery(qualifier).unwrap_or_default();
            edit(&mut own.delivery);
            own.modified_at_ms = support::clock::now_ms();
            function.set_qualified_delivery(qualifier, is_set.then_some(&own));
        } else {
            let default_attempts = crate::defaults::attempts(function);
            let delivery = function.delivery.get_or_insert_default();
            let before = delivery.attempts;
            edit(delivery);
            delivery.attempts = delivery.attempts.or(default_attempts);
            if delivery.attempts != before {
                // AWS does not retry calls made by a workflow.
                delivery.retry_in_workflows = delivery.attempts.map(|_| false);
            }
            configuration::note_delivery(function, is_set);
        }
        Ok(())
    };
    change(context, &named.unqualified(), (Image::Keep, None), edit).await
}

/// The configuration that was just set.
fn answer(context: &Context, named: &FunctionRef, stored: &Versioned<Function>) -> Json<Value> {
    Json(to_json(context, stored, named.qualifier.as_ref()).unwrap_or_else(|| json!({})))
}

fn missing(context: &Context, named: &FunctionRef) -> Error {
    let arn = context.arn(&named.id, Some(&qualifier_text(named.qualifier.as_ref())));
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
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), QualifierQuery),
    request_body = Value,
    responses(
        (status = 200, description = "The configuration of the function", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn put(function: FunctionRequest, body: Bytes) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    let requested = RequestedConfig::read(&body, &context, &named).await?;
    let stored = set(&context, &named, true, |delivery| {
        clear(delivery);
        requested.apply(delivery);
    });
    Ok(answer(&context, &named, &stored.await?))
}

/// Change how asynchronous invocations of a function are delivered (AWS Lambda's `UpdateFunctionEventInvokeConfig`).
#[utoipa::path(
    post,
    path = "/2019-09-25/functions/{name}/event-invoke-config",
    operation_id = "aws_update_function_event_invoke_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), QualifierQuery),
    request_body = Value,
    responses(
        (status = 200, description = "The configuration of the function", body = Value),
        (status = 404, description = "There is no such function, or it has no configuration"),
    ),
)]
pub(crate) async fn update(function: FunctionRequest, body: Bytes) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    let requested = RequestedConfig::read(&body, &context, &named).await?;
    current(&context, &named).await?;
    let edit = |delivery: &mut DeliverySpec| requested.apply(delivery);
    let stored = set(&context, &named, true, edit).await?;
    Ok(answer(&context, &named, &stored))
}

/// Read how asynchronous invocations of a function are delivered (AWS Lambda's `GetFunctionEventInvokeConfig`).
#[utoipa::path(
    get,
    path = "/2019-09-25/functions/{name}/event-invoke-config",
    operation_id = "aws_get_function_event_invoke_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), QualifierQuery),
    responses(
        (status = 200, description = "The configuration of the function", body = Value),
        (status = 404, description = "There is no such function, or it has no configuration"),
    ),
)]
pub(crate) async fn get(function: FunctionRequest) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize_qualified(Scope::Read)?;
    current(&context, &named).await.map(Json)
}

/// Reset how asynchronous invocations of a function are delivered (AWS Lambda's `DeleteFunctionEventInvokeConfig`).
#[utoipa::path(
    delete,
    path = "/2019-09-25/functions/{name}/event-invoke-config",
    operation_id = "aws_delete_function_event_invoke_config",
    tag = "aws",
    params(("name" = String, Path, description = "A name, a partial ARN or an ARN"), QualifierQuery),
    responses(
        (status = 204, description = "The configuration is removed"),
        (status = 404, description = "There is no such function, or it has no configuration"),
    ),
)]
pub(crate) async fn delete(function: FunctionRequest) -> Result<StatusCode, Error> {
    let (context, named) = function.authorize_qualified(Scope::Write)?;
    current(&context, &named).await?;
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
        (status = 200, description = "The configurations of the function, its versions and its aliases", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn list(
    function: FunctionRequest,
    Query(page): Query<Page>,
) -> Result<Json<Value>, Error> {
    let (context, named) = function.authorize(Scope::Read)?;
    let stored = read(&context, &named).await?;
    let qualifiers = std::iter::once(None).chain(stored.record.delivery_qualifiers().map(Some));
    let all = qualifiers.filter_map(|qualifier| to_json(&context, &stored, qualifier.as_ref()));
    let all: Vec<Value> = all.collect();
    let arn = |config: &Value| {
        config["FunctionArn"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    let (configs, next) = page.select(all, arn, context.page_len_max())?;
    Ok(Json(
        json!({"FunctionEventInvokeConfigs": configs, "NextMarker": next}),
    ))
}
