//! The export of traces. Settings go before the standard `OTEL_*` variables, most of which the SDK reads itself.

use anyhow::Context;
use config::Settings;
use opentelemetry::{Key, KeyValue, Value};
use opentelemetry_otlp::{Protocol, WithExportConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::{ResourceDetector, SdkProvidedResourceDetector};
use opentelemetry_sdk::trace::{Sampler, SdkTracerProvider, SpanData, SpanExporter};
use parking_lot::Mutex;
use reqwest::Url;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

/// Sends spans to a collector, and logs failures once a minute.
#[derive(Debug)]
struct LoggingExporter {
    inner: opentelemetry_otlp::SpanExporter,
    /// Scheme, host and port. The rest of the URL may be a credential.
    collector: String,
    failures: Mutex<FailureLog>,
}

/// Starts the export, if the settings or the environment name a collector.
///
/// # Errors
/// When `telemetry.otlp_endpoint` cannot be used. An unusable variable is only logged, since it may be meant for other programs.
pub(super) fn start(settings: &Settings) -> anyhow::Result<Option<SdkTracerProvider>> {
    if let Some(endpoint) = &settings.telemetry.otlp_endpoint {
        let provider = build_provider(settings, endpoint);
        return provider
            .map(Some)
            .context("cannot use telemetry.otlp_endpoint");
    }
    let Some(endpoint) = standard_endpoint(|name| std::env::var(name).ok()) else {
        return Ok(None);
    };
    let provider = build_provider(settings, &endpoint).inspect_err(|error| {
        tracing::warn!(%error, "ignoring the collector in the OTEL variables, traces are off");
    });
    Ok(provider.ok())
}

/// The URL for traces that the standard variables give, unless they turn the export off.
fn standard_endpoint(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let value_of = |name: &str| variable(name).filter(|value| !value.is_empty());
    let lists = |name: &str, item: &str| {
        let is_item = |listed: &str| listed.trim().eq_ignore_ascii_case(item);
        value_of(name).map(|value| value.split(',').any(is_item))
    };
    if lists("OTEL_SDK_DISABLED", "true") == Some(true)
        || lists("OTEL_TRACES_EXPORTER", "otlp") == Some(false)
    {
        return None;
    }
    value_of("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").or_else(|| {
        let base = value_of("OTEL_EXPORTER_OTLP_ENDPOINT")?;
        Some(format!("{}/v1/traces", base.trim_end_matches('/')))
    })
}

fn build_provider(settings: &Settings, endpoint: &str) -> anyhow::Result<SdkTracerProvider> {
    let collector = origin(endpoint).context("the endpoint is not an http or https URL")?;
    let exporter = LoggingExporter {
        inner: opentelemetry_otlp::SpanExporter::builder()
            .with_http()
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(endpoint)
            .build()?,
        collector,
        failures: Mutex::default(),
    };
    let resource = Resource::builder()
        .with_service_name(service_name())
        .with_attribute(KeyValue::new("hearth.node", settings.node.name.clone()));
    let mut provider = SdkTracerProvider::builder()
        .with_resource(resource.build())
        .with_batch_exporter(exporter);
    // Otherwise the SDK follows OTEL_TRACES_SAMPLER, whose default is the same as a ratio of 1.
    let ratio = settings.telemetry.sample_ratio;
    if ratio < 1.0 {
        let root = Box::new(Sampler::TraceIdRatioBased(ratio));
        provider = provider.with_sampler(Sampler::ParentBased(root));
    }
    Ok(provider.build())
}

/// The origin of a URL that the exporter accepts. Its own error would quote the whole URL.
fn origin(endpoint: &str) -> Option<String> {
    let url = Url::parse(endpoint).ok()?;
    let is_valid =
        matches!(url.scheme(), "http" | "https") && endpoint.parse::<http::Uri>().is_ok();
    is_valid.then(|| url.origin().ascii_serialization())
}

/// The name in `OTEL_SERVICE_NAME` or `OTEL_RESOURCE_ATTRIBUTES`, else ours.
fn service_name() -> Value {
    let detected = SdkProvidedResourceDetector.detect();
    detected
        .get(&Key::from_static_str("service.name"))
        .filter(|name| !name.as_str().starts_with("unknown_service"))
        .unwrap_or_else(|| Value::from("hearth"))
}

impl SpanExporter for LoggingExporter {
    /// Always succeeds, since the SDK would only log an error again, for each batch.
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
        let (collector, mut failures) = (&self.collector, self.failures.lock());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standard_variables_name_the_collector() {
        let check = |variables: &[(&str, &str)], expected: Option<&str>| {
            let endpoint = standard_endpoint(|name| {
                let found = variables.iter().find(|(known, _)| *known == name);
                found.map(|(_, value)| (*value).to_owned())
            });
            assert_eq!(endpoint.as_deref(), expected, "{variables:?}");
        };
        let base = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c/base/");
        let (own, joined) = (
            "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
            Some("http://c/base/v1/traces"),
        );
        check(&[], None);
        check(&[base], joined);
        check(&[base, (own, "")], joined);
        check(&[base, (own, "http://t")], Some("http://t"));
        check(&[base, ("OTEL_SDK_DISABLED", "false")], joined);
        check(&[base, ("OTEL_SDK_DISABLED", "TRUE")], None);
        check(&[base, ("OTEL_TRACES_EXPORTER", "console, otlp")], joined);
        check(&[base, ("OTEL_TRACES_EXPORTER", "none")], None);
    }

    #[test]
    fn collector_is_named_by_its_origin() {
        let named = origin("https://me:hidden@c:4318/hidden?hidden");
        assert_eq!(named.as_deref(), Some("https://c:4318"));
        assert_eq!(origin("c:4317"), None);
        assert_eq!(origin("http://c/a b"), None);
    }
}
