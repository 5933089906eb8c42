//! Runs plugins for requests. When a request is itself the event, plugins may change its headers and body, as if the
//! client had sent the changed request.

use std::collections::BTreeMap;

use background::emit::SystemEventDetails;
use background::plugins::{EventSubject, read_data};
use bytes::Bytes;
use gateway_core::{Error, GatewayState};
use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue};
use plugins::{Mode, Stage, Subject};
use protocol::event::{self, Payload, is_json};
use protocol::subscription::HTTP_REQUEST;
use protocol::{Event, Failure, FunctionId, InvocationId, Space};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::arrival::BufferedRequest;
use crate::request_headers::{connection_options, event_headers, is_event_header};

/// A request and its event, which plugins may change.
struct RequestSubject<'a> {
    arrival: &'a mut BufferedRequest,
    event: &'a mut Event,
    about: SystemEventDetails<'a>,
}

/// The result of the plugins that run before a call.
pub(crate) struct InvokingOutcome {
    /// Whether the call may be made.
    pub(crate) outcome: Result<(), Failure>,
    /// The request and the event after the changes of plugins; `None` where no plugin ran.
    pub(crate) changed: Option<Box<(BufferedRequest, Event)>>,
}

impl BufferedRequest {
    /// Runs the plugins for this request's received events. Plugins may change the event data.
    ///
    /// # Errors
    /// Fails if a plugin rejects an event.
    pub(crate) async fn run_received_plugins(
        &self,
        shared: &GatewayState,
        events: &mut [Event],
    ) -> Result<(), Error> {
        let plugins = shared.emitter.plugins();
        if !plugins.any(Stage::Received, Mode::Sync) {
            return Ok(());
        }
        let path = self.target.event_path();
        let headers = event_headers(&self.parts.headers);
        let run = async {
            for event in events {
                let about = SystemEventDetails::Received {
                    path: &path,
                    headers: headers.clone(),
                };
                let mut subject = EventSubject { event, about };
                plugins.run_sync(Stage::Received, &mut subject).await?;
            }
            Ok(())
        };
        Ok(plugins.bounded(run).await?)
    }
}

/// Runs the plugins for a received request, which they may change.
///
/// # Errors
/// Fails if a plugin rejects the request.
pub(crate) async fn run_received_plugins(
    shared: &GatewayState,
    id: &InvocationId,
    arrival: &mut BufferedRequest,
    payload: &mut Payload,
) -> Result<(), Failure> {
    let plugins = shared.emitter.plugins();
    if !plugins.any(Stage::Received, Mode::Sync) {
        return Ok(());
    }
    let path = arrival.target.event_path();
    let about = SystemEventDetails::Received {
        path: &path,
        headers: event_headers(&arrival.parts.headers),
    };
    let mut event = arrival.http_event(id, payload.clone(), None);
    let mut subject = RequestSubject {
        arrival: &mut *arrival,
        event: &mut event,
        about,
    };
    plugins.run_sync(Stage::Received, &mut subject).await?;
    // A body set by a plugin was already validated, so it parses.
    if let Ok(changed) = arrival.payload() {
        *payload = changed;
    }
    Ok(())
}

/// Runs the plugins before a call is made for a request. They may change copies of the request and of its event.
pub(crate) async fn run_invoking_plugins(
    shared: &GatewayState,
    arrival: &BufferedRequest,
    event: &Event,
    space: &Space,
    function_id: &FunctionId,
) -> InvokingOutcome {
    let plugins = shared.emitter.plugins();
    if event.is_system() || !plugins.any(Stage::Invoking, Mode::Sync) {
        return InvokingOutcome {
            outcome: Ok(()),
            changed: None,
        };
    }
    let mut changed = Box::new((arrival.uncounted_copy(), event.clone()));
    let (arrival, event) = &mut *changed;
    let about = SystemEventDetails::invoking(space, function_id);
    let outcome = match event.event_type.as_str() {
        event::HTTP | HTTP_REQUEST => {
            let mut subject = RequestSubject {
                arrival,
                event,
                about,
            };
            plugins.run_sync(Stage::Invoking, &mut subject).await
        }
        _ => {
            let mut subject = EventSubject { event, about };
            plugins.run_sync(Stage::Invoking, &mut subject).await
        }
    };
    InvokingOutcome {
        outcome,
        changed: Some(changed),
    }
}

impl Subject for RequestSubject<'_> {
    fn to_json(&self) -> Bytes {
        self.about.write(&self.event.to_envelope())
    }

    fn replace_data(&mut self, data: &RawValue) -> Result<(), String> {
        let changes: BTreeMap<String, Box<RawValue>> = serde_json::from_str(data.get())
            .map_err(|_| "data of an http event must be an object".to_owned())?;
        let mut members: BTreeMap<String, Box<RawValue>> =
            serde_json::from_slice(self.event.data.bytes()).unwrap_or_default();
        for (name, new) in &changes {
            let may_change = matches!(name.as_str(), "headers" | "body");
            if !may_change && !members.get(name).is_some_and(|old| is_same(old, new)) {
                return Err(format!(
                    "{name} cannot be changed: for http events, only headers and body can"
                ));
            }
        }
        let mut fields = match changes.get("headers") {
            Some(headers) => self.fields(headers)?,
            None => self.arrival.parts.headers.clone(),
        };
        let old_body = members.get("body").map(|body| body.get());
        let new_body = changes.get("body").map(|body| &**body);
        let new_body = new_body.filter(|body| old_body != Some(body.get()));
        let bytes = self.body(&fields, new_body)?;
        if let Some(new_body) = new_body {
            fields.insert(header::CONTENT_LENGTH, bytes.len().into());
            members.insert("body".to_owned(), new_body.to_owned());
            self.arrival.body = bytes;
            // A plugin that received a decompressed body also returns an uncompressed one.
            if self
                .arrival
                .compressed
                .take_if(|compressed| compressed.is_readable())
                .is_some()
            {
                fields.remove(header::CONTENT_ENCODING);
            }
        }
        self.arrival.parts.headers = fields;
        let headers = self.arrival.event_headers();
        let headers: BTreeMap<_, _> = headers.into_iter().collect();
        let headers = to_raw_value(&headers).map_err(|error| error.to_string())?;
        members.insert("headers".to_owned(), headers);
        let json = serde_json::to_vec(&members).map_err(|error| error.to_string())?;
        self.event.data = Payload::Json(json.into());
        Ok(())
    }
}

impl RequestSubject<'_> {
    /// Applies a plugin's changes to the request headers. Headers that the plugin could not see are kept.
    fn fields(&self, new: &RawValue) -> Result<HeaderMap, String> {
        let new: BTreeMap<String, String> = serde_json::from_str(new.get())
            .map_err(|_| "headers must be an object of strings".to_owned())?;
        let sent = &self.arrival.parts.headers;
        let old = self.arrival.event_headers();
        let old: BTreeMap<_, _> = old.into_iter().collect();
        let mut fields = sent.clone();
        for name in old.keys().filter(|name| !new.contains_key(*name)) {
            fields.remove(name.as_str());
        }
        let is_changed = |(name, value): &(&String, &String)| old.get(*name) != Some(*value);
        for (name, value) in new.iter().filter(is_changed) {
            let header = HeaderName::from_bytes(name.as_bytes())
                .map_err(|_| format!("headers: {name:?} is not a valid header name"))?;
            if !is_event_header(&header, &connection_options(sent)) {
                return Err(format!("headers: a plugin cannot set {name}"));
            }
            let value = HeaderValue::from_bytes(value.as_bytes())
                .map_err(|_| format!("headers: the value of {name} is invalid"))?;
            fields.insert(header, value);
        }
        Ok(fields)
    }

    /// The bytes of the plugin's new body, or of the present one. The new headers name the media type.
    fn body(&self, fields: &HeaderMap, new: Option<&RawValue>) -> Result<Bytes, String> {
        let content_type = fields.get(header::CONTENT_TYPE);
        let content_type = content_type.and_then(|value| value.to_str().ok());
        let Ok(sent) = self.arrival.plain_body() else {
            // A body that cannot be decompressed is not parsed.
            return new.map_or(Ok(Bytes::new()), |body| {
                read_data(body, false).map_err(|why| format!("body: {why}"))
            });
        };
        let is_form = |data_type| Payload::Bytes(sent.clone()).form_text(data_type).is_some();
        let bytes = match new {
            // Typed subscriptions get forms as text.
            Some(text)
                if self.event.event_type == HTTP_REQUEST && content_type.is_some_and(is_form) =>
            {
                let text: Result<String, _> = serde_json::from_str(text.get());
                text.map(Bytes::from)
                    .map_err(|_| "body: a form must be a string".to_owned())?
            }
            Some(body) => read_data(body, content_type.is_some_and(is_json))
                .map_err(|why| format!("body: {why}"))?,
            None => sent.clone(),
        };
        // The original body can be malformed JSON only if the function is meant to handle that itself.
        if Payload::parse(content_type, bytes.clone()).is_err() && self.arrival.payload().is_ok() {
            return Err("body: the media type is JSON, but the body is not".to_owned());
        }
        Ok(bytes)
    }
}

/// Whether two JSON texts have the same value.
fn is_same(one: &RawValue, other: &RawValue) -> bool {
    let value = |raw: &RawValue| serde_json::from_str::<Value>(raw.get()).ok();
    one.get() == other.get() || value(one).is_some_and(|one| Some(one) == value(other))
}
