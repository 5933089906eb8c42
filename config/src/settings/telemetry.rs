//! `[telemetry]`: export of traces, and of the output of functions.

use super::Error;
use super::error::require;
use super::field::section;

section! {
    /// Export of traces, and of the output of functions.
    pub struct TelemetrySettings {
        /// Complete OTLP/HTTP URL for traces, such as `http://127.0.0.1:4318/v1/traces`. Without it, `OTEL_EXPORTER_OTLP_TRACES_ENDPOINT` or `OTEL_EXPORTER_OTLP_ENDPOINT` applies; without those, no traces are sent.
        pub otlp_endpoint: Option<String> = None,
        /// Fraction of the traces starting at this node that are sampled, from 0 to 1. Other traces follow the caller's
        /// decision. At 1, `OTEL_TRACES_SAMPLER` applies if it is set.
        pub sample_ratio: f64 = 1.0,
        /// Complete OTLP/HTTP URL for the output of functions, such as `http://127.0.0.1:4318/v1/logs`. Without it, `OTEL_EXPORTER_OTLP_LOGS_ENDPOINT` applies, or `OTEL_EXPORTER_OTLP_ENDPOINT` with `OTEL_LOGS_EXPORTER=otlp`; without those, no lines are sent.
        pub otlp_logs_endpoint: Option<String> = None,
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
        for (name, url, signal) in [
            ("telemetry.otlp_endpoint", &self.otlp_endpoint, "traces"),
            (
                "telemetry.otlp_logs_endpoint",
                &self.otlp_logs_endpoint,
                "logs",
            ),
        ] {
            let Some(url) = url else { continue };
            require(
                url.starts_with("http://") || url.starts_with("https://"),
                name,
                format!("{:?}", protocol::redact_url(url)),
                &format!("a URL such as http://127.0.0.1:4318/v1/{signal}"),
            )?;
        }
        Ok(())
    }
}
