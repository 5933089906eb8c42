//! The metrics of one listener.

use http::StatusCode;
use metrics::{Counter, Gauge};

#[derive(Clone)]
pub(crate) struct ListenerMeters {
    label: &'static str,
    ok: Counter,
    /// Connections open now.
    pub(crate) connections: Gauge,
    /// Connections rejected by the per-address limit.
    pub(crate) connections_refused: Counter,
    /// Connections served after closing idle ones, because file descriptors were scarce.
    pub(crate) files_short_served: Counter,
    /// Connections rejected because file descriptors were scarce.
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

    /// Counts a response.
    pub(crate) fn count(&self, status: StatusCode) {
        if status == StatusCode::OK {
            self.ok.increment(1);
        } else {
            let status = status.as_str().to_owned();
            metrics::counter!("hearth_http_requests_total", "listener" => self.label, "status" => status).increment(1);
        }
    }
}
