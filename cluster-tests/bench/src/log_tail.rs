//! The bytes that `hearth logs --tail 10` downloads, compared with one request for ten lines.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::ensure;
use cluster_tests::node::hearth;
use cluster_tests::record::Record;
use cluster_tests::wait::eventually;
use http::Method;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::load::{self, Subject};
use super::nodes::{self, FUNCTION, READY_WITHIN};
use super::payload::Payload;
use super::report::{Report, Row};
use super::{function, progress};

/// The row of this part.
pub(super) const NAME: &str = "logs_tail_kb";

/// Prints 800 kB, which an instance may write in one second, and then runs the program in `$0`.
const SCRIPT: &str = r#"seq -f 'line %093.0f' 8000; echo last line; exec "$0" serve"#;

/// A TCP relay that counts the bytes of the server.
struct CountingRelay {
    address: SocketAddr,
    bytes: Arc<AtomicUsize>,
    _accepting: AbortOnDropHandle<()>,
}

pub(super) async fn measure(report: &mut Report) -> anyhow::Result<()> {
    progress(NAME);
    let sandbox = Box::pin(nodes::builder(&[]).nodes(1).start()).await;
    let node = sandbox.node(0);
    let record = Record::command(FUNCTION, ["sh", "-c", SCRIPT, &function::program()?]);
    sandbox.register(&record).await;
    load::once(&nodes::invocation(&node, Payload::Small)).await?;
    let server = node.config_url("").trim_start_matches("http://").parse()?;
    let relay = CountingRelay::start(server).await?;

    let path = "/v1/spaces/default/functions/bench/logs?limit=10";
    let request = Subject {
        method: Method::GET,
        ..Subject::new(relay.address, path, bytes::Bytes::new())
    };
    let reference = eventually("the node has all lines", READY_WITHIN, || async {
        let (_, body) = load::once(&request).await?;
        let kilobytes = relay.take_kilobytes();
        let text = String::from_utf8_lossy(&body);
        ensure!(text.contains("last line"), "{text}");
        Ok(kilobytes)
    })
    .await;

    let mut command = hearth();
    let api = format!("http://{}", relay.address);
    command.args(["--api", &api, "logs", FUNCTION, "--tail", "10"]);
    let output = tokio::process::Command::from(command).output().await?;
    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(
        printed.lines().count() == 10 && printed.contains("last line"),
        "{output:?}"
    );
    let ours = relay.take_kilobytes();
    report.row(Row::compared(NAME, ours, reference, "kB", 1));
    Ok(())
}

impl CountingRelay {
    async fn start(server: SocketAddr) -> anyhow::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let bytes = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&bytes);
        let tasks = TaskTracker::new();
        let accepting = tasks.clone().spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tasks.spawn(relay(client, server, Arc::clone(&counted)));
            }
        });
        Ok(Self {
            address,
            bytes,
            _accepting: AbortOnDropHandle::new(accepting),
        })
    }

    /// What the server has sent since the last call.
    fn take_kilobytes(&self) -> f64 {
        self.bytes.swap(0, Ordering::Relaxed) as f64 / 1000.0
    }
}

async fn relay(
    mut client: TcpStream,
    server: SocketAddr,
    bytes: Arc<AtomicUsize>,
) -> std::io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let downloading = async {
        let mut piece = vec![0; 16 * 1024];
        while let count @ 1.. = from_server.read(&mut piece).await? {
            bytes.fetch_add(count, Ordering::Relaxed);
            to_client.write_all(&piece[..count]).await?;
        }
        std::io::Result::Ok(())
    };
    tokio::select! {
        uploaded = tokio::io::copy(&mut from_client, &mut to_server) => uploaded.map(drop),
        downloaded = downloading => downloaded,
    }
}
