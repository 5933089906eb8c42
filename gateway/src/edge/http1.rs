//! Drives an HTTP/1 connection. While it is idle, hyper's state is dropped: its buffers are most of a connection's memory.

use std::convert::Infallible;
use std::pin::{Pin, pin};

use futures_util::FutureExt;
use futures_util::future::FusedFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::HttpService;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::sleep_until;
use tokio_util::sync::CancellationToken;

use super::half_close::HalfClose;
use super::head_timer::{HeadTimer, Wait};
use super::when_woken::WhenWoken;
use crate::body::AnswerBody;

/// One connection.
pub(super) struct Connection<'a, S, H> {
    pub(super) stream: HalfClose<S>,
    pub(super) service: H,
    pub(super) head_timer: HeadTimer,
    pub(super) head_bytes_max: usize,
    /// Ends a connection that is closing, even during a request.
    pub(super) cut: &'a CancellationToken,
}

impl<S, H> Connection<'_, S, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    H: HttpService<Incoming, ResBody = AnswerBody, Error = Infallible> + Clone + Unpin,
{
    /// Serves requests until the connection ends. After `closing`, it ends with its current request.
    pub(super) async fn run(
        &mut self,
        closing: impl Future<Output = ()> + Unpin,
    ) -> hyper::Result<()> {
        let mut closing = WhenWoken::new(closing).fuse();
        while let Some(wait) = Box::pin(self.run_until_idle(&mut closing)).await? {
            let due = self.head_timer.resume(wait);
            tokio::select! {
                biased;
                () = self.stream.read_ahead() => {}
                () = &mut closing => {}
                () = sleep_until(due) => break,
            }
        }
        Ok(())
    }

    /// Returns the wait for the next head; `None` if the connection has ended.
    async fn run_until_idle(
        &mut self,
        closing: &mut (impl FusedFuture<Output = ()> + Unpin),
    ) -> hyper::Result<Option<Wait>> {
        let exchange = self.stream.exchange().clone();
        let mut connection = Builder::new()
            .timer(self.head_timer.clone())
            .header_read_timeout(HeadTimer::HYPER_TIMEOUT)
            // `HalfClose` finds out whether a client that has closed its writing side is gone.
            .half_close(true)
            .max_header_size(self.head_bytes_max)
            .serve_connection(TokioIo::new(&mut self.stream), self.service.clone());
        if !closing.is_terminated() {
            // hyper waits for the next head even while it holds an answer that the client has not read.
            let idle = pin!(self.head_timer.wait_until_idle(|| exchange.is_flushed()));
            tokio::select! {
                biased;
                outcome = &mut connection => return outcome.map(|()| None),
                wait = WhenWoken::new(idle) => {
                    let unparsed = connection.into_parts().read_buf;
                    self.stream.unread(&unparsed);
                    return Ok(wait);
                }
                () = closing => {}
            }
        }
        Pin::new(&mut connection).graceful_shutdown();
        tokio::select! {
            biased;
            outcome = connection => outcome.map(|()| None),
            _ = self.head_timer.wait_until_idle(|| false) => Ok(None),
            () = self.cut.cancelled() => Ok(None),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use http::{Request, Response};
    use hyper::service::service_fn;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::{Instant, sleep};

    use super::*;

    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\n\r\n";
    const BODY_BYTES: usize = 4096;
    const PAUSE: Duration = Duration::from_secs(2);
    const HEAD_TIMEOUT: Duration = Duration::from_secs(9);

    /// Runs a client against a connection, and returns how long that lasted. The client can ask whether hyper's state exists.
    async fn run(
        closing: Duration,
        client: impl AsyncFnOnce(&mut DuplexStream, &dyn Fn() -> bool),
    ) -> Duration {
        let (mut stream, server) = duplex(256);
        let body = Arc::new(vec![b'x'; BODY_BYTES]);
        let services = Arc::downgrade(&body);
        let service = service_fn(move |_: Request<Incoming>| {
            std::future::ready(Ok::<_, Infallible>(Response::new(AnswerBody::full(
                body.to_vec(),
            ))))
        });
        let server = async {
            let begun = Instant::now();
            let mut connection = Connection {
                stream: HalfClose::new(server, Default::default()),
                service,
                head_timer: HeadTimer::new(HEAD_TIMEOUT, 2 * HEAD_TIMEOUT),
                head_bytes_max: 8192,
                cut: &CancellationToken::new(),
            };
            connection.run(pin!(sleep(closing))).await.unwrap();
            begun.elapsed()
        };
        let has_state = || services.strong_count() > 1;
        tokio::join!(server, client(&mut stream, &has_state)).0
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_drops_its_state_and_loses_no_byte() {
        let lasted = run(100 * PAUSE, async |stream, has_state| {
            for split in [0, 7] {
                stream.write_all(&REQUEST[..split]).await.unwrap();
                sleep(PAUSE).await;
                assert!(!has_state());
                stream.write_all(&REQUEST[split..]).await.unwrap();
                sleep(PAUSE).await;
                assert!(has_state(), "the answer is not read yet");
                let mut answer = Vec::new();
                while !answer.ends_with(&[b'x'; BODY_BYTES]) {
                    answer.push(stream.read_u8().await.unwrap());
                }
            }
        });
        assert!((2 * HEAD_TIMEOUT..3 * HEAD_TIMEOUT).contains(&lasted.await));
    }

    #[tokio::test(start_paused = true)]
    async fn trickling_head_gains_no_time() {
        let lasted = run(100 * PAUSE, async |stream, _| {
            for byte in &REQUEST[..5] {
                stream.write_u8(*byte).await.unwrap();
                sleep(PAUSE).await;
            }
        });
        assert_eq!(lasted.await, HEAD_TIMEOUT);
    }

    #[tokio::test(start_paused = true)]
    async fn idle_connection_ends_with_its_listener_or_its_client() {
        assert_eq!(run(PAUSE, async |_, _| ()).await, PAUSE);
        let lasted = run(100 * PAUSE, async |stream, _| {
            sleep(PAUSE).await;
            stream.shutdown().await.unwrap();
        });
        assert_eq!(lasted.await, PAUSE);
    }
}
