//! Streams the body of a request to a function, under the limits of uploads.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use gateway_core::{AnswerBody, Error, body};
use http::{Response, header};
use http1::server::{FullDuplex, Incoming};
use protocol::Function;
use protocol::invocation::{RequestChunks, RequestStream, StreamKind};
use tokio::time::{Instant, timeout};

use super::{ProxyRequest, answer, visitor};

/// Each byte gives its sender this much more time, so an upload with 1 kB/s is never too slow.
const TIME_PER_BYTE: Duration = Duration::from_millis(1);

/// How long an unused body is drained, so that the client can read the error response.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum body size in bytes, and the name of the setting.
#[derive(Clone, Copy)]
struct SizeLimit(u64, &'static str);

/// A request body with a size limit and an idle timeout.
struct Upload {
    body: Incoming,
    size_limit: SizeLimit,
    idle_timeout: Duration,
    read_bytes: u64,
    /// The time left for the client to send its next chunk. Time spent waiting for the function does not count.
    time_left: Duration,
}

pub(super) async fn forward(
    request: &ProxyRequest<'_>,
    mut body: Incoming,
    function: &Function,
) -> Result<Response<AnswerBody>, Error> {
    let limits = &request.shared.limits;
    let fields = &request.parts.headers;
    let upload_max = limits.upload_max.as_u64();
    let size_limit = match function.limits().body_bytes.map(u64::from) {
        Some(bytes) if bytes < upload_max => SizeLimit(bytes, "limits.bodyBytes of the function"),
        _ => SizeLimit(upload_max, "limits.upload_max"),
    };
    let length = body.length();
    let checked = size_limit.check(length.unwrap_or(0));
    let entered = checked.and_then(|()| visitor::enter(request, function, limits.in_flight_max));
    let share = match entered {
        Ok(share) => share,
        Err(error) => {
            body::discard(fields, &mut body).await;
            return Err(error);
        }
    };
    let refusal = Arc::new(OnceLock::new());
    let upload = Upload::new(body, size_limit, limits.upload_idle_timeout);
    let kind = length.map_or(StreamKind::Chunked, StreamKind::Length);
    let sent = RequestStream::new(kind, upload.into_pieces(Arc::clone(&refusal)));
    let outcome = request.invoke(Bytes::new(), Some(sent.clone())).await;
    let error = match outcome {
        Ok(completed) => {
            let mut response = answer::response(request, completed)?;
            if matches!(response.body(), AnswerBody::Stream(_)) {
                response.extensions_mut().insert(FullDuplex);
            }
            return Ok(response.map(|body| share.hold(body)));
        }
        // Prefer the upload's error, because the call knows only that the body was interrupted.
        Err(error) => refusal.get().cloned().unwrap_or(error),
    };
    // A client that waits for `100 Continue` has sent nothing.
    if !fields.contains_key(header::EXPECT)
        && let Some(mut pieces) = sent.take()
    {
        let discarding = async move { while let Some(Ok(_)) = pieces.next().await {} };
        let _ = timeout(DISCARD_TIMEOUT, discarding).await;
    }
    Err(error)
}

impl SizeLimit {
    fn check(self, bytes: u64) -> Result<(), Error> {
        let Self(bytes_max, name) = self;
        if bytes > bytes_max {
            return Err(Error::upload_too_large(bytes_max, name));
        }
        Ok(())
    }
}

impl Upload {
    fn new(body: Incoming, size_limit: SizeLimit, idle_timeout: Duration) -> Self {
        Self {
            body,
            size_limit,
            idle_timeout,
            read_bytes: 0,
            time_left: idle_timeout,
        }
    }

    /// Stores the error for the client in `refusal` when the body fails.
    fn into_pieces(self, refusal: Arc<OnceLock<Error>>) -> RequestChunks {
        let pieces = stream::try_unfold((self, refusal), |(mut upload, refusal)| async move {
            let next = upload.read().await;
            match next {
                Ok(piece) => Ok(piece.map(|piece| (piece, (upload, refusal)))),
                Err(error) => Err(refusal.get_or_init(|| error).clone().into_failure()),
            }
        });
        pieces.boxed()
    }

    async fn read(&mut self) -> Result<Option<Bytes>, Error> {
        let begun = Instant::now();
        let idle_timeout = self.idle_timeout;
        let piece = timeout(self.time_left, self.body.next_piece())
            .await
            .map_err(|_| Error::upload_slow(idle_timeout))?
            .map_err(|error| Error::body_broken(&error))?;
        let bytes = piece.as_ref().map_or(0, Bytes::len);
        self.read_bytes += bytes as u64;
        self.size_limit.check(self.read_bytes)?;
        let earned = TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        let time_left = self.time_left.saturating_sub(begun.elapsed());
        self.time_left = time_left.saturating_add(earned).min(idle_timeout);
        Ok(piece)
    }
}

#[cfg(test)]
mod tests {
    use http1::server::Tunnel;
    use protocol::ErrorCode;

    use super::*;

    #[tokio::test]
    async fn body_over_a_limit_fails_with_the_error_for_the_client() {
        // The body of a tunnel without a connection never has a piece.
        let (_tunnel, silent) = Tunnel::new();
        let large = Incoming::from(Bytes::from_static(b"12345"));
        for (body, code) in [
            (large, ErrorCode::PayloadTooLarge),
            (silent, ErrorCode::DeadlineExceeded),
        ] {
            let refusal = Arc::new(OnceLock::new());
            let upload = Upload::new(body, SizeLimit(4, "limit"), Duration::from_millis(10));
            let mut pieces = upload.into_pieces(Arc::clone(&refusal));
            assert_eq!(pieces.next().await.unwrap().unwrap_err().code, code);
            assert_eq!(refusal.get().map(Error::code), Some(code));
        }
    }
}
