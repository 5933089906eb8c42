//! The state that all APIs of a node share.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use accounts::Accounts;
use actors::invoker::CompletedInvocation;
use background::Emitter;
use backups::Backups;
use catalog::Catalog;
use config::settings::LambdaSettings;
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, header};
use http1::server::FieldLines;
use protocol::DomainName;
use protocol::domain::pattern;
use protocol::invocation::TraceContext;
use releases::Releases;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Span;

use crate::body::EdgeLimits;
use crate::buffer::Buffers;
use crate::error::Error;
use crate::headers;
use crate::in_flight::CallBudgets;
use crate::machines::Machines;
use crate::meters::{EventMeters, InvocationMeters};
use crate::node::Node;
use crate::services::Services;
use crate::shares::Shares;

/// Renders the metrics in the format of Prometheus.
pub type RenderMetrics = Arc<dyn Fn() -> String + Send + Sync>;

/// Makes a span the child of the trace that a request names, and returns the trace context to forward.
pub type TracePropagator = Arc<dyn Fn(&HeaderMap, &Span) -> TraceContext + Send + Sync>;

/// The state that the three APIs of a node share.
pub struct GatewayState {
    pub node: Arc<dyn Node>,
    /// Schemes and ports of the functions, events and config API.
    pub places: [(&'static str, u16); 3],
    /// The port of `listen.http`.
    pub http_port: Option<u16>,
    /// The port of `listen.https`.
    pub https_port: Option<u16>,
    /// Patterns of the host names at which clients reach the APIs.
    pub reserved_hosts: Vec<String>,
    /// The node's name as a header's value.
    pub node_name: HeaderValue,
    /// Whether callers need a token. If so, the `Authorization` header is for the node only, and is forwarded to no function.
    pub requires_token: bool,
    /// Users and their keys.
    pub accounts: Option<Accounts>,
    /// Verifies the tokens of identity providers.
    pub verifier: oidc::Verifier,
    /// Signs people in, if the settings name an identity provider.
    pub sign_in: Option<oidc::SignIn>,
    pub limits: EdgeLimits,
    /// Holds bodies for slow clients.
    pub buffers: Buffers,
    /// Bounds the requests of each user and space.
    pub shares: Shares,
    /// Senders of events whose webhook handshake is accepted.
    pub webhook_origins: Vec<String>,
    /// Settings of AWS Lambda's API.
    pub lambda: LambdaSettings,
    /// Bounds the calls of clients, and the memory of their bodies.
    pub in_flight: CallBudgets,
    pub propagate: Option<TracePropagator>,
    pub render_metrics: RenderMetrics,
    pub invocations: InvocationMeters,
    pub events: EventMeters,
    /// Queues events for their subscribers.
    pub emitter: Arc<Emitter>,
    /// `None` only in tests that script the node, and therefore cannot start these services.
    pub services: Option<Services>,
    /// The certificates of domains.
    pub certificates: certificates::Certificates,
    /// How long work may wait in the queue, unless its function says otherwise.
    pub queued_age_max: Duration,
    /// How long an instance may take to become ready.
    pub start_timeout: Duration,
    /// Tasks that may outlive their client. A node that shuts down waits for them as for connections.
    pub tasks: TaskTracker,
    /// Cancelled when the node stops accepting clients, to stop responses that would otherwise never finish.
    pub closing: CancellationToken,
    /// Cancelled when a stopping node begins to wait for its running requests, at the latest with `closing`. Requests
    /// that wait for executions then respond at once.
    pub ends_waits: CancellationToken,
    /// Applies changes to functions, aliases and secrets, and runs releases.
    pub changes: releases::ChangeService,
}

impl GatewayState {
    /// The node's services.
    ///
    /// # Errors
    /// Fails only in tests that script the node.
    pub fn services(&self) -> Result<&Services, Error> {
        self.services.as_ref().ok_or_else(Error::plain_not_found)
    }

    /// The backup scheduler. A node started for a restore drill has none.
    pub fn backups(&self) -> Option<&Backups> {
        self.services.as_ref()?.backups.as_ref()
    }

    /// The machines of a cluster created by `hearth cluster init`.
    pub fn machines(&self) -> Option<&Arc<dyn Machines>> {
        self.services.as_ref()?.machines.as_ref()
    }

    /// Reads and changes records.
    pub fn catalog(&self) -> &Catalog {
        self.node.catalog()
    }

    /// Reads and deletes applications and their releases.
    pub fn releases(&self) -> &Releases {
        &self.changes.releases
    }

    /// The accounts of the cluster, unless the node has none.
    pub fn accounts(&self) -> Result<&Accounts, Error> {
        self.accounts.as_ref().ok_or_else(Error::unauthorized)
    }

    /// The origins of this node's APIs, with the host name that the client used.
    pub fn origins(&self, fields: &HeaderMap) -> [String; 3] {
        let host = fields.get(header::HOST).and_then(|host| host.to_str().ok());
        let host = host.and_then(|host| host.parse::<Authority>().ok());
        let host = host.as_ref().map_or("127.0.0.1", Authority::host);
        self.places
            .map(|(scheme, port)| format!("{scheme}://{host}:{port}"))
    }

    /// Whether a lowercase host is reserved for the APIs. A domain may have claimed it before it was reserved, or while
    /// this node was down.
    pub fn is_reserved_host(&self, host: &str) -> bool {
        let mut patterns = self.reserved_hosts.iter();
        patterns.any(|reserved| pattern::matches(reserved, host))
    }

    /// The URLs of a domain at `listen.https` and `listen.http`; without these, at the events listener.
    pub fn domain_urls(&self, name: &DomainName) -> Vec<String> {
        let https = self.https_port.map(|port| ("https", port));
        let http = self.http_port.map(|port| ("http", port));
        let mut places: Vec<_> = https.into_iter().chain(http).collect();
        if places.is_empty() {
            places.push(self.places[1]);
        }
        let host = name.host();
        let prefix = name.prefix();
        let urls = places
            .into_iter()
            .map(|(scheme, port)| match (scheme, port) {
                ("http", 80) | ("https", 443) => format!("{scheme}://{host}{prefix}"),
                _ => format!("{scheme}://{host}:{port}{prefix}"),
            });
        urls.collect()
    }

    /// Adds the headers that say where and how an invocation ran.
    pub fn describe(&self, fields: &mut HeaderMap, completed: &CompletedInvocation) {
        self.description(fields, completed).insert_into(fields);
    }

    /// Like [`Self::describe`], for a response whose headers are not inspected afterwards. Put the returned lines into
    /// the response's extensions.
    pub fn description(
        &self,
        fields: &mut HeaderMap,
        completed: &CompletedInvocation,
    ) -> FieldLines {
        let mut lines = FieldLines::default();
        if completed.node != *self.node.name() {
            lines.push(&headers::NODE, &headers::text(&completed.node));
        } else {
            lines.push(&headers::NODE, &self.node_name);
        }
        lines.push(&headers::START, &headers::start(completed.start));
        lines.push(&headers::ROUTE, &headers::route(completed.is_forwarded));
        if completed.phases.named().next().is_some() {
            lines.push_with(&headers::SERVER_TIMING, |value| {
                headers::write_phases(value, &completed.phases);
            });
        }
        // These headers go into the map, where a stricter limit can still replace them.
        if let Some(rate_limit_status) = &completed.rate_limit_status {
            headers::rate_limit(fields, rate_limit_status);
        }
        lines
    }

    /// Like [`Self::description`], for a domain's client. Unless debug headers are enabled, only rate limit headers are
    /// sent.
    pub fn description_for_visitor(
        &self,
        fields: &mut HeaderMap,
        completed: &CompletedInvocation,
        has_debug_headers: bool,
    ) -> FieldLines {
        if has_debug_headers {
            return self.description(fields, completed);
        }
        if let Some(rate_limit_status) = &completed.rate_limit_status {
            headers::rate_limit(fields, rate_limit_status);
        }
        FieldLines::default()
    }
}

impl fmt::Debug for GatewayState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GatewayState").finish_non_exhaustive()
    }
}
