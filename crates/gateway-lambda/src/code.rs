//! Reads the code that a client sends or names: an image, a zip archive, or an object in S3.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use blob_store::CheckedArchive;
use bytes::Bytes;
use gateway_core::body::EdgeLimits;
use gateway_core::{AwsKind, Error, GatewayState};
use http::Method;
use http::request::Parts;
use protocol::Function;
use protocol::function::Provider;
use protocol::package::Archive;

use crate::context::Context;
use crate::sent::{RequestBody, refuse};

/// The allowance for the rest of a request besides its archive. With the default `packages.upload_max`, the sum equals
/// AWS's limit.
const OTHER_MEMBERS_BYTES: u64 = 256 << 10;

/// Code that was checked, and is not stored yet.
#[derive(Debug)]
pub(crate) enum Code {
    Image(String),
    Zip(CheckedArchive),
}

/// What a function's record says about its code.
#[derive(Debug)]
pub(crate) enum CodeReference {
    Image(String),
    Zip(Archive),
}

impl Code {
    /// Takes the members that specify the code. `within` prefixes their names in error messages.
    ///
    /// # Errors
    /// Fails unless they specify exactly one source, or if the archive is invalid.
    pub(crate) async fn take(
        context: &Context,
        sent: &mut RequestBody,
        within: &str,
    ) -> Result<Self, Error> {
        let mut text = |name| {
            sent.text(name)
                .map(|text| text.filter(|text| !text.is_empty()))
        };
        let version = text("S3ObjectVersion")?;
        let sources = (
            text("ImageUri")?,
            text("ZipFile")?,
            text("S3Bucket")?,
            text("S3Key")?,
        );
        let (member, checked) = match sources {
            (Some(image), None, None, None) => return Ok(Self::Image(image)),
            (None, Some(encoded), None, None) => {
                let bytes = decode(&context.shared, encoded, within).await?;
                ("ZipFile", context.shared.packages()?.check(bytes).await)
            }
            (None, None, Some(bucket), Some(key)) => {
                let checked = context.shared.packages()?.check_object(
                    &context.space,
                    &bucket,
                    &key,
                    version.as_deref(),
                );
                ("S3Key", checked.await)
            }
            _ => {
                return Err(refuse(format!(
                    "Please provide one source for the code: {within}ZipFile, {within}S3Bucket with {within}S3Key, or {within}ImageUri"
                )));
            }
        };
        let checked = checked.and_then(CheckedArchive::refuse_node_secrets);
        let checked = checked.map_err(|error| match error {
            blob_store::Error::Invalid(why) => refuse(format!("{within}{member}: {why}")),
            error => error.into(),
        })?;
        Ok(Self::Zip(checked))
    }

    pub(crate) fn reference(&self) -> CodeReference {
        match self {
            Self::Image(image) => CodeReference::Image(image.clone()),
            Self::Zip(checked) => CodeReference::Zip(checked.archive()),
        }
    }

    /// Stores the archive, if any. Call this after validating the rest of the request.
    ///
    /// # Errors
    /// Fails if the space is full, or the archive cannot be stored durably.
    pub(crate) async fn store(self, context: &Context) -> Result<(), Error> {
        if let Self::Zip(checked) = self {
            context
                .shared
                .packages()?
                .put(&context.space, checked)
                .await?;
        }
        Ok(())
    }
}

impl CodeReference {
    /// Replaces the code of a function.
    ///
    /// # Errors
    /// When the function has another type of package, or none.
    pub(crate) fn apply(&self, function: &mut Function) -> Result<(), Error> {
        let Provider::Container(container) = &mut function.provider else {
            let id = &function.function_id;
            let type_name = function.type_name();
            return Err(refuse(format!(
                "function {id} is of type {type_name}, which has no ImageUri or ZipFile"
            )));
        };
        match (self, &mut container.package) {
            (Self::Image(image), None) => container.image.clone_from(image),
            (Self::Zip(archive), Some(package)) => package.code = *archive,
            (Self::Image(_), Some(_)) => {
                return Err(refuse(
                    "Please don't provide ImageUri when updating a function with packageType Zip.",
                ));
            }
            (Self::Zip(_), None) => {
                return Err(refuse(
                    "Please provide ImageUri when updating a function with packageType Image.",
                ));
            }
        }
        Ok(())
    }
}

/// An archive's digest as AWS's `CodeSha256`.
pub(crate) fn sha256(archive: &Archive) -> String {
    STANDARD.encode(archive.sha256.0)
}

/// The limits for the body of a request that may have a `ZipFile`; `None` for other requests.
pub(crate) fn upload_limits(shared: &GatewayState, parts: &Parts) -> Option<EdgeLimits> {
    let path = parts.uri.path();
    let is_upload = match parts.method {
        Method::POST => path == "/2015-03-31/functions" || path.starts_with("/2018-10-31/layers/"),
        Method::PUT => path.ends_with("/code"),
        _ => false,
    };
    let settings = shared
        .catalog()
        .packages()
        .filter(|_| is_upload)?
        .settings();
    let base64_bytes = settings.upload_max.as_u64().saturating_mul(4).div_ceil(3);
    Some(shared.limits.for_upload(
        base64_bytes + OTHER_MEMBERS_BYTES,
        settings.transfer_timeout,
    ))
}

/// The error for a `ZipFile` over the limit.
pub(crate) fn too_large(shared: &GatewayState) -> Error {
    match shared.packages() {
        Ok(packages) => {
            let max = packages.settings().upload_max.as_u64();
            let message = format!(
                "ZipFile must not be larger than {max} bytes (packages.upload_max): deploy larger archives from S3"
            );
            Error::aws(AwsKind::RequestEntityTooLarge, message)
        }
        Err(error) => error,
    }
}

async fn decode(shared: &GatewayState, encoded: String, within: &str) -> Result<Bytes, Error> {
    let decoded = shared
        .tasks
        .spawn_blocking(move || STANDARD.decode(encoded));
    let decoded = decoded.await.map_err(|_| Error::lost())?;
    let bytes =
        decoded.map_err(|error| refuse(format!("{within}ZipFile is not base64: {error}")))?;
    if bytes.len() as u64 <= shared.packages()?.settings().upload_max.as_u64() {
        Ok(bytes.into())
    } else {
        Err(too_large(shared))
    }
}
