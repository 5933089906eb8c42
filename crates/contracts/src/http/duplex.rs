//! Calls with a streamed request: uploads and WebSockets. Their connections are not reused.
//!
//! The function's timeouts count from the last chunk that it read, and are suspended while waiting for the client.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use http1::answer::{Framing, Parser};
use http1::{
    Answer, AnswerOptions, Duplex, DuplexError, RemainingBody, RequestTimeouts, SendProgress,
    SendState,
};
use protocol::invocation::{Body, BodyStream, RequestStream};
use protocol::{Deadline, Failure, Function, Invocation, Reply};
use providers::Error;
use providers::headers::timeout_error;
use providers::output::OwnedRun;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

use super::{Shared, unlimited_stream_time};

/// The shortest pause between two checks of a call that waits for its client.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// A call whose head was sent.
struct Exchange {
    shared: Arc<Shared>,
    duplex: Duplex<TcpStream>,
    bounds: RequestTimeouts,
    /// The function's `timeoutMs`, as far as it applies.
    timeout: Duration,
    /// `None` for an open WebSocket: each line of output would name all of them, and each short call would search among them.
    run: Option<OwnedRun>,
}

/// A call that waits for its response. If it is dropped after the whole upload was sent, it counts as abandoned.
struct Unanswered(Option<Exchange>);

impl Drop for Unanswered {
    fn drop(&mut self) {
        let Some(Exchange {
            shared,
            mut duplex,
            timeout,
            ..
        }) = self.0.take()
        else {
            return;
        };
        if let SendState::Ended(at) = duplex.progress().state() {
            let response = async move { drop(duplex.read().await) };
            shared.abandoned.add(response, at + timeout);
        }
    }
}

pub(super) async fn invoke(
    shared: &Arc<Shared>,
    function: &Function,
    invocation: &Invocation,
    stream: &RequestStream,
) -> Result<Reply, Error> {
    let mut exchange = Exchange::begin(shared, function, invocation).await?;
    let mut parser = Parser::new(AnswerOptions {
        body_bytes_max: shared.limits.whole,
        stream_bytes_max: Some(shared.limits.stream_of(invocation)),
        has_headers: true,
        is_of_head: false,
    });
    if stream.is_websocket() {
        parser.allow_upgrade();
    } else {
        exchange.send(stream)?;
    }
    let answer = if stream.is_websocket() {
        exchange.read_head(&mut parser).await?
    } else {
        let mut unanswered = Unanswered(None);
        let answer = unanswered.0.insert(exchange).read_head(&mut parser).await;
        exchange = unanswered.0.take().expect("it was inserted above");
        answer?
    };
    if let Some(time) = unlimited_stream_time(function, invocation) {
        exchange.timeout = time;
    }
    let body = match answer.rest {
        None => Body::Whole(answer.body),
        Some(_) if answer.status == 101 => {
            exchange.send(stream)?;
            drop(exchange.run.take());
            Body::Stream(exchange.into_body(RemainingBody::new(Framing::UntilClose, usize::MAX)))
        }
        Some(rest) => Body::Stream(exchange.into_body(*rest)),
    };
    Ok(Reply {
        status: answer.status,
        content_type: answer.content_type,
        headers: answer.headers,
        body,
        ended: None,
    })
}

impl Exchange {
    /// Connects, and sends the head. After an error the stream is still untouched.
    async fn begin(
        shared: &Arc<Shared>,
        function: &Function,
        invocation: &Invocation,
    ) -> Result<Self, Error> {
        let timeout = function.limits().timeout;
        let bounds = RequestTimeouts::new(timeout, invocation.deadline);
        let socket = match shared.pool.take_stream(shared.connect(), bounds).await {
            Ok(socket) => socket,
            Err(error) => return Err(shared.failure(error, bounds).await),
        };
        let until = bounds.began + RequestStream::DURATION_MAX;
        let running = &shared.running;
        let mut run = running
            .enter_call(&invocation.id, &invocation.trace, until)
            .into_owned(running);
        // Otherwise the run would be tracked until its distant deadline.
        run.mark_answered();
        let mut head = Vec::new();
        shared.write_head(&mut head, invocation, bounds, None);
        let duplex = timeout_at(bounds.until, Duplex::begin(socket, &head))
            .await
            .map_err(|_| timeout_error(bounds.limit()))?
            .map_err(|error| shared.unreachable(&error))?;
        Ok(Self {
            shared: Arc::clone(shared),
            duplex,
            bounds,
            timeout,
            run: Some(run),
        })
    }

    fn send(&mut self, stream: &RequestStream) -> Result<(), Error> {
        let pieces = stream.take().ok_or_else(|| Error::Interrupted {
            why: "the client's request was already sent elsewhere".to_owned(),
        })?;
        self.duplex.send(pieces, stream.kind);
        Ok(())
    }

    async fn read_head(&mut self, parser: &mut Parser) -> Result<Answer, Error> {
        let progress = self.duplex.progress();
        let timeout = self.timeout;
        let reading = read_answer(&mut self.duplex, parser);
        let answer = within(&progress, timeout, timeout, reading).await;
        match answer {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(error)) => Err(classify(&self.shared, error, self.bounds).await),
            None => Err(timeout_error(timeout)),
        }
    }

    fn into_body(self, rest: RemainingBody) -> BodyStream {
        let until = match self.duplex.progress().state() {
            SendState::Ended(at) => at + self.timeout,
            SendState::Waiting | SendState::Writing(_) => {
                Instant::now() + RequestStream::DURATION_MAX
            }
        };
        let length = rest.length();
        let pieces = stream::try_unfold(Box::new((self, rest)), |mut state| async move {
            let (exchange, rest) = &mut *state;
            let next = exchange.next(rest).await;
            match next {
                Ok(piece) => Ok(piece.map(|piece| (piece, state))),
                Err(error) => Err(Failure::from(&error)),
            }
        });
        BodyStream::new(length, Deadline::at(until.into_std()), pieces)
    }

    async fn next(&mut self, rest: &mut RemainingBody) -> Result<Option<Bytes>, Error> {
        let progress = self.duplex.progress();
        let timeout = self.timeout;
        let idle_timeout = self.shared.limits.stream_idle_timeout;
        let piece = within(&progress, timeout, idle_timeout, self.duplex.next(rest)).await;
        match piece {
            Some(Ok(piece)) => Ok(piece),
            Some(Err(error)) => Err(Box::pin(classify(&self.shared, error, self.bounds)).await),
            // Do not report a timeout, which would replace the instance: a slow client may be the cause.
            None => Err(Error::Interrupted {
                why: format!(
                    "the function neither read more of the request nor finished its response within \
                     {timeout:?} (limits.timeoutMs), or wrote nothing for {idle_timeout:?} \
                     (limits.stream_idle_timeout)"
                ),
            }),
        }
    }
}

async fn read_answer(
    duplex: &mut Duplex<TcpStream>,
    parser: &mut Parser,
) -> Result<Answer, DuplexError> {
    while duplex.read().await? {
        if let Some(answer) = parser.take(&mut duplex.input)? {
            return Ok(answer);
        }
    }
    Ok(parser.end(&mut duplex.input)?)
}

/// Waits for a read; `None` once the function has taken nothing for `timeout`, or has also been silent for `idle_timeout`.
async fn within<T>(
    progress: &SendProgress,
    timeout: Duration,
    idle_timeout: Duration,
    reading: impl Future<Output = T>,
) -> Option<T> {
    let begun = Instant::now();
    let mut reading = pin!(reading);
    loop {
        let state = progress.state();
        let until = match state {
            SendState::Waiting => {
                Instant::now() + timeout.min(idle_timeout).max(CHECK_INTERVAL_MIN)
            }
            SendState::Writing(since) | SendState::Ended(since) => {
                (since + timeout).min(since.max(begun) + idle_timeout)
            }
        };
        if let Ok(read) = timeout_at(until, reading.as_mut()).await {
            return Some(read);
        }
        if state != SendState::Waiting && state == progress.state() {
            return None;
        }
    }
}

async fn classify(shared: &Shared, error: DuplexError, bounds: RequestTimeouts) -> Error {
    let error = match error {
        DuplexError::Request(_) => {
            return Error::Interrupted {
                why: error.to_string(),
            };
        }
        DuplexError::Connection(error) => http1::Error::Broken(error.to_string()),
        DuplexError::Answer(error) => http1::Error::from(error),
    };
    shared.failure(error, bounds).await
}

#[cfg(test)]
mod tests;
