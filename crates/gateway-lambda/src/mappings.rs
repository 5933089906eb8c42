//! Event source mappings, which feed the messages of SQS queues to functions.

use std::sync::Arc;

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use background::sources::{Queue, SqsError};
use catalog::Versioned;
use gateway_core::{AwsKind, Error, PathParams, Query};
use http::StatusCode;
use protocol::EventSourceMapping;
use serde::Deserialize;
use serde_json::{Value, json};
use store::retry_on_conflict;
use support::clock::now_ms;
use utoipa::IntoParams;

use crate::context::Context;
use crate::name::FunctionRef;
use crate::page::Page;
use crate::qualified;
use crate::sent::RequestBody;

mod fields;

use self::fields::{invalid_value, to_json};

/// Feed an SQS queue to a function (AWS Lambda's `CreateEventSourceMapping`).
#[utoipa::path(
    post,
    path = "/2015-03-31/event-source-mappings",
    operation_id = "aws_create_event_source_mapping",
    tag = "aws",
    request_body = Value,
    responses(
        (status = 202, description = "The mapping", body = Value),
        (status = 409, description = "The function already has a mapping for this queue"),
    ),
)]
pub(crate) async fn create(
    context: Context,
    body: Bytes,
) -> Result<(StatusCode, Json<Value>), Error> {
    context.may(Scope::Write)?;
    let mut mapping = fields::read_new(&context.space, RequestBody::read(&body)?)?;
    mapping.modified_at_ms = now_ms();
    check_function_and_queue(&context, &mapping).await?;
    let stored = context.catalog().create(mapping).await?;
    Ok((
        StatusCode::ACCEPTED,
        Json(to_json(&context, &stored.record)),
    ))
}

/// Read an event source mapping (AWS Lambda's `GetEventSourceMapping`).
#[utoipa::path(
    get,
    path = "/2015-03-31/event-source-mappings/{uuid}",
    operation_id = "aws_get_event_source_mapping",
    tag = "aws",
    params(("uuid" = String, Path, description = "The id of the mapping")),
    responses(
        (status = 200, description = "The mapping", body = Value),
        (status = 404, description = "There is no such mapping"),
    ),
)]
pub(crate) async fn get(
    PathParams(uuid): PathParams<String>,
    context: Context,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let stored = read(&context, &uuid).await?;
    Ok(Json(to_json(&context, &stored.record)))
}

/// Selects mappings.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct MappingFilter {
    /// Only mappings of this queue.
    #[serde(default, rename = "EventSourceArn")]
    queue: Option<String>,
    /// Only mappings of this function; with a qualifier, only those of that version or alias.
    #[serde(default, rename = "FunctionName")]
    function: Option<String>,
}

/// List event source mappings (AWS Lambda's `ListEventSourceMappings`).
#[utoipa::path(
    get,
    path = "/2015-03-31/event-source-mappings",
    operation_id = "aws_list_event_source_mappings",
    tag = "aws",
    params(MappingFilter, Page),
    responses(
        (status = 200, description = "A page of mappings, sorted by id", body = Value),
    ),
)]
pub(crate) async fn list(
    Query(filter): Query<MappingFilter>,
    Query(page): Query<Page>,
    context: Context,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    let all = context
        .catalog()
        .list::<EventSourceMapping>(context.space.as_str())
        .await?;
    let mut all: Vec<_> = all.into_iter().map(|stored| stored.record).collect();
    if let Some(queue) = filter.queue {
        all.retain(|mapping| mapping.queue.to_string() == queue);
    }
    if let Some(name) = filter.function {
        let FunctionRef { id, qualifier, .. } = FunctionRef::read(&name, None)?;
        all.retain(|mapping| {
            mapping.function_id == id && (qualifier.is_none() || mapping.qualifier == qualifier)
        });
    }
    let (mappings, next) =
        page.select(all, |mapping| mapping.uuid.clone(), context.page_len_max())?;
    let mappings: Vec<_> = mappings
        .iter()
        .map(|mapping| to_json(&context, mapping))
        .collect();
    Ok(Json(
        json!({"EventSourceMappings": mappings, "NextMarker": next}),
    ))
}

/// Change an event source mapping (AWS Lambda's `UpdateEventSourceMapping`).
#[utoipa::path(
    put,
    path = "/2015-03-31/event-source-mappings/{uuid}",
    operation_id = "aws_update_event_source_mapping",
    tag = "aws",
    params(("uuid" = String, Path, description = "The id of the mapping")),
    request_body = Value,
    responses(
        (status = 202, description = "The mapping", body = Value),
        (status = 404, description = "There is no such mapping"),
        (status = 409, description = "The function already has a mapping for this queue"),
    ),
)]
pub(crate) async fn update(
    PathParams(uuid): PathParams<String>,
    context: Context,
    body: Bytes,
) -> Result<(StatusCode, Json<Value>), Error> {
    context.may(Scope::Write)?;
    let edit = |mapping: &mut EventSourceMapping| {
        mapping.modified_at_ms = now_ms();
        fields::apply(mapping, RequestBody::read(&body)?)
    };
    let stored = change(&context, &uuid, edit).await?;
    Ok((
        StatusCode::ACCEPTED,
        Json(to_json(&context, &stored.record)),
    ))
}

/// Delete an event source mapping (AWS Lambda's `DeleteEventSourceMapping`).
#[utoipa::path(
    delete,
    path = "/2015-03-31/event-source-mappings/{uuid}",
    operation_id = "aws_delete_event_source_mapping",
    tag = "aws",
    params(("uuid" = String, Path, description = "The id of the mapping")),
    responses(
        (status = 202, description = "The deleted mapping", body = Value),
        (status = 404, description = "There is no such mapping"),
    ),
)]
pub(crate) async fn delete(
    PathParams(uuid): PathParams<String>,
    context: Context,
) -> Result<(StatusCode, Json<Value>), Error> {
    context.may(Scope::Write)?;
    let stored = read(&context, &uuid).await?;
    context
        .catalog()
        .delete::<EventSourceMapping>(context.space.as_str(), &uuid, None)
        .await?;
    let mut fields = to_json(&context, &stored.record);
    fields["State"] = json!("Deleting");
    Ok((StatusCode::ACCEPTED, Json(fields)))
}

/// The id in the ARN of a mapping; `None` for any other text.
pub(crate) fn uuid_in(arn: &str) -> Option<&str> {
    match arn.split(':').collect::<Vec<_>>()[..] {
        ["arn", _, "lambda", _, _, "event-source-mapping", uuid] => Some(uuid),
        _ => None,
    }
}

/// Reads a mapping of the caller's space.
pub(crate) async fn read(
    context: &Context,
    uuid: &str,
) -> Result<Versioned<EventSourceMapping>, Error> {
    Ok(context.catalog().get(context.space.as_str(), uuid).await?)
}

/// Edits a mapping, retrying on conflict.
pub(crate) async fn change(
    context: &Context,
    uuid: &str,
    edit: impl Fn(&mut EventSourceMapping) -> Result<(), Error>,
) -> Result<Versioned<EventSourceMapping>, Error> {
    retry_on_conflict!(format!("event source mapping {uuid}"), {
        let Versioned {
            record: before,
            revision,
        } = read(context, uuid).await?;
        let mut mapping = EventSourceMapping::clone(&before);
        edit(&mut mapping)?;
        fields::check(&mapping)?;
        // Other changes skip the queue check, so that a mapping can be disabled while SQS is down.
        if mapping.function_id != before.function_id
            || mapping.qualifier != before.qualifier
            || (mapping.enabled && !before.enabled)
        {
            check_function_and_queue(context, &mapping).await?;
        }
        match context.catalog().update(mapping, Some(revision)).await {
            Err(catalog::Error::Changed { .. }) => {}
            outcome => return Ok(outcome?),
        }
    })
}

/// Checks that the function and the queue exist, and that the visibility timeout covers the function's timeout.
async fn check_function_and_queue(
    context: &Context,
    mapping: &EventSourceMapping,
) -> Result<(), Error> {
    let named = FunctionRef::new(mapping.function_id.clone(), mapping.qualifier.clone());
    let function = qualified::find(context, &named).await;
    let function = function.map_err(|error| match error.code() {
        protocol::ErrorCode::FunctionNotFound => invalid_value(format!(
            "Function does not exist: {}",
            fields::function_arn(context, mapping)
        )),
        _ => error,
    })?;
    let sqs = &context.shared.services()?.sqs;
    let queue = Queue::open(Arc::clone(sqs), &mapping.space, &mapping.queue).await;
    let queue = queue.map_err(|error| {
        let kind = match error {
            SqsError::Forbidden(_) => AwsKind::AccessDenied,
            SqsError::Refused(_) => AwsKind::InvalidParameterValue,
            SqsError::Unavailable(_) => AwsKind::Service,
        };
        Error::aws(
            kind,
            format!(
                "EventSourceArn is {}, expected a queue that the node can read: {error}",
                mapping.queue
            ),
        )
    })?;
    let visibility = queue.visibility_timeout();
    let timeout = function.stored.record.limits().timeout;
    if visibility >= timeout {
        Ok(())
    } else {
        Err(invalid_value(format!(
            "Queue visibility timeout: {} seconds is less than Function timeout: {} seconds",
            visibility.as_secs(),
            timeout.as_secs_f64()
        )))
    }
}
