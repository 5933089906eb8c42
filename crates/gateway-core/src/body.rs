//! Buffers request bodies, with a size limit and a timeout.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, header};
use http_body::Body;
use http_body_util::BodyExt;
use http1::server::Incoming;
use tokio::time::{self, Instant};

use crate::error::Error;

mod coding;
mod limits;

pub use self::coding::{coding, decompress, plain};
pub use self::limits::EdgeLimits;
pub(crate) use self::limits::SMALL_BYTES_MAX;
use self::limits::{BudgetExhausted, MemoryReservation};

/// How much of an unwanted body is read and discarded so that the client can read the response. A larger body breaks
/// the connection.
const DISCARD_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// How long an unwanted body is read.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Each received byte extends `limits.body_timeout` by this much, so a client that sends 1 kB/s never times out.
const TIME_PER_BYTE: Duration = Duration::from_millis(1);

/// Why a body was not read to its end.
enum ReadError {
    TooLarge,
    BudgetExhausted,
    Slow,
    Incomplete(Box<dyn std::error::Error + Send + Sync>),
}

/// Reads a request's body whole. A body that arrives in one piece is not copied.
///
/// # Errors
/// When it is larger than `limits.body_max`, stalls for `limits.body_timeout` or ends early, or when `limits.bodies_max`
/// is exhausted.
pub async fn read<B>(headers: &HeaderMap, body: &mut B, limits: &EdgeLimits) -> Result<Bytes, Error>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let bytes_max = limits.body_max.as_u64();
    if body.size_hint().lower() > bytes_max {
        discard(headers, body).await;
        return Err(Error::body_too_large(bytes_max));
    }
    let len_max = usize::try_from(bytes_max).unwrap_or(usize::MAX);
    match collect(body, len_max, limits.body_timeout, limits.reservation()).await {
        Ok(collected) => Ok(collected),
        Err(ReadError::TooLarge) => {
            discard(headers, body).await;
            Err(Error::body_too_large(bytes_max))
        }
        Err(ReadError::BudgetExhausted) => {
            discard(headers, body).await;
            Err(Error::body_budget_exhausted(limits.bodies_max.as_u64()))
        }
        Err(ReadError::Incomplete(error)) => Err(Error::body_broken(error.as_ref())),
        Err(ReadError::Slow) => Err(Error::body_slow(limits.body_timeout)),
    }
}

/// Reads a body as [`read`] does. A small one that arrived with its head needs neither a timer nor a reservation.
pub async fn read_incoming(
    headers: &HeaderMap,
    body: &mut Incoming,
    limits: &EdgeLimits,
) -> Result<Bytes, Error> {
    match body.take_whole(limits.unreserved_bytes_max()) {
        Some(whole) => Ok(whole),
        None => Box::pin(read(headers, body, limits)).await,
    }
}

/// Reserves memory for what has arrived, so that a client which announces much and sends little uses little.
async fn collect<B>(
    body: &mut B,
    bytes_max: usize,
    timeout: Duration,
    mut reservation: MemoryReservation,
) -> Result<Bytes, ReadError>
where
    B: Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let mut first = Bytes::new();
    let mut whole = BytesMut::new();
    let mut until = Instant::now() + timeout;
    while let Some(frame) = time::timeout_at(until, body.frame())
        .await
        .map_err(|_| ReadError::Slow)?
    {
        let frame = frame.map_err(|error| ReadError::Incomplete(error.into()))?;
        let Ok(piece) = frame.into_data() else {
            continue;
        };
        let earned = TIME_PER_BYTE * u32::try_from(piece.len()).unwrap_or(u32::MAX);
        until = (until + earned).min(Instant::now() + timeout);
        let bytes = first.len() + whole.len() + piece.len();
        if bytes > bytes_max {
            return Err(ReadError::TooLarge);
        }
        reservation
            .grow_to(bytes)
            .map_err(|BudgetExhausted| ReadError::BudgetExhausted)?;
        if bytes == piece.len() {
            first = piece;
            continue;
        }
        if whole.is_empty() {
            // The buffer is at most twice as large as what has arrived: an announced rest may never come.
            whole.reserve(bytes.saturating_mul(2).min(bytes_max));
            whole.extend_from_slice(&std::mem::take(&mut first));
        }
        whole.extend_from_slice(&piece);
    }
    let body = if whole.is_empty() {
        first
    } else {
        whole.freeze()
    };
    Ok(reservation.hold(body))
}

/// Drains an unneeded body for a limited time. Closing a connection with unread bytes resets it, and the client would
/// not see the response. A client that waits for `100 Continue` has sent nothing to drain.
pub async fn discard<B>(headers: &HeaderMap, body: &mut B)
where
    B: Body<Data = Bytes> + Unpin,
{
    if headers.contains_key(header::EXPECT) {
        return;
    }
    let mut bytes_left = DISCARD_BYTES_MAX;
    let reading = async {
        while let Some(Ok(frame)) = body.frame().await {
            let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
            match bytes_left.checked_sub(bytes) {
                Some(rest) => bytes_left = rest,
                None => break,
            }
        }
    };
    // The response is sent even if draining times out.
    let _ = Box::pin(time::timeout(DISCARD_TIMEOUT, reading)).await;
}

#[cfg(test)]
mod tests {
    use config::settings::LimitsSettings;
    use futures_util::{StreamExt, stream};
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_body_is_read_unless_it_pauses_or_trickles() {
        let limits = EdgeLimits::new(LimitsSettings::default());
        for (piece_bytes, pause_s, is_read) in
            [(2_000, 1, true), (50_000, 31, false), (500, 1, false)]
        {
            let pieces = stream::iter(0..100).then(|_| async move {
                time::sleep(Duration::from_secs(pause_s)).await;
                std::io::Result::Ok(Frame::data(Bytes::from(vec![0; piece_bytes])))
            });
            let mut body = StreamBody::new(Box::pin(pieces));
            let outcome = read(&HeaderMap::new(), &mut body, &limits).await;
            assert_eq!(outcome.is_ok(), is_read, "{piece_bytes} B each {pause_s} s");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn endless_body_is_rejected_after_a_bounded_discard() {
        static PIECE: [u8; 1 << 20] = [0; 1 << 20];
        let limits = EdgeLimits::new(LimitsSettings::default());
        // The seventh piece exceeds `limits.body_max`. Then a fast sender reaches 64 MiB first, and a slow one 2 s.
        for (pause_ms, discarded) in [(1, 65), (300, 6)] {
            let mut sent = 0;
            let pieces = stream::repeat(()).then(|()| async move {
                time::sleep(Duration::from_millis(pause_ms)).await;
                std::io::Result::Ok(Frame::data(Bytes::from_static(&PIECE)))
            });
            let pieces = pieces.inspect(|_| sent += 1);
            let outcome = read(
                &HeaderMap::new(),
                &mut StreamBody::new(Box::pin(pieces)),
                &limits,
            )
            .await;
            let too_large = Error::body_too_large(limits.body_max.as_u64());
            assert_eq!(outcome.unwrap_err().code(), too_large.code());
            assert_eq!(sent, 7 + discarded, "1 MiB each {pause_ms} ms");
        }
    }
}
