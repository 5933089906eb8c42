//! Decides which functions and peers accept uploads and WebSockets, and when long-lived streams must close. See
//! docs/adr/0016.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, ready};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use protocol::function::Contract;
use protocol::invocation::{Body, BodyStream, StreamKind};
use protocol::{Component, Effect, ErrorCode, Failure, Function, Invocation};
use tokio::time::sleep;

use super::{Invoker, refusal};
use crate::instances::Checkout;

/// How often an open WebSocket or response checks whether it must close.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How long a download may keep a draining instance alive.
const RESPONSE_GRACE: Duration = Duration::from_mins(15);

/// Closes a stream `grace` after `is_retired` first returns true.
pub fn close_when_retired(
    stream: BodyStream,
    grace: Duration,
    is_retired: impl Fn() -> bool + Send + 'static,
) -> BodyStream {
    let length = stream.length();
    let deadline = stream.deadline();
    BodyStream::new(
        length,
        deadline,
        stream.take_until(wait_until_retired(grace, is_retired)),
    )
}

/// Like [`close_when_retired`], but fails the stream, so that the client notices the truncation.
fn cut_when_retired(
    stream: BodyStream,
    grace: Duration,
    is_retired: impl Fn() -> bool + Send + 'static,
) -> BodyStream {
    let length = stream.length();
    let deadline = stream.deadline();
    let mut pieces = stream.take_until(Box::pin(wait_until_retired(grace, is_retired)));
    let pieces = stream::poll_fn(move |context| {
        let next = ready!(pieces.poll_next_unpin(context));
        Poll::Ready(next.or_else(|| {
            pieces.take_result()?;
            let why = format!(
                "the response was still streaming {grace:?} after its instance was replaced"
            );
            Some(Err(Failure::new(
                ErrorCode::Interrupted,
                Component::Gateway,
                Effect::Interrupted,
                why,
            )))
        }))
    });
    BodyStream::new(length, deadline, pieces)
}

async fn wait_until_retired(grace: Duration, is_retired: impl Fn() -> bool) {
    while !is_retired() {
        sleep(CHECK_INTERVAL).await;
    }
    sleep(grace).await;
}

impl Invoker {
    /// Closes all current and future WebSockets and event streams of this node's instances, without a grace period.
    pub fn close_streams(&self) {
        self.parts.site_reader.condition.streams_closing().cancel();
    }

    /// Closes a WebSocket when its instance or this node drains.
    pub(super) fn close_with_instance(
        &self,
        stream: BodyStream,
        invocation: &Invocation,
        checkout: &Checkout,
    ) -> BodyStream {
        let kind = invocation.request_stream().map(|request| request.kind);
        let Some(StreamKind::WebSocket { grace_ms }) = kind else {
            return stream;
        };
        self.close_after_grace(stream, Duration::from_millis(grace_ms), checkout)
    }

    /// Limits how long a streamed response keeps a draining instance alive. Event streams close cleanly, since their
    /// clients reconnect.
    pub(super) fn end_with_instance(
        &self,
        stream: BodyStream,
        content_type: Option<&str>,
        checkout: &Checkout,
    ) -> BodyStream {
        if is_event_stream(content_type) {
            return self.close_after_grace(stream, self.parts.stream_grace, checkout);
        }
        cut_when_retired(stream, RESPONSE_GRACE, self.retirement_check(checkout))
    }

    /// Closes an event stream from a peer's instance when this node shuts down, so that it cannot use up the time for calls.
    pub(super) fn end_with_node(&self, body: Body, content_type: Option<&str>) -> Body {
        match body {
            Body::Stream(stream) if is_event_stream(content_type) => {
                let is_draining = Arc::clone(&self.parts.is_draining);
                let is_retired = move || is_draining.load(Ordering::Acquire);
                Body::Stream(close_when_retired(
                    stream,
                    self.parts.stream_grace,
                    is_retired,
                ))
            }
            body => body,
        }
    }

    fn close_after_grace(
        &self,
        stream: BodyStream,
        grace: Duration,
        checkout: &Checkout,
    ) -> BodyStream {
        let closing = self.parts.site_reader.condition.streams_closing().clone();
        let retired = wait_until_retired(grace, self.retirement_check(checkout));
        let end = closing.run_until_cancelled_owned(retired);
        BodyStream::new(stream.length(), stream.deadline(), stream.take_until(end))
    }

    fn retirement_check(&self, checkout: &Checkout) -> impl Fn() -> bool + Send + use<> {
        let invoker = self.clone();
        let is_instance_retired = checkout.retirement_check();
        move || {
            is_instance_retired()
                || invoker.parts.is_draining.load(Ordering::Acquire)
                || invoker.parts.site_reader.condition.is_drained()
        }
    }
}

fn is_event_stream(content_type: Option<&str>) -> bool {
    let media_type = content_type.map(protocol::media_type::essence);
    media_type.is_some_and(|name| name.eq_ignore_ascii_case("text/event-stream"))
}

/// Checks that a function still accepts streams. Its record may have changed since the gateway looked it up.
pub(super) fn check_contract(function: &Function) -> Result<(), Failure> {
    if function.contract() == Some(Contract::Http) {
        return Ok(());
    }
    let message = "the function was replaced by one that does not accept streamed requests";
    Err(refusal(ErrorCode::Overloaded, Component::Gateway, message).retry_after_ms(100))
}

/// Whether the client controls the call's duration and can make it fail. Outlier detection ignores such calls.
pub(super) fn is_upload(invocation: &Invocation) -> bool {
    (invocation.request_stream()).is_some_and(|stream| !stream.is_websocket())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use protocol::Deadline;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_download_that_outlasts_its_grace_ends_with_an_error() {
        let begun = Instant::now();
        let piece = || stream::iter([Ok(Bytes::new())]);
        let deadline = Deadline::at(begun.into_std());
        let results = async |body| {
            let body = cut_when_retired(body, RESPONSE_GRACE, || true);
            body.map(|piece| piece.is_ok()).collect::<Vec<_>>().await
        };
        assert_eq!(
            results(BodyStream::new(None, deadline, piece())).await,
            [true]
        );
        let endless = BodyStream::new(None, deadline, piece().chain(stream::pending()));
        assert_eq!(results(endless).await, [true, false]);
        assert_eq!(begun.elapsed(), RESPONSE_GRACE);
    }
}
