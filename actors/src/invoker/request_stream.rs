//! Uploads and WebSockets: who takes them, and when an open WebSocket has to end. See docs/adr/0070.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use protocol::function::Contract;
use protocol::invocation::{BodyStream, StreamKind};
use protocol::{Component, ErrorCode, Failure, Feature, Function, Invocation};
use tokio::time::sleep;

use super::{Invoker, refusal};
use crate::instances::Checkout;

/// How often an open WebSocket checks whether it has to end.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Ends the stream of a WebSocket `grace` after `is_retired` first holds.
pub fn close_when_retired(
    stream: BodyStream,
    grace: Duration,
    is_retired: impl Fn() -> bool + Send + 'static,
) -> BodyStream {
    let closing = async move {
        while !is_retired() {
            sleep(CHECK_INTERVAL).await;
        }
        sleep(grace).await;
    };
    let (length, deadline) = (stream.length(), stream.deadline());
    BodyStream::new(length, deadline, stream.take_until(closing))
}

impl Invoker {
    /// Lets a WebSocket end when its instance or this node drains.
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
        let (invoker, is_instance_retired) = (self.clone(), checkout.retirement_check());
        close_when_retired(stream, Duration::from_millis(grace_ms), move || {
            is_instance_retired()
                || invoker.parts.is_draining.load(Ordering::Acquire)
                || invoker.parts.site_reader.condition.is_drained()
        })
    }
}

/// Checks that a function still takes streams; its record may have been replaced since the edge looked at it.
pub(super) fn check_contract(function: &Function) -> Result<(), Failure> {
    if function.contract() == Some(Contract::Http) {
        return Ok(());
    }
    let message = "the function was replaced by one that takes no streamed requests";
    Err(refusal(ErrorCode::Overloaded, Component::Gateway, message).retry_after_ms(100))
}

/// Whether the client decides how long a call takes, and can make it fail. Such a call says nothing about its node.
pub(super) fn is_upload(invocation: &Invocation) -> bool {
    (invocation.request_stream()).is_some_and(|stream| !stream.is_websocket())
}

/// Whether a peer with these features takes streamed requests.
pub(super) fn takes_streams(features: &[String]) -> bool {
    let wanted = Feature::StreamedRequests.name();
    features.iter().any(|name| name == wanted)
}
