//! Reads and changes the record of a function.

use std::sync::Arc;

use accounts::Scope;
use catalog::Versioned;
use gateway_core::{AwsKind, Error};
use protocol::Function;
use serde_json::Value;
use store::retry_on_conflict;

use crate::configuration::{self, revision_id};
use crate::context::Context;
use crate::name::FunctionRef;

/// What a change does to the image of a function.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Image {
    /// The function keeps running the same image.
    Keep,
    /// The image is resolved again.
    Resolve,
}

/// Reads a function from the store.
///
/// # Errors
/// Fails if the function does not exist, or the name has a qualifier.
pub(crate) async fn read(
    context: &Context,
    named: &FunctionRef,
) -> Result<Versioned<Function>, Error> {
    if named.qualifier.is_some() {
        return Err(context.not_found(named));
    }
    match context
        .catalog()
        .get::<Function>(context.space.as_str(), named.id.as_str())
        .await
    {
        Err(catalog::Error::NotFound { .. }) => Err(context.not_found(named)),
        result => Ok(result?),
    }
}

/// Reads, edits and stores a function, retrying on conflict. With `expected_id`, the function must be at that revision.
///
/// # Errors
/// Fails if the function does not exist, or the change is rejected.
pub(crate) async fn change(
    context: &Context,
    named: &FunctionRef,
    (image, expected_id): (Image, Option<&str>),
    edit: impl Fn(&mut Function) -> Result<(), Error>,
) -> Result<Versioned<Function>, Error> {
    context.may(Scope::Write)?;
    retry_on_conflict!(format!("function {}", named.id), {
        let stored = read(context, named).await?;
        if expected_id.is_some_and(|id| id != revision_id(&stored)) {
            return Err(revision_mismatch());
        }
        let revision = stored.revision;
        let mut function = Arc::unwrap_or_clone(stored.record);
        edit(&mut function)?;
        configuration::note_change(&mut function);
        let function = validate(context, function)?;
        let catalog = context.catalog().on_behalf_of(&context.caller);
        let written = match image {
            Image::Keep => catalog.adjust(function, revision).await,
            Image::Resolve => catalog.update(function, Some(revision)).await,
        };
        match written {
            Ok(stored) => return Ok(stored),
            Err(catalog::Error::Changed { .. }) if expected_id.is_some() => {
                return Err(revision_mismatch());
            }
            Err(catalog::Error::Changed { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    })
}

pub(crate) fn revision_mismatch() -> Error {
    Error::aws(
        AwsKind::PreconditionFailed,
        "The Revision Id provided does not match the latest Revision Id. Call the GetFunction/GetAlias API to retrieve the latest Revision Id",
    )
}

pub(crate) fn parse(context: &Context, record: &Value) -> Result<Function, Error> {
    let record = record.to_string();
    let parsed = Function::parse(context.space.as_str(), None, record.as_bytes());
    parsed.map_err(|error| Error::aws(AwsKind::InvalidParameterValue, error.to_string()))
}

/// Validates a changed record as if a client had sent it.
pub(crate) fn validate(context: &Context, function: Function) -> Result<Function, Error> {
    let record = serde_json::to_value(&function).expect("a record has string keys only");
    parse(context, &record)
}
