//! Decides which functions and peers accept uploads and WebSockets, and when long-lived streams must close. See
//! docs/adr/0016.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, ready};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use protocol::function::Contract;
use protocol::invocation::{Body, BodyStream, StreamKind};
use protocol::{Component, Effect, ErrorCode, Failure, Function, Invocation};
use tokio::time::sleep;

use super::{Invoker, refusal};
use crate::instances::Checkout;

/// How often an open WebSocket or response checks whether it must close.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// How long a download, or a stream in response to a POST, may keep a draining instance alive.
const RESPONSE_GRACE: Duration = Duration::from_mins(15);

/// Closes a WebSocket `grace` after `is_retired` first returns true.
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

/// Fails a response that is still streaming when `end` resolves, so that the client notices the truncation.
fn cut_at(stream: BodyStream, end: impl Future + Send + 'static) -> BodyStream {
    let length = stream.length();
    let deadline = stream.deadline();
    let mut pieces = stream.take_until(Box::pin(end.map(drop)));
    let pieces = stream::poll_fn(move |context| {
        let next = ready!(pieces.poll_next_unpin(context));
        Poll::Ready(next.or_else(|| {
            pieces.take_result()?;
            let why = "the response was cut, because its instance was replaced or its node drains";
            Some(Err(interrupted(why)))
        }))
    });
    BodyStream::new(length, deadline, pieces)
}

/// Fails a response that ends after its instance was stopped. A server may mark the end only by closing the connection,
/// which also happens when it is killed.
fn fail_if_stopped(
    stream: BodyStream,
    is_stopped: impl Fn() -> bool + Send + 'static,
) -> BodyStream {
    let deadline = stream.deadline();
    let pieces = stream::try_unfold(
        (stream, is_stopped),
        |(mut stream, is_stopped)| async move {
            match stream.next().await {
                Some(piece) => Ok(Some((piece?, (stream, is_stopped)))),
                None if is_stopped() => {
                    Err(interrupted("the instance stopped during its response"))
                }
                None => Ok(None),
            }
        },
    );
    BodyStream::new(None, deadline, pieces)
}

fn interrupted(why: &str) -> Failure {
    Failure::new(
        ErrorCode::Interrupted,
        Component::Gateway,
        Effect::Interrupted,
        why,
    )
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
        let end = self.end_of_grace(Duration::from_millis(grace_ms), checkout);
        BodyStream::new(stream.length(), stream.deadline(), stream.take_until(end))
    }

    /// Limits how long a streamed response keeps a draining instance alive. A response that is cut always ends with an error.
    pub(super) fn end_with_instance(
        &self,
        mut stream: BodyStream,
        function: &Function,
        invocation: &Invocation,
        content_type: Option<&str>,
        checkout: &Checkout,
    ) -> BodyStream {
        if stream.length().is_none() && function.contract() == Some(Contract::Http) {
            stream = fail_if_stopped(stream, checkout.removal_check());
        }
        if can_reconnect(invocation, content_type) {
            cut_at(stream, self.end_of_grace(self.parts.stream_grace, checkout))
        } else if invocation.is_visit() {
            let is_retired = self.retirement_check(checkout);
            cut_at(stream, wait_until_retired(RESPONSE_GRACE, is_retired))
        } else {
            // The function's timeout limits it.
            stream
        }
    }

    /// Cuts an event stream from a peer's instance when this node shuts down, so that it cannot use up the time for calls.
    pub(super) fn end_with_node(
        &self,
        body: Body,
        invocation: &Invocation,
        content_type: Option<&str>,
    ) -> Body {
        match body {
            Body::Stream(stream) if can_reconnect(invocation, content_type) => {
                let is_draining = Arc::clone(&self.parts.is_draining);
                let is_retired = move || is_draining.load(Ordering::Acquire);
                let end = wait_until_retired(self.parts.stream_grace, is_retired);
                Body::Stream(cut_at(stream, end))
            }
            body => body,
        }
    }

    /// Resolves `grace` after the instance or this node has begun to drain, or when the node closes all streams.
    fn end_of_grace(
        &self,
        grace: Duration,
        checkout: &Checkout,
    ) -> impl Future<Output = Option<()>> + Send + use<> {
        let closing = self.parts.site_reader.condition.streams_closing().clone();
        let retired = wait_until_retired(grace, self.retirement_check(checkout));
        closing.run_until_cancelled_owned(retired)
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

/// Whether a response is an event stream that a client requested with GET. Such a stream may have no end, and an
/// `EventSource` reconnects when it breaks. The response to a POST, such as a model's tokens, cannot be requested again.
fn can_reconnect(invocation: &Invocation, content_type: Option<&str>) -> bool {
    let call = invocation.call.as_deref();
    let media_type = content_type.map(protocol::media_type::essence);
    call.is_some_and(|call| call.is_visit && call.method == "GET")
        && media_type.is_some_and(|name| name.eq_ignore_ascii_case("text/event-stream"))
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
            let body = cut_at(body, wait_until_retired(RESPONSE_GRACE, || true));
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
