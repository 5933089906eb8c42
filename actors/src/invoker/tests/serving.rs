//! Calls that a peer forwarded.

use std::assert_matches;

use protocol::peer::{InvokeHead, ReplyHead, ReplyOutcome};

use super::*;

pub(super) fn head(node: &TestNode, key: InstanceKey, may_start: bool) -> InvokeHead {
    let request = node.request("echo", "");
    InvokeHead {
        invocation: request.id,
        space: request.space,
        function_id: request.function_id,
        version: None,
        instance_key: key,
        from: node_id("n2"),
        remaining_ms: 60_000,
        content_type: String::new(),
        call: None,
        may_start,
        may_return: false,
        waited_ms: None,
        may_decline: false,
        trace: TraceContext::default(),
        caller_remaining_ms: None,
        job: None,
    }
}

fn refused(reply: &ReplyHead) -> Failure {
    match &reply.outcome {
        ReplyOutcome::Failed(failure) if failure.effect == Effect::Refused => failure.clone(),
        other => panic!("it should have been refused: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn forwarded_call_reply_reports_free_slots() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({"scaling": {"max": 1}})).await;
    let invoker = &node.running.control.invoker;
    let (reply, _) = invoker.serve(head(&node, key, false), Bytes::new()).await;
    assert_eq!(
        refused(&reply).code,
        ErrorCode::FunctionBusy,
        "it may not start an instance"
    );
    assert_eq!(node.provider.counts().starts, 0);
    let (reply, body) = invoker
        .serve(head(&node, key, true), Bytes::from_static(b"payload"))
        .await;
    assert_matches!(
        reply.outcome,
        ReplyOutcome::Replied {
            start: StartKind::Cold,
            ..
        }
    );
    assert_eq!(
        (&body.expect_whole()[..], reply.free_slots, reply.instances),
        (&b"payload"[..], 1, 1)
    );

    node.provider.hold_runs();
    let holding = invoker.serve(head(&node, key, false), Bytes::new());
    let meanwhile = async {
        until("the slot is taken", || {
            node.provider.counts().in_flight == 1
        })
        .await;
        let (reply, _) = invoker.serve(head(&node, key, false), Bytes::new()).await;
        assert_eq!(
            (refused(&reply).code, reply.free_slots),
            (ErrorCode::FunctionBusy, 0)
        );
        node.provider.release_runs();
    };
    tokio::join!(holding, meanwhile);
}

#[tokio::test(start_paused = true)]
async fn full_node_offers_its_sleeping_instance_to_peers_and_wakes_it() {
    let node = TestNode::start_with_containers(50).await;
    let control = &node.running.control;
    let site = crate::fixtures::container(4000, &json!({"sleep": true}));
    let key = node.register("echo", site.clone()).await;
    for id in ["echo", "second", "third"] {
        node.register(id, site.clone()).await;
        control.invoker.invoke(node.request(id, "")).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    let view = control.view.cluster();
    let hints = &view.nodes[0].hints;
    assert_eq!(hints.iter().map(|hint| hint.frozen).sum::<u32>(), 1);
    assert!(hints.iter().all(|hint| hint.free_slots > 0), "{hints:?}");
    let (reply, _) = control
        .invoker
        .serve(head(&node, key, false), Bytes::new())
        .await;
    assert_matches!(
        reply.outcome,
        ReplyOutcome::Replied {
            start: StartKind::Warm,
            ..
        }
    );
    assert_eq!(node.provider.counts().thaws, 1);
}

#[tokio::test(start_paused = true)]
async fn peer_that_is_full_of_sleeping_instances_can_start_one() {
    let node = node_without_provider().await;
    node.register("echo", json!({})).await;
    let mut peer = full("n2", &[]);
    let load = &mut peer.state.load;
    load.memory_used_mb = load.memory_max_mb;
    load.sleeping = 1;
    load.sleeping_mb = 1000;
    node.set_members([peer]).await;
    node.peers
        .script(&node_id("n2"), [PeerStep::reply("served")]);
    let invoker = &node.running.control.invoker;
    assert_eq!(
        &*invoker.invoke(node.request("echo", "")).await.unwrap().node,
        "n2"
    );
}

#[tokio::test(start_paused = true)]
async fn forwarded_call_is_refused_when_stale_or_node_drains() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    let invoker = &node.running.control.invoker;
    let other = InstanceKey::hash([b"another version".as_slice()]);
    let (reply, _) = invoker.serve(head(&node, other, true), Bytes::new()).await;
    assert_eq!(refused(&reply).code, ErrorCode::Conflict);
    node.running.handle.begin_drain();
    let (reply, _) = invoker.serve(head(&node, key, true), Bytes::new()).await;
    assert_eq!(
        (refused(&reply).code, refused(&reply).node.as_deref()),
        (ErrorCode::Draining, Some("n1"))
    );
    assert_eq!(node.provider.counts().starts, 0);
}

#[tokio::test(start_paused = true)]
async fn forwarded_call_accepts_any_deadline() {
    let node = TestNode::start().await;
    let key = node
        .register("echo", json!({"limits": {"timeoutMs": 86_400_000}}))
        .await;
    let invoker = &node.running.control.invoker;
    for remaining_ms in [u64::MAX, 0, 1] {
        let head = InvokeHead {
            remaining_ms,
            ..head(&node, key, true)
        };
        let (reply, _) = invoker.serve(head, Bytes::new()).await;
        let is_served = matches!(reply.outcome, ReplyOutcome::Replied { .. });
        assert!(is_served || refused(&reply).code == ErrorCode::FunctionBusy);
    }
}

/// The instance has just died. Nothing ran, so the forwarding node need not know.
#[tokio::test(start_paused = true)]
async fn forwarded_call_not_received_by_instance_gets_another() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    let invoker = &node.running.control.invoker;
    let gone = || {
        node.provider.fail_next_run(ProviderError::Unreachable {
            why: "connection refused".into(),
            retry_after_ms: None,
        });
    };
    invoker.invoke(node.request("echo", "")).await.unwrap();
    gone();
    let (reply, _) = invoker.serve(head(&node, key, true), Bytes::new()).await;
    assert_matches!(reply.outcome, ReplyOutcome::Replied { .. });
    gone();
    let (reply, _) = invoker.serve(head(&node, key, false), Bytes::new()).await;
    assert_eq!(
        refused(&reply).code,
        ErrorCode::FunctionBusy,
        "it was asked for a free slot only, and has none"
    );
    (0..9).for_each(|_| gone());
    let (reply, _) = invoker.serve(head(&node, key, true), Bytes::new()).await;
    assert_eq!(refused(&reply).code, ErrorCode::Unreachable);
}

#[tokio::test(start_paused = true)]
async fn forwarded_call_without_version_is_served_although_an_equal_version_is_live() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    let function = crate::fixtures::function("echo", &json!({"version": 1}));
    let version =
        json!({"version": 1, "function": function, "publishedAtMs": 0, "digest": "", "release": 1});
    let alias = json!({"space": "default", "functionId": "echo", "name": "live", "version": 1});
    for (path, record) in [
        ("versions/default/echo/0000000001", version),
        ("aliases/default/echo/live", alias),
    ] {
        let value = record.to_string().into();
        node.store.put(path, value, None).await.unwrap();
    }
    let invoker = &node.running.control.invoker;
    until("calls share the instances of the version", || {
        let callee = invoker.registered(&function.space, &function.function_id, None);
        callee.is_ok_and(|record| record.key != key)
    })
    .await;
    let (reply, _) = invoker.serve(head(&node, key, true), Bytes::new()).await;
    assert_matches!(reply.outcome, ReplyOutcome::Replied { .. });
}

#[tokio::test(start_paused = true)]
async fn function_that_holds_most_forwarded_calls_is_rejected_first() {
    let node = TestNode::start_with(|settings| settings.cluster.peer_connections_max = 8).await;
    let wide = json!({"limits": {"concurrency": 100}});
    let key = node.register("echo", wide).await;
    let neighbour_key = node.register("neighbour", json!({})).await;
    let invoker = &node.running.control.invoker;
    let mut streams = Vec::new();
    for _ in 0..7 {
        let pieces = node.provider.stream_next_run();
        let (_, body) = invoker.serve(head(&node, key, true), Bytes::new()).await;
        streams.push((pieces, body));
    }
    let (reply, _) = invoker.serve(head(&node, key, true), Bytes::new()).await;
    let failure = refused(&reply);
    assert_eq!(failure.code, ErrorCode::Overloaded);
    assert!(failure.message.contains("cluster.peer_connections_max"));
    let neighbour = InvokeHead {
        function_id: "neighbour".parse().unwrap(),
        ..head(&node, neighbour_key, true)
    };
    let (reply, _) = invoker.serve(neighbour, Bytes::new()).await;
    assert_matches!(reply.outcome, ReplyOutcome::Replied { .. });
    streams.pop();
    let (reply, _) = invoker.serve(head(&node, key, true), Bytes::new()).await;
    assert_matches!(reply.outcome, ReplyOutcome::Replied { .. });
}
