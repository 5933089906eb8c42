//! A webhook in the test process, which stores the received envelopes.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::wait::until;

/// How long events may take to reach a webhook on a busy machine.
const DELIVERED: Duration = Duration::from_secs(20);

/// The response of a webhook to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reaction {
    /// Returns 200 with this text.
    Answer(&'static str),
    /// Returns this status, such as `404 Not Found`, and this text.
    AnswerWith(&'static str, &'static str),
    /// Returns 500.
    Fail,
    /// Returns 500 to the first calls with each event, and then 200.
    FailFirst(usize),
    /// Never responds.
    Hang,
}

/// A webhook that serves until it is dropped.
#[derive(Debug)]
pub struct Webhook {
    url: String,
    reaction: Arc<Mutex<Reaction>>,
    got: Arc<Mutex<Received>>,
    _serving: AbortOnDropHandle<()>,
}

#[derive(Debug, Default)]
struct Received {
    envelopes: Vec<Value>,
    /// The number of calls by the id of their event.
    calls: BTreeMap<String, usize>,
}

impl Webhook {
    /// Starts a webhook on a free port.
    ///
    /// # Panics
    /// When there is no free port.
    pub async fn start(reaction: Reaction) -> Self {
        Self::start_on(Ipv4Addr::LOCALHOST, reaction).await
    }

    /// Like [`Webhook::start`], on another address of this machine.
    ///
    /// # Panics
    /// When there is no free port.
    pub async fn start_on(host: Ipv4Addr, reaction: Reaction) -> Self {
        let listener = TcpListener::bind((host, 0)).await;
        let listener = listener.expect("the address has a free port");
        let address = listener.local_addr().expect("a listener has an address");
        let got = Arc::new(Mutex::default());
        let reaction = Arc::new(Mutex::new(reaction));
        let tasks = TaskTracker::new();
        let stored = Arc::clone(&got);
        let mode = Arc::clone(&reaction);
        let serving = tasks.clone().spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let stored = Arc::clone(&stored);
                let reaction = *mode.lock();
                tasks.spawn(async move {
                    let _ = serve(stream, reaction, &stored).await;
                });
            }
        });
        Self {
            url: format!("http://{address}/"),
            reaction,
            got,
            _serving: AbortOnDropHandle::new(serving),
        }
    }

    /// The webhook's URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Changes the response to subsequent requests.
    pub fn now(&self, reaction: Reaction) {
        *self.reaction.lock() = reaction;
    }

    /// The received envelopes, in their order.
    pub fn envelopes(&self) -> Vec<Value> {
        self.got.lock().envelopes.clone()
    }

    /// Whether an event was received.
    pub fn has(&self, id: &str) -> bool {
        let got = self.got.lock();
        got.calls.contains_key(id)
    }

    /// The number of calls with each event, by its id.
    pub fn ids(&self) -> BTreeMap<String, usize> {
        self.got.lock().calls.clone()
    }

    /// Waits until this many events were received.
    ///
    /// # Panics
    /// When they are not received in time.
    pub async fn wait_for_events(&self, count: usize) {
        let what = format!("{count} events came");
        until(&what, DELIVERED, || async { self.ids().len() >= count }).await;
    }
}

/// Stores an envelope, and returns how often its event was received so far.
fn record_envelope(received: &Mutex<Received>, envelope: Value) -> usize {
    let mut received = received.lock();
    let id = envelope["id"].as_str().unwrap_or_default().to_owned();
    received.envelopes.push(envelope);
    let times = received.calls.entry(id).or_default();
    *times += 1;
    *times
}

/// Reads one request, stores its body, and responds as configured.
async fn serve(
    mut stream: TcpStream,
    reaction: Reaction,
    received: &Mutex<Received>,
) -> io::Result<()> {
    let mut bytes = Vec::new();
    loop {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Ok(());
        }
        let Some(end) = bytes.windows(4).position(|window| window == b"\r\n\r\n") else {
            continue;
        };
        let head = String::from_utf8_lossy(&bytes[..end]).to_ascii_lowercase();
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.trim().parse().ok());
        let length: usize = length.unwrap_or(0);
        let body = &bytes[end + 4..];
        if body.len() < length {
            continue;
        }
        let envelope = serde_json::from_slice(&body[..length]);
        let envelope = envelope.expect("a webhook is sent JSON");
        let times = record_envelope(received, envelope);
        let (status, body) = match reaction {
            Reaction::Answer(body) => ("200 OK", body),
            Reaction::AnswerWith(status, body) => (status, body),
            Reaction::FailFirst(failures) if times > failures => ("200 OK", ""),
            Reaction::Fail | Reaction::FailFirst(_) => ("500 Internal Server Error", ""),
            Reaction::Hang => return std::future::pending().await,
        };
        let length = body.len();
        let answer = format!(
            "HTTP/1.1 {status}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
        );
        return stream.write_all(answer.as_bytes()).await;
    }
}
