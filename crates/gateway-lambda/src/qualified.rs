//! Resolves a qualified function name to `$LATEST` or a published version.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use catalog::{VersionError, Versioned};
use gateway_core::Error;
use protocol::version::LATEST;
use protocol::{Function, PublishedVersion, Qualifier};
use serde_json::{Map, Value, json};

use crate::configuration;
use crate::context::Context;
use crate::name::FunctionRef;
use crate::record::read;

/// A function's `$LATEST` record or a published version.
pub(crate) struct QualifiedFunction {
    pub(crate) stored: Versioned<Function>,
    /// The description of the version.
    description: Option<String>,
    /// The qualifier that the client used.
    qualifier: Option<String>,
    /// When the version was published.
    published_at: Option<SystemTime>,
}

impl QualifiedFunction {
    pub(crate) fn latest(stored: Versioned<Function>) -> Self {
        Self {
            stored,
            description: None,
            qualifier: None,
            published_at: None,
        }
    }

    pub(crate) fn of_version(version: Versioned<PublishedVersion>) -> Self {
        Self {
            description: version.record.description.clone(),
            stored: Versioned {
                record: Arc::new(version.record.function.clone()),
                revision: version.revision,
            },
            qualifier: None,
            published_at: Some(UNIX_EPOCH + Duration::from_millis(version.record.published_at_ms)),
        }
    }

    /// The record as AWS's `FunctionConfiguration`.
    pub(crate) fn configuration(&self, context: &Context) -> Map<String, Value> {
        let mut fields = configuration::to_json(context, &self.stored);
        if let Some(text) = &self.description {
            fields.insert("Description".to_owned(), json!(text));
        }
        if let Some(moment) = self.published_at {
            let moment = configuration::time(moment);
            fields.insert("LastModified".to_owned(), json!(moment));
        }
        if let Some(qualifier) = &self.qualifier {
            let arn = context.arn(&self.stored.record.function_id, Some(qualifier));
            fields.insert("FunctionArn".to_owned(), json!(arn));
        }
        fields
    }

    /// The configuration in a list of versions, where each ARN has a qualifier.
    pub(crate) fn listed_version(&self, context: &Context) -> Map<String, Value> {
        let mut fields = self.configuration(context);
        let record = &self.stored.record;
        if record.version.is_none() {
            fields["FunctionArn"] = context.arn(&record.function_id, Some(LATEST)).into();
        }
        fields
    }
}

/// Reads a function, a version, or the version that an alias stands for.
///
/// # Errors
/// When it does not exist.
pub(crate) async fn find(
    context: &Context,
    named: &FunctionRef,
) -> Result<QualifiedFunction, Error> {
    let space = context.space.as_str();
    let id = named.id.as_str();
    let catalog = context.catalog();
    let missing = |error| refused(error, context, named);
    let version = match &named.qualifier {
        None | Some(Qualifier::Latest) => None,
        Some(Qualifier::Version(version)) => Some(*version),
        Some(Qualifier::Alias(name)) => {
            let alias = catalog.alias(space, id, name.as_str()).await;
            let alias = alias.map_err(missing)?.record;
            alias.target.as_ref().map(|target| target.version)
        }
    };
    let function = match version {
        None => QualifiedFunction::latest(read(context, &named.unqualified()).await?),
        Some(version) => {
            let version = catalog.version(space, id, version).await;
            QualifiedFunction::of_version(version.map_err(missing)?)
        }
    };
    Ok(QualifiedFunction {
        qualifier: named.sent_qualifier(),
        ..function
    })
}

/// Converts a catalog's error. A missing function, version or alias becomes AWS's "not found" error.
pub(crate) fn refused(error: catalog::Error, context: &Context, named: &FunctionRef) -> Error {
    match error {
        catalog::Error::NotFound { .. }
        | catalog::Error::Version(
            VersionError::NotFound { .. } | VersionError::AliasNotFound { .. },
        ) => context.not_found(named),
        catalog::Error::Version(VersionError::Unknown { version, .. }) => {
            let qualifier = Some(Qualifier::Version(version));
            context.not_found(&FunctionRef::new(named.id.clone(), qualifier))
        }
        error => error.into(),
    }
}
