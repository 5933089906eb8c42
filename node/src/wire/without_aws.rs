//! Replaces `aws.rs` when the `aws` feature is disabled. Every request to SQS, SNS or S3 fails.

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
use protocol::destination::{Message, MessageArn};
use protocol::{Component, Effect, ErrorCode, Failure, Space};

use crate::node::StartError;

const MISSING: &str = "this hearth was built without the feature aws";

#[derive(Debug, Clone)]
pub(crate) struct AwsClient;

pub(crate) fn aws_client(_: &Settings) -> Result<AwsClient, StartError> {
    Ok(AwsClient)
}

#[derive(Debug)]
pub(crate) struct Sqs(pub(crate) AwsClient);

#[boxed_async]
impl SqsApi for Sqs {
    async fn call(
        &self,
        _: &Space,
        _: &str,
        _: &str,
        _: Bytes,
        _: Duration,
    ) -> Result<Bytes, SqsError> {
        Err(SqsError::Refused(MISSING.into()))
    }
}

#[derive(Debug)]
pub(crate) struct Messages(pub(crate) AwsClient);

#[boxed_async]
impl MessageSender for Messages {
    async fn send(
        &self,
        _: &Space,
        _: &MessageArn,
        _: &Message,
        _: Duration,
    ) -> Result<(), Failure> {
        Err(Failure::new(
            ErrorCode::Internal,
            Component::Provider,
            Effect::Refused,
            MISSING,
        ))
    }
}

pub(super) fn object_store(client: &AwsClient) -> Arc<dyn ObjectStore> {
    Arc::new(client.clone())
}

#[boxed_async]
impl ObjectStore for AwsClient {
    async fn get(
        &self,
        _: Option<&Space>,
        _: &str,
        _: &str,
        _: Option<&str>,
        _: u64,
    ) -> Result<Bytes, Error> {
        Err(Error::Invalid(MISSING.into()))
    }

    async fn put(&self, _: &str, _: &str, _: Bytes) -> Result<(), Error> {
        Err(Error::Unavailable(MISSING.into()))
    }

    async fn delete(&self, _: &str, _: &str) -> Result<(), Error> {
        Err(Error::Unavailable(MISSING.into()))
    }
}

pub(super) fn backup_storage(client: &AwsClient) -> Arc<dyn Storage> {
    Arc::new(client.clone())
}

#[boxed_async]
impl Storage for AwsClient {
    async fn list(&self, _: &str) -> io::Result<Vec<(String, Option<u64>)>> {
        Err(io::Error::other(MISSING))
    }

    async fn read(&self, _: &str, _: u64, _: u64) -> io::Result<Bytes> {
        Err(io::Error::other(MISSING))
    }

    async fn write(&self, _: &str, _: ChunkStream) -> io::Result<()> {
        Err(io::Error::other(MISSING))
    }

    async fn remove(&self, _: &str) -> io::Result<()> {
        Err(io::Error::other(MISSING))
    }
}
