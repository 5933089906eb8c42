//! Sends a body that is large or has no length to a web server: after collecting it, or at the client's pace.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use gateway_core::buffer::{Buffer, BufferFull, unreadable};
use gateway_core::shares::SharePermit;
use gateway_core::{AnswerBody, Error, body, headers};
use http::{Response, header};
use http1::server::{FullDuplex, Incoming};
use limits::RateLimitStatus;
use protocol::Function;
use protocol::invocation::{RequestStream, StreamKind};
use tokio::time::timeout;

use super::{ProxyRequest, answer, visitor};

mod reader;

use reader::{SizeLimit, Upload};

/// How long an unused body is drained, so that the client can read the error response.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a domain that does not buffer waits for the end of a small body without a length. Clients send the headers,
/// the data and the last chunk in separate packets.
const END_TIMEOUT: Duration = Duration::from_millis(100);

/// A request body, of which a first part has been read.
struct Transfer {
    received: Buffer,
    upload: Upload,
    /// The length that the client declared.
    length: Option<u64>,
    /// Whether `received` has the whole body.
    is_complete: bool,
    /// `None` until the request has passed the function's rate limits.
    admission: Option<Admission>,
}

struct Admission {
    rate_limit_status: Option<RateLimitStatus>,
}

pub(super) async fn forward(
    request: &ProxyRequest<'_>,
    body: Incoming,
    function: &Function,
) -> Result<Response<AnswerBody>, Error> {
    let shared = request.shared;
    let limits = &shared.limits;
    let upload_max = limits.upload_max.as_u64();
    let size_limit = match function.limits().body_bytes.map(u64::from) {
        Some(bytes) if bytes < upload_max => SizeLimit(bytes, "limits.bodyBytes of the function"),
        _ => SizeLimit(upload_max, "limits.upload_max"),
    };
    let mut transfer = Transfer {
        received: shared.buffers.open(request.buffer_owner()),
        length: body.length(),
        upload: Upload::new(body, size_limit, limits.upload_idle_timeout),
        is_complete: false,
        admission: None,
    };
    let preparing = async {
        size_limit.check(transfer.length.unwrap_or(0))?;
        transfer.receive(request).await?;
        if transfer.is_complete {
            return Ok(SharePermit::default());
        }
        visitor::enter(request, function, limits.in_flight_max)
    };
    let share = match preparing.await {
        Ok(share) => share,
        Err(error) => {
            transfer.discard(request).await;
            return Err(error);
        }
    };
    let is_collected = request.target.is_buffered();
    let renewed = is_collected.then(|| {
        request
            .target
            .renewed(&shared.node.registry(), &request.parts.headers)
    });
    let request = ProxyRequest {
        target: renewed.as_ref().unwrap_or(request.target),
        is_rate_counted: transfer.admission.is_some(),
        ..*request
    };
    let admission = transfer.admission.take();
    let mut response = transfer.send(&request).await?;
    if let Some(status) = admission.and_then(|admission| admission.rate_limit_status) {
        headers::rate_limit(response.headers_mut(), &status);
    }
    Ok(response.map(|body| share.hold(body)))
}

impl Transfer {
    /// Reads as much of the body as the function should not wait for.
    async fn receive(&mut self, request: &ProxyRequest<'_>) -> Result<(), Error> {
        let shared = request.shared;
        let bytes_max = shared.buffers.request_bytes_max();
        if !request.target.is_buffered() {
            let start = timeout(END_TIMEOUT, self.receive_start(request)).await;
            return start.unwrap_or(Ok(()));
        }
        if self.length.is_some_and(|length| length > bytes_max) {
            return Ok(());
        }
        // The request has no slot yet, so only the node's limit bounds the client's share.
        let _share = visitor::enter_share_of(request, shared.limits.in_flight_max)?;
        self.receive_start(request).await?;
        if self.is_complete {
            return Ok(());
        }
        self.admission = Some(admit(request).await?);
        let reserve = |bytes| shared.in_flight.reserve_for_upload(bytes);
        let mut stored = self.received.reserve_or_spill(reserve).await;
        while stored.is_ok() {
            let Some(piece) = self.upload.read().await? else {
                self.is_complete = true;
                return Ok(());
            };
            self.received.append(&piece);
            stored = self.received.reserve_or_spill(reserve).await;
        }
        match stored {
            // Streaming such a body would give some servers an empty one.
            Err(BufferFull::Request) if self.length.is_none() => {
                Err(Error::too_large_to_buffer(bytes_max))
            }
            Err(_) if self.length.is_none() => Err(Error::buffer_full()),
            _ => Ok(()),
        }
    }

    /// Reads a body without a length into memory, until it ends or is too large for a payload. Nothing is lost if this is
    /// cancelled.
    async fn receive_start(&mut self, request: &ProxyRequest<'_>) -> Result<(), Error> {
        while self.length.is_none()
            && !self.is_complete
            && self.received.len() <= request.payload_bytes_max()
        {
            match self.upload.read().await? {
                Some(piece) => self.received.append(&piece),
                None => self.is_complete = true,
            }
        }
        Ok(())
    }

    /// Drains the rest of the body, so that the client can read the error response.
    async fn discard(self, request: &ProxyRequest<'_>) {
        let Self {
            received,
            mut upload,
            ..
        } = self;
        // A client that was told to continue is sending, whatever its `Expect` header says.
        let is_sending = !received.is_empty();
        drop(received);
        let fields = if is_sending {
            &http::HeaderMap::new()
        } else {
            &request.parts.headers
        };
        body::discard(fields, &mut upload.body).await;
    }

    async fn send(mut self, request: &ProxyRequest<'_>) -> Result<Response<AnswerBody>, Error> {
        let received_bytes = self.received.len();
        if self.is_complete && received_bytes <= request.payload_bytes_max() {
            let payload = self
                .received
                .pop()
                .await
                .map_err(|error| unreadable(&error))?;
            let completed = request.invoke(payload.unwrap_or_default(), None).await?;
            return answer::response(request, completed);
        }
        let received = self.received.into_stream();
        if self.is_complete {
            let sent = RequestStream::new(StreamKind::Length(received_bytes), received);
            let completed = request.invoke(Bytes::new(), Some(sent)).await?;
            return answer::response(request, completed);
        }
        let refusal = Arc::new(OnceLock::new());
        let pieces = received.chain(self.upload.into_pieces(Arc::clone(&refusal)));
        let kind = self.length.map_or(StreamKind::Chunked, StreamKind::Length);
        let sent = RequestStream::new(kind, pieces.boxed());
        let error = match request.invoke(Bytes::new(), Some(sent.clone())).await {
            Ok(completed) => {
                let mut response = answer::response(request, completed)?;
                if matches!(response.body(), AnswerBody::Stream(_)) {
                    response.extensions_mut().insert(FullDuplex);
                }
                return Ok(response);
            }
            // Prefer the upload's error, because the call knows only that the body was interrupted.
            Err(error) => refusal.get().cloned().unwrap_or(error),
        };
        // A client that waits for `100 Continue` has sent nothing.
        if (received_bytes > 0 || !request.parts.headers.contains_key(header::EXPECT))
            && let Some(mut pieces) = sent.take()
        {
            let discarding = async move { while let Some(Ok(_)) = pieces.next().await {} };
            let _ = timeout(DISCARD_TIMEOUT, discarding).await;
        }
        Err(error)
    }
}

/// Checks the limits of the function and its space, before anything is stored. The concurrency permit is given back, because
/// slow clients would otherwise hold all of them.
async fn admit(request: &ProxyRequest<'_>) -> Result<Admission, Error> {
    let node = &request.shared.node;
    let target = request.target;
    // All versions share the limits of the current record.
    let current = node
        .registry()
        .function(target.space, target.function_id)
        .cloned();
    let Some((quotas, current)) = node.quotas().zip(current) else {
        return Ok(Admission {
            rate_limit_status: None,
        });
    };
    match quotas.admit(quotas.call_limits(&current.function)).await {
        Ok(permit) => Ok(Admission {
            rate_limit_status: permit.rate_limit_status,
        }),
        Err(exceeded) => Err(Error::exceeded(&exceeded)),
    }
}
