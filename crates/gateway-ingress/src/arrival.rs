//! Buffered requests, and their conversion to events.

use std::sync::Arc;

use actors::calls::HttpRequest;
use bytes::Bytes;
use gateway_core::{Error, GatewayState, InFlight, body, headers};
use http::header;
use http::request::Parts;
use protocol::event::cloudevents::{self, Mode};
use protocol::event::{self, DEFAULT_DATA_TYPE, EncodedEvent, HttpData, Payload};
use protocol::invocation::{Call, Chain};
use protocol::{Event, Function, InvocationId};

use crate::request_headers::{event_headers, passed_headers};
use crate::target::{self, Target};

mod compressed;

pub(crate) use compressed::CompressedBody;

/// A request whose body was read.
pub(crate) struct BufferedRequest {
    pub(crate) parts: Parts,
    pub(crate) target: Target,
    /// The body as it was sent.
    pub(crate) body: Bytes,
    pub(crate) compressed: Option<CompressedBody>,
    pub(crate) received_at_ms: u64,
    /// Whether the caller may run functions; a preflight comes without credentials.
    pub(crate) is_trusted: bool,
    pub(crate) in_flight: InFlight,
}

/// Parameters by name, not decoded.
pub(crate) type Params = Option<Vec<(String, String)>>;

impl BufferedRequest {
    /// A copy for plugins to change. Only the original counts as in flight.
    pub(crate) fn uncounted_copy(&self) -> Self {
        Self {
            parts: self.parts.clone(),
            target: self.target.clone(),
            body: self.body.clone(),
            compressed: self.compressed.clone(),
            in_flight: InFlight::default(),
            ..*self
        }
    }

    /// The chain of calls and events behind the request, if a function sent it.
    pub(crate) fn chain(&self) -> Option<Arc<Chain>> {
        self.parts.extensions.get().cloned()
    }

    /// Summarizes the request for the call log.
    pub(crate) fn http_summary(&self, has_status_in_body: bool) -> HttpRequest<'_> {
        HttpRequest {
            method: self.parts.method.as_str(),
            path: self.parts.uri.path(),
            has_status_in_body,
        }
    }

    /// The media type of the body, if the client named one.
    pub(crate) fn content_type(&self) -> Option<&str> {
        let value = self.parts.headers.get(header::CONTENT_TYPE)?;
        value.to_str().ok().filter(|value| !value.is_empty())
    }

    /// Reads an event in either binary mode.
    pub(crate) fn read_binary(&self, mode: Mode) -> Result<Event, cloudevents::Invalid> {
        let fields = self.parts.headers.iter();
        let fields = fields.map(|(name, value)| (name.as_str(), value.as_bytes()));
        // A body that cannot be decompressed is not parsed.
        let body = self.plain_body().cloned().unwrap_or_default();
        let content_type = self.content_type();
        let now = self.received_at_ms;
        let event = match mode {
            Mode::BinaryVersion01 => {
                cloudevents::read_binary_version_01(fields, content_type, body, now)
            }
            _ => cloudevents::read_binary(fields, content_type, body, now),
        };
        event.map(|event| self.with_sent_data(event))
    }

    /// Builds the `http` event for functions and subscribers of system events.
    pub(crate) fn http_event(&self, id: &InvocationId, body: Payload, params: Params) -> Event {
        Event {
            id: id.as_str().to_owned(),
            event_type: event::HTTP.to_owned(),
            received_at_ms: self.received_at_ms,
            data: self.http_data(body, params).to_payload(),
            data_type: self.data_type(),
            attributes: event::Attributes {
                source: self.target.escaped_path.clone(),
                is_transformed: true,
                chain: self.chain(),
                ..event::Attributes::default()
            },
        }
    }

    /// Encodes the envelope of [`Self::http_event`] without building the event.
    pub(crate) fn http_envelope(
        &self,
        id: &InvocationId,
        body: Payload,
        params: Params,
    ) -> EncodedEvent {
        let data = self.http_data(body, params);
        data.encode_envelope(id.as_str(), self.received_at_ms, &self.data_type())
    }

    fn http_data(&self, body: Payload, params: Params) -> HttpData<'_> {
        HttpData {
            headers: self.joined_headers(),
            query: target::query(&self.parts.uri),
            body,
            host: &self.target.host,
            path: &self.target.path,
            method: self.parts.method.as_str(),
            params,
        }
    }

    /// Notifies the subscribers of received events.
    pub(crate) fn notify_received(&self, shared: &GatewayState, event: &Event) {
        let headers = || event_headers(&self.parts.headers);
        let path = self.target.event_path();
        shared.emitter.received(&path, event, headers);
    }

    /// Encodes the unchanged request for a `raw` function. If the function receives no headers, the body is
    /// decompressed.
    pub(crate) fn as_sent(
        &self,
        shared: &GatewayState,
        function: &Function,
    ) -> Result<EncodedEvent, Error> {
        let fields = &self.parts.headers;
        let payload = if function.takes_compressed_data() {
            self.body.clone()
        } else {
            body::plain(fields, self.body.clone(), &shared.limits)?
        };
        let target = self.parts.uri.path_and_query();
        let target = target.map_or("/", |target| target.as_str());
        Ok(EncodedEvent {
            payload,
            content_type: self.content_type().unwrap_or_default().to_owned(),
            call: Call {
                method: self.parts.method.as_str().to_owned(),
                target: if target.starts_with('/') {
                    target.to_owned()
                } else {
                    format!("/{target}")
                },
                headers: passed_headers(fields, &self.target.host),
                ..Call::default()
            },
        })
    }

    /// The media type of the data in the envelope.
    pub(crate) fn data_type(&self) -> String {
        let content_type = self.parts.headers.get(header::CONTENT_TYPE);
        match content_type.filter(|value| !value.is_empty()) {
            Some(value) => headers::lossy(value).into_owned(),
            None => DEFAULT_DATA_TYPE.to_owned(),
        }
    }
}
