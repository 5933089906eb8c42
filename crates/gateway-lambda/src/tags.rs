//! Tags of functions, which are the metadata of their records, and of event source mappings.

use accounts::Scope;
use axum::Json;
use axum::body::Bytes;
use gateway_core::{AwsKind, Error, PathParams};
use http::{StatusCode, Uri};
use protocol::{EventSourceMapping, Function};
use serde_json::{Value, json};

use crate::configuration::{self, TAGS_MAX};
use crate::context::Context;
use crate::mappings;
use crate::name::{FunctionRef, invalid};
use crate::record::{Image, change, read};
use crate::sent::RequestBody;

/// Read the tags of a function (AWS Lambda's `ListTags`).
#[utoipa::path(
    get,
    path = "/2017-03-31/tags/{arn}",
    operation_id = "aws_list_tags",
    tag = "aws",
    params(("arn" = String, Path, description = "The ARN of a function or an event source mapping")),
    responses(
        (status = 200, description = "The tags of the function", body = Value),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn list(
    PathParams(arn): PathParams<String>,
    context: Context,
) -> Result<Json<Value>, Error> {
    context.may(Scope::Read)?;
    if let Some(uuid) = mappings::uuid_in(&arn) {
        let stored = mappings::read(&context, uuid).await?;
        return Ok(Json(json!({"Tags": stored.record.tags})));
    }
    let named = FunctionRef::read(&arn, None)?;
    let stored = read(&context, &named).await?;
    Ok(Json(json!({"Tags": configuration::tags(&stored.record)})))
}

/// Add tags to a function (AWS Lambda's `TagResource`).
#[utoipa::path(
    post,
    path = "/2017-03-31/tags/{arn}",
    operation_id = "aws_tag_resource",
    tag = "aws",
    params(("arn" = String, Path, description = "The ARN of a function or an event source mapping")),
    request_body = Value,
    responses(
        (status = 204, description = "The tags are set"),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn add(
    PathParams(arn): PathParams<String>,
    context: Context,
    body: Bytes,
) -> Result<StatusCode, Error> {
    context.may(Scope::Write)?;
    let mut sent = RequestBody::read(&body)?;
    let tags = configuration::take_tags(&mut sent)?;
    sent.finish("")?;
    if let Some(uuid) = mappings::uuid_in(&arn) {
        let edit = |mapping: &mut EventSourceMapping| {
            mapping.tags.extend(tags.clone());
            Ok(())
        };
        mappings::change(&context, uuid, edit).await?;
        return Ok(StatusCode::NO_CONTENT);
    }
    let named = FunctionRef::read(&arn, None)?;
    let edit = |function: &mut Function| {
        let metadata = function.metadata.get_or_insert_default();
        metadata.extend(tags.clone());
        match configuration::tags(function).len() {
            0..=TAGS_MAX => Ok(()),
            count => Err(Error::aws(
                AwsKind::InvalidParameterValue,
                format!("the function would have {count} Tags, expected at most {TAGS_MAX}"),
            )),
        }
    };
    change(&context, &named, (Image::Keep, None), edit).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove tags from a function (AWS Lambda's `UntagResource`).
#[utoipa::path(
    delete,
    path = "/2017-03-31/tags/{arn}",
    operation_id = "aws_untag_resource",
    tag = "aws",
    params(
        ("arn" = String, Path, description = "The ARN of a function or an event source mapping"),
        ("tagKeys" = Vec<String>, Query, description = "The names of the tags"),
    ),
    responses(
        (status = 204, description = "The tags are removed"),
        (status = 404, description = "There is no such function"),
    ),
)]
pub(crate) async fn remove(
    PathParams(arn): PathParams<String>,
    uri: Uri,
    context: Context,
) -> Result<StatusCode, Error> {
    context.may(Scope::Write)?;
    let pairs = axum::extract::Query::<Vec<(String, String)>>::try_from_uri(&uri);
    let pairs = pairs.map_err(|error| Error::invalid(error.body_text()))?.0;
    let pairs = pairs.into_iter().filter(|(name, _)| name == "tagKeys");
    let names: Vec<_> = pairs.map(|(_, key)| key).collect();
    if names.is_empty() || names.iter().any(|name| name.starts_with("aws:")) {
        let expected = "one or more names of tags, none of which begins with aws:";
        return Err(invalid("tagKeys", &names.join(","), expected));
    }
    if let Some(uuid) = mappings::uuid_in(&arn) {
        let edit = |mapping: &mut EventSourceMapping| {
            mapping.tags.retain(|name, _| !names.contains(name));
            Ok(())
        };
        mappings::change(&context, uuid, edit).await?;
        return Ok(StatusCode::NO_CONTENT);
    }
    let named = FunctionRef::read(&arn, None)?;
    let edit = |function: &mut Function| {
        if let Some(metadata) = &mut function.metadata {
            metadata.retain(|name, _| !names.contains(name));
        }
        Ok(())
    };
    change(&context, &named, (Image::Keep, None), edit).await?;
    Ok(StatusCode::NO_CONTENT)
}
