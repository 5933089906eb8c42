//! Adapters that call AWS with the node's own credentials.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use background::MessageSender;
use background::sources::{SqsApi, SqsError};
use backups::{ChunkStream, Storage};
use blob_store::{Error, ObjectStore};
use boxed_async::boxed_async;
use bytes::Bytes;
use config::Settings;
use config::settings::AuthMode;
use protocol::destination::{Message, MessageArn};
use protocol::{Component, Effect, ErrorCode, Failure, Space};
pub(crate) use providers_remote::aws::AwsClient;
use providers_remote::aws::{RequestError, S3};

use super::cluster_error;
use crate::node::StartError;

/// Creates the node's AWS client. Credentials are looked up at the first request.
pub(crate) fn aws_client(settings: &Settings) -> Result<AwsClient, StartError> {
    // Without authentication, every caller may do everything.
    let is_open = settings.auth.mode == AuthMode::Off;
    AwsClient::new(&settings.http, &settings.aws, is_open).map_err(cluster_error)
}

/// SQS for event source mappings.
#[derive(Debug)]
pub(crate) struct Sqs(pub(crate) AwsClient);

#[boxed_async]
impl SqsApi for Sqs {
    async fn call(
        &self,
        space: &Space,
        region: &str,
        operation: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, SqsError> {
        let response = self
            .0
            .call_sqs(space, region, operation, body, timeout)
            .await;
        response.map_err(|error| match error {
            RequestError::SpaceNotAllowed { .. } => SqsError::Forbidden(error.to_string()),
            _ if error.is_transient() => SqsError::Unavailable(format!("{operation}: {error}")),
            _ => SqsError::Refused(format!("{operation}: {error}")),
        })
    }
}

/// SQS and SNS for destinations.
#[derive(Debug)]
pub(crate) struct Messages(pub(crate) AwsClient);

#[boxed_async]
impl MessageSender for Messages {
    async fn send(
        &self,
        space: &Space,
        target: &MessageArn,
        message: &Message,
        timeout: Duration,
    ) -> Result<(), Failure> {
        let sent = self.0.send_message(space, target, message, timeout).await;
        sent.map_err(|error| {
            let code = match error {
                RequestError::SpaceNotAllowed { .. } => ErrorCode::Forbidden,
                RequestError::NoCredentials { .. } => ErrorCode::Unreachable,
                _ if error.is_transient() => ErrorCode::Unreachable,
                _ => ErrorCode::InvalidRequest,
            };
            let why = format!("{}: {error}", target.as_str());
            Failure::new(code, Component::Provider, Effect::Refused, why)
        })
    }
}

/// S3 for zip archives.
pub(super) fn object_store(client: &AwsClient) -> Arc<dyn ObjectStore> {
    Arc::new(S3Objects(S3::new(client.clone())))
}

#[derive(Debug)]
struct S3Objects(S3);

#[boxed_async]
impl ObjectStore for S3Objects {
    async fn get(
        &self,
        named_by: Option<&Space>,
        bucket: &str,
        key: &str,
        version: Option<&str>,
        bytes_max: u64,
    ) -> Result<Bytes, Error> {
        let bytes_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
        let object = self.0.get(named_by, bucket, key, version, bytes_max).await;
        object.map_err(|error| {
            let message = format!("Error occurred while GetObject of s3://{bucket}/{key}: {error}");
            if error.is_transient() {
                Error::Unavailable(message)
            } else {
                Error::Invalid(message)
            }
        })
    }

    async fn put(&self, bucket: &str, key: &str, body: Bytes) -> Result<(), Error> {
        self.0.put(bucket, key, body).await.map_err(write_failed)
    }

    async fn delete(&self, bucket: &str, key: &str) -> Result<(), Error> {
        self.0.delete(bucket, key).await.map_err(write_failed)
    }
}

fn write_failed(error: RequestError) -> Error {
    Error::Unavailable(format!("writing to packages.bucket: {error}"))
}

/// S3 for backups.
pub(super) fn backup_storage(client: &AwsClient) -> Arc<dyn Storage> {
    Arc::new(S3Storage(S3::new(client.clone())))
}

#[derive(Debug)]
struct S3Storage(S3);

#[boxed_async]
impl Storage for S3Storage {
    async fn list(&self, path: &str) -> io::Result<Vec<(String, Option<u64>)>> {
        let path = format!("{path}/");
        let (bucket, prefix) = bucket_and_key(&path);
        self.0.list(bucket, prefix).await.map_err(io::Error::other)
    }

    async fn read(&self, path: &str, offset: u64, len: u64) -> io::Result<Bytes> {
        let (bucket, key) = bucket_and_key(path);
        let piece = self.0.get_range(bucket, key, offset, len).await;
        piece.map_err(|error| match error {
            RequestError::Service { status: 404, .. } => {
                io::Error::new(io::ErrorKind::NotFound, error)
            }
            _ => io::Error::other(error),
        })
    }

    async fn write(&self, path: &str, content: ChunkStream) -> io::Result<()> {
        let (bucket, key) = bucket_and_key(path);
        Box::pin(self.0.put_stream(bucket, key, content)).await
    }

    async fn remove(&self, path: &str) -> io::Result<()> {
        let (bucket, key) = bucket_and_key(path);
        self.0.delete(bucket, key).await.map_err(io::Error::other)
    }

    async fn restic_variables(&self, path: &str) -> io::Result<Vec<(&'static str, String)>> {
        let (bucket, key) = bucket_and_key(path);
        let (url, mut variables) = self
            .0
            .external_access(bucket, key)
            .await
            .map_err(io::Error::other)?;
        variables.push(("RESTIC_REPOSITORY", format!("s3:{url}")));
        Ok(variables)
    }
}

fn bucket_and_key(path: &str) -> (&str, &str) {
    path.split_once('/').unwrap_or((path, ""))
}
