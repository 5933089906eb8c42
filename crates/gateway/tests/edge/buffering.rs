//! Domains that shield their web server from slow clients, and those that stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use actors::invoker::Request;
use bytes::Bytes;
use bytesize::ByteSize;
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::Deadline;
use protocol::invocation::{Body, BodyStream, StreamKind};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::domains::serve_records;
use crate::support::{Answer, Call, PATIENCE, Sandbox, eventually, replied};
use crate::websockets::{change, web_server};

const MIB: usize = 1 << 20;
/// More than the buffers of a connection take.
const DOWNLOAD_BYTES: usize = 24 * MIB;

/// An edge with the domains `buffered.example` and `streamed.example`.
struct Site {
    sandbox: Sandbox,
    _dir: TempDir,
}

impl Site {
    /// `request_mib` is the most that one request can buffer. The function responds with the framing and the size of the body.
    async fn start(request_mib: u64, disk_reserve: ByteSize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let sandbox = Sandbox::with(|settings| {
            settings.node.data_dir = dir.path().to_owned();
            settings.containers.disk_reserve = Some(disk_reserve);
            settings.limits.buffer_max = ByteSize::mib(8 * request_mib);
        });
        change(&sandbox, "POST", "functions", &web_server("1")).await;
        change(&sandbox, "POST", "functions/web/versions", &json!({})).await;
        change(
            &sandbox,
            "PUT",
            "functions/web/aliases/live",
            &json!({"version": 1}),
        )
        .await;
        let buffered = json!({"name": "buffered.example", "functionId": "web", "alias": "live"});
        let streamed = json!({"name": "streamed.example", "functionId": "web", "buffer": false});
        for domain in [buffered, streamed] {
            change(&sandbox, "POST", "domains", &domain).await;
        }
        serve_records(&sandbox).await;
        sandbox.node.on_invoke(async |request: Request| {
            let (framing, body) = match &request.call.unwrap().stream {
                None => ("payload", request.payload.to_vec()),
                Some(sent) => {
                    let pieces: Vec<Bytes> = sent.take().unwrap().try_collect().await.unwrap();
                    let body = pieces.concat();
                    let has_length = sent.kind == StreamKind::Length(body.len() as u64);
                    (if has_length { "length" } else { "chunked" }, body)
                }
            };
            assert!(body == pattern(body.len()));
            Ok(replied(
                Some("text/plain"),
                format!("{framing} {}", body.len()),
            ))
        });
        Self { sandbox, _dir: dir }
    }

    async fn roomy() -> Self {
        Self::start(32, ByteSize::b(0)).await
    }

    async fn send(&self, call: &Call) -> Answer {
        call.send(self.sandbox.addresses.events).await
    }

    async fn begin(&self, bytes: &[u8]) -> TcpStream {
        let mut connection = TcpStream::connect(self.sandbox.addresses.events)
            .await
            .unwrap();
        connection.write_all(bytes).await.unwrap();
        connection
    }

    /// Lets the function stream a large response. The flag is set once all of it has been read from the function.
    fn serve_download(&self) -> Arc<AtomicBool> {
        let is_read = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_read);
        self.sandbox.node.on_invoke(move |_| {
            let flag = Arc::clone(&flag);
            let body = Bytes::from(pattern(DOWNLOAD_BYTES));
            let starts = stream::iter((0..DOWNLOAD_BYTES).step_by(MIB / 16));
            let pieces = starts.map(move |start| Ok(body.slice(start..start + MIB / 16)));
            let body = BodyStream::new(Some(DOWNLOAD_BYTES as u64), deadline(), pieces);
            let mut completed = replied(Some("video/mp4"), "");
            completed.reply.body =
                Body::Stream(body.on_end(move |_| flag.store(true, Ordering::SeqCst)));
            async { Ok(completed) }
        });
        is_read
    }
}

fn deadline() -> Deadline {
    Deadline::at((Instant::now() + 10 * PATIENCE).into_std())
}

fn pattern(length: usize) -> Vec<u8> {
    let mut bytes = Vec::from_iter(0..=250).repeat(length / 251 + 1);
    bytes.truncate(length);
    bytes
}

fn sized(host: &str, length: usize) -> Call {
    Call::post("/", pattern(length)).header("host", host)
}

fn chunked(host: &str, length: usize) -> Call {
    let mut body = Vec::new();
    for chunk in pattern(length).chunks(50_000) {
        body.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
    }
    body.extend(b"0\r\n\r\n");
    Call::post("/", body)
        .header("host", host)
        .header("transfer-encoding", "chunked")
}

#[tokio::test]
async fn new_domain_gets_the_defaults_and_an_update_keeps_its_values() {
    let site = Site::roomy().await;
    let stored = async |name: &str| -> [Value; 2] {
        let path = format!("/v1/spaces/default/domains/{name}");
        let domain = site.sandbox.admin(Call::get(&path)).await.json();
        ["buffer", "timeoutScope"].map(|field| domain[field].clone())
    };
    assert_eq!(
        stored("buffered.example").await,
        [json!(true), json!("headers")]
    );
    let update = json!({"functionId": "web", "timeoutScope": "response"});
    change(&site.sandbox, "PUT", "domains/streamed.example", &update).await;
    assert_eq!(
        stored("streamed.example").await,
        [json!(false), json!("response")]
    );
}

#[tokio::test]
async fn collected_body_gets_a_length() {
    let site = Site::roomy().await;
    for (call, expected) in [
        (chunked("buffered.example", 0), "payload 0"),
        (chunked("buffered.example", 65_536), "payload 65536"),
        (chunked("buffered.example", 65_537), "length 65537"),
        (chunked("buffered.example", 3 * MIB), "length 3145728"),
        (sized("buffered.example", 3 * MIB), "length 3145728"),
        (chunked("streamed.example", 200_000), "chunked 200000"),
    ] {
        assert_eq!(site.send(&call).await.text(), expected);
    }
}

#[tokio::test]
async fn streaming_domain_adds_a_length_only_to_a_body_that_has_ended() {
    let site = Site::roomy().await;
    let call = chunked("streamed.example", 11);
    assert_eq!(site.send(&call).await.text(), "payload 11");
    let bytes = call.bytes();
    let (start, end) = bytes.split_at(bytes.len() - 5);
    let mut connection = site.begin(start).await;
    eventually("the function has the request", || {
        site.sandbox.node.calls() == 2
    })
    .await;
    connection.write_all(end).await.unwrap();
    assert_eq!(
        Answer::read_to_end(&mut connection).await.text(),
        "chunked 11"
    );
}

#[tokio::test]
async fn upload_takes_no_slot_until_it_ends_and_then_runs_the_current_version() {
    let site = Site::roomy().await;
    let sandbox = &site.sandbox;
    let bytes = sized("buffered.example", DOWNLOAD_BYTES).bytes();
    let (start, end) = bytes.split_at(bytes.len() - 1);
    let mut connection = site.begin(start).await;
    change(sandbox, "PUT", "functions/web", &web_server("2")).await;
    change(sandbox, "POST", "functions/web/versions", &json!({})).await;
    change(
        sandbox,
        "PUT",
        "functions/web/aliases/live",
        &json!({"version": 2}),
    )
    .await;
    *sandbox.node.registry.lock() = sandbox.node.records().registry.get();
    assert_eq!(sandbox.node.calls(), 0);
    connection.write_all(end).await.unwrap();
    assert_eq!(Answer::read_to_end(&mut connection).await.status, 200);
    let version = sandbox.node.requests.lock()[0].version;
    assert_eq!(version.map(protocol::Version::number), Some(2));
}

#[tokio::test]
async fn full_buffer_streams_bodies_with_a_length_and_rejects_the_others() {
    let small = Site::start(1, ByteSize::b(0)).await;
    let full = Site::start(32, ByteSize::pib(1)).await;
    for (site, status) in [(small, 413), (full, 503)] {
        assert_eq!(
            site.send(&sized("buffered.example", 2 * MIB)).await.text(),
            "length 2097152"
        );
        assert_eq!(
            site.send(&chunked("buffered.example", 100)).await.text(),
            "payload 100"
        );
        let rejected = site.send(&chunked("buffered.example", MIB + 200_000)).await;
        assert_eq!(rejected.status, status);
        assert!(rejected.text().contains("`buffer = false`"), "{rejected:?}");
        assert_eq!(site.sandbox.node.calls(), 2);

        site.serve_download();
        let download = site
            .send(&Call::get("/").header("host", "buffered.example"))
            .await;
        assert!(download.body == pattern(DOWNLOAD_BYTES));
    }
}

#[tokio::test]
async fn body_of_up_to_a_mib_needs_no_disk() {
    let site = Site::start(32, ByteSize::pib(1)).await;
    for length in [100_000, MIB] {
        let answer = site.send(&chunked("buffered.example", length)).await;
        assert_eq!(answer.text(), format!("length {length}"));
    }
    let rejected = site.send(&chunked("buffered.example", MIB + 1)).await;
    assert_eq!(rejected.status, 503);
}

#[tokio::test]
async fn response_is_read_ahead_of_a_client_that_does_not_read() {
    let site = Site::roomy().await;
    let is_read = site.serve_download();
    let mut connection = site
        .begin(&Call::get("/").header("host", "buffered.example").bytes())
        .await;
    eventually("the function is free", || is_read.load(Ordering::SeqCst)).await;
    assert!(Answer::read_to_end(&mut connection).await.body == pattern(DOWNLOAD_BYTES));
}

/// ggml-org/llama.cpp#20872 and theopenconversationkit/tock#1895: a buffering proxy held back events.
#[tokio::test]
async fn each_event_arrives_at_once_and_a_client_that_leaves_ends_the_stream() {
    let site = Site::roomy().await;
    let (senders, mut opened) = mpsc::unbounded_channel();
    site.sandbox.node.on_invoke(move |_| {
        let (sender, mut events) = mpsc::unbounded_channel::<&'static str>();
        senders.send(sender).unwrap();
        let events =
            stream::poll_fn(move |context| events.poll_recv(context)).map(|event| Ok(event.into()));
        let mut completed = replied(Some("text/event-stream"), "");
        completed.reply.body = Body::Stream(BodyStream::new(None, deadline(), events));
        async { Ok(completed) }
    });
    let mut connection = site
        .begin(&Call::get("/").header("host", "buffered.example").bytes())
        .await;
    let events = opened.recv().await.unwrap();
    let mut received = Vec::new();
    for event in ["data: 1", "data: 2"] {
        events.send(event).unwrap();
        while !String::from_utf8_lossy(&received).contains(event) {
            let read = timeout(PATIENCE, connection.read_buf(&mut received)).await;
            assert_ne!(read.unwrap().unwrap(), 0);
        }
    }
    connection.set_zero_linger().unwrap();
    drop(connection);
    timeout(PATIENCE, events.closed()).await.unwrap();
}
