//! Requests to an identity provider, subject to outbound rules, a timeout and a size limit.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use boxed_async::boxed_async;
use http::header::ACCEPT;
use http::{Request, Response};
use http_client::UrlSource;
use protocol::jwt::secure_url;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::Error;

const TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: usize = 256 * 1024;

/// Sends a request, and reads its whole response.
#[boxed_async]
pub(crate) trait Transport: Send + Sync {
    async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, Error>;
}

/// A provider's OpenID Connect Discovery document. CI services publish only the first two fields.
#[derive(Deserialize)]
pub(crate) struct Metadata {
    issuer: String,
    pub(crate) jwks_uri: String,
    pub(crate) authorization_endpoint: Option<String>,
    pub(crate) token_endpoint: Option<String>,
    pub(crate) userinfo_endpoint: Option<String>,
    pub(crate) token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

impl dyn Transport {
    pub(crate) async fn discover(&self, issuer: &str) -> Result<Metadata, Error> {
        let url = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/')
        );
        let metadata: Metadata = self.read_json(&url).await?;
        if metadata.issuer != issuer {
            let named = format!("{:.200}", metadata.issuer);
            return Err(Error::Unavailable(format!(
                "{url} names the issuer {named:?}, expected {issuer:?}"
            )));
        }
        Ok(metadata)
    }

    pub(crate) async fn read_json<T: DeserializeOwned>(&self, url: &str) -> Result<T, Error> {
        let failed = |why: &str| Error::Unavailable(format!("{url:.200} {why}"));
        let request = Request::get(url)
            .header(ACCEPT, "application/json")
            .body(Vec::new())
            .map_err(|_| failed("cannot be requested"))?;
        let response = self.send(request).await?;
        if !response.status().is_success() {
            return Err(failed(&format!("responded with {}", response.status())));
        }
        serde_json::from_slice(response.body())
            .map_err(|_| failed("did not respond with valid OpenID Connect JSON"))
    }
}

/// Builds its client at the first request, since most nodes never send one.
pub(crate) struct HttpTransport {
    chosen_by: UrlSource,
    client: OnceLock<reqwest::Result<reqwest::Client>>,
}

impl HttpTransport {
    pub(crate) fn new(chosen_by: UrlSource) -> Self {
        Self {
            chosen_by,
            client: OnceLock::new(),
        }
    }
}

/// Uses the outgoing proxy for URLs that it covers. Other requests stay subject to the outbound rules.
pub(crate) struct ProxiedTransport {
    proxied: HttpTransport,
    direct: Arc<dyn Transport>,
}

impl ProxiedTransport {
    pub(crate) fn new(direct: Arc<dyn Transport>) -> Self {
        Self {
            proxied: HttpTransport::new(UrlSource::Operator),
            direct,
        }
    }
}

#[boxed_async]
impl Transport for ProxiedTransport {
    async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, Error> {
        let url = secure_url(&request.uri().to_string());
        let Some(proxy) = url.as_ref().and_then(http_client::proxy_for) else {
            return self.direct.send(request).await;
        };
        self.proxied
            .send(request)
            .await
            .map_err(|error| match error {
                Error::Unavailable(why) => {
                    Error::Unavailable(format!("{why} (through the proxy {proxy})"))
                }
                error => error,
            })
    }
}

#[boxed_async]
impl Transport for HttpTransport {
    async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, Error> {
        let (parts, body) = request.into_parts();
        let text = parts.uri.to_string();
        let refused = |why: &str| Error::Unavailable(format!("{text:.200}: {why}"));
        let failed = |error: &reqwest::Error| refused(&support::root_cause(error));
        let url = secure_url(&text).ok_or_else(|| refused("expected an https URL"))?;
        if let UrlSource::User(Some(policy)) = &self.chosen_by {
            policy
                .check_literal(&url)
                .map_err(|why| refused(&why.to_string()))?;
        }
        // Disable pooling: requests are rare, and the provider may have closed an idle connection.
        let build = || {
            http_client::build(&self.chosen_by, |builder| {
                builder.timeout(TIMEOUT).pool_max_idle_per_host(0).build()
            })
        };
        let client = self.client.get_or_init(build).as_ref().map_err(failed)?;
        let request = client
            .request(parts.method, url)
            .headers(parts.headers)
            .body(body);
        let mut answer = request.send().await.map_err(|error| failed(&error))?;
        let mut response = Response::new(Vec::new());
        *response.status_mut() = answer.status();
        *response.headers_mut() = std::mem::take(answer.headers_mut());
        while let Some(chunk) = answer.chunk().await.map_err(|error| failed(&error))? {
            if response.body().len() + chunk.len() > BODY_BYTES_MAX {
                return Err(refused("the response is larger than 256 KiB"));
            }
            response.body_mut().extend_from_slice(&chunk);
        }
        Ok(response)
    }
}
