//! Reads the body of a request under the limits of uploads.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use gateway_core::Error;
use http1::server::Incoming;
use protocol::invocation::RequestChunks;
use tokio::time::{Instant, timeout};

/// Each byte gives its sender this much more time, so an upload with 1 kB/s is never too slow.
const TIME_PER_BYTE: Duration = Duration::from_millis(1);

/// The maximum body size in bytes, and the name of the setting.
#[derive(Clone, Copy)]
pub(super) struct SizeLimit(pub(super) u64, pub(super) &'static str);

/// A request body with a size limit and an idle timeout.
pub(super) struct Upload {
    pub(super) body: Incoming,
    size_limit: SizeLimit,
    idle_timeout: Duration,
    read_bytes: u64,
    /// The time left for the client to send its next chunk. Time spent waiting for the function does not count.
    time_left: Duration,
}

impl SizeLimit {
    pub(super) fn check(self, bytes: u64) -> Result<(), Error> {
        let Self(bytes_max, name) = self;
        if bytes > bytes_max {
            return Err(Error::upload_too_large(bytes_max, name));
        }
        Ok(())
    }
}

impl Upload {
    pub(super) fn new(body: Incoming, size_limit: SizeLimit, idle_timeout: Duration) -> Self {
        Self {
            body,
            size_limit,
            idle_timeout,
            read_bytes: 0,
            time_left: idle_timeout,
        }
    }

    /// Stores the error for the client in `refusal` when the body fails.
    pub(super) fn into_pieces(self, refusal: Arc<OnceLock<Error>>) -> RequestChunks {
        let pieces = stream::try_unfold((self, refusal), |(mut upload, refusal)| async move {
            let next = upload.read().await;
            match next {
                Ok(piece) => Ok(piece.map(|piece| (piece, (upload, refusal)))),
                Err(error) => Err(refusal.get_or_init(|| error).clone().into_failure()),
            }
        });
        pieces.boxed()
    }

    /// Reads the next piece; `None` at the end. Nothing is lost if this is cancelled.
    pub(super) async fn read(&mut self) -> Result<Option<Bytes>, Error> {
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
