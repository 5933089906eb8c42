//! A node that cannot run functions itself and has just started: gossip may not have reported its peers yet.

use futures_util::FutureExt;

use super::*;

/// A node with seeds that cannot run functions itself.
async fn joining_node() -> TestNode {
    let provider = FakeProvider::new(Generation(2));
    provider.make_unavailable();
    let seeds = vec!["127.0.0.1:7400".to_owned()];
    let node = TestNode::start_on(provider, |settings| settings.cluster.seeds = seeds).await;
    node.register("echo", json!({})).await;
    node
}

async fn call(node: &TestNode) -> Outcome {
    let request = node.request("echo", "");
    node.running.control.invoker.invoke(request).await
}

#[tokio::test(start_paused = true)]
async fn call_on_joining_node_is_served_when_peer_appears() {
    let node = joining_node().await;
    node.peers
        .script(&node_id("n2"), [PeerStep::reply("from n2")]);
    let gossip = async {
        tokio::time::sleep(Duration::from_millis(1_300)).await;
        // A peer that cannot run functions either changes nothing.
        let useless = member("n3", &[]);
        let useless = Member {
            state: LocalState {
                allows_processes: false,
                ..useless.state.clone()
            },
            ..useless
        };
        node.set_members([useless.clone()]).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        node.set_members([useless, member("n2", &[])]).await;
    };
    let (outcome, ()) = tokio::join!(call(&node), gossip);
    assert_eq!(&*outcome.unwrap().node, "n2");
    assert_eq!(called_peers(&node), ["n2"]);
}

#[tokio::test(start_paused = true)]
async fn call_on_joining_node_fails_when_no_peer_appears() {
    let node = joining_node().await;
    let begun = Instant::now();
    let failed = call(&node).await.expect_err("no node can run it");
    assert_eq!(failed.phases.route, None, "no node took it");
    assert_eq!(
        (failed.failure.code, failed.failure.effect),
        (ErrorCode::EngineUnavailable, Effect::Refused)
    );
    assert!(begun.elapsed() <= Duration::from_secs(3));
    let outcome = call(&node).now_or_never().expect("the call does not wait");
    assert_eq!(failure(outcome).code, ErrorCode::EngineUnavailable);
}

#[tokio::test(start_paused = true)]
async fn node_that_finds_peers_in_the_store_waits_for_them() {
    let provider = FakeProvider::new(Generation(2));
    provider.make_unavailable();
    let node = TestNode::start_on(provider, |settings| {
        settings.store.etcd.endpoints_file = Some("endpoints".into());
        settings.cluster.secret_file = Some("secret".into());
    })
    .await;
    node.register("echo", json!({})).await;
    node.peers
        .script(&node_id("n2"), [PeerStep::reply("from n2")]);
    let gossip = async {
        tokio::time::sleep(Duration::from_millis(1_300)).await;
        node.set_members([member("n2", &[])]).await;
    };
    let (outcome, ()) = tokio::join!(call(&node), gossip);
    assert_eq!(&*outcome.unwrap().node, "n2");
}

#[tokio::test(start_paused = true)]
async fn node_without_seeds_does_not_wait_for_peers() {
    let node = node_without_provider().await;
    node.register("echo", json!({})).await;
    let outcome = call(&node).now_or_never().expect("the call does not wait");
    assert_eq!(failure(outcome).code, ErrorCode::EngineUnavailable);
}
