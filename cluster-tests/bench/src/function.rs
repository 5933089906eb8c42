//! The function that the benchmark calls: a minimal keep-alive HTTP server.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::process::Command;
use std::task::{Context as TaskContext, Poll};
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use cluster_tests::ports::Ports;
use cluster_tests::process::Process;
use cluster_tests::wait::until;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::task::TaskTracker;

use super::html_page::HTML_PAGE;

pub(super) const ANSWER: &[u8] = br#"{"ok":true}"#;

/// For this payload, the function returns the address at which it was reached.
pub(super) const ADDRESS_REQUEST: &str = r#""address""#;

/// The paths with other responses than [`ANSWER`].
pub(super) const PAGE_PATH: &str = "/page";
pub(super) const HTML_PATH: &str = "/html";
pub(super) const DOWNLOAD_PATH: &str = "/download";

/// At this path, the function waits for [`SLOW_DELAY`] before it responds.
pub(super) const SLOW_PATH: &str = "/slow";
const SLOW_DELAY: Duration = Duration::from_millis(200);

/// The length of the listen queue, which holds the connections of a whole burst.
const BACKLOG: u32 = 4096;

pub(super) const PAGE_LEN: usize = 100_000;
pub(super) const DOWNLOAD_LEN: usize = 1_000 * PAGE_LEN;

static PAGE: [u8; PAGE_LEN] = [b'x'; PAGE_LEN];

/// The processor time of a call of [`burn`].
const WORK: Duration = Duration::from_millis(10);

/// The path of this program, which is also the function: see `serve`.
pub(super) fn program() -> anyhow::Result<String> {
    let program = std::env::current_exe().context("find this program, which is the function")?;
    let program = program.into_os_string().into_string();
    program.map_err(|path| anyhow!("the path of this program is no UTF-8: {}", path.display()))
}

/// The function as a separate process, which stops when this is dropped.
#[derive(Debug)]
pub(super) struct Upstream {
    process: Process,
    address: SocketAddr,
}

impl Upstream {
    /// Starts it, and waits until it accepts connections.
    pub(super) async fn start(dir: &Path, ports: &Ports) -> anyhow::Result<Self> {
        let mut command = Command::new(program()?);
        command.arg("serve");
        Ok(Self::start_command(command, dir, ports).await)
    }

    /// Like [`Self::start`], for a command that lacks only its `--port`.
    pub(super) async fn start_command(mut command: Command, dir: &Path, ports: &Ports) -> Self {
        let port = ports.take();
        command.args(["--port", &port.to_string()]);
        let process = Process::spawn("the function", command, &dir.join("function.log"));
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        until("the function listens", Duration::from_secs(10), || async {
            TcpStream::connect(address).await.is_ok()
        })
        .await;
        Self { process, address }
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The processor time that it has used so far.
    pub(super) fn processor_time(&self) -> Duration {
        super::processor_time::of_process(self.process.id().unsigned_abs())
    }
}

/// Serves on a loopback port until the process ends. Reads each request completely and responds with a few bytes of JSON.
///
/// # Errors
/// When the port is not available.
pub async fn serve(port: u16) -> anyhow::Result<()> {
    listen(Ipv4Addr::LOCALHOST, port, None).await
}

/// Like [`serve`], on all addresses of a container. A container does not inherit the core of its node, so this keeps to `core`.
///
/// # Errors
/// When the port or the core is not available.
pub async fn serve_contained(port: u16, core: usize) -> anyhow::Result<()> {
    super::cores::Cores::pin(core)?;
    listen(Ipv4Addr::UNSPECIFIED, port, None).await
}

/// Like [`serve`], but each call uses a fixed amount of processor time, during which its thread serves no other.
///
/// # Errors
/// When the port is not available.
pub async fn burn(port: u16) -> anyhow::Result<()> {
    listen(Ipv4Addr::LOCALHOST, port, Some(WORK)).await
}

/// Uses this much processor time. Time in which the thread waits for a core does not count.
pub(super) fn spin(work: Duration) {
    let used = super::processor_time::of_this_thread;
    let end = used() + work;
    while used() < end {
        // Reading this clock is a system call, so most of the work is done between two readings.
        for step in 0..10_000_u32 {
            std::hint::black_box(step);
        }
    }
}

async fn listen(host: Ipv4Addr, port: u16, work: Option<Duration>) -> anyhow::Result<()> {
    let listener = bind((host, port).into()).with_context(|| format!("listen on port {port}"))?;
    let tasks = TaskTracker::new();
    loop {
        let (stream, _) = listener.accept().await.context("accept a connection")?;
        tasks.spawn(connection(stream, work));
    }
}

pub(super) fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

async fn connection(stream: TcpStream, work: Option<Duration>) {
    let _ = stream.set_nodelay(true);
    let Ok(address) = stream.local_addr() else {
        return;
    };
    let service =
        service_fn(move |request| async move { Ok::<_, !>(answer(request, address, work).await) });
    let mut builder = http1::Builder::new();
    builder.auto_date_header(false);
    // The error is ignored: every connection ends when the client closes it.
    let _ = builder
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades()
        .await;
}

async fn answer(
    request: Request<Incoming>,
    address: SocketAddr,
    work: Option<Duration>,
) -> Response<RepeatedChunk> {
    if request.headers().contains_key(http::header::UPGRADE) {
        return super::transfers::accept_websocket(request).map(|()| RepeatedChunk::default());
    }
    let (head, mut body) = request.into_parts();
    let mut wants_address = false;
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else {
            let mut response = Response::new(RepeatedChunk::default());
            *response.status_mut() = StatusCode::BAD_REQUEST;
            return response;
        };
        wants_address |= frame.data_ref().is_some_and(|data| data == ADDRESS_REQUEST);
    }
    let page = Bytes::from_static(&PAGE);
    let (chunk, count, content_type) = match head.uri.path() {
        _ if wants_address => (address.to_string().into(), 1, "text/plain"),
        PAGE_PATH => (page, 1, "text/html"),
        HTML_PATH => (Bytes::from_static(HTML_PAGE.as_bytes()), 1, "text/html"),
        DOWNLOAD_PATH => (page, DOWNLOAD_LEN / PAGE_LEN, "application/octet-stream"),
        _ => (Bytes::from_static(ANSWER), 1, "application/json"),
    };
    if head.uri.path() == SLOW_PATH {
        tokio::time::sleep(SLOW_DELAY).await;
    }
    if let Some(work) = work {
        spin(work);
    }
    let mut response = Response::new(RepeatedChunk { chunk, count });
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// A body of known length that needs the memory of one chunk.
#[derive(Default)]
struct RepeatedChunk {
    chunk: Bytes,
    count: usize,
}

impl Body for RepeatedChunk {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut TaskContext<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        if self.count == 0 {
            return Poll::Ready(None);
        }
        self.count -= 1;
        Poll::Ready(Some(Ok(Frame::data(self.chunk.clone()))))
    }

    fn is_end_stream(&self) -> bool {
        self.count == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact((self.chunk.len() * self.count) as u64)
    }
}
