//! Uploads and WebSockets.

use std::assert_matches;

use futures_util::{StreamExt, stream};
use protocol::invocation::{BodyStream, Call, StreamKind};
use tokio::sync::mpsc::UnboundedSender;

use super::*;

const GRACE: Duration = Duration::from_secs(10);
const WEBSOCKET: StreamKind = StreamKind::WebSocket { grace_ms: 10_000 };

fn streamed(node: &TestNode, kind: StreamKind) -> (Request, RequestStream) {
    let sent = RequestStream::new(kind, stream::pending().boxed());
    let call = Call {
        may_stream: true,
        stream: Some(sent.clone()),
        ..Call::default()
    };
    let request = Request {
        call: Some(Arc::new(call)),
        ..node.request("echo", "")
    };
    (request, sent)
}

#[tokio::test(start_paused = true)]
async fn call_is_retried_only_while_its_stream_is_untouched() {
    for (is_taken, calls) in [(false, 2), (true, 1)] {
        let node = node_without_provider().await;
        let idempotent = json!({"delivery": {"idempotent": true}});
        let key = node.register("echo", idempotent).await;
        node.set_members(["n2", "n3"].map(|name| full(name, &[(key, 1, 1)])))
            .await;
        for name in ["n2", "n3"] {
            node.peers.script(&node_id(name), [PeerStep::Interrupt]);
        }
        let (request, sent) = streamed(&node, StreamKind::Chunked);
        if is_taken {
            drop(sent.take());
        }
        let outcome = node.running.control.invoker.invoke(request).await;
        assert_eq!(failure(outcome).effect, Effect::Interrupted);
        assert_eq!(called_peers(&node).len(), calls);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_upload_does_not_make_this_node_look_slow() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    node.provider.delay_runs(Duration::from_secs(1));
    let invoker = &node.running.control.invoker;
    let (upload, _) = streamed(&node, StreamKind::Chunked);
    for (request, is_counted) in [(upload, false), (node.request("echo", ""), true)] {
        invoker.invoke(request).await.unwrap();
        let pools = invoker.parts.pools.load();
        let pool = pools.get(key).unwrap().pool().unwrap();
        assert_eq!(pool.stats().are_calls_long(), is_counted);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_upload_does_not_make_a_peer_look_slow() {
    let node = node_without_provider().await;
    let key = node.register("echo", json!({})).await;
    node.set_members([member("n2", &[(key, 1, 1)])]).await;
    let PeerStep::Answer(mut slow) = PeerStep::reply("") else {
        panic!("a reply is an answer");
    };
    (slow.0.phases.run, slow.0.free_slots) = (Some(1_000_000), 1);
    node.peers.script(&node_id("n2"), [PeerStep::Answer(slow)]);
    let invoker = &node.running.control.invoker;
    let (upload, _) = streamed(&node, StreamKind::Chunked);
    for (request, is_counted) in [(upload, false), (node.request("echo", ""), true)] {
        invoker.invoke(request).await.unwrap();
        let routes = invoker.parts.routes.load();
        let slots = routes.peers[&node_id("n2")].slots(key).unwrap();
        assert_eq!(slots.stats().are_calls_long(), is_counted);
    }
}

/// Opens a WebSocket, and checks that it stays open.
async fn open_websocket(node: &TestNode) -> (BodyStream, UnboundedSender<Result<Bytes, Failure>>) {
    let pieces = node.provider.stream_next_run();
    let (request, _) = streamed(node, WEBSOCKET);
    let completed = node.running.control.invoker.invoke(request).await.unwrap();
    let Body::Stream(mut body) = completed.reply.body else {
        panic!("the answer is not streamed");
    };
    let next = tokio::time::timeout(GRACE * 10, body.next()).await;
    assert!(next.is_err(), "{next:?}");
    assert_eq!(node.provider.counts().stops, 0);
    (body, pieces)
}

#[tokio::test(start_paused = true)]
async fn websocket_ends_a_grace_period_after_a_replacement_or_a_drain() {
    for is_drain in [false, true] {
        let node = TestNode::start().await;
        node.register("echo", json!({})).await;
        let (mut body, _pieces) = open_websocket(&node).await;
        let begun = Instant::now();
        if is_drain {
            node.running.handle.begin_drain();
        } else {
            let larger = json!({"limits": {"memoryMb": 77}});
            node.register("echo", larger).await;
        }
        let next = tokio::time::timeout(GRACE * 2, body.next()).await;
        assert_matches!(next, Ok(None));
        assert!(begun.elapsed() >= GRACE);
        assert_eq!(node.running.control.invoker.parts.in_flight.count(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn websocket_can_be_closed_without_its_grace_period() {
    let node = TestNode::start().await;
    node.register("echo", json!({})).await;
    let (mut body, _pieces) = open_websocket(&node).await;
    node.running.control.invoker.close_streams();
    let next = tokio::time::timeout(GRACE / 10, body.next()).await;
    assert_matches!(next, Ok(None));
}

/// Returns a response without a length that ends after `duration`.
fn response_of(duration: Duration) -> BodyStream {
    let deadline = Deadline::at(Instant::now().into_std());
    let end = tokio::time::sleep(duration);
    BodyStream::new(None, deadline, stream::pending().take_until(end))
}

fn visit(node: &TestNode, method: &str) -> Invocation {
    let call = Call {
        method: method.to_owned(),
        is_visit: true,
        ..Call::default()
    };
    let request = Request {
        call: Some(Arc::new(call)),
        ..node.request("echo", "")
    };
    request.into_invocation(Instant::now())
}

/// Starts an instance, and takes a slot of it.
async fn warm_slot(node: &TestNode) -> (Arc<RegisteredFunction>, Checkout) {
    node.register("echo", json!({})).await;
    let invoker = &node.running.control.invoker;
    let request = node.request("echo", "");
    let registered = invoker.registered(&request.space, &request.function_id, None);
    let registered = registered.unwrap();
    invoker.invoke(request).await.unwrap();
    let checkout = invoker.free_slot(&registered).unwrap();
    (registered, checkout)
}

#[tokio::test(start_paused = true)]
async fn drain_lets_a_token_stream_finish_and_cuts_other_streams_with_an_error() {
    let events = Some("text/event-stream; charset=utf-8");
    // The last columns are the time at which the response ends, and whether it is complete.
    for (is_from_peer, method, content_type, seconds, end_seconds, is_complete) in [
        (false, "POST", events, 60, 60, true),
        (false, "POST", events, 1_000, 900, false),
        (false, "GET", None, 60, 60, true),
        (false, "GET", events, 60, 10, false),
        (true, "POST", events, 60, 60, true),
        (true, "GET", events, 60, 10, false),
    ] {
        let node = TestNode::start().await;
        let (registered, checkout) = warm_slot(&node).await;
        let invoker = &node.running.control.invoker;
        let invocation = visit(&node, method);
        node.running.handle.begin_drain();
        let begun = Instant::now();
        let response = response_of(Duration::from_secs(seconds));
        let mut body = if is_from_peer {
            match invoker.end_with_node(Body::Stream(response), &invocation, content_type) {
                Body::Stream(body) => body,
                Body::Whole(_) => panic!("the response is not streamed"),
            }
        } else {
            let function = &registered.function;
            invoker.end_with_instance(response, function, &invocation, content_type, &checkout)
        };
        let end = body.next().await;
        assert_eq!(
            (begun.elapsed().as_secs(), end.is_none()),
            (end_seconds, is_complete),
            "{is_from_peer} {method} {content_type:?} {seconds}"
        );
    }
}

/// An HTTP/1.0 server ends its response by closing the connection, and so does the kernel when the server is killed.
#[tokio::test(start_paused = true)]
async fn response_that_ends_with_its_instance_does_not_look_complete() {
    let node = TestNode::start().await;
    let (registered, checkout) = warm_slot(&node).await;
    let invoker = &node.running.control.invoker;
    let invocation = visit(&node, "POST");
    let function = &registered.function;
    let mut body =
        invoker.end_with_instance(response_of(GRACE), function, &invocation, None, &checkout);
    node.provider.kill(checkout.instance_id());
    until("the loss is noticed", checkout.removal_check()).await;
    let failure = body.next().await.unwrap().unwrap_err();
    assert_eq!(failure.effect, Effect::Interrupted);
}
