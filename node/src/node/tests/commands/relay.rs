//! A proxy that rewords the errors of a node, as a later version might.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The CLI reads this flag's argument from the command that a message suggests, so it is not wording.
const KEPT_FROM: &[u8] = b"--domains";

/// Converts error messages to upper case. That keeps their length, and defeats every comparison with a known text.
pub(super) struct RewordingRelay {
    pub(super) address: SocketAddr,
    /// The number of messages so far.
    pub(super) reworded: watch::Sender<usize>,
    _task: JoinSet<()>,
}

impl RewordingRelay {
    pub(super) async fn start(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let reworded = watch::Sender::new(0);
        let counter = reworded.clone();
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut connections = JoinSet::new();
            loop {
                let (client, _) = listener.accept().await.unwrap();
                connections.spawn(relay(client, target, counter.clone()));
            }
        });
        Self {
            address,
            reworded,
            _task: task,
        }
    }
}

async fn relay(
    mut client: TcpStream,
    target: SocketAddr,
    reworded: watch::Sender<usize>,
) -> std::io::Result<()> {
    let mut node = TcpStream::connect(target).await?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_node, mut to_node) = node.split();
    let responses = async {
        let mut bytes = Vec::with_capacity(64 * 1024);
        // A node writes a short body in one piece.
        while from_node.read_buf(&mut bytes).await? > 0 {
            if reword(&mut bytes) {
                reworded.send_modify(|count| *count += 1);
            }
            to_client.write_all(&bytes).await?;
            bytes.clear();
        }
        Ok(())
    };
    tokio::select! {
        copied = tokio::io::copy(&mut from_client, &mut to_node) => copied.map(drop),
        relayed = responses => relayed,
    }
}

/// Returns whether the bytes had a message.
fn reword(bytes: &mut [u8]) -> bool {
    let keys: [&[u8]; 2] = [br#""message":""#, br#""error":""#];
    let start = keys.into_iter().find_map(|key| {
        let index = bytes.windows(key.len()).position(|window| window == key)?;
        Some(index + key.len())
    });
    let Some(mut index) = start else {
        return false;
    };
    while bytes[index] != b'"' && !bytes[index..].starts_with(KEPT_FROM) {
        bytes[index].make_ascii_uppercase();
        index += if bytes[index] == b'\\' { 2 } else { 1 };
    }
    true
}
