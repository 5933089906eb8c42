//! Checks whether a database is still recovering. PostgreSQL and Redis listen during recovery, but reject all clients.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use support::Backoff;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A program that does not respond within this time is assumed not to be a known database.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The pauses between probes. Recovery after a clean shutdown takes milliseconds, and the database logs each probe.
const PAUSES: Backoff = Backoff::capped(Duration::from_millis(25), Duration::from_millis(500));

/// A usual port, a request that needs no password, and what the answer contains until the database is ready.
const PROBES: [(u16, &[u8], &[u8]); 2] = [
    // A startup message of protocol 3.0, as `pg_isready` sends, and the error `cannot_connect_now`.
    (
        5432,
        b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0",
        b"\0C57P03\0",
    ),
    (6379, b"PING\r\n", b"-LOADING"),
];

/// Waits while the worker with this `port`, which the node reaches at `address`, says that it is not ready. The caller limits the wait.
pub(super) async fn wait(port: u16, address: SocketAddr) {
    let mut pauses = PAUSES;
    while is_recovering(port, address).await {
        pauses.sleep().await;
    }
}

async fn is_recovering(port: u16, address: SocketAddr) -> bool {
    let Some((_, request, mark)) = PROBES.into_iter().find(|(usual, ..)| *usual == port) else {
        return false;
    };
    let ask = async {
        let mut stream = TcpStream::connect(address).await?;
        let mut answer = Vec::with_capacity(512);
        stream.write_all(request).await?;
        stream.read_buf(&mut answer).await?;
        io::Result::Ok(answer.windows(mark.len()).any(|part| part == mark))
    };
    matches!(timeout(ANSWER_TIMEOUT, ask).await, Ok(Ok(true)))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_a_database_that_says_so_is_recovering() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        for (port, answer, expected) in [
            (5432, "E\0\0\0\x13SFATAL\0C57P03\0\0", true),
            (5432, "E\0\0\0\x13SFATAL\0C28000\0\0", false),
            (5432, "R\0\0\0\x08\0\0\0\x03", false),
            (6379, "-LOADING the dataset\r\n", true),
            (6379, "+PONG\r\n", false),
            (6379, "", false),
        ] {
            let serve = async {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 64]).await.unwrap() > 0);
                stream.write_all(answer.as_bytes()).await.unwrap();
            };
            assert_eq!(
                tokio::join!(is_recovering(port, address), serve).0,
                expected,
                "{answer:?}"
            );
        }
    }
}
