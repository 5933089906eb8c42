//! The metrics of events and invocations. Handles that the warm path uses are looked up once.

use std::time::Duration;

use actors::invoker::{CompletedInvocation, FailedInvocation};
use foldhash::HashMap;
use metrics::{Counter, Histogram};
use parking_lot::RwLock;
use protocol::Space;
use protocol::invocation::StartKind;

/// The metrics of the events API, with the names of the Event Gateway.
#[derive(Debug)]
pub struct EventMeters {
    /// `http` events, whatever their space turns out to be.
    pub received_http: Counter,
    processed_http: RwLock<HashMap<Space, Counter>>,
}

impl EventMeters {
    /// Registers the meters; the recorder must be installed by then.
    pub fn register() -> Self {
        Self {
            processed_http: RwLock::default(),
            received_http: metrics::counter!("gateway_events_received_total", "space" => "", "type" => "http"),
        }
    }

    /// Counts a received event. `space` must exist or be empty.
    pub fn received(&self, space: &str, event_type: &'static str) {
        metrics::counter!("gateway_events_received_total", "space" => space.to_owned(), "type" => event_type).increment(1);
    }

    /// Counts an `http` event that a function of this space handled.
    pub fn processed_http(&self, space: &Space) {
        let counters = &self.processed_http;
        if let Some(counter) = counters.read().get(space) {
            return counter.increment(1);
        }
        let counter = metrics::counter!("gateway_events_processed_total", "space" => space.to_string(), "type" => "http");
        counter.increment(1);
        let mut counters = counters.write();
        counters.insert(space.clone(), counter);
    }

    /// Counts a handled event, whatever its outcome. `space` must exist or be empty.
    pub fn processed(&self, space: &str, event_type: &'static str) {
        metrics::counter!("gateway_events_processed_total", "space" => space.to_owned(), "type" => event_type).increment(1);
    }
}

/// The durations of invocations, from the end of the request to the finished response, or to the end of a streamed one.
#[derive(Debug)]
pub struct InvocationMeters {
    warm: Histogram,
    cold: Histogram,
    failed: Histogram,
}

impl InvocationMeters {
    /// Registers the meters; the recorder must be installed by then.
    pub fn register() -> Self {
        let duration =
            |start| metrics::histogram!("hearth_invocation_duration_seconds", "start" => start);
        Self {
            warm: duration("warm"),
            cold: duration("cold"),
            failed: duration("none"),
        }
    }

    /// Records the duration of a finished invocation.
    pub fn record(&self, outcome: &Result<CompletedInvocation, Box<FailedInvocation>>) {
        let (start, phases) = match outcome {
            Ok(completed) => (Some(completed.start), &completed.phases),
            Err(failed) => (None, &failed.phases),
        };
        self.duration(start)
            .record(Duration::from_micros(phases.total()));
    }

    /// The histogram for a kind of start. Pass `None` if the function did not respond.
    pub fn duration(&self, start: Option<StartKind>) -> &Histogram {
        match start {
            Some(StartKind::Warm) => &self.warm,
            Some(StartKind::Cold) => &self.cold,
            None => &self.failed,
        }
    }
}
