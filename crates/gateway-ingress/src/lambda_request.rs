//! Encodes requests for functions that are written for the gateways of AWS, in the format that these functions expect.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use gateway_core::GatewayState;
use gateway_core::client::Client;
use http::Version;
use protocol::event::EncodedEvent;
use protocol::event::lambda_proxy::{Format, Request, Stage};
use protocol::invocation::Call;
use protocol::{Event, Subscription};
use serde_json::Value;

use crate::arrival::BufferedRequest;
use crate::request_headers::passed_headers;
use crate::target::{self, Target};

const PORT: &str = "x-forwarded-port";
const TRACE_ID: &str = "x-amzn-trace-id";

/// Headers that other formats forward separately.
const SEPARATE_HEADERS: [&str; 4] = [
    "content-type",
    "content-length",
    "traceparent",
    "tracestate",
];

/// Encodes a request, or the event that it carried. `authorization` is what an authorizer returned.
pub(crate) fn encode(
    format: Format,
    arrival: &BufferedRequest,
    shared: &GatewayState,
    subscription: &Subscription,
    event: &Event,
    authorization: Option<&Value>,
) -> EncodedEvent {
    let request = if subscription.is_http() {
        Request {
            route: Some(&subscription.path),
            path_parameters: path_parameters(format, &subscription.path, &arrival.target),
            ..arrival.as_lambda_request(shared, &event.id)
        }
    } else {
        Request::of_event(event, shared.emitter.aws_account())
    };
    let metadata = subscription.metadata.as_ref();
    let request = Request {
        authorization,
        stage: metadata.map(Stage::of_metadata).unwrap_or_default(),
        ..request
    };
    EncodedEvent {
        payload: format.encode(&request),
        content_type: "application/json".to_owned(),
        call: Call::default(),
    }
}

impl BufferedRequest {
    /// The request without a route, with the headers that AWS's gateways add.
    pub(crate) fn as_lambda_request<'a>(
        &'a self,
        shared: &'a GatewayState,
        id: &'a str,
    ) -> Request<'a> {
        let fields = &self.parts.headers;
        let mut headers = passed_headers(fields, &self.target.host).to_pairs();
        for name in SEPARATE_HEADERS {
            let values = fields.get_all(name).iter();
            headers.extend(values.map(|value| {
                let value = Bytes::copy_from_slice(value.as_bytes());
                (name.to_owned(), value)
            }));
        }
        let client = self.parts.extensions.get::<Client>();
        if let Some(client) = client.filter(|_| !fields.contains_key(PORT)) {
            headers.push((PORT.to_owned(), requested_port(client).to_string().into()));
        }
        if !fields.contains_key(TRACE_ID) {
            headers.push((TRACE_ID.to_owned(), trace_id(self.received_at_ms).into()));
        }
        Request {
            id,
            method: self.parts.method.as_str(),
            protocol: http_version(self.parts.version),
            host: &self.target.host,
            path: &self.target.escaped_path,
            query: self.parts.uri.query().unwrap_or_default(),
            query_parameters: target::query(&self.parts.uri),
            route: None,
            path_parameters: Vec::new(),
            headers,
            source_ip: client.map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |client| client.address),
            received_at_ms: self.received_at_ms,
            authorization: None,
            caller: None,
            account: shared.emitter.aws_account(),
            stage: Stage::default(),
            body: self.body.clone(),
        }
    }
}

fn requested_port(client: &Client) -> u16 {
    let host = client.host.as_deref().unwrap_or_default();
    let port = host
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok());
    port.unwrap_or(if client.is_https { 443 } else { 80 })
}

/// A trace id of X-Ray: the time in seconds, and 96 random bits.
fn trace_id(at_ms: u64) -> String {
    let random = hex::encode(rand::random::<[u8; 12]>());
    format!("Root=1-{:08x}-{random}", at_ms / 1000)
}

/// The parameters of a path that a subscription matched. Only format 2.0 has them decoded.
fn path_parameters(format: Format, route: &str, target: &Target) -> Vec<(String, String)> {
    // A request to a hosted domain was matched with its label before the path, or without.
    let values = parameters(route, &target.route_path());
    let values = values.or_else(|| parameters(route, &target.escaped_path));
    if format != Format::ApigatewayV2 {
        return values.unwrap_or_default();
    }
    let decoded = values.unwrap_or_default().into_iter().map(|(name, value)| {
        let decoded = target::decode(&value, false).map(Cow::into_owned);
        (name, decoded.unwrap_or(value))
    });
    decoded.collect()
}

/// The parameters without decoding; `None` when the path does not match.
fn parameters(route: &str, path: &str) -> Option<Vec<(String, String)>> {
    let mut values = Vec::new();
    let mut rest = Some(path);
    for segment in route.split('/') {
        let path = rest?;
        if let Some(name) = segment.strip_prefix('*') {
            values.push((name.to_owned(), path.to_owned()));
            return Some(values);
        }
        let (value, after) = match path.split_once('/') {
            Some((value, after)) => (value, Some(after)),
            None => (path, None),
        };
        match segment.strip_prefix(':') {
            Some(name) => values.push((name.to_owned(), value.to_owned())),
            None if segment == value => {}
            None => return None,
        }
        rest = after;
    }
    rest.is_none().then_some(values)
}

fn http_version(version: Version) -> Cow<'static, str> {
    match version {
        Version::HTTP_11 => "HTTP/1.1".into(),
        version => format!("{version:?}").into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(route: &str, path: &str, expected: Option<&[(&str, &str)]>) {
        let values = parameters(route, path);
        let values: Option<Vec<_>> = values.as_ref().map(|values| {
            let values = values.iter();
            values
                .map(|(name, value)| (name.as_str(), value.as_str()))
                .collect()
        });
        assert_eq!(values.as_deref(), expected, "{route} {path}");
    }

    #[test]
    fn path_parameters_follow_subscribed_path() {
        check("/", "/", Some(&[]));
        check("/a/:b/c", "/a/x%2Fy/c", Some(&[("b", "x%2Fy")]));
        check("/a/:b", "/a/", Some(&[("b", "")]));
        check(
            "/a/:b/*rest",
            "/a/1/2//3",
            Some(&[("b", "1"), ("rest", "2//3")]),
        );
        check("/a/:b", "/a/1/2", None);
        check("/a/:b", "/label/a/1", None);
        check("/a/b", "/a", None);
    }
}
