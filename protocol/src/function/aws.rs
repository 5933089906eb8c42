//! The `provider` objects of AWS types. The APIs show their credentials; logs do not.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::cloud::check_url;
use super::parse::Invalid;
use crate::json::UnknownField;

/// `provider` of type `awslambda`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AwsLambdaProvider {
    /// The function's ARN.
    pub arn: String,
    /// The function's AWS region.
    pub region: String,
    /// A custom endpoint URL. Defaults to the `aws.endpoint` setting, or else the AWS endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The credentials for invoking the function.
    #[serde(flatten)]
    pub credentials: AwsCredentials,
}

/// `provider` of type `awskinesis`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AwsKinesisProvider {
    /// The stream's name.
    pub stream_name: String,
    /// The stream's AWS region.
    pub region: String,
    /// A custom endpoint URL. Defaults to the `aws.endpoint` setting, or else the AWS endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The credentials for writing to the stream.
    #[serde(flatten)]
    pub credentials: AwsCredentials,
}

/// `provider` of type `awsfirehose`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AwsFirehoseProvider {
    /// The delivery stream's name.
    pub delivery_stream_name: String,
    /// The delivery stream's AWS region.
    pub region: String,
    /// A custom endpoint URL. Defaults to the `aws.endpoint` setting, or else the AWS endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The credentials for writing to the delivery stream.
    #[serde(flatten)]
    pub credentials: AwsCredentials,
}

/// `provider` of type `awssqs`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AwsSqsProvider {
    /// The queue's URL.
    pub queue_url: String,
    /// The queue's AWS region.
    pub region: String,
    /// A custom endpoint URL. Defaults to the `aws.endpoint` setting, or else the AWS endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// The credentials for sending messages.
    #[serde(flatten)]
    pub credentials: AwsCredentials,
}

/// AWS credentials, used if both the access key ID and the secret access key are set. Responses omit empty fields.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AwsCredentials {
    /// The access key ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aws_access_key_id: Option<String>,
    /// The secret access key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aws_secret_access_key: Option<String>,
    /// The session token of a temporary access key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aws_session_token: Option<String>,
}

impl AwsCredentials {
    /// The access key ID, secret access key and session token, if the record has a key.
    pub fn key(&self) -> Option<(&str, &str, Option<&str>)> {
        let id = self.aws_access_key_id.as_deref()?;
        let secret = self.aws_secret_access_key.as_deref()?;
        Some((id, secret, self.aws_session_token.as_deref()))
    }
}

/// Checks the characters and the length of a name that becomes part of a URL or a header.
pub(super) fn check_name(
    field: &str,
    value: &str,
    punctuation: &str,
    len_max: usize,
) -> Result<(), Invalid> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || punctuation.contains(c);
    if value.len() <= len_max && value.chars().all(is_allowed) {
        Ok(())
    } else {
        Err(Invalid(format!(
            "provider.{field} is \"{value}\", expected at most {len_max} letters, digits and {punctuation}"
        )))
    }
}

/// Rejects an incomplete key, because the node's own credentials would be used instead of the function's.
pub(super) fn check_credentials(
    credentials: &AwsCredentials,
    unknown: &[UnknownField],
) -> Result<(), Invalid> {
    let id = "awsAccessKeyId";
    let secret = "awsSecretAccessKey";
    let key = (
        &credentials.aws_access_key_id,
        &credentials.aws_secret_access_key,
    );
    let (missing, given) = match key {
        (Some(_), Some(_)) | (None, None) => return Ok(()),
        (Some(_), None) => (secret, id),
        (None, Some(_)) => (id, secret),
    };
    let hint = unknown.iter().find(|field| field.nearest == Some(missing));
    let hint =
        hint.map_or_default(|field| format!("; there is an unknown field \"{}\"", field.path));
    Err(Invalid(format!(
        "provider.{missing} is missing, but is required together with provider.{given}{hint}"
    )))
}

/// Rejects a region that contradicts the one in the target.
pub(super) fn check_region(type_name: &str, target: &str, region: &str) -> Result<(), Invalid> {
    let (field, expected) = match type_name {
        // arn:PARTITION:lambda:REGION:ACCOUNT:function:NAME
        "awslambda" if target.starts_with("arn:") => ("arn", target.split(':').nth(3)),
        "awssqs" => ("queueUrl", region_of_queue(target)),
        _ => return Ok(()),
    };
    match expected.filter(|expected| !expected.is_empty() && *expected != region) {
        Some(expected) => Err(Invalid(format!(
            "provider.region is \"{region}\", expected \"{expected}\", the region in provider.{field}"
        ))),
        None => Ok(()),
    }
}

/// The region in the host of a queue's URL, `sqs.REGION.amazonaws.com`:
/// <https://docs.aws.amazon.com/general/latest/gr/sqs-service.html>.
fn region_of_queue(url: &str) -> Option<&str> {
    let (_, rest) = url.split_once("://")?;
    let host = rest.split(['/', ':', '?']).next()?;
    let labels = host
        .strip_prefix("sqs.")
        .or_else(|| host.strip_prefix("sqs-fips."))?;
    let (region, domain) = labels.split_once('.')?;
    let is_of_aws = matches!(
        domain,
        "amazonaws.com" | "amazonaws.com.cn" | "amazonaws.eu" | "api.aws"
    );
    is_of_aws.then_some(region)
}

/// Validates a custom endpoint URL, to which the API paths are appended.
pub(super) fn check_endpoint(endpoint: Option<&str>) -> Result<(), Invalid> {
    let Some(endpoint) = endpoint else {
        return Ok(());
    };
    check_url("provider.endpoint", endpoint)?;
    if endpoint.contains(['?', '#']) {
        Err(Invalid(format!(
            "provider.endpoint is \"{}\", expected a URL without query and fragment",
            crate::redact_url(endpoint)
        )))
    } else {
        Ok(())
    }
}

/// Credentials are masked wherever a record is logged.
impl fmt::Debug for AwsCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mask = |text: &Option<String>| text.as_ref().map(|_| "*****");
        f.debug_struct("AwsCredentials")
            .field("aws_access_key_id", &mask(&self.aws_access_key_id))
            .field("aws_secret_access_key", &mask(&self.aws_secret_access_key))
            .field("aws_session_token", &mask(&self.aws_session_token))
            .finish()
    }
}
