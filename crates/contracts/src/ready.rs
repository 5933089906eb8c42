//! Waits until an instance of the `http` contract accepts connections.

use std::future::Future;
use std::net::SocketAddr;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use http1::peek;
use nix::errno::Errno;
use tokio::net::TcpStream;
use tokio::time::Instant;

mod accepted;

/// Why an instance did not become ready.
#[derive(Debug)]
pub enum NotReady<E> {
    /// The instance exited before it became ready.
    Ended(E),
    /// The deadline passed. Holds the error of the last attempt.
    TimedOut(String),
}

/// The first pause between attempts, which grows by a quarter to the last one.
const PAUSE_MIN: Duration = Duration::from_micros(200);
const PAUSE_MAX: Duration = Duration::from_millis(25);
/// How long one attempt may take: an address whose interface is still coming up drops packets silently.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);
/// How long to wait until the server accepts a connection. A server that is busy for longer gets the first call all the same.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a connection must stay open if it is unknown whether it was accepted.
const OPEN_TIME: Duration = Duration::from_millis(10);

/// Connects repeatedly until a server has accepted a connection, and returns it. `ended` resolves if the instance exits first.
///
/// Some programs listen for a moment to check that their port is free, and accept no connection then. Data sent on a connection
/// from that moment is lost, and the kernel resets it when they close the socket.
pub async fn wait_ready<E>(
    address: SocketAddr,
    until: Instant,
    ended: impl Future<Output = E>,
) -> Result<TcpStream, NotReady<E>> {
    wait_ready_in(None, address, until, ended).await
}

/// Like [`wait_ready`], for a server in the network namespace of this sock_diag(7) socket.
pub async fn wait_ready_in<E>(
    diagnostics: Option<BorrowedFd<'_>>,
    address: SocketAddr,
    until: Instant,
    ended: impl Future<Output = E>,
) -> Result<TcpStream, NotReady<E>> {
    let is_accepted = |stream: &TcpStream| match diagnostics {
        Some(diagnostics) => accepted::is_accepted_in(diagnostics, stream),
        None => accepted::is_accepted(stream),
    };
    let mut last = String::from("no attempt was made");
    let attempts = async {
        let mut pause = PAUSE_MIN;
        loop {
            match tokio::time::timeout(ATTEMPT_TIMEOUT, TcpStream::connect(address)).await {
                Ok(Ok(stream)) if wait_accepted(&stream, is_accepted).await => {
                    return stream;
                }
                Ok(Ok(_)) => last = "the connection was reset before it was accepted".to_owned(),
                Ok(Err(error)) => last = error.to_string(),
                Err(_) => last = format!("no response within {ATTEMPT_TIMEOUT:?}"),
            }
            sleep(pause).await;
            pause = next_pause(pause);
        }
    };
    let outcome = tokio::time::timeout_at(until, async {
        tokio::select! {
            stream = attempts => Ok(stream),
            why = ended => Err(NotReady::Ended(why)),
        }
    })
    .await;
    match outcome {
        Ok(outcome) => outcome,
        Err(_) => Err(NotReady::TimedOut(last)),
    }
}

/// The microseconds that a phase of a start has taken so far.
pub fn micros(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX)
}

/// When an instance must be ready: a little before the end of its start, so that there is time to report why it was not.
pub fn ready_until(until: Instant) -> Instant {
    until - (until.saturating_duration_since(Instant::now()) / 8).min(Duration::from_secs(1))
}

/// Waits until a server has accepted the connection; false if it was reset before.
async fn wait_accepted(
    stream: &TcpStream,
    is_accepted: impl Fn(&TcpStream) -> Option<bool>,
) -> bool {
    let connected = Instant::now();
    let mut pause = PAUSE_MIN;
    loop {
        let open_time = match is_accepted(stream) {
            Some(true) => return true,
            Some(false) => ACCEPT_TIMEOUT,
            None => OPEN_TIME,
        };
        match peek(stream) {
            Err(Errno::EAGAIN) if connected.elapsed() < open_time => {}
            // Only a server that accepted the connection can write to it or close it in order.
            Err(Errno::EAGAIN) | Ok(_) => return true,
            Err(_) => return false,
        }
        sleep(pause).await;
        pause = next_pause(pause);
    }
}

/// Tokio's timers take up to 2 ms for any shorter pause, which is more than a small program needs to start.
async fn sleep(pause: Duration) {
    if pause < Duration::from_millis(1) {
        drop(tokio::task::spawn_blocking(move || std::thread::sleep(pause)).await);
    } else {
        tokio::time::sleep(pause).await;
    }
}

fn next_pause(pause: Duration) -> Duration {
    (pause * 5 / 4).min(PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::net::TcpListener;

    use super::*;

    /// A socket that listens and accepts nothing, like that of a program that checks whether its port is free.
    struct PortTest(std::net::TcpListener);

    impl PortTest {
        fn start() -> Self {
            Self(std::net::TcpListener::bind("127.0.0.1:0").unwrap())
        }

        fn address(&self) -> SocketAddr {
            self.0.local_addr().unwrap()
        }

        /// Closes the socket once a connection waits to be accepted.
        async fn end(self) {
            let port = format!(":{:04X}", self.address().port());
            let is_connected = || {
                let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
                sockets.lines().any(|line| {
                    let fields: Vec<_> = line.split_whitespace().collect();
                    // The local address, and the state: `TCP_ESTABLISHED`.
                    fields[1].ends_with(&port) && fields[3] == "01"
                })
            };
            while !is_connected() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }

    #[tokio::test]
    async fn connection_that_is_never_accepted_is_not_ready() {
        let test = PortTest::start();
        let address = test.address();
        let until = Instant::now() + Duration::from_secs(10);
        let serving = async {
            test.end().await;
            let listener = TcpListener::bind(address).await.unwrap();
            let (stream, client) = listener.accept().await.unwrap();
            (stream, client)
        };
        let (ready, (_stream, client)) =
            tokio::join!(wait_ready(address, until, pending::<()>()), serving);
        assert_eq!(ready.unwrap().local_addr().unwrap(), client);
    }

    /// Like a connection to a container, whose sockets are in a namespace of its own.
    #[tokio::test]
    async fn connection_of_unknown_state_must_stay_open() {
        let unknown = |_: &TcpStream| None;
        let test = PortTest::start();
        let stream = TcpStream::connect(test.address()).await.unwrap();
        let (is_ready, ()) = tokio::join!(wait_accepted(&stream, unknown), test.end());
        assert!(!is_ready);

        let test = PortTest::start();
        let stream = TcpStream::connect(test.address()).await.unwrap();
        assert!(wait_accepted(&stream, unknown).await);
    }

    /// A server that binds its port first, and then loads for a long time.
    #[tokio::test]
    async fn server_that_listens_but_is_slow_to_accept_is_ready() {
        let server = PortTest::start();
        let stream = TcpStream::connect(server.address()).await.unwrap();
        tokio::time::pause();
        let connected = Instant::now();
        assert!(wait_accepted(&stream, |_| Some(false)).await);
        assert!(connected.elapsed() >= ACCEPT_TIMEOUT);
    }
}
