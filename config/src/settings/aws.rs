//! `[aws]`: the node's credentials and endpoints for AWS.

use std::path::PathBuf;

use super::error::{NOT_SET, require};
use super::field::section;
use super::{Error, Secret};

section! {
    /// The node's access to AWS: for event source mappings, code in S3, and functions of the AWS types whose records have no credentials.
    pub struct AwsSettings {
        /// ID of the access key. Without it, credentials come from a profile, a web identity, the container or instance metadata. `AWS_ACCESS_KEY_ID` also sets it.
        pub access_key_id: Option<String> = None,
        /// Secret access key. `AWS_SECRET_ACCESS_KEY` also sets it.
        pub secret_access_key: Option<Secret> = None,
        /// Session token of a temporary access key. `AWS_SESSION_TOKEN` also sets it.
        pub session_token: Option<Secret> = None,
        /// AWS shared credentials file, used if `aws.access_key_id` is not set. The node rereads it when AWS rejects
        /// the credentials, so renewing them needs no restart. `AWS_SHARED_CREDENTIALS_FILE` also sets it.
        pub credentials_file: Option<PathBuf> = None,
        /// Profile in the shared config and credentials files. `AWS_PROFILE` also sets it.
        pub profile: String = "default".to_owned(),
        /// URL that overrides the AWS endpoints, unless a function sets its own. `AWS_ENDPOINT_URL` also sets it.
        pub endpoint: Option<String> = None,
        /// URL of S3, if it differs from `aws.endpoint`. `AWS_ENDPOINT_URL_S3` also sets it.
        pub s3_endpoint: Option<String> = None,
        /// URL of SQS for event source mappings and destinations, if it differs from `aws.endpoint`. `AWS_ENDPOINT_URL_SQS` also sets it.
        pub sqs_endpoint: Option<String> = None,
        /// URL of SNS for destinations, if it differs from `aws.endpoint`. `AWS_ENDPOINT_URL_SNS` also sets it.
        pub sns_endpoint: Option<String> = None,
        /// Region for S3 and STS. Defaults to the profile's region, or `us-east-1`. `AWS_REGION` and
        /// `AWS_DEFAULT_REGION` also set it.
        pub region: Option<String> = None,
        /// Spaces that may use the node's credentials, with `auth.mode = "required"`; `*` means all. Without auth, all spaces may.
        pub spaces: Vec<String> = Vec::new(),
    }
}

/// The environment variables of AWS programs, and the settings that they set.
pub(super) const VARIABLES: [(&str, &str); 11] = [
    ("AWS_ACCESS_KEY_ID", "access_key_id"),
    ("AWS_DEFAULT_REGION", "region"),
    ("AWS_ENDPOINT_URL", "endpoint"),
    ("AWS_ENDPOINT_URL_S3", "s3_endpoint"),
    ("AWS_ENDPOINT_URL_SNS", "sns_endpoint"),
    ("AWS_ENDPOINT_URL_SQS", "sqs_endpoint"),
    ("AWS_PROFILE", "profile"),
    ("AWS_REGION", "region"),
    ("AWS_SECRET_ACCESS_KEY", "secret_access_key"),
    ("AWS_SESSION_TOKEN", "session_token"),
    ("AWS_SHARED_CREDENTIALS_FILE", "credentials_file"),
];

impl AwsSettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        require(
            self.access_key_id.is_none() || self.secret_access_key.is_some(),
            "aws.secret_access_key",
            NOT_SET,
            "the secret access key, because aws.access_key_id is set",
        )?;
        require(
            self.secret_access_key.is_none() || self.access_key_id.is_some(),
            "aws.access_key_id",
            NOT_SET,
            "the ID of the access key, because aws.secret_access_key is set",
        )?;
        check_endpoint("aws.endpoint", self.endpoint.as_deref())?;
        check_endpoint("aws.s3_endpoint", self.s3_endpoint.as_deref())?;
        check_endpoint("aws.sns_endpoint", self.sns_endpoint.as_deref())?;
        check_endpoint("aws.sqs_endpoint", self.sqs_endpoint.as_deref())
    }
}

fn check_endpoint(key: &str, endpoint: Option<&str>) -> Result<(), Error> {
    let Some(endpoint) = endpoint else {
        return Ok(());
    };
    let rest = ["http://", "https://"]
        .iter()
        .find_map(|scheme| endpoint.strip_prefix(scheme));
    let is_url = rest.is_some_and(|rest| {
        !rest.is_empty() && !rest.starts_with('/') && !rest.contains(['?', '#', ' '])
    });
    require(
        is_url,
        key,
        protocol::redact_url(endpoint),
        "an http or https URL without a query",
    )
}
