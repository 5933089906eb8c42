//! Reads an AWS account for `hearth migrate aws`, using the same credential chain as a node.

use bytes::Bytes;
use cli::{AccountArgs, AccountError, LambdaAccount};
use config::Settings;
use futures_util::future::BoxFuture;
use providers_remote::aws::{AwsClient, Request, RequestError, S3};

/// AWS's limit of 250 MiB for a function's unpacked code, plus headroom for zip metadata.
const ARCHIVE_BYTES_MAX: usize = 300 * 1024 * 1024;

struct Account(AwsClient);

/// Opens the account that the arguments and the environment select.
///
/// # Errors
/// Fails if an environment variable is invalid.
pub fn connect(args: &AccountArgs) -> Result<Box<dyn LambdaAccount>, String> {
    let flags = [
        ("aws.profile", &args.profile),
        ("aws.region", &args.region),
        ("aws.endpoint", &args.endpoint_url),
    ];
    let flags = flags
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value.as_deref()?.into())));
    let mut settings = Settings::load(None, &flags.collect()).map_err(|error| error.to_string())?;
    if args.profile.is_some() {
        // As in the AWS CLI, `--profile` overrides access keys in the environment, which may be meant for Hearth.
        let aws = &mut settings.aws;
        (aws.access_key_id, aws.secret_access_key, aws.session_token) = (None, None, None);
    }
    let client =
        AwsClient::new(&settings.http, &settings.aws, true).map_err(|error| error.to_string())?;
    Ok(Box::new(Account(client)))
}

impl LambdaAccount for Account {
    fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Bytes, AccountError>> {
        Box::pin(async move {
            let region = self.0.region().await.ok_or_else(|| AccountError {
                status: None,
                is_transient: false,
                message: "no region is set, expected --region, AWS_REGION or one in the profile"
                    .to_owned(),
            })?;
            let response = self.0.send(Request::get("lambda", &region, path)).await;
            response.map(|response| response.body).map_err(convert)
        })
    }

    fn download<'a>(&'a self, url: &'a str) -> BoxFuture<'a, Result<Bytes, AccountError>> {
        Box::pin(async move {
            self.0
                .download(url, ARCHIVE_BYTES_MAX)
                .await
                .map_err(convert)
        })
    }

    fn read_object<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a str,
        version: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Bytes, AccountError>> {
        Box::pin(async move {
            let s3 = S3::new(self.0.clone());
            let object = s3.get(None, bucket, key, version, ARCHIVE_BYTES_MAX).await;
            object.map_err(convert)
        })
    }
}

fn convert(error: RequestError) -> AccountError {
    AccountError {
        status: match error {
            RequestError::Service { status, .. } => Some(status),
            _ => None,
        },
        is_transient: error.is_transient(),
        message: error.to_string(),
    }
}
