//! `[telemetry]`: export of traces.

use super::Error;
use super::error::require;
use super::field::section;

section! {
    /// Export of traces.
    pub struct TelemetrySettings {
        /// Complete OTLP/HTTP URL for traces, such as `http://127.0.0.1:4318/v1/traces`. Without it, `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT` or `OTEL_EXPORTER_OTLP_ENDPOINT` applies; without those, no traces are sent.
        pub otlp_endpoint: Option<String> = None,
        /// Share of traces that are recorded, from 0 to 1, if they begin at this node. For others, the caller decides. At 1, `OTEL_TRACES_SAMPLER` applies if it is set.
        pub sample_ratio: f64 = 1.0,
    }
}

impl TelemetrySettings {
    pub(super) fn check(&self) -> Result<(), Error> {
        let ratio = self.sample_ratio;
        require(
            (0.0..=1.0).contains(&ratio),
            "telemetry.sample_ratio",
            ratio,
            "a number from 0 to 1",
        )?;
        let Some(url) = &self.otlp_endpoint else {
            return Ok(());
        };
        let is_url = url.starts_with("http://") || url.starts_with("https://");
        require(
            is_url,
            "telemetry.otlp_endpoint",
            format!("{:?}", protocol::redact_url(url)),
            "a URL such as http://127.0.0.1:4318/v1/traces",
        )
    }
}
