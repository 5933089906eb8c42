//! The two sides of a migration: the account, which is read, and the cluster, which is also written.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use support::Backoff;

use super::location::Location;
use super::{AccountError, LambdaAccount, items, text};
use crate::api::paths::lambda;
use crate::api::{Api, ApiResponse};
use crate::failure::{Exit, Failure};

/// The pauses before retries. AWS throttles most of these operations at 15 requests a second.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
const RETRIES_MAX: u32 = 4;
const PAGES_MAX: usize = 1000;
/// A write may upload an archive.
const WRITE_TIMEOUT: Duration = Duration::from_mins(5);

pub(super) struct Source(pub(super) Box<dyn LambdaAccount>);

pub(super) struct Target {
    pub(super) api: Api,
    /// False without `--apply`.
    pub(super) is_written: bool,
}

/// A server of AWS Lambda's API.
pub(super) trait Endpoint {
    /// How error messages refer to this side.
    const NAME: &str;

    /// Reads a resource, if it exists.
    async fn get(&self, path: &str) -> Result<Option<Value>, Failure>;

    async fn require(&self, path: &str) -> Result<Value, Failure> {
        let found = self.get(path).await?;
        found.ok_or_else(|| failed(format!("{} has no {path}", Self::NAME)))
    }

    /// Reads all pages of a list. A missing resource yields an empty list.
    async fn list(&self, path: &str, member: &str) -> Result<Vec<Value>, Failure> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let mut all = Vec::new();
        let mut page = self.get(path).await?.unwrap_or_default();
        for _ in 0..PAGES_MAX {
            all.extend_from_slice(items(&page[member]));
            let marker = encode(text(&page["NextMarker"]));
            if marker.is_empty() {
                return Ok(all);
            }
            page = self
                .require(&format!("{path}{separator}Marker={marker}"))
                .await?;
        }
        Err(failed(format!(
            "{path} of {} has more than {PAGES_MAX} pages",
            Self::NAME
        )))
    }
}

impl Endpoint for Source {
    const NAME: &str = "the account";

    async fn get(&self, path: &str) -> Result<Option<Value>, Failure> {
        let describe = |why: String| format!("cannot read {path} of the account: {why}");
        match with_retries(|| self.0.get(path)).await {
            Ok(body) => {
                serde_json::from_slice(&body).map_err(|error| failed(describe(error.to_string())))
            }
            Err(error) => {
                let exit = match error.status {
                    Some(404) => return Ok(None),
                    Some(401 | 403) => Exit::Unauthorised,
                    None if error.is_transient => Exit::Unreachable,
                    _ => Exit::Failed,
                };
                Err(Failure::new(exit, describe(error.message)))
            }
        }
    }
}

impl Source {
    /// Downloads an archive and encodes it for a request body.
    pub(super) async fn archive(&self, location: Location<'_>) -> Result<Value, Failure> {
        let (archive, place) = match location {
            Location::Url(url) => (with_retries(|| self.0.download(url)).await, String::new()),
            Location::Object {
                bucket,
                key,
                version,
            } => (
                self.0.read_object(bucket, key, version).await,
                format!(" from the bucket {bucket}"),
            ),
        };
        let archive = archive.map_err(|error| {
            failed(format!(
                "cannot download its code{place}: {}",
                error.message
            ))
        })?;
        Ok(json!({"ZipFile": STANDARD.encode(archive)}))
    }
}

impl Endpoint for Target {
    const NAME: &str = "the cluster";

    async fn get(&self, path: &str) -> Result<Option<Value>, Failure> {
        let response = self.call(Method::GET, path, None).await?;
        match response.status {
            StatusCode::NOT_FOUND => Ok(None),
            _ => parse(&response).map(Some),
        }
    }
}

impl Target {
    /// Sends a change and returns the response. Without `--apply`, sends nothing and returns null.
    pub(super) async fn write(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, Failure> {
        if !self.is_written {
            return Ok(Value::Null);
        }
        parse(
            &self
                .call(method, path, Some(body.to_string().into_bytes()))
                .await?,
        )
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<ApiResponse, Failure> {
        let (path, query) = path.split_once('?').unwrap_or((path, ""));
        let mut call = lambda::in_cluster(path).method(method).query(query);
        if let Some(body) = body {
            call = call.raw_json(body).timeout(WRITE_TIMEOUT);
        }
        self.api.call(call).await
    }
}

/// Percent-encodes a path segment or the value of a parameter.
pub(super) fn encode(text: &str) -> String {
    url::form_urlencoded::byte_serialize(text.as_bytes())
        .collect::<String>()
        .replace('+', "%20")
}

pub(super) fn failed(message: String) -> Failure {
    Failure::new(Exit::Failed, message)
}

fn parse(response: &ApiResponse) -> Result<Value, Failure> {
    match response.status {
        StatusCode::NO_CONTENT => Ok(Value::Null),
        status if status.is_success() => response.json(),
        _ => {
            let failure = response.failure();
            let body = response.json::<Value>().unwrap_or_default();
            match body["message"]
                .as_str()
                .or_else(|| body["Message"].as_str())
            {
                Some(message) => Err(Failure::new(
                    failure.exit,
                    format!("the cluster refused it: {message}"),
                )),
                None => Err(failure),
            }
        }
    }
}

async fn with_retries<'a>(
    request: impl Fn() -> BoxFuture<'a, Result<Bytes, AccountError>>,
) -> Result<Bytes, AccountError> {
    let mut backoff = BACKOFF;
    for _ in 0..RETRIES_MAX {
        match request().await {
            Err(error) if error.is_transient => backoff.sleep().await,
            outcome => return outcome,
        }
    }
    request().await
}
