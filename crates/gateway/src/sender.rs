//! Finds the client of a request: the other end of its connection, or the client that a trusted proxy names.
//!
//! Functions read it in `X-Forwarded-*` and `Forwarded` (RFC 7239). The node drops these headers when a client sends them, and
//! uses those of a proxy that `listen.trusted_proxies` lists.

use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

use gateway_core::client::Client;
use gateway_core::headers;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};

mod claims;
mod proxies;
mod reserved;

use claims::ForwardedHops;
pub(crate) use proxies::TrustedProxies;

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The other end of a connection.
#[derive(Debug, Clone)]
pub(crate) struct Sender {
    address: IpAddr,
    port: u16,
    is_https: bool,
    trust: Trust,
    /// Caches the first forwarded request's route and headers, which most later requests share.
    first: OnceLock<Box<(Route, RouteHeaders)>>,
}

/// The values of the headers that describe a route.
#[derive(Debug, Clone)]
struct RouteHeaders {
    address: HeaderValue,
    forwarded_for: HeaderValue,
    scheme: HeaderValue,
    host: Option<HeaderValue>,
    forwarded: HeaderValue,
}

/// How far a sender's forwarding headers are trusted.
#[derive(Debug, Clone)]
enum Trust {
    /// The headers are ignored, and the sender is the client.
    Nobody,
    /// Each hop is trusted as long as it is a listed proxy.
    Proxies(TrustedProxies),
    /// All hops are trusted, because a local instance passes on the headers that the node gave it.
    Anybody,
}

/// The client, and the proxies between it and this node, the nearest last.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Route {
    client: Client,
    proxies: Vec<IpAddr>,
}

impl Sender {
    /// A client that connected from this address, or a proxy if it is listed.
    pub(crate) fn new(address: IpAddr, trusted: &TrustedProxies) -> Self {
        let address = address.to_canonical();
        let trust = if trusted.contains(address) {
            Trust::Proxies(trusted.clone())
        } else {
            Trust::Nobody
        };
        Self::with_trust(address, trust)
    }

    /// An instance of this node's functions.
    pub(crate) fn instance(address: IpAddr) -> Self {
        Self::with_trust(address.to_canonical(), Trust::Anybody)
    }

    /// The same sender, with the port that it connected from.
    pub(crate) fn with_port(self, port: u16) -> Self {
        Self { port, ..self }
    }

    /// The same sender, after a TLS handshake.
    pub(crate) fn over_tls(self) -> Self {
        Self {
            is_https: true,
            ..self
        }
    }

    fn with_trust(address: IpAddr, trust: Trust) -> Self {
        Self {
            address,
            port: 0,
            first: OnceLock::new(),
            is_https: false,
            trust,
        }
    }

    /// The address of the other end.
    pub(crate) fn address(&self) -> IpAddr {
        self.address
    }

    /// The address and port of the other end.
    pub(crate) fn socket_address(&self) -> SocketAddr {
        SocketAddr::new(self.address, self.port)
    }

    /// Adds the client to the extensions of a request to the node itself. An instance is the client of its own requests, even if
    /// it names another: failed logins count for this address.
    pub(crate) fn name_client(&self, parts: &mut Parts) {
        let uri = &parts.uri;
        let fields = &parts.headers;
        let client = match self.trust {
            Trust::Anybody => self.as_client(uri, fields),
            Trust::Nobody | Trust::Proxies(_) => self.route(uri, fields).client,
        };
        parts.extensions.insert(client);
    }

    /// Like [`Self::name_client`], for a request whose headers reach functions. Also rewrites the forwarding headers.
    pub(crate) fn forward_client(&self, parts: &mut Parts) {
        let route = self.route(&parts.uri, &parts.headers);
        self.write_headers(&route, &mut parts.headers);
        parts.extensions.insert(route.client);
    }

    /// The sender as the client of its request.
    fn as_client(&self, uri: &Uri, fields: &HeaderMap) -> Client {
        Client {
            address: self.address,
            is_https: self.is_https,
            host: requested_host(uri, fields),
        }
    }

    fn route(&self, uri: &Uri, fields: &HeaderMap) -> Route {
        let mut route = Route {
            client: self.as_client(uri, fields),
            proxies: Vec::new(),
        };
        if matches!(self.trust, Trust::Nobody) {
            return route;
        }
        let claims = ForwardedHops::read(fields);
        let client = &mut route.client;
        // Walk from the nearest hop outwards, until a hop is not trusted. The sender itself was checked when it connected.
        let mut hops = 0;
        for named in claims.addresses() {
            let Some(named) = named.filter(|_| hops == 0 || self.trust.covers(client.address))
            else {
                break;
            };
            route
                .proxies
                .insert(0, std::mem::replace(&mut client.address, named));
            hops += 1;
        }
        // Scheme and host come from the hop that named the address.
        let hop = hops.max(1) - 1;
        if let Some(is_https) = claims.is_https(hop) {
            client.is_https = is_https;
        }
        if let Some(host) = claims.host(hop) {
            client.host = Some(host.to_owned());
        }
        // An instance passes a request on unchanged, so that the next function sees what the first one did.
        if matches!(self.trust, Trust::Anybody) {
            route.proxies.pop();
        }
        route
    }

    fn write_headers(&self, route: &Route, fields: &mut HeaderMap) {
        reserved::remove_forged(fields, !matches!(self.trust, Trust::Nobody));
        let (first, values) = &**self
            .first
            .get_or_init(|| Box::new((route.clone(), route.headers())));
        let values = if first == route {
            values
        } else {
            &route.headers()
        };
        if fields.contains_key(REAL_IP) {
            fields.insert(REAL_IP, values.address.clone());
        }
        fields.insert(FOR, values.forwarded_for.clone());
        fields.insert(PROTO, values.scheme.clone());
        match &values.host {
            Some(host) => fields.insert(HOST, host.clone()),
            None => fields.remove(HOST),
        };
        fields.insert(header::FORWARDED, values.forwarded.clone());
    }
}

impl Route {
    fn headers(&self) -> RouteHeaders {
        let Self { client, proxies } = self;
        let addresses = std::iter::once(&client.address).chain(proxies);
        let addresses: Vec<_> = addresses.map(IpAddr::to_string).collect();
        let scheme = if client.is_https { "https" } else { "http" };
        RouteHeaders {
            address: headers::text(&addresses[0]),
            forwarded_for: headers::text(&addresses.join(", ")),
            scheme: HeaderValue::from_static(scheme),
            host: client.host.as_deref().map(headers::text),
            forwarded: headers::text(&forwarded(self, &addresses[0], scheme)),
        }
    }
}

impl Trust {
    /// Whether an address may name the client that connected to it.
    fn covers(&self, address: IpAddr) -> bool {
        match self {
            Self::Nobody => false,
            Self::Proxies(trusted) => trusted.contains(address),
            Self::Anybody => true,
        }
    }
}

fn requested_host(uri: &Uri, fields: &HeaderMap) -> Option<String> {
    let host = match uri.authority() {
        Some(authority) => authority.as_str(),
        None => fields.get(header::HOST)?.to_str().ok()?,
    };
    (!host.is_empty()).then(|| host.to_owned())
}

/// The route in the form of RFC 7239: `for=192.0.2.7;host=example.com;proto=https, for=10.0.0.1`.
fn forwarded(route: &Route, client_address: &str, scheme: &str) -> String {
    let mut text = String::with_capacity(64);
    push_node(&mut text, client_address);
    if let Some(host) = &route.client.host {
        text.push_str(";host=");
        push_value(&mut text, host);
    }
    text.push_str(";proto=");
    text.push_str(scheme);
    for proxy in &route.proxies {
        text.push_str(", ");
        push_node(&mut text, &proxy.to_string());
    }
    text
}

fn push_node(text: &mut String, address: &str) {
    if address.contains(':') {
        text.extend(["for=\"[", address, "]\""]);
    } else {
        text.extend(["for=", address]);
    }
}

/// Writes a token as it is, and anything else in quotes.
fn push_value(text: &mut String, value: &str) {
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    if value.bytes().all(is_token) {
        text.push_str(value);
        return;
    }
    text.push('"');
    for letter in value.chars() {
        if matches!(letter, '"' | '\\') {
            text.push('\\');
        }
        text.push(letter);
    }
    text.push('"');
}

#[cfg(test)]
mod tests;
