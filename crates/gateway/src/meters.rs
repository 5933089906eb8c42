//! The metrics of the edge. Handles that the warm path uses are looked up once.

use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use actors::invoker::{Completed, Failed};
use foldhash::HashMap;
use http::StatusCode;
use metrics::{Counter, Gauge, Histogram};
use protocol::Space;
use protocol::invocation::StartKind;

/// The metrics of one listener.
pub(crate) struct ListenerMeters {
    label: &'static str,
    ok: Counter,
    /// Connections open now.
    pub(crate) connections: Gauge,
    /// Connections that were refused because their address had too many.
    pub(crate) connections_refused: Counter,
    /// Connections that were served by closing idle ones, because few files could still be opened.
    pub(crate) files_short_served: Counter,
    /// Connections that were refused because few files could still be opened.
    pub(crate) files_short_refused: Counter,
    /// Failed TLS handshakes.
    pub(crate) handshakes_failed: Counter,
}

impl ListenerMeters {
    /// Registers the meters of a listener; the recorder must be installed by then.
    pub(crate) fn new(label: &'static str) -> Self {
        let files_short = |outcome| metrics::counter!("hearth_http_connections_over_files_total", "listener" => label, "outcome" => outcome);
        Self {
            label,
            files_short_served: files_short("served"),
            files_short_refused: files_short("refused"),
            ok: metrics::counter!("hearth_http_requests_total", "listener" => label, "status" => "200"),
            connections: metrics::gauge!("hearth_http_connections", "listener" => label),
            connections_refused: metrics::counter!("hearth_http_connections_refused_total", "listener" => label),
            handshakes_failed: metrics::counter!("hearth_tls_handshakes_failed_total", "listener" => label),
        }
    }

    /// Counts an answer.
    pub(crate) fn count(&self, status: StatusCode) {
        if status == StatusCode::OK {
            self.ok.increment(1);
        } else {
            let status = status.as_str().to_owned();
            metrics::counter!("hearth_http_requests_total", "listener" => self.label, "status" => status).increment(1);
        }
    }
}

/// The metrics of the events API, with the names of the Event Gateway.
pub(crate) struct EventMeters {
    /// `http` events, whatever their space turns out to be.
    pub(crate) received_http: Counter,
    processed_http: RwLock<HashMap<Space, Counter>>,
}

impl EventMeters {
    /// Registers the meters; the recorder must be installed by then.
    pub(crate) fn new() -> Self {
        Self {
            processed_http: RwLock::default(),
            received_http: metrics::counter!("gateway_events_received_total", "space" => "", "type" => "http"),
        }
    }

    /// Counts a received event. `space` is one that exists, or empty.
    pub(crate) fn received(&self, space: &str, event_type: &'static str) {
        metrics::counter!("gateway_events_received_total", "space" => space.to_owned(), "type" => event_type).increment(1);
    }

    /// Counts an `http` event that a function of this space handled.
    pub(crate) fn processed_http(&self, space: &Space) {
        let counters = &self.processed_http;
        if let Some(counter) = counters
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .get(space)
        {
            return counter.increment(1);
        }
        let counter = metrics::counter!("gateway_events_processed_total", "space" => space.to_string(), "type" => "http");
        counter.increment(1);
        let mut counters = counters.write().unwrap_or_else(PoisonError::into_inner);
        counters.insert(space.clone(), counter);
    }

    /// Counts a handled event, whatever its outcome. `space` is one that exists, or empty.
    pub(crate) fn processed(&self, space: &str, event_type: &'static str) {
        metrics::counter!("gateway_events_processed_total", "space" => space.to_owned(), "type" => event_type).increment(1);
    }
}

/// The durations of invocations, from the end of the request to the finished response, or to the end of a streamed one.
pub(crate) struct InvocationMeters {
    warm: Histogram,
    cold: Histogram,
    failed: Histogram,
}

impl InvocationMeters {
    /// Registers the meters; the recorder must be installed by then.
    pub(crate) fn new() -> Self {
        let duration =
            |start| metrics::histogram!("hearth_invocation_duration_seconds", "start" => start);
        Self {
            warm: duration("warm"),
            cold: duration("cold"),
            failed: duration("none"),
        }
    }

    /// Records an invocation that has ended, with the time of its phases.
    pub(crate) fn record(&self, outcome: &Result<Completed, Box<Failed>>) {
        let (start, phases) = match outcome {
            Ok(completed) => (Some(completed.start), &completed.phases),
            Err(failed) => (None, &failed.phases),
        };
        self.duration(start)
            .record(Duration::from_micros(phases.total()));
    }

    /// The histogram for a kind of start; `None` for invocations that the function did not answer.
    pub(crate) fn duration(&self, start: Option<StartKind>) -> &Histogram {
        match start {
            Some(StartKind::Warm) => &self.warm,
            Some(StartKind::Cold) => &self.cold,
            None => &self.failed,
        }
    }
}
