//! Traces: one tree from the caller's context through forwarding to the function's start and run. Also the export of logs.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster_tests::{Record, Sandbox, eventually, until};
use parking_lot::Mutex;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The trace id in the caller's request.
const TRACE: [u8; 16] = [0xa7; 16];

#[derive(Debug, Clone, PartialEq)]
struct Span {
    trace: Vec<u8>,
    id: Vec<u8>,
    parent: Vec<u8>,
    name: String,
    /// All attributes. Numbers are in decimal.
    attributes: BTreeMap<String, String>,
    is_error: bool,
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_covers_forward_cold_start_and_run() {
    let (endpoint, spans) = collector("200 OK").await;
    let sandbox = Sandbox::builder()
        .nodes(2)
        .env("HEARTH_TELEMETRY__OTLP_ENDPOINT", &endpoint)
        .start()
        .await;
    sandbox.register(&Record::process("hello", "hello")).await;
    // Only one of the two nodes is the function's home, so one of the calls is forwarded.
    for node in sandbox.nodes() {
        let url = node.functions_url("/invoke");
        let request = sandbox.client().post(url).header(
            "traceparent",
            format!("00-{}-00f067aa0ba902b7-01", hex(&TRACE)),
        );
        let body = json!({ "function_name": "hello", "payload": {} });
        let answer = request.json(&body).send().await.unwrap();
        assert!(answer.status().is_success());
        let home = sandbox.named(answer.headers()["x-hearth-node"].to_str().unwrap());
        sandbox.wait_warm("hello", &home).await;
    }
    let names = ["invoke", "forward", "serve", "cold_start", "run"];
    let of_the_trace = eventually(
        "all spans are exported",
        Duration::from_secs(20),
        || async {
            let all = spans.lock().clone();
            let traced: Vec<Span> = all.into_iter().filter(|span| span.trace == TRACE).collect();
            let seen: Vec<&str> = traced.iter().map(|span| span.name.as_str()).collect();
            if names.iter().all(|name| seen.contains(name)) {
                Ok(traced.clone())
            } else {
                Err(format!("{seen:?}"))
            }
        },
    )
    .await;
    let parent_of = |name: &str| {
        let span = of_the_trace.iter().find(|span| span.name == name).unwrap();
        let parent = of_the_trace.iter().find(|other| other.id == span.parent);
        parent.map(|parent| parent.name.clone())
    };
    assert_eq!(parent_of("invoke"), None, "its parent is the caller's span");
    assert_eq!(parent_of("forward").as_deref(), Some("invoke"));
    assert_eq!(parent_of("serve").as_deref(), Some("forward"));
}

#[tokio::test(flavor = "multi_thread")]
async fn trace_continues_through_the_attempts_of_jobs_and_events() {
    let (endpoint, spans) = collector("200 OK").await;
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .env("HEARTH_TELEMETRY__OTLP_ENDPOINT", &endpoint)
        .env("OTEL_BSP_SCHEDULE_DELAY", "50")
        .start()
        .await;
    sandbox
        .register(&Record::command("broken", ["/bin/sh", "-c", "exit 1"]).stdio())
        .await;
    let node = sandbox.node(0);
    let subscription = json!({ "event": "paid", "functionId": "broken" });
    node.subscribe(&subscription).await;
    let job = sandbox
        .client()
        .post(node.functions_url("/invoke"))
        .header("prefer", "respond-async");
    let event = sandbox
        .client()
        .post(node.events_url("/"))
        .header("event", "paid");
    for request in [job, event] {
        let request = request.header(
            "traceparent",
            format!("00-{}-00f067aa0ba902b7-01", hex(&TRACE)),
        );
        let response = request
            .json(&json!({ "function_name": "broken" }))
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), 202);
    }
    for trigger in ["execution", "event"] {
        let second_attempt = eventually(
            "the second attempt is exported",
            Duration::from_mins(1),
            || async {
                let all = spans.lock().clone();
                let has = |span: &Span, name: &str, value: &str| {
                    span.attributes.get(name).is_some_and(|own| own == value)
                };
                let found = all
                    .iter()
                    .find(|span| has(span, "trigger", trigger) && has(span, "attempt", "2"));
                found.cloned().ok_or_else(|| format!("{all:?}"))
            },
        )
        .await;
        assert_eq!(second_attempt.trace, TRACE, "{trigger}");
        assert!(second_attempt.is_error, "{second_attempt:?}");
        assert_eq!(second_attempt.attributes["function"], "broken");
        assert_eq!(second_attempt.attributes["error"], "function_failed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_export_to_the_standard_endpoint_is_logged() {
    let (endpoint, spans) = collector("401 Unauthorized").await;
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .env(
            "OTEL_EXPORTER_OTLP_ENDPOINT",
            &endpoint.replace("/v1/traces", "/private-path"),
        )
        .env("OTEL_BSP_SCHEDULE_DELAY", "50")
        .start()
        .await;
    sandbox.register(&Record::process("hello", "hello")).await;
    sandbox.node(0).invoke("hello", json!({})).await.result();
    let warning = || {
        let log = sandbox.node(0).log();
        let line = log
            .lines()
            .find(|line| line.contains("export of traces failed"));
        line.map(str::to_owned)
    };
    until("the failure is logged", Duration::from_secs(20), || async {
        warning().is_some()
    })
    .await;
    let line = warning().unwrap();
    assert!(
        line.contains("code: 401") && !line.contains("private-path"),
        "{line}"
    );
    assert!(!spans.lock().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn output_of_a_function_reaches_the_collector() {
    let (endpoint, lines) = collector_of("logs", "200 OK", log_record).await;
    let sandbox = Sandbox::builder()
        .nodes(1)
        .embedded()
        .env("HEARTH_TELEMETRY__OTLP_LOGS_ENDPOINT", &endpoint)
        .start()
        .await;
    let script = "echo KeyError: currency >&2; exit 1";
    let record = Record::command("nightly", ["/bin/sh", "-c", script]).stdio();
    sandbox.register(&record).await;
    let node = sandbox.node(0);
    let id = node.invoke("nightly", json!({})).await.invocation.unwrap();
    let exported = || {
        let all = lines.lock().clone();
        all.into_iter()
            .find(|line| line["body"] == "KeyError: currency")
    };
    until("the line is exported", Duration::from_secs(20), || async {
        exported().is_some()
    })
    .await;
    let line = exported().unwrap();
    assert_eq!(line["hearth.space"], "default");
    assert_eq!(line["hearth.stream"], "stderr");
    assert_eq!(line["hearth.node"], node.name());
    assert_eq!(line["faas.name"], "nightly");
    assert_eq!(line["faas.invocation_id"], id);
    assert!(line.contains_key("faas.instance"), "{line:?}");
}

/// Starts a server for OTLP over HTTP that collects the spans, and responds with this status.
async fn collector(status: &'static str) -> (String, Arc<Mutex<Vec<Span>>>) {
    collector_of("traces", status, |_, item| span(item)).await
}

/// The same for any signal. `decode` gets a resource and one of its items.
async fn collector_of<T: Send + 'static>(
    signal: &str,
    status: &'static str,
    decode: fn(&[u8], &[u8]) -> T,
) -> (String, Arc<Mutex<Vec<T>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}/v1/{signal}", listener.local_addr().unwrap());
    let items = Arc::new(Mutex::new(Vec::<T>::new()));
    let collected = Arc::clone(&items);
    tokio_util::task::TaskTracker::new().spawn(async move {
        while let Ok((connection, _)) = listener.accept().await {
            let collected = Arc::clone(&collected);
            tokio_util::task::TaskTracker::new().spawn(async move {
                // The exporter reconnects after a broken connection.
                let _ = receive(connection, status, decode, &collected).await;
            });
        }
    });
    (endpoint, items)
}

async fn receive<T>(
    connection: TcpStream,
    status: &str,
    decode: fn(&[u8], &[u8]) -> T,
    collected: &Mutex<Vec<T>>,
) -> std::io::Result<()> {
    let mut connection = BufReader::new(connection);
    loop {
        let mut length = 0;
        loop {
            let mut line = String::new();
            if connection.read_line(&mut line).await? == 0 {
                return Ok(());
            }
            let line = line.trim_end().to_ascii_lowercase();
            if let Some(value) = line.strip_prefix("content-length:") {
                length = value.trim().parse().unwrap_or(0);
            }
            if line.is_empty() {
                break;
            }
        }
        let mut body = vec![0; length];
        connection.read_exact(&mut body).await?;
        // ExportTraceServiceRequest.resource_spans = 1, ResourceSpans.scope_spans = 2, ScopeSpans.spans = 2. Logs have the same numbers.
        for resource in fields(&body, 1) {
            for scope in fields(resource, 2) {
                let items = fields(scope, 2).map(|item| decode(resource, item));
                collected.lock().extend(items);
            }
        }
        let answer = format!(
            "HTTP/1.1 {status}\r\ncontent-type: application/x-protobuf\r\ncontent-length: 0\r\n\r\n"
        );
        connection.write_all(answer.as_bytes()).await?;
    }
}

/// Span.trace_id = 1, span_id = 2, parent_span_id = 4, name = 5, attributes = 9, status = 15 of OTLP's trace.proto.
fn span(bytes: &[u8]) -> Span {
    let first = |number| fields(bytes, number).next().unwrap_or_default().to_vec();
    Span {
        trace: first(1),
        id: first(2),
        parent: first(4),
        name: String::from_utf8(first(5)).unwrap(),
        attributes: fields(bytes, 9).map(attribute).collect(),
        // Status.code = 3, and STATUS_CODE_ERROR = 2.
        is_error: first(15).ends_with(&[3 << 3, 2]),
    }
}

/// KeyValue.key = 1, value = 2, AnyValue.string_value = 1, int_value = 3.
fn attribute(pair: &[u8]) -> (String, String) {
    let text = |message: &[u8]| {
        String::from_utf8_lossy(fields(message, 1).next().unwrap_or_default()).into_owned()
    };
    let value = match fields(pair, 2).next().unwrap_or_default() {
        [0x18, small_number] => small_number.to_string(),
        value => text(value),
    };
    (text(pair), value)
}

/// The text attributes of a log record and of its resource, and its `body`. ResourceLogs.resource = 1, Resource.attributes = 1,
/// LogRecord.body = 5, attributes = 6, KeyValue.key = 1, value = 2, AnyValue.string_value = 1.
fn log_record(resource: &[u8], record: &[u8]) -> BTreeMap<String, String> {
    let text = |message: &[u8]| {
        let bytes = fields(message, 1).next().unwrap_or_default();
        String::from_utf8(bytes.to_vec()).unwrap()
    };
    let of_resource = fields(fields(resource, 1).next().unwrap(), 1);
    let mut all: BTreeMap<_, _> = of_resource
        .chain(fields(record, 6))
        .map(|pair| (text(pair), text(fields(pair, 2).next().unwrap())))
        .collect();
    all.insert("body".to_owned(), text(fields(record, 5).next().unwrap()));
    all
}

/// The length-delimited fields of a protobuf message that have a number.
fn fields(mut bytes: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        while !bytes.is_empty() {
            let tag = varint(&mut bytes);
            let value = match tag & 7 {
                0 => {
                    varint(&mut bytes);
                    continue;
                }
                1 => take(&mut bytes, 8),
                5 => take(&mut bytes, 4),
                2 => {
                    let length = usize::try_from(varint(&mut bytes)).unwrap();
                    take(&mut bytes, length)
                }
                kind => panic!("a field of kind {kind}"),
            };
            if tag >> 3 == number && tag & 7 == 2 {
                return Some(value);
            }
        }
        None
    })
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> &'a [u8] {
    let (value, rest) = bytes.split_at(length);
    *bytes = rest;
    value
}

fn varint(bytes: &mut &[u8]) -> u64 {
    let mut value = 0;
    let mut shift = 0;
    loop {
        let byte = take(bytes, 1)[0];
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return value;
        }
        shift += 7;
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
