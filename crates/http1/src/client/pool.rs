//! A pool of keep-alive connections to one address.

use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::{Connection, Error};
use crate::{Answer, AnswerOptions};

/// Boxed, since a connection is moved several times for each request.
type Connections = Vec<Box<Connection>>;

/// Open connections without a request.
#[derive(Debug)]
pub struct Pool {
    /// The most recently used one is last.
    idle: Mutex<Connections>,
    len_max: usize,
    /// How long one may be idle; `None` if the other side is one of this node's instances.
    idle_timeout: Option<Duration>,
}

/// How long a request may take.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// When it began.
    pub began: Instant,
    /// Its deadline.
    pub until: Instant,
}

impl Bounds {
    /// From now until the timeout or the deadline, whichever comes first.
    pub fn new(timeout: Duration, deadline: protocol::Deadline) -> Self {
        let began = Instant::now();
        let until = (began + timeout).min(Instant::from_std(deadline.instant()));
        Self { began, until }
    }

    /// The time between both.
    pub fn limit(&self) -> Duration {
        self.until - self.began
    }
}

/// The result of a request.
#[derive(Debug)]
pub struct Exchanged {
    pub answer: Answer,
    /// The connection by which it came.
    pub connection: Box<Connection>,
    /// Whether the connection takes another request, once the rest of the answer was read.
    pub is_reusable: bool,
}

impl Pool {
    /// Creates a pool of up to `len_max` connections; `open` is one that is open already.
    pub fn new(len_max: usize, idle_timeout: Option<Duration>, open: Option<TcpStream>) -> Self {
        Self {
            idle: Mutex::new(
                open.into_iter()
                    .map(Connection::new)
                    .map(Box::new)
                    .collect(),
            ),
            len_max,
            idle_timeout,
        }
    }

    /// Sends one request, whose head is written by `head`, on an idle connection or a new one.
    ///
    /// # Cancel safety
    /// Dropping it closes the connection.
    pub async fn request<C: Future<Output = io::Result<TcpStream>>>(
        &self,
        connect: impl Fn() -> C,
        head: impl Fn(&mut Vec<u8>),
        payload: &Bytes,
        options: AnswerOptions,
        bounds: Bounds,
    ) -> Result<Exchanged, Error> {
        loop {
            let (mut connection, is_reused) = match self.take() {
                Some(connection) if connection.is_open(bounds.began) => (connection, true),
                Some(_) => continue,
                None => {
                    let connected = Box::pin(timeout_at(bounds.until, connect())).await;
                    let stream = connected
                        .map_err(|_| Error::TimedOut)?
                        .map_err(Error::NotSent)?;
                    (Box::new(Connection::new(stream)), false)
                }
            };
            connection.note_request(bounds.began);
            let mut timer = std::mem::take(&mut connection.timer);
            let outcome = {
                let exchange = pin!(connection.exchange(&head, payload, options));
                timer.limit(bounds.until, exchange).await
            };
            connection.timer = timer;
            match outcome {
                None => return Err(Error::TimedOut),
                // Closed between the check and the write: nothing ran.
                Some(Err(Error::NotSent(_))) if is_reused => {}
                Some(Err(error)) => return Err(error),
                Some(Ok((answer, is_reusable))) => {
                    return Ok(Exchanged {
                        answer,
                        connection,
                        is_reusable,
                    });
                }
            }
        }
    }

    /// Returns a connection to the pool after its answer was read to the end.
    pub fn put(&self, mut connection: Box<Connection>) {
        if let Some(timeout) = self.idle_timeout {
            connection.set_idle_timeout(timeout);
        }
        let mut idle = self.idle.lock();
        if idle.len() < self.len_max {
            idle.push(connection);
        }
    }

    /// Closes connections that were idle for too long, or that the other side closed.
    pub fn sweep(&self) {
        let now = Instant::now();
        self.idle
            .lock()
            .retain(|connection| connection.is_open(now));
    }

    /// Closes all idle connections.
    pub fn clear(&self) {
        self.idle.lock().clear();
    }

    /// How many connections are idle.
    pub fn idle_count(&self) -> usize {
        self.idle.lock().len()
    }

    fn take(&self) -> Option<Box<Connection>> {
        self.idle.lock().pop()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn busy_connection_is_not_reused_after_stray_bytes_or_its_end() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connect = || TcpStream::connect(listener.local_addr().unwrap());
        for is_closed in [false, true] {
            let pool = Pool::new(1, None, connect().await.ok());
            let (mut server, _) = listener.accept().await.unwrap();
            let (began, payload) = (Instant::now(), Bytes::new());
            let bounds = Bounds {
                began,
                until: began + Duration::from_secs(30),
            };
            for _ in 0..50 {
                let request = pool.request(
                    connect,
                    |head| head.push(0),
                    &payload,
                    AnswerOptions::default(),
                    bounds,
                );
                let answer = async {
                    server.read_u8().await?;
                    server
                        .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
                        .await
                };
                pool.put(tokio::join!(request, answer).0.unwrap().connection);
            }
            let connection = pool.take().unwrap();
            assert!(connection.is_open(began));
            match is_closed {
                true => server.shutdown().await.unwrap(),
                false => server.write_all(b"stray").await.unwrap(),
            }
            while connection.is_open(began) {
                assert!(Instant::now() < bounds.until, "it still counts as open");
                tokio::task::yield_now().await;
            }
        }
    }
}
