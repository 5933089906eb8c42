//! The HTTP client for a node's config, functions and events APIs.
//!
//! Commands pick a path from [`paths`], turn it into a [`Call`], and send it with [`Api`]. One timeout covers a request
//! and its whole response.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_client::{UrlSource, proxy_for};
use protocol::one_off::JsonLines;
use reqwest::header::{ACCEPT, AUTHORIZATION, HeaderMap, HeaderValue};
use reqwest::{Method, Response};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use support::root_cause;
use tokio::time::timeout;
use url::Url;

use crate::credentials::Session;
use crate::failure::{Exit, Failure};
use crate::options::{CONFIG_PORT, EVENTS_PORT, FUNCTIONS_PORT, Options};
use crate::warnings::Warnings;

mod address;
mod authority;
mod call;
mod ci;
mod discovery;
mod failover;
pub(crate) mod paths;
mod pinned;
mod plain_http;
mod response;
mod token;
pub(crate) mod types;

pub(crate) use authority::{Certificates, Trust};
use call::Request;
pub(crate) use call::{ApiPath, Call};
pub(crate) use ci::{CiJob, default_audience};
pub(crate) use discovery::{discover, with_default_port};
pub(crate) use failover::{Nodes, may_replace};
pub(crate) use plain_http::PlainHttp;
pub(crate) use response::{ApiResponse, LOG_IN_HINT};

/// An address that accepts no connection within this time is down or wrong.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The connect timeout when there is another node to try. Long enough to survive one lost packet.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(2);
/// The slowest request is a registration, where the node resolves an image for at most 10 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);
/// The longest pause in a response that consists of JSON lines.
const SILENCE_MAX: Duration = Duration::from_mins(1);
/// Responses are buffered in memory, so they are capped at a quarter of the largest configurable payload.
const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The header in which a node warns about a request that it accepted.
const WARNING: &str = "x-hearth-warning";

/// hyper's message for a response that does not begin with `HTTP/`, such as the alert of a TLS server.
const NOT_HTTP: &str = "invalid HTTP version parsed";

const PROXY_HINT: &str = "check the proxy in HTTPS_PROXY, HTTP_PROXY or ALL_PROXY, or list the node's host in NO_PROXY to connect directly";

/// A client for one API of a cluster.
#[derive(Debug)]
pub(crate) struct Api {
    http: reqwest::Client,
    /// The address that the user configured, before any failover.
    configured: Url,
    nodes: Nodes,
    endpoint: Endpoint,
    has_token: bool,
    plain_http: PlainHttp,
    /// Supplies a fresh login token for each request.
    session: Option<Arc<Session>>,
    /// The CI job that supplies tokens, and the options for its token exchange.
    ci_job: Option<(Arc<CiJob>, Box<Options>)>,
    timeout: Option<Duration>,
    warnings: Warnings,
}

/// One of the APIs of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Endpoint {
    Config,
    Functions,
    Events,
}

impl Endpoint {
    pub(crate) const ALL: [Self; 3] = [Self::Config, Self::Functions, Self::Events];

    fn name(self) -> &'static str {
        match self {
            Self::Config => "config API",
            Self::Functions => "functions API",
            Self::Events => "events API",
        }
    }

    fn default_port(self) -> u16 {
        match self {
            Self::Config => CONFIG_PORT,
            Self::Functions => FUNCTIONS_PORT,
            Self::Events => EVENTS_PORT,
        }
    }

    /// The hint shown when an address points to something other than this API.
    fn address_hint(self) -> String {
        let name = self.name();
        let option = self.option();
        let port = self.default_port();
        format!("set the address of the {name} with {option}; its default port is {port}")
    }

    /// The hint for a connection that could not be set up.
    fn connect_hint(self, base: &Url, cause: &str) -> String {
        // A server that presents a certificate may be a proxy on the scheme's default port.
        if base.port().is_none() && !cause.contains("certificate") {
            let port = base.port_or_known_default().unwrap_or_default();
            let name = self.name();
            let url = with_default_port(base, self);
            return format!(
                "this URL means port {port}; with the default port of the {name}, it is {url}"
            );
        }
        let hint = if base.scheme() == "https" {
            "if the node has no certificate (tls.cert_file), use an http:// URL; if the system does not trust its \
             certificate, specify the authority with --ca-file FILE"
        } else {
            "check that a node is running there; `hearth dev` starts one on this machine"
        };
        hint.to_owned()
    }

    fn option(self) -> &'static str {
        match self {
            Self::Config => "--api URL or HEARTH_API",
            Self::Functions => "--functions-api URL or HEARTH_FUNCTIONS_API",
            Self::Events => "--events-api URL or HEARTH_EVENTS_API",
        }
    }
}

impl Api {
    /// Creates a client for the config API.
    ///
    /// # Errors
    /// When the options name another cluster, or the token file or the certificates cannot be used.
    pub(crate) fn config(options: &Options) -> Result<Self, Failure> {
        address::check(options, Endpoint::Config)?;
        Self::new(options, Endpoint::Config, &options.api)
    }

    /// Creates a client for the functions API.
    ///
    /// # Errors
    /// Like [`Api::config`].
    pub(crate) fn functions(options: &Options) -> Result<Self, Failure> {
        address::check(options, Endpoint::Functions)?;
        Self::new(options, Endpoint::Functions, &options.functions_api)
    }

    /// Creates a client for the events API.
    ///
    /// # Errors
    /// Like [`Api::config`].
    pub(crate) fn events(options: &Options) -> Result<Self, Failure> {
        address::check(options, Endpoint::Events)?;
        Self::new(options, Endpoint::Events, &options.events_api)
    }

    /// Creates a client for the functions API that issued the stored login, even if the command targets another one.
    ///
    /// # Errors
    /// Like [`Api::config`].
    pub(crate) fn of_login(options: &Options) -> Result<Self, Failure> {
        Self::new(options, Endpoint::Functions, &options.functions_api)
    }

    fn new(options: &Options, endpoint: Endpoint, base: &Url) -> Result<Self, Failure> {
        if let Some(failure) = &options.discovery_failure
            && options.assumed.contains(&endpoint)
        {
            return Err(Failure::clone(failure));
        }
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));
        let login = options.login.as_ref().filter(|login| match endpoint {
            Endpoint::Config | Endpoint::Functions => login.is_for(base),
            Endpoint::Events => login.is_for_events(base),
        });
        let credential = match (&options.token_file, login) {
            (Some(path), _) => Some(token::bearer(path)?),
            (None, Some(login)) => Some(token::of_login(&login.token)?),
            (None, None) => None,
        };
        let uses_login = login.is_some() && options.token_file.is_none();
        let ci_job = options.ci_job.clone().filter(|_| credential.is_none());
        let has_token = credential.is_some() || ci_job.is_some();
        if let Some(credential) = credential {
            headers.insert(AUTHORIZATION, credential);
        }
        let nodes = match endpoint {
            Endpoint::Functions if options.selected_functions_api.is_some() => Nodes::default(),
            Endpoint::Events if options.selected_events_api.is_some() => Nodes::default(),
            _ => options.nodes.clone(),
        };
        let bases = nodes.bases(endpoint, base);
        let connect_timeout = match (bases.len(), options.timeout) {
            (1, _) => CONNECT_TIMEOUT,
            (_, Some(limit)) => FAILOVER_TIMEOUT.min(limit / 2),
            (_, None) => FAILOVER_TIMEOUT,
        };
        let ca_file = options.ca_file.as_deref();
        let authorities = ca_file.map(Certificates::read).transpose()?;
        let http = http_client::build(&UrlSource::Operator, |builder| {
            let builder = match (&authorities, &options.trust) {
                (Some(authorities), _) => authorities.trust(builder),
                // Otherwise reqwest spends time loading the system's root certificates even for plain HTTP.
                _ if bases.iter().all(|base| base.scheme() == "http") => builder.tls_certs_only([]),
                (None, Trust::System) => builder,
                (None, Trust::Authority(authority)) => authority.trust(builder),
                (None, Trust::Pinned(own)) => {
                    builder.tls_backend_preconfigured(pinned::client_config(own))
                }
                (None, Trust::Unverified) => builder.tls_danger_accept_invalid_certs(true),
            };
            // This timeout would end a healthy connection whose receiver is busy, such as a database that works on one
            // statement of a dump. Only Linux has it.
            #[cfg(target_os = "linux")]
            let builder = builder.tcp_user_timeout(None);
            builder
                .default_headers(headers.clone())
                .connect_timeout(connect_timeout)
                // An invocation may run for hours. Only keepalive detects that the node's machine has gone.
                .tcp_keepalive(Duration::from_secs(15))
                .tcp_keepalive_interval(Duration::from_secs(5))
                .build()
        });
        let http = http.map_err(|error| {
            Failure::new(
                Exit::Unreachable,
                format!(
                    "cannot set up a connection to {base}: {}",
                    root_cause(&error)
                ),
            )
            .hint("specify the certificates to trust with --ca-file FILE")
        })?;
        let context = options.context.as_ref().map(|context| &context.record);
        Ok(Self {
            http,
            configured: base.clone(),
            nodes,
            endpoint,
            has_token,
            plain_http: PlainHttp::new(options, context),
            session: options.session.clone().filter(|_| uses_login),
            ci_job: ci_job.map(|job| {
                (
                    job,
                    Box::new(Options {
                        ci_job: None,
                        ..options.clone()
                    }),
                )
            }),
            timeout: options.timeout,
            warnings: options.warnings.clone(),
        })
    }

    /// Sends a request and reads the whole response, whatever its status.
    ///
    /// # Errors
    /// When the response is not complete in time, or comes from another of Hearth's APIs.
    pub(crate) async fn call<T>(&self, call: Call<T>) -> Result<ApiResponse, Failure> {
        self.exchange(call.0).await
    }

    /// Like [`Api::call`], but fails unless the status is 2xx.
    pub(crate) async fn request<T>(&self, call: Call<T>) -> Result<ApiResponse, Failure> {
        self.exchange(call.0).await?.accept()
    }

    /// Like [`Api::request`], but also parses the response body.
    pub(crate) async fn fetch<T: DeserializeOwned>(&self, call: Call<T>) -> Result<T, Failure> {
        self.exchange(call.0).await?.accept()?.json()
    }

    async fn exchange(&self, call: Box<Request>) -> Result<ApiResponse, Failure> {
        let limit = self.timeout.unwrap_or(call.timeout);
        let method = call.method.clone();
        let is_repeatable = call.is_repeatable;
        let exchange = async {
            let response = self.send(call).await?;
            self.read(response, &method).await
        };
        match timeout(limit, exchange).await {
            Ok(response) => response,
            Err(_) => {
                let failure = self.no_response_within(limit);
                if is_repeatable {
                    // A frozen node accepts connections, and would hold up every later command.
                    self.nodes.demote(self.endpoint, &self.base());
                }
                Err(failure)
            }
        }
    }

    /// Sends a request and returns a streaming response. The timeout does not cover the body.
    ///
    /// # Errors
    /// When no response begins in time, or its status is not 2xx.
    pub(crate) async fn open<T>(&self, call: Call<T>) -> Result<Response, Failure> {
        self.open_if(call, |response| response.status().is_success())
            .await
    }

    /// Sends a request that switches to another protocol. Returns `None` if the node, or a proxy in front of it, does not
    /// support that.
    ///
    /// # Errors
    /// When no response begins in time, or the node rejects the request for another reason.
    pub(crate) async fn upgrade(
        &self,
        call: Call,
        protocol: &'static str,
    ) -> Result<Option<reqwest::Upgraded>, Failure> {
        let call = call
            .header("connection", &HeaderValue::from_static("upgrade"))
            .header("upgrade", &HeaderValue::from_static(protocol));
        let response = self.open_if(call, |response| {
            response.status() == reqwest::StatusCode::NOT_IMPLEMENTED
                || !response.headers().contains_key("x-hearth-error")
        });
        let response = response.await?;
        if response.status() != reqwest::StatusCode::SWITCHING_PROTOCOLS {
            return Ok(None);
        }
        let upgraded = response.upgrade().await.map(Some);
        upgraded.map_err(|error| self.connection_lost(&self.base(), &error))
    }

    async fn open_if<T>(
        &self,
        call: Call<T>,
        is_expected: fn(&Response) -> bool,
    ) -> Result<Response, Failure> {
        let call = call.0;
        let limit = self.timeout.unwrap_or(call.timeout);
        let method = call.method.clone();
        let exchange = async {
            let response = self.send(call).await?;
            if is_expected(&response) {
                return Ok(response);
            }
            Err(self.read(response, &method).await?.failure())
        };
        match timeout(limit, exchange).await {
            Ok(response) => response,
            Err(_) => Err(self.no_response_within(limit)),
        }
    }

    /// The time limit for a response.
    pub(crate) fn limit(&self) -> Duration {
        self.timeout.unwrap_or(RESPONSE_TIMEOUT)
    }

    /// Reads the next chunk of a response from [`Api::open`]. Returns `None` at the end of the body.
    ///
    /// # Errors
    /// When the connection breaks, or no data arrives within `limit`.
    pub(crate) async fn next_chunk(
        &self,
        response: &mut Response,
        limit: Duration,
    ) -> Result<Option<Bytes>, Failure> {
        match timeout(limit, response.chunk()).await {
            Ok(chunk) => chunk.map_err(|error| self.connection_lost(&self.base(), &error)),
            Err(_) => Err(self.no_response_within(limit)),
        }
    }

    /// Reads the next value of a response that consists of JSON lines. `lines` holds what has arrived so far.
    ///
    /// # Errors
    /// When the response ends, breaks, has an invalid line, or is silent for a minute. Nodes send a line every 10 s.
    pub(crate) async fn next_line<T: DeserializeOwned>(
        &self,
        response: &mut Response,
        lines: &mut JsonLines,
    ) -> Result<T, String> {
        loop {
            if let Some(value) = lines.take()? {
                return Ok(value);
            }
            let piece = self.next_chunk(response, SILENCE_MAX).await;
            let piece = piece.map_err(|failure| failure.message)?;
            lines.push(&piece.ok_or("the node closed the connection")?);
        }
    }

    /// Builds the error for a connection that broke mid-response.
    fn connection_lost(&self, base: &Url, error: &reqwest::Error) -> Failure {
        let name = self.endpoint.name();
        let base = with_proxy(base);
        Failure::new(
            Exit::Unreachable,
            format!(
                "lost the connection to the {name} at {base}: {}",
                root_cause(error)
            ),
        )
    }

    /// Builds the error for an API that did not respond in time.
    pub(crate) fn no_response(&self) -> Failure {
        let name = self.endpoint.name();
        let base = with_proxy(&self.base());
        Failure::new(
            Exit::Unreachable,
            format!("no response from the {name} at {base}"),
        )
    }

    fn no_response_within(&self, limit: Duration) -> Failure {
        let mut failure = self.no_response();
        failure.message = format!(
            "{} within {}",
            failure.message,
            protocol::time::format_duration(limit)
        );
        failure.hint(
            "the node may still have carried out the request; set a longer limit with --timeout",
        )
    }

    /// Reads the whole body of a response, whatever its status.
    pub(crate) async fn read(
        &self,
        mut response: Response,
        method: &Method,
    ) -> Result<ApiResponse, Failure> {
        let request_line = format!("{method} {}", with_proxy(response.url()));
        let status = response.status();
        let headers = std::mem::take(response.headers_mut());
        let mut body = Vec::new();
        while let Some(chunk) = response
            .chunk()
            .await
            .map_err(|error| self.connection_lost(&self.base(), &error))?
        {
            if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
                let message =
                    format!("{request_line} returned more than {RESPONSE_BYTES_MAX} bytes");
                return Err(Failure::new(Exit::Failed, message));
            }
            body.extend_from_slice(&chunk);
        }
        let response = ApiResponse {
            status,
            headers,
            body,
            request_line,
            endpoint: self.endpoint,
            has_token: self.has_token,
        };
        response.check_api(&self.base())?;
        Ok(response)
    }

    fn unreachable(&self, base: &Url, error: &reqwest::Error) -> Failure {
        if root_cause(error) == NOT_HTTP {
            let name = self.endpoint.name();
            let base = with_proxy(base);
            let message = format!("{base} does not respond with HTTP, so it is not the {name}");
            return Failure::new(Exit::Unreachable, message)
                .hint("it may be a node's port for peers, or a proxy that needs an https:// URL")
                .hint(self.endpoint.address_hint());
        }
        if !error.is_connect() {
            return self
                .connection_lost(base, error)
                .hint("the request may have been carried out; check before you send it again");
        }
        let name = self.endpoint.name();
        let option = self.endpoint.option();
        let target = with_proxy(base);
        let cause = root_cause(error);
        let message = format!("cannot reach the {name} at {target}: {cause}");
        let mut failure = Failure::new(Exit::Unreachable, message);
        if proxy_for(base).is_some() {
            failure = failure.hint(PROXY_HINT);
        }
        failure
            .hint(self.endpoint.connect_hint(base, &cause))
            .hint(format!("select another node with {option}"))
    }
}

/// Formats a URL for an error message. Mentions the proxy, if any, because it may be the cause.
fn with_proxy(url: &Url) -> String {
    match proxy_for(url) {
        Some(proxy) => format!("{url} through the proxy {proxy}"),
        None => url.to_string(),
    }
}

/// Whether the host is a loopback name or address.
pub(crate) fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(url::Host::Domain(name)) => name == "localhost" || name.ends_with(".localhost"),
        Some(url::Host::Ipv4(address)) => address.is_loopback(),
        Some(url::Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    }
}

/// Whether both URLs have the same host, treating `localhost` and 127.0.0.1 as equal.
pub(crate) fn is_same_host(left: &Url, right: &Url) -> bool {
    let is_local = |url: &Url| matches!(url.host_str(), Some("localhost" | "127.0.0.1"));
    left.host() == right.host() || (is_local(left) && is_local(right))
}

#[cfg(test)]
mod tests;
