//! The node's own access to AWS.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use config::Settings;
use config::settings::AuthMode;
use events::sources::{SqsApi, SqsError};
use protocol::Space;
use providers_remote::aws::{AwsClient, RequestError};

use super::cluster_error;
use crate::node::StartError;

/// The client with the node's credentials. It looks for them at its first request.
pub(crate) fn aws_client(settings: &Settings) -> Result<AwsClient, StartError> {
    // Without authentication, every caller may do everything.
    let is_open = settings.auth.mode == AuthMode::Off;
    AwsClient::new(&settings.http, &settings.aws, is_open).map_err(cluster_error)
}

/// SQS for event source mappings.
#[derive(Debug)]
pub(crate) struct Sqs(pub(crate) AwsClient);

#[async_trait]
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
