//! Calls webhooks without TLS, over a pool of connections per host; the call that uses a connection also drives it.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use config::settings::HttpSettings;
use http::Uri;
use http_client::{OutboundPolicy, find_forbidden};
use http1::{
    AnswerOptions, Connection, ExchangeOutcome, Pool, RequestTimeouts, write_field,
    write_request_length,
};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use protocol::Invocation;
use support::error_chain;
use tokio::net::{TcpStream, lookup_host};
use tower_service::Service;
use url::{Position, Url};

use super::{Answer, Content, Rest, USER_AGENT};
use crate::Error;
use providers::headers::{EventHeaders, timeout_error};

/// The hosts that endpoints are on, with the connections to each.
#[derive(Debug)]
pub(super) struct Hosts {
    by_authority: Mutex<HashMap<String, Weak<Host>>>,
    /// Resolves host names and races IPv4 against IPv6 (Happy Eyeballs, RFC 8305).
    connector: HttpConnector<Resolver>,
    guard: Option<Arc<OutboundPolicy>>,
    connections_max: usize,
    idle_timeout: Duration,
}

/// One host of endpoints, with its idle connections.
#[derive(Debug)]
pub(super) struct Host {
    /// The host name or address, with the port unless it is 80.
    authority: String,
    uri: Uri,
    connector: HttpConnector<Resolver>,
    guard: Option<Arc<OutboundPolicy>>,
    pool: Pool,
}

/// Resolves names to the addresses that the guard allows.
#[derive(Debug, Clone)]
struct Resolver(Option<Arc<OutboundPolicy>>);

/// The route to one endpoint.
#[derive(Debug)]
pub(super) struct PlainRoute {
    host: Arc<Host>,
    /// The URL's path and query.
    path: String,
    has_query: bool,
}

impl Hosts {
    pub(super) fn new(settings: &HttpSettings, guard: Option<Arc<OutboundPolicy>>) -> Self {
        let mut connector = HttpConnector::new_with_resolver(Resolver(guard.clone()));
        connector.set_connect_timeout(Some(settings.connect_timeout));
        Self {
            by_authority: Mutex::default(),
            connector,
            guard,
            connections_max: settings.idle_connections_max,
            idle_timeout: settings.idle_timeout,
        }
    }

    /// The host of this authority; `None` if that is invalid.
    fn host(&self, authority: &str) -> Option<Arc<Host>> {
        let mut hosts = self.by_authority.lock();
        if let Some(host) = hosts.get(authority).and_then(Weak::upgrade) {
            return Some(host);
        }
        hosts.retain(|_, host| host.strong_count() > 0);
        let host = Arc::new(Host {
            authority: authority.to_owned(),
            uri: format!("http://{authority}/").parse().ok()?,
            connector: self.connector.clone(),
            guard: self.guard.clone(),
            pool: Pool::new(self.connections_max, Some(self.idle_timeout), None),
        });
        hosts.insert(authority.to_owned(), Arc::downgrade(&host));
        Some(host)
    }

    /// Closes connections that are idle for too long, or that the other side closed; never ends.
    pub(super) async fn sweep_idle_connections(&self) {
        let mut ticks = tokio::time::interval(self.idle_timeout / 4);
        loop {
            ticks.tick().await;
            let hosts: Vec<_> = self
                .by_authority
                .lock()
                .values()
                .filter_map(Weak::upgrade)
                .collect();
            for host in hosts {
                host.pool.sweep();
            }
        }
    }
}

impl Host {
    /// Returns a connection to the pool, after its answer was read to the end.
    pub(super) fn put(&self, connection: Box<Connection>) {
        self.pool.put(connection);
    }

    /// Opens a connection to an allowed address. A pooled connection is not checked again, since its address stays the same.
    async fn connect(&self) -> io::Result<TcpStream> {
        if let Some(guard) = &self.guard {
            let url = Url::parse(&self.uri.to_string()).map_err(io::Error::other)?;
            guard.check_literal(&url).map_err(io::Error::other)?;
        }
        let connecting = self.connector.clone().call(self.uri.clone()).await;
        connecting
            .map(TokioIo::into_inner)
            .map_err(io::Error::other)
    }

    /// Makes the error of a request without an answer.
    pub(super) fn failure(
        &self,
        error: http1::Error,
        bytes_max: usize,
        bounds: RequestTimeouts,
    ) -> Error {
        match error {
            http1::Error::TimedOut => timeout_error(bounds.limit()),
            http1::Error::NotSent(error) => match find_forbidden(&error) {
                Some(refusal) => super::forbidden(refusal),
                None => super::unreachable(format!(
                    "connecting to {}: {}",
                    self.authority,
                    error_chain(&error)
                )),
            },
            http1::Error::TooLarge => Error::AnswerTooLarge {
                bytes_max: bytes_max as u64,
            },
            http1::Error::Malformed(why) => Error::Malformed {
                why: format!("invalid HTTP response: {why}"),
            },
            http1::Error::Broken(why) => Error::Interrupted {
                why: format!("the connection to {} broke: {why}", self.authority),
            },
        }
    }
}

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let guard = self.0.clone();
        Box::pin(async move {
            let addresses = match guard {
                Some(guard) => guard.lookup(name.as_str()).await?,
                None => lookup_host((name.as_str(), 0)).await?.collect(),
            };
            Ok(addresses.into_iter())
        })
    }
}

impl PlainRoute {
    /// The route to this URL; `None` if it needs TLS or a password.
    pub(super) fn new(url: &Url, hosts: &Hosts) -> Option<Self> {
        let is_plain =
            url.scheme() == "http" && url.username().is_empty() && url.password().is_none();
        if !is_plain {
            return None;
        }
        Some(Self {
            host: hosts.host(&url[Position::BeforeHost..Position::AfterPort])?,
            path: url[Position::BeforePath..Position::AfterQuery].to_owned(),
            has_query: url.query().is_some(),
        })
    }

    /// Makes one request.
    pub(super) async fn call(
        &self,
        invocation: &Invocation,
        events: &EventHeaders,
        options: AnswerOptions,
        bounds: RequestTimeouts,
    ) -> Result<Answer, Error> {
        let host = &self.host;
        let head = |request: &mut Vec<u8>| self.write_head(request, invocation, events);
        let connect = || host.connect();
        let exchange = host
            .pool
            .request(
                connect,
                head,
                http1::Content::of(invocation),
                options,
                bounds,
            )
            .await;
        let ExchangeOutcome {
            answer,
            connection,
            is_reusable,
        } = exchange.map_err(|error| host.failure(error, options.bytes_max(), bounds))?;
        let body = match answer.rest {
            None => {
                if is_reusable {
                    host.put(connection);
                }
                Content::Whole(answer.body)
            }
            Some(rest) => Content::Rest(Box::new(Rest::Plain {
                host: Arc::clone(host),
                connection,
                rest,
                is_reusable,
                kept_for: answer.kept_for,
                bytes_max: options.bytes_max(),
            })),
        };
        Ok(Answer {
            status: answer.status,
            content_type: answer.content_type,
            headers: answer.headers,
            retry_hints: answer.retry_hints,
            challenge: None,
            body,
        })
    }

    /// Writes the request line and the headers, as [`super::target::Target::initial`] defines them for a URL.
    fn write_head(&self, request: &mut Vec<u8>, invocation: &Invocation, events: &EventHeaders) {
        let call = invocation.call.as_deref();
        let method = call.map_or("POST", |call| &call.method);
        let query = call.and_then(|call| call.query()).unwrap_or_default();
        let separator = match (query.is_empty(), self.has_query) {
            (true, _) => "",
            (false, false) => "?",
            (false, true) if self.path.ends_with('?') => "",
            (false, true) => "&",
        };
        let pieces = [
            method,
            " ",
            &self.path,
            separator,
            query,
            " HTTP/1.1\r\nhost: ",
            &self.host.authority,
            "\r\n",
        ];
        for piece in pieces {
            request.extend_from_slice(piece.as_bytes());
        }
        events.write(invocation, request);
        if call.is_none_or(|call| call.headers.get("user-agent").is_none()) {
            write_field(request, "user-agent", USER_AGENT.as_bytes());
        }
        write_request_length(request, method, invocation.payload.len() as u64);
        request.extend_from_slice(b"\r\n");
    }
}
