//! Logs, metrics and traces of the process.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use actors::invoker::TracePropagator;
use config::Settings;
use config::settings::LogFormat;
use log_store::LogStore;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator};
use opentelemetry::trace::TracerProvider;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::SdkTracerProvider;
use protocol::invocation::TraceContext;
use tracing::Level;
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::filter::{FilterExt, filter_fn};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry};

mod fields;
mod logs;
pub mod meters;
mod otlp;
mod traces;

/// Targets whose logs and spans are suppressed. The exporter's own requests would otherwise create more spans to
/// export.
const SILENCED_TARGETS: &str = "async_nats=off,hyper=off,h2=off,reqwest=off,tonic=off,tower=off,bollard=off,rustls=off,aws_=off,chitchat=off,ractor=warn";

/// How often the samples of histograms are moved into their buckets.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A cheaply cloneable handle to the process's metrics and traces.
#[derive(Clone)]
pub struct Metrics {
    prometheus: PrometheusHandle,
    traces: Option<Traces>,
    logs: Option<Arc<logs::LogQueue>>,
}

/// Running telemetry of the process; flushed by [`Telemetry::shutdown`].
#[derive(Debug)]
pub struct Telemetry {
    /// The handle shared by all nodes in this process.
    pub metrics: Metrics,
}

#[derive(Clone)]
struct Traces {
    provider: SdkTracerProvider,
}

/// Links spans to W3C trace context through the OpenTelemetry layer.
#[derive(Debug)]
struct OtelPropagator;

/// Histogram bucket bounds that double each time, as in the Event Gateway's histograms.
fn doubling_buckets(first: f64, count: u32) -> Vec<f64> {
    (0..count)
        .map(|power| first * f64::from(2u32.pow(power)))
        .collect()
}

impl Telemetry {
    /// Installs process-wide logging, metrics and, if an endpoint is configured, tracing.
    ///
    /// # Errors
    /// Fails if the log filter or the endpoint is invalid, or if called twice.
    pub fn install(settings: &Settings) -> anyhow::Result<Self> {
        let processing = Matcher::Full("gateway_events_custom_processing_seconds".to_owned());
        let prometheus = PrometheusBuilder::new()
            .set_buckets(&BUCKETS)?
            .set_buckets_for_metric(processing, &doubling_buckets(0.000_01, 20))?
            .set_buckets_for_metric(
                Matcher::Full("gateway_config_request_duration_seconds".to_owned()),
                &doubling_buckets(0.0005, 16),
            )?
            .set_buckets_for_metric(
                Matcher::Full("hearth_function_call_duration_seconds".to_owned()),
                &monitor::call_duration_bounds(),
            )?
            .install_recorder()?;
        meters::register();
        // The exporters warn about invalid variables before the global subscriber exists, so use a temporary one.
        let early = tracing_subscriber::registry().with(log_layer(settings)?);
        let (provider, logs) = tracing::subscriber::with_default(early, || {
            anyhow::Ok((traces::start(settings)?, logs::start(settings)?))
        })?;
        let traces = provider.map(|provider| Traces { provider });
        let spans = traces.as_ref().map(|traces| {
            let tracer = traces.provider.tracer("hearth");
            tracing_opentelemetry::layer()
                .with_tracer(tracer)
                .with_filter(EnvFilter::new(format!(
                    "{SILENCED_TARGETS},opentelemetry=off,info"
                )))
        });
        let subscriber = tracing_subscriber::registry().with(log_layer(settings)?);
        // With `None` as a layer, each disabled log statement would be filtered again whenever it is reached.
        match spans {
            Some(spans) => subscriber.with(spans).try_init()?,
            None => subscriber.try_init()?,
        }
        Ok(Self {
            metrics: Metrics {
                prometheus,
                traces,
                logs: logs.map(Arc::new),
            },
        })
    }

    /// Flushes the remaining log lines and spans. Flushing spans blocks, so it runs on a blocking thread.
    pub async fn shutdown(self) {
        if let Some(logs) = &self.metrics.logs {
            logs.flush().await;
        }
        let Some(Traces { provider }) = self.metrics.traces else {
            return;
        };
        let flushed = tokio::task::spawn_blocking(move || provider.shutdown()).await;
        if let Ok(Err(error)) = flushed {
            tracing::warn!(%error, "sending the last spans failed");
        }
    }
}

/// Bucket bounds of durations, in seconds: from a warm call to a cold start that pulls an image.
const BUCKETS: [f64; 15] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0,
    30.0,
];

fn log_layer(settings: &Settings) -> anyhow::Result<Box<dyn Layer<Registry> + Send + Sync>> {
    let level = &settings.logs.level;
    let directives = format!("{SILENCED_TARGETS},{level}");
    let is_allowed =
        filter_fn(|metadata| may_log(metadata.target(), *metadata.level(), metadata.name()));
    let filter = EnvFilter::try_new(directives)?.and(is_allowed);
    let logs: Box<dyn Layer<Registry> + Send + Sync> = match settings.logs.format {
        LogFormat::Json => tracing_subscriber::fmt::layer()
            .json()
            .with_writer(|| support::printable::Writer(std::io::stderr()))
            .with_filter(filter)
            .boxed(),
        LogFormat::Text => {
            let is_terminal = std::io::IsTerminal::is_terminal(&std::io::stderr());
            tracing_subscriber::fmt::layer()
                .fmt_fields(fields::PrintableFields)
                .with_ansi(is_terminal)
                .with_writer(std::io::stderr)
                .with_filter(filter)
                .boxed()
        }
    };
    Ok(logs)
}

/// Whether a directive may enable a log line.
fn may_log(target: &str, level: Level, name: &str) -> bool {
    if target.starts_with("opentelemetry") {
        // OpenTelemetry's verbose levels reveal the collector's URL and responses, and we log failed exports
        // ourselves.
        return level <= Level::WARN && !name.starts_with("Export.Failed.");
    }
    // bollard logs its requests, which contain the environment of containers, and AWS's libraries log responses with credentials.
    !target.starts_with("bollard") && !target.starts_with("aws_")
}

impl Metrics {
    /// Creates a handle that exports nothing and installs no global state.
    #[cfg(test)]
    pub(crate) fn disabled() -> Self {
        Self {
            prometheus: PrometheusBuilder::new().build_recorder().handle(),
            traces: None,
            logs: None,
        }
    }

    /// Moves histogram samples into their buckets until dropped. Samples would otherwise pile up on a node that is
    /// never scraped.
    pub async fn run_upkeep(self) {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            self.prometheus.run_upkeep();
        }
    }

    /// Returns a function that renders all metrics in Prometheus' text format.
    pub fn render(&self) -> Arc<dyn Fn() -> String + Send + Sync> {
        let prometheus = self.prometheus.clone();
        Arc::new(move || prometheus.render())
    }

    /// Sends the lines of this store to the collector, if logs are exported.
    pub fn export_logs(&self, store: &LogStore) {
        if let Some(queue) = &self.logs {
            store.set_sink(Arc::<logs::LogQueue>::clone(queue));
        }
    }

    /// Links spans to trace context inside the node; `None` if no traces are exported.
    pub fn propagate(&self) -> Option<Arc<dyn TracePropagator>> {
        self.traces
            .as_ref()
            .map(|_| Arc::new(OtelPropagator) as Arc<dyn TracePropagator>)
    }

    /// Makes a request's span a child of the trace in its headers; `None` if no traces are exported.
    pub fn request_context(&self) -> Option<gateway::TracePropagator> {
        self.traces.as_ref()?;
        Some(Arc::new(continue_trace))
    }
}

/// Makes a span a child of the trace in a request's headers, and returns the context to pass on.
fn continue_trace(headers: &http::HeaderMap, span: &tracing::Span) -> TraceContext {
    OtelPropagator.set_parent(span, &gateway::incoming_trace(headers, None));
    OtelPropagator.context(span)
}

impl TracePropagator for OtelPropagator {
    fn set_parent(&self, span: &tracing::Span, trace: &TraceContext) {
        let context = TraceContextPropagator::new().extract(&Headers(trace));
        // This fails only for a span that was already entered, and this one was not.
        let _ = span.set_parent(context);
    }

    fn context(&self, span: &tracing::Span) -> TraceContext {
        let mut headers = HeadersMut(TraceContext::default());
        TraceContextPropagator::new().inject_context(&span.context(), &mut headers);
        headers.0
    }
}

struct Headers<'a>(&'a TraceContext);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        match key {
            "traceparent" => self.0.parent.as_deref(),
            "tracestate" => self.0.state.as_deref(),
            _ => None,
        }
    }

    fn keys(&self) -> Vec<&str> {
        vec!["traceparent", "tracestate"]
    }
}

struct HeadersMut(TraceContext);

impl Injector for HeadersMut {
    fn set(&mut self, key: &str, value: String) {
        match key {
            "traceparent" => self.0.parent = Some(value),
            "tracestate" if !value.is_empty() => self.0.state = Some(value),
            _ => {}
        }
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics")
            .field("has_traces", &self.traces.is_some())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_log_nothing_that_can_have_a_credential() {
        for (target, level, name, expected) in [
            ("gateway", Level::TRACE, "event", true),
            ("aws_config", Level::ERROR, "event", false),
            ("opentelemetry_sdk", Level::WARN, "SpansDropped", true),
            ("opentelemetry-otlp", Level::DEBUG, "StatusError", false),
            (
                "opentelemetry-otlp",
                Level::WARN,
                "Export.Failed.Exhausted",
                false,
            ),
        ] {
            assert_eq!(may_log(target, level, name), expected, "{target} {name}");
        }
    }

    #[test]
    fn every_tracestate_header_is_passed_on() {
        let parent = format!("00-{}-{}-01", "1".repeat(32), "2".repeat(16));
        let mut headers = http::HeaderMap::new();
        headers.append("traceparent", parent.parse().unwrap());
        headers.append("tracestate", "one=1".parse().unwrap());
        headers.append("tracestate", "two=2".parse().unwrap());
        let provider = SdkTracerProvider::builder().build();
        let spans = tracing_opentelemetry::layer().with_tracer(provider.tracer("test"));
        let subscriber = tracing_subscriber::registry().with(spans);
        let trace = tracing::subscriber::with_default(subscriber, || {
            continue_trace(&headers, &tracing::info_span!("invoke"))
        });
        assert_eq!(trace.state.as_deref(), Some("one=1,two=2"));
    }
}
