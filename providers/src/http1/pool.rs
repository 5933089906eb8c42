//! A pool of keep-alive connections to one address.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;

use super::{Answer, AnswerOptions, Connection, Error};

/// Open connections without a request.
#[derive(Debug)]
pub(crate) struct Pool {
    /// The most recently used one is last.
    idle: Mutex<Vec<Connection>>,
    len_max: usize,
    /// How long one may be idle; `None` if the other side is one of this node's instances.
    idle_timeout: Option<Duration>,
}

/// The result of a request.
#[derive(Debug)]
pub(crate) struct Exchanged {
    pub(crate) answer: Answer,
    /// The connection by which it came.
    pub(crate) connection: Connection,
    /// Whether the connection takes another request, once the rest of the answer was read.
    pub(crate) is_reusable: bool,
}

impl Pool {
    /// Creates a pool of up to `len_max` connections; `open` is one that is open already.
    pub(crate) fn new(
        len_max: usize,
        idle_timeout: Option<Duration>,
        open: Option<TcpStream>,
    ) -> Self {
        Self {
            idle: Mutex::new(open.into_iter().map(Connection::new).collect()),
            len_max,
            idle_timeout,
        }
    }

    /// Sends one request, whose head is written by `head`, on an idle connection or a new one.
    ///
    /// # Cancel safety
    /// Dropping it closes the connection.
    pub(crate) async fn request(
        &self,
        connect: impl AsyncFnOnce() -> io::Result<TcpStream>,
        head: impl Fn(&mut Vec<u8>),
        payload: &Bytes,
        options: AnswerOptions,
    ) -> Result<Exchanged, Error> {
        while let Some(mut connection) = self.take() {
            if !connection.is_open() {
                continue;
            }
            match connection.exchange(&head, payload, options).await {
                // Closed between the check and the write: nothing ran.
                Err(Error::NotSent(_)) => {}
                Err(error) => return Err(error),
                Ok((answer, is_reusable)) => {
                    return Ok(Exchanged {
                        answer,
                        connection,
                        is_reusable,
                    });
                }
            }
        }
        let mut connection = Connection::new(Box::pin(connect()).await.map_err(Error::NotSent)?);
        let (answer, is_reusable) = connection.exchange(head, payload, options).await?;
        Ok(Exchanged {
            answer,
            connection,
            is_reusable,
        })
    }

    /// Returns a connection to the pool after its answer was read to the end.
    pub(crate) fn put(&self, mut connection: Connection) {
        if let Some(timeout) = self.idle_timeout {
            connection.set_idle_timeout(timeout);
        }
        let mut idle = self.idle();
        if idle.len() < self.len_max {
            idle.push(connection);
        }
    }

    /// Closes connections that were idle for too long, or that the other side closed.
    pub(crate) fn sweep(&self) {
        self.idle().retain(Connection::is_open);
    }

    /// Closes all idle connections.
    pub(crate) fn clear(&self) {
        self.idle().clear();
    }

    /// How many connections are idle.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.idle().len()
    }

    fn take(&self) -> Option<Connection> {
        self.idle().pop()
    }

    fn idle(&self) -> std::sync::MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
