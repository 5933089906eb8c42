//! Exports function output over OTLP. The exporter has its own queue and thread, because the SDK's batch processor
//! limits records rather than bytes and does not report drops. The `OTEL_BLRP_*` variables therefore have no effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;
use config::Settings;
use log_store::{FunctionKey, Line, LineBatch, LineSink};
use metrics::Counter;
use opentelemetry::InstrumentationScope;
use opentelemetry::logs::{AnyValue, LogRecord, Logger, LoggerProvider};
use opentelemetry_otlp::{Protocol, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::logs::{LogBatch, LogExporter, SdkLogRecord, SdkLogger, SdkLoggerProvider};
use support::Backoff;
use support::failure_log::{FailureLog, FailureSummary};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::otlp::{client, origin, resource, standard_endpoint};

/// The queue accepts any batch up to this size, and small batches up to [`SMALL_BYTES_MAX`]. The reserve keeps noisy
/// functions from crowding out quiet ones.
const ANY_BYTES_MAX: usize = 12 << 20;
const SMALL_BYTES_MAX: usize = 16 << 20;
const SMALL_BATCH_BYTES: usize = 4 << 10;
/// The size charged for each batch in addition to its lines.
const BATCH_OVERHEAD_BYTES: usize = 256;
/// No more batches are added to a request once it reaches this many lines, or [`REQUEST_BYTES`].
const REQUEST_LINES: u64 = 2_048;
const REQUEST_BYTES: usize = 1 << 20;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff while the collector is down. A request is retried for up to [`RETRY_TIME_MAX`].
const RETRY_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(500), Duration::from_secs(5));
const RETRY_TIME_MAX: Duration = Duration::from_mins(15);

/// Log lines waiting to be sent to the collector.
#[derive(Debug)]
pub(super) struct LogQueue {
    /// The channel is unbounded, but `bytes` limits what is sent into it.
    messages: Sender<Message>,
    bytes: Arc<AtomicUsize>,
    dropped: Counter,
}

#[derive(Debug)]
enum Message {
    Lines(LineBatch),
    /// Requests a reply once all earlier lines have been sent or dropped.
    Flush(oneshot::Sender<()>),
}

/// The thread that sends the lines.
struct Worker {
    exporter: opentelemetry_otlp::LogExporter,
    /// Used only to construct records.
    logger: SdkLogger,
    /// The collector's origin, for logs. The rest of its URL may contain a credential.
    collector: String,
    failures: FailureLog,
    queued_bytes: Arc<AtomicUsize>,
    dropped: Counter,
}

/// Starts the exporter if the settings or the environment enable it.
///
/// # Errors
/// Fails if `telemetry.otlp_logs_endpoint` is unusable. An unusable variable is only logged, because it may be meant
/// for other programs.
pub(super) fn start(settings: &Settings) -> anyhow::Result<Option<LogQueue>> {
    if let Some(endpoint) = &settings.telemetry.otlp_logs_endpoint {
        return start_worker(settings, endpoint)
            .map(Some)
            .context("cannot use telemetry.otlp_logs_endpoint");
    }
    let Some(endpoint) = requested_endpoint(|name| std::env::var(name).ok()) else {
        return Ok(None);
    };
    let queue = start_worker(settings, &endpoint).inspect_err(|error| {
        tracing::warn!(%error, "ignoring the collector in the OTEL variables, logs are not exported");
    });
    Ok(queue.ok())
}

/// Returns the endpoint from the `OTEL_*` variables, but only if a log-specific one is set. Function output may be
/// confidential, so configuring a trace collector must not export it.
fn requested_endpoint(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let is_set = |name: &str| variable(name).is_some_and(|value| !value.is_empty());
    let is_requested = is_set("OTEL_LOGS_EXPORTER") || is_set("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT");
    standard_endpoint("logs", variable).filter(|_| is_requested)
}

fn start_worker(settings: &Settings, endpoint: &str) -> anyhow::Result<LogQueue> {
    let collector = origin(endpoint).context("the endpoint is not an http or https URL")?;
    let mut exporter = opentelemetry_otlp::LogExporter::builder()
        .with_http()
        .with_http_client(client("logs")?)
        .with_protocol(Protocol::HttpBinary)
        .with_endpoint(endpoint)
        .build()?;
    exporter.set_resource(&resource(settings));
    let (queue, received) = LogQueue::new();
    let worker = Worker {
        exporter,
        logger: SdkLoggerProvider::builder().build().logger("hearth"),
        collector,
        failures: FailureLog::default(),
        queued_bytes: Arc::clone(&queue.bytes),
        dropped: metrics::counter!("hearth_log_export_dropped_total", "reason" => "failed"),
    };
    std::thread::Builder::new()
        .name("log-export".to_owned())
        .spawn(move || worker.run(&received))?;
    Ok(queue)
}

impl LogQueue {
    fn new() -> (Self, Receiver<Message>) {
        let (messages, received) = channel();
        let queue = Self {
            messages,
            bytes: Arc::default(),
            dropped: metrics::counter!("hearth_log_export_dropped_total", "reason" => "queue_full"),
        };
        (queue, received)
    }

    /// Waits up to [`FLUSH_TIMEOUT`] for the queued lines to be sent.
    pub(super) async fn flush(&self) {
        let (reply, flushed) = oneshot::channel();
        let is_asked = self.messages.send(Message::Flush(reply)).is_ok();
        if is_asked && timeout(FLUSH_TIMEOUT, flushed).await.is_err() {
            tracing::warn!("the last logs were not exported in time");
        }
    }
}

impl LineSink for LogQueue {
    fn offer(&self, batch: LineBatch) {
        let bytes = queued_size(&batch);
        let line_count = batch.line_count;
        let bytes_max = if bytes <= SMALL_BATCH_BYTES {
            SMALL_BYTES_MAX
        } else {
            ANY_BYTES_MAX
        };
        let has_room = self.bytes.fetch_add(bytes, Relaxed) < bytes_max;
        if !has_room || self.messages.send(Message::Lines(batch)).is_err() {
            self.bytes.fetch_sub(bytes, Relaxed);
            self.dropped.increment(line_count);
        }
    }
}

impl Worker {
    /// Runs until the queue is dropped.
    fn run(mut self, messages: &Receiver<Message>) {
        while let Ok(first) = messages.recv() {
            let mut batches = Vec::new();
            let mut line_count = 0;
            let mut bytes = 0;
            let mut flush = None;
            for message in std::iter::once(first).chain(messages.try_iter()) {
                match message {
                    Message::Lines(batch) => {
                        line_count += batch.line_count;
                        bytes += queued_size(&batch);
                        batches.push(batch);
                    }
                    Message::Flush(reply) => flush = Some(reply),
                }
                if flush.is_some() || line_count >= REQUEST_LINES || bytes >= REQUEST_BYTES {
                    break;
                }
            }
            if line_count > 0 {
                self.send(&batches, line_count);
            }
            self.queued_bytes.fetch_sub(bytes, Relaxed);
            if let Some(reply) = flush {
                // An error means that the node has stopped waiting.
                let _ = reply.send(());
            }
        }
    }

    /// Sends one request, retrying while the collector is down. New lines wait in the queue.
    fn send(&mut self, batches: &[LineBatch], line_count: u64) {
        let mut records = Vec::new();
        for batch in batches {
            for line in batch.lines() {
                records.push(self.record(&batch.function, &line));
            }
        }
        let scope = InstrumentationScope::builder("hearth").build();
        let scoped: Vec<_> = records.iter().map(|record| (record, &scope)).collect();
        let collector = &self.collector;
        let mut backoff = RETRY_BACKOFF;
        let deadline = Instant::now() + RETRY_TIME_MAX;
        let export = || futures_executor::block_on(self.exporter.export(LogBatch::new(&scoped)));
        while let Err(error) = export() {
            let is_retried = is_temporary(&error.to_string()) && Instant::now() < deadline;
            if let Some(FailureSummary { times, seconds }) = self.failures.record(Instant::now()) {
                let outcome = if is_retried {
                    "retrying"
                } else {
                    "lines are lost"
                };
                tracing::warn!(%collector, %error, times, seconds, "export of logs failed, {outcome}");
            }
            if !is_retried {
                return self.dropped.increment(line_count);
            }
            std::thread::sleep(backoff.next_pause());
        }
        if let Some(seconds) = self.failures.reset(Instant::now()) {
            tracing::info!(%collector, seconds, "export of logs works again");
        }
    }

    fn record(&self, (space, function): &FunctionKey, line: &Line<'_>) -> SdkLogRecord {
        let mut record = self.logger.create_log_record();
        let time = UNIX_EPOCH + Duration::from_millis(line.at_ms);
        record.set_timestamp(time);
        record.set_observed_timestamp(time);
        record.set_body(AnyValue::from(line.text.to_owned()));
        record.add_attribute("hearth.space", space.to_string());
        record.add_attribute("hearth.stream", line.stream.to_owned());
        record.add_attribute("faas.name", function.to_string());
        if !line.instance.is_empty() {
            record.add_attribute("faas.instance", line.instance.to_owned());
        }
        match line.invocations.as_slice() {
            [] => {}
            [id] => record.add_attribute("faas.invocation_id", (*id).to_owned()),
            ids => {
                let ids: AnyValue = ids.iter().map(|id| (*id).to_owned()).collect();
                record.add_attribute("hearth.invocations", ids);
            }
        }
        record
    }
}

/// Whether OTLP allows a retry after this error. The exporter exposes the kind of error only in its message.
fn is_temporary(error: &str) -> bool {
    let ends = ["network error", "429", "502", "503", "504"];
    ends.iter().any(|end| error.ends_with(end))
}

fn queued_size(batch: &LineBatch) -> usize {
    batch.encoded.len() + BATCH_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;

    #[test]
    fn logs_are_exported_only_if_a_variable_names_them() {
        let check = |variables: &[(&str, &str)], expected: Option<&str>| {
            let endpoint = requested_endpoint(|name| {
                let found = variables.iter().find(|(known, _)| *known == name);
                found.map(|(_, value)| (*value).to_owned())
            });
            assert_eq!(endpoint.as_deref(), expected, "{variables:?}");
        };
        let base = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c");
        let own = ("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", "http://l");
        let exporter = "OTEL_LOGS_EXPORTER";
        check(&[base], None);
        check(&[base, (exporter, "")], None);
        check(&[base, (exporter, "console")], None);
        check(&[base, (exporter, "otlp")], Some("http://c/v1/logs"));
        check(&[base, own], Some("http://l"));
        check(&[own, (exporter, "none")], None);
        check(&[own, ("OTEL_SDK_DISABLED", "true")], None);
    }

    #[test]
    fn lines_wait_until_the_collector_is_back() {
        support::tls::install_provider();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}/v1/logs", listener.local_addr().unwrap());
        let queue = start_worker(&Settings::default(), &endpoint).unwrap();
        queue.offer(LineBatch {
            function: ("shop".parse().unwrap(), "web".parse().unwrap()),
            line_count: 1,
            encoded: Vec::new(),
        });
        // The exporter itself makes four attempts. Each connection is closed without a response.
        let (sender, attempts) = channel();
        std::thread::spawn(move || listener.incoming().try_for_each(|_| sender.send(())));
        for _ in 0..5 {
            attempts.recv_timeout(Duration::from_secs(30)).unwrap();
        }
        assert!(is_temporary("HTTP export failed with status code: 503"));
        assert!(!is_temporary("HTTP export failed with status code: 401"));
    }

    #[test]
    fn full_queue_counts_dropped_lines_and_takes_small_batches() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let (queue, received) = metrics::with_local_recorder(&recorder, LogQueue::new);
        let batch = |bytes: usize| LineBatch {
            function: ("shop".parse().unwrap(), "web".parse().unwrap()),
            line_count: 7,
            encoded: vec![0; bytes],
        };
        for bytes in [ANY_BYTES_MAX, SMALL_BATCH_BYTES, 100] {
            queue.offer(batch(bytes));
        }
        assert_eq!(received.try_iter().count(), 2);
        let queued = ANY_BYTES_MAX + 100 + 2 * BATCH_OVERHEAD_BYTES;
        assert_eq!(queue.bytes.load(Relaxed), queued);
        let text = recorder.handle().render();
        assert!(text.contains(r#"{reason="queue_full"} 7"#), "{text}");
    }
}
