//! Read access to an AWS account. The binary implements it, because this crate does not handle AWS credentials or
//! signing.

use bytes::Bytes;
use clap::Args;
use futures_util::future::BoxFuture;

/// Selects an account and a region.
#[derive(Debug, Clone, Args)]
pub struct AccountArgs {
    /// AWS profile to use [default: the standard AWS credential chain]
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,

    /// Region to copy from [default: AWS_REGION, or the profile's region]
    #[arg(long, value_name = "REGION")]
    pub region: Option<String>,

    /// Lambda API endpoint to copy from [default: AWS_ENDPOINT_URL, or the standard AWS endpoint]
    #[arg(long, value_name = "URL")]
    pub endpoint_url: Option<String>,
}

/// Opens an account, or says why it cannot.
pub type ConnectAccount = fn(&AccountArgs) -> Result<Box<dyn LambdaAccount>, String>;

/// The Lambda API of an account in one region.
pub trait LambdaAccount: Send + Sync {
    /// Sends a signed `GET` request for a percent-encoded path with its query.
    fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Bytes, AccountError>>;

    /// Downloads an archive from a presigned URL.
    fn download<'a>(&'a self, url: &'a str) -> BoxFuture<'a, Result<Bytes, AccountError>>;

    /// Reads an archive from S3 with the account's credentials, and retries after transient errors.
    fn read_object<'a>(
        &'a self,
        bucket: &'a str,
        key: &'a str,
        version: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Bytes, AccountError>>;
}

/// Why a request to an account failed.
#[derive(Debug)]
pub struct AccountError {
    /// The HTTP status, if there was a response.
    pub status: Option<u16>,
    /// Whether the same request may succeed soon.
    pub is_transient: bool,
    pub message: String,
}
