//! The CPU time that a node and nginx spend on each MiB of uploads, downloads and WebSocket messages.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use anyhow::ensure;
use cluster_tests::ports::Ports;
use cluster_tests::proxy::wait_listening;
use http::header::{CONNECTION, HeaderValue, UPGRADE};
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_util::task::TaskTracker;

use super::cell::CallPath;
use super::cores::Cores;
use super::function::{ANSWER, DOWNLOAD_LEN, DOWNLOAD_PATH};
use super::report::{Report, Row, Target};
use super::selection::Selection;
use super::site::{HOST, Site};
use super::{nginx, processor_time, progress};

/// The rows of this part, in the order of [`KINDS`].
pub(super) const NAMES: [&str; 4] = [
    "transfer_upload_cpu_us",
    "transfer_download_cpu_us",
    "transfer_websocket_up_cpu_us",
    "transfer_websocket_down_cpu_us",
];
const KINDS: [Kind; 4] = [
    Kind::Upload,
    Kind::Download,
    Kind::WebSocket { is_up: true },
    Kind::WebSocket { is_up: false },
];

pub(super) const WEBSOCKET_PATH: &str = "/websocket";
pub(super) const MIB: usize = 1 << 20;
const UPLOAD_BYTES: usize = 4 * MIB;
const ROUNDS: usize = 7;
/// What each server transfers in a round.
const ROUND_BYTES: usize = 200 * MIB;

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    Upload,
    Download,
    /// Messages of a MiB from or to the client, each answered by an empty one.
    WebSocket {
        is_up: bool,
    },
}

pub(super) async fn measure(
    selection: &Selection,
    cores: &Cores,
    report: &mut Report,
) -> anyhow::Result<()> {
    Cores::pin(cores.servers)?;
    let site = Site::start(CallPath::Domain, None, cores).await?;
    let dir = tempfile::tempdir()?;
    let ports = Ports::reserve();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.take()));
    let nginx = nginx::spawn_buffering(dir.path(), address, site.function)?;
    wait_listening(&nginx, address).await;
    let servers = [
        (site.address, site.sandbox.node(0).process_id()),
        (address, nginx.id()),
    ];
    for (name, kind) in NAMES
        .into_iter()
        .zip(KINDS)
        .filter(|(name, _)| selection.wants(name))
    {
        progress(name);
        let mut costs = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for ((address, process), costs) in servers.iter().zip(&mut costs) {
                let before = processor_time::with_ended_threads(*process)?;
                let bytes = cores.on_generator(transfer(*address, kind)).await?;
                let used = processor_time::with_ended_threads(*process)?.saturating_sub(before);
                costs.push(used.as_secs_f64() * 1e6 / (bytes / MIB) as f64);
            }
        }
        report.row(
            Row::paired(name, &costs[0], &costs[1], "µs/MiB").with_target(Target::AtMost(1.5)),
        );
    }
    cores.release()
}

/// Transfers at least [`ROUND_BYTES`] over one connection, and returns how many.
pub(super) async fn transfer(address: SocketAddr, kind: Kind) -> anyhow::Result<usize> {
    let mut stream = BufReader::new(TcpStream::connect(address).await?);
    stream.get_ref().set_nodelay(true)?;
    let head = |line: &str, fields: &str| {
        format!("{line} HTTP/1.1\r\nhost: {HOST}\r\n{fields}\r\n").into_bytes()
    };
    let (request, response_bytes) = match kind {
        Kind::Upload => {
            let head = head("PUT /", &format!("content-length: {UPLOAD_BYTES}\r\n"));
            ([head, vec![0; UPLOAD_BYTES]].concat(), ANSWER.len())
        }
        Kind::Download => (head(&format!("GET {DOWNLOAD_PATH}"), ""), DOWNLOAD_LEN),
        Kind::WebSocket { is_up } => {
            let line = format!("GET {WEBSOCKET_PATH}?{is_up}");
            stream
                .write_all(&head(
                    &line,
                    "connection: upgrade\r\nupgrade: websocket\r\n",
                ))
                .await?;
            read_head(&mut stream, 101).await?;
            (frame(is_up, true), frame(!is_up, false).len())
        }
    };
    let mut scratch = vec![0; MIB];
    let mut bytes = 0;
    while bytes < ROUND_BYTES {
        stream.write_all(&request).await?;
        if !matches!(kind, Kind::WebSocket { .. }) {
            read_head(&mut stream, 200).await?;
        }
        for start in (0..response_bytes).step_by(MIB) {
            stream
                .read_exact(&mut scratch[..MIB.min(response_bytes - start)])
                .await?;
        }
        bytes += request.len() + response_bytes;
    }
    Ok(bytes)
}

async fn read_head(stream: &mut BufReader<TcpStream>, status: u16) -> anyhow::Result<()> {
    let mut head = String::new();
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    ensure!(
        head.starts_with(&format!("HTTP/1.1 {status} ")),
        "the response is {head:?}"
    );
    Ok(())
}

/// A binary WebSocket message of a MiB or without data. A client's has a mask, which is zero here.
fn frame(is_large: bool, is_of_client: bool) -> Vec<u8> {
    let mask_bit = u8::from(is_of_client) << 7;
    let mut frame = vec![0x82, mask_bit | if is_large { 127 } else { 0 }];
    if is_large {
        frame.extend((MIB as u64).to_be_bytes());
    }
    frame.resize(
        frame.len() + 4 * usize::from(is_of_client) + MIB * usize::from(is_large),
        0,
    );
    frame
}

/// The function's side of a WebSocket.
pub(super) fn accept_websocket(request: Request<Incoming>) -> Response<()> {
    let is_up = request.uri().query() == Some("true");
    TaskTracker::new().spawn(async move {
        let upgraded = hyper::upgrade::on(request)
            .await
            .map_err(io::Error::other)?;
        let mut socket = TokioIo::new(upgraded);
        let mut message = frame(is_up, true);
        let response = frame(!is_up, false);
        while socket.read_exact(&mut message).await.is_ok() {
            socket.write_all(&response).await?;
        }
        io::Result::Ok(())
    });
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let fields = response.headers_mut();
    fields.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    fields.insert(UPGRADE, HeaderValue::from_static("websocket"));
    response
}
