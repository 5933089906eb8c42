//! Exports traces over OTLP. Settings override the standard `OTEL_*` variables, most of which the SDK reads itself.

use anyhow::Context;
use config::Settings;
use opentelemetry_otlp::{Protocol, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanData, SpanExporter};
use parking_lot::Mutex;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

use super::otlp::{client, origin, resource, standard_endpoint};

/// Sends spans to a collector, and logs failures once a minute.
#[derive(Debug)]
struct LoggingExporter {
    inner: opentelemetry_otlp::SpanExporter,
    /// The collector's origin, for logs. The rest of its URL may contain a credential.
    collector: String,
    failures: Mutex<FailureLog>,
}

/// Starts the exporter if the settings or the environment name a collector.
///
/// # Errors
/// Fails if `telemetry.otlp_endpoint` is unusable. An unusable variable is only logged, because it may be meant for
/// other programs.
pub(super) fn start(settings: &Settings) -> anyhow::Result<Option<SdkTracerProvider>> {
    if let Some(endpoint) = &settings.telemetry.otlp_endpoint {
        let provider = build_provider(settings, endpoint);
        return provider
            .map(Some)
            .context("cannot use telemetry.otlp_endpoint");
    }
    let Some(endpoint) = standard_endpoint("traces", |name| std::env::var(name).ok()) else {
        return Ok(None);
    };
    let provider = build_provider(settings, &endpoint).inspect_err(|error| {
        tracing::warn!(%error, "ignoring the collector in the OTEL variables, traces are off");
    });
    Ok(provider.ok())
}

fn build_provider(settings: &Settings, endpoint: &str) -> anyhow::Result<SdkTracerProvider> {
    let collector = origin(endpoint).context("the endpoint is not an http or https URL")?;
    let exporter = LoggingExporter {
        inner: opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_http_client(client("traces")?)
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(endpoint)
            .build()?,
        collector,
        failures: Mutex::default(),
    };
    let mut provider = SdkTracerProvider::builder()
        .with_resource(resource(settings))
        .with_batch_exporter(exporter);
    // Without an explicit sampler, the SDK follows OTEL_TRACES_SAMPLER, whose default equals a ratio of 1.
    let ratio = settings.telemetry.sample_ratio;
    if ratio < 1.0 {
        let root = Box::new(Sampler::TraceIdRatioBased(ratio));
        provider = provider.with_sampler(Sampler::ParentBased(root));
    }
    Ok(provider.build())
}

impl SpanExporter for LoggingExporter {
    /// Always succeeds, because the SDK would otherwise log the error again for every batch.
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let outcome = self.inner.export(batch).await;
        self.log(outcome);
        Ok(())
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

impl LoggingExporter {
    fn log(&self, outcome: OTelSdkResult) {
        let collector = &self.collector;
        let mut failures = self.failures.lock();
        let Err(error) = outcome else {
            if let Some(seconds) = failures.reset(Instant::now()) {
                tracing::info!(%collector, seconds, "export of traces works again");
            }
            return;
        };
        if let Some(FailureSummary { times, seconds }) = failures.record(Instant::now()) {
            tracing::warn!(%collector, %error, times, seconds, "export of traces failed, spans are lost");
        }
    }
}
