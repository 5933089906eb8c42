//! Calls and instances follow the load and the health of nodes.

use protocol::api::DrainProgress;
use tokio_util::task::TaskTracker;

use super::*;
use crate::router::site_reader::slots_of;
use crate::router::slots::Counts;
use crate::view::Readiness;

/// A node with one idle instance of `echo`, whose record has `more` fields.
async fn warm_node(more: serde_json::Value) -> (TestNode, InstanceKey) {
    let node = TestNode::start().await;
    let key = node.register("echo", more).await;
    call(&node).await.unwrap();
    (node, key)
}

async fn call(node: &TestNode) -> Outcome {
    let invoker = &node.running.control.invoker;
    invoker.invoke(node.request("echo", "")).await
}

fn instances(node: &TestNode, key: InstanceKey) -> u32 {
    let pools = node.running.control.invoker.parts.pools.load();
    pools.get(key).map_or(0, |pool| pool.instances())
}

fn pool(node: &TestNode, key: InstanceKey) -> Arc<crate::instances::Pool> {
    let pools = node.running.control.invoker.parts.pools.load();
    Arc::clone(pools.get(key).unwrap().pool().unwrap())
}

#[tokio::test(start_paused = true)]
async fn saturated_node_forwards_although_a_slot_is_free() {
    let (node, key) = warm_node(json!({"scaling": {"idleSeconds": 600}})).await;
    node.peers.script(&node_id("n2"), [PeerStep::reply("peer")]);
    node.set_members([member("n2", &[(key, 1, 1)])]).await;
    assert!(!call(&node).await.unwrap().is_forwarded);
    node.meter.0.lock().utilization = 1.0;
    let condition = &node.running.control.invoker.parts.site_reader.condition;
    until("the node shares its calls", || {
        pool(&node, key).shares_calls(condition.is_saturated())
    })
    .await;
    assert!(call(&node).await.unwrap().is_forwarded);
}

#[tokio::test(start_paused = true)]
async fn node_starts_an_instance_for_a_saturated_peer_and_for_one_that_leaves() {
    let troubles: [fn(&mut LocalState); 2] = [
        |state| (state.processors.is_saturated, state.hints[0].busy) = (true, 9),
        |state| state.is_leaving = true,
    ];
    for trouble in troubles {
        let node = TestNode::start().await;
        let key = node
            .register("echo", json!({"limits": {"concurrency": 50}}))
            .await;
        let mut peer = member("n2", &[(key, 32, 1)]);
        trouble(&mut peer.state);
        node.set_members([peer]).await;
        until("an instance runs here", || instances(&node, key) == 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn leaving_node_waits_until_a_peer_has_an_instance() {
    let (node, key) = warm_node(json!({"scaling": {"idleSeconds": 600}})).await;
    node.set_members([member("n2", &[])]).await;
    let handoff = &node.running.handoff;
    let begun = Instant::now();
    let patience = Duration::from_secs(10);
    handoff.run(begun + patience).await;
    assert_eq!(begun.elapsed(), patience);
    node.set_members([member("n2", &[(key, 1, 1)])]).await;
    let begun = Instant::now();
    handoff.run(begun + patience).await;
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn leaving_node_keeps_its_instances_until_peers_have_as_many_as_recent_calls_needed() {
    let node = TestNode::start().await;
    let scaling = json!({"scaling": {"idleSeconds": 600}});
    let key = node.register("echo", scaling).await;
    node.provider.delay_runs(Duration::from_secs(3));
    let (first, second) = tokio::join!(call(&node), call(&node));
    assert!(first.is_ok() && second.is_ok());
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(instances(&node, key), 2);

    // The peer needs its first instance for its own calls.
    node.peers.script(&node_id("n2"), []);
    for (on_peer, here) in [(1, 2), (2, 2), (3, 0)] {
        node.set_members([member("n2", &[(key, 1, on_peer)])]).await;
        let until = Instant::now() + Duration::from_secs(1);
        node.running.handoff.run(until).await;
        assert_eq!(instances(&node, key), here, "{on_peer} on the peer");
    }
}

#[tokio::test(start_paused = true)]
async fn node_starts_and_keeps_the_instances_that_a_leaving_peer_waits_for() {
    let node = TestNode::start().await;
    let scaling = json!({"scaling": {"idleSeconds": 1}});
    let key = node.register("echo", scaling).await;
    let mut peer = member("n2", &[(key, 2, 3)]);
    peer.state.is_leaving = true;
    peer.state.hints[0].handoff_target = 3;
    node.peers.script(&peer.id, []);
    node.set_members([peer]).await;
    tokio::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(instances(&node, key), 3);
    assert_eq!(node.provider.counts().starts, 3);
}

#[tokio::test(start_paused = true)]
async fn call_stops_waiting_for_a_slow_start_when_a_peer_has_a_free_slot() {
    let node = TestNode::start().await;
    node.provider.delay_starts(Duration::from_secs(8));
    let key = node.register("echo", json!({})).await;
    node.peers.script(&node_id("n2"), [PeerStep::reply("peer")]);
    node.set_members([full("n2", &[(key, 0, 1)])]).await;
    let invoker = node.running.control.invoker.clone();
    let request = node.request("echo", "");
    let begun = Instant::now();
    let waiting = TaskTracker::new().spawn(async move { invoker.invoke(request).await });
    let pools = &node.running.control.invoker.parts.pools;
    until("an instance starts", || {
        pools
            .load()
            .get(key)
            .is_some_and(|pool| pool.status().starting == 1)
    })
    .await;
    node.set_members([full("n2", &[(key, 1, 1)])]).await;
    assert!(waiting.await.unwrap().unwrap().is_forwarded);
    assert!(begun.elapsed() < Duration::from_secs(1));
}

#[tokio::test(start_paused = true)]
async fn missing_image_is_reported_after_other_nodes_were_tried() {
    let node = node_without_provider().await;
    node.register("echo", json!({})).await;
    let lacks = || {
        PeerStep::fail(refusal(
            ErrorCode::ImageNotFound,
            Component::Provider,
            "no image",
        ))
    };
    for name in ["n2", "n3"] {
        node.peers.script(&node_id(name), [lacks()]);
    }
    node.set_members([member("n2", &[]), member("n3", &[])])
        .await;
    assert_eq!(failure(call(&node).await).code, ErrorCode::ImageNotFound);
    assert_eq!(called_peers(&node).len(), 2);
}

#[tokio::test(start_paused = true)]
async fn function_starts_only_on_nodes_with_its_labels() {
    let node = TestNode::start().await;
    let record = json!({"placement": {"disk": "ssd"}, "scaling": {"min": 1}});
    let key = node.register("echo", record).await;
    node.set_members([member("n2", &[])]).await;
    let refused = failure(call(&node).await);
    assert!(refused.message.contains("(disk=ssd)"), "{refused:?}");
    let mut labelled = member("n3", &[]);
    labelled.state.labels.insert("disk".into(), "ssd".into());
    node.peers.script(&node_id("n3"), [PeerStep::reply("peer")]);
    node.set_members([member("n2", &[]), labelled]).await;
    assert_eq!(&*call(&node).await.unwrap().node, "n3");
    assert_eq!(instances(&node, key), 0);
}

#[tokio::test(start_paused = true)]
async fn call_that_loses_every_free_slot_waits_at_a_peer() {
    let node = node_without_provider().await;
    let key = node.register("echo", json!({})).await;
    let names = ["n2", "n3", "n4"];
    for name in names {
        (node.peers).script(&node_id(name), [busy(), PeerStep::reply("queued")]);
    }
    node.set_members(names.map(|name| member(name, &[(key, 1, 1)])))
        .await;
    assert!(call(&node).await.unwrap().is_forwarded);
    assert_eq!(called_peers(&node).len(), 4);
}

#[tokio::test(start_paused = true)]
async fn reply_does_not_hide_a_call_that_it_has_crossed() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    node.set_members([member("n2", &[(key, 1, 1)])]).await;
    let parts = &node.running.control.invoker.parts;
    let route = Arc::clone(&parts.routes.load().peers[&node_id("n2")]);
    let request = node.request("echo", "");
    let registered = node
        .running
        .control
        .invoker
        .registered(&request.space, &request.function_id, None)
        .unwrap();
    let counts = || {
        let site = slots_of(
            &route,
            &registered,
            &parts.site_reader.needs(&registered.function),
            1.0,
        );
        (site.free_slots, site.busy)
    };
    let slots = route.slots_or_new(key);
    let sent = [slots.note_sent(), slots.note_sent()];
    slots.note_reply(Counts {
        free: 1,
        instances: 1,
        busy: 0,
    });
    assert_eq!(counts(), (0, 2));
    drop(sent);
    assert_eq!(counts(), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn drained_node_stops_its_instances_and_forwards_until_it_is_undrained() {
    let (node, key) = warm_node(json!({"scaling": {"min": 1, "idleSeconds": 600}})).await;
    let handoff = &node.running.handoff;
    let view = &node.running.control.view;
    handoff.set_drain(Some(DrainProgress::default()));
    assert_eq!(view.readiness(), Readiness::Drained);
    assert_eq!(view.cluster().nodes[0].state, "drained");
    until("the node is empty", || handoff.instances() == 0).await;
    assert_eq!(failure(call(&node).await).code, ErrorCode::Draining);

    node.peers.script(&node_id("n2"), [PeerStep::reply("peer")]);
    node.set_members([member("n2", &[])]).await;
    assert!(call(&node).await.unwrap().is_forwarded);
    assert_eq!(handoff.instances(), 0);

    node.set_members(Vec::<Member>::new()).await;
    handoff.set_drain(None);
    assert_eq!(view.readiness(), Readiness::Ready);
    until("scaling.min is back", || instances(&node, key) == 1).await;
}

#[tokio::test(start_paused = true)]
async fn drained_peer_gets_no_calls() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    let mut peer = member("n2", &[(key, 1, 1)]);
    (peer.state.is_leaving, peer.state.drain) = (true, Some(DrainProgress::default()));
    node.set_members([peer]).await;
    assert!(!call(&node).await.unwrap().is_forwarded);
    assert!(called_peers(&node).is_empty());
}

#[tokio::test(start_paused = true)]
async fn peer_that_refused_as_draining_gets_no_call_before_its_gossip_arrives() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    let peer = member("n2", &[(key, 8, 1)]);
    let drains = refusal(ErrorCode::Draining, Component::Peer, "it drains");
    node.peers.script(&peer.id, [PeerStep::fail(drains)]);
    let id = peer.id.clone();
    node.set_members([peer]).await;
    assert!(!call(&node).await.unwrap().is_forwarded);
    assert_eq!(called_peers(&node).len(), 1);
    let is_usable = || node.running.control.invoker.parts.routes.load().peers[&id].is_usable();
    assert!(!is_usable());
    until("the peer is tried again", is_usable).await;
}
