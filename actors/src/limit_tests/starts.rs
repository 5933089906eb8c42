//! Starts that wait for a health check or for a peer.

use providers::fake::CommandScript;

use super::*;

#[tokio::test(start_paused = true)]
async fn instance_has_ninety_seconds_to_pass_its_health_check() {
    for (warm_up, is_served) in [(85, true), (95, false)] {
        let node = TestNode::start().await;
        node.provider.report_listening();
        node.provider.set_command(CommandScript {
            output: "still loading".into(),
            code: 1,
            ..CommandScript::default()
        });
        node.register("echo", json!({"healthCommand": ["check"]}))
            .await;
        let warming = async {
            sleep(seconds(warm_up)).await;
            node.provider.set_command(CommandScript::default());
        };
        let (outcome, ()) = tokio::join!(call(&node, "echo"), warming);
        assert_eq!(outcome.is_ok(), is_served, "{outcome:?}");
        if let Err(failure) = outcome {
            assert_eq!(failure.code, ErrorCode::StartFailed);
            assert!(failure.message.contains("still loading"), "{failure}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn single_worker_starts_although_a_peer_does_not_report_its_replicas() {
    let node = TestNode::start().await;
    // The peer cannot run the worker, so this node does not wait for its turn.
    let mut peer = member("n2", &[]);
    peer.state.allows_processes = false;
    node.peers.script(&peer.id, []);
    node.set_members([peer]).await;
    node.peers.hang_queries();
    let fields = json!({"worker": true, "scaling": {"min": 1, "max": 1}});

    let begun = Instant::now();
    node.register("jobs", fields).await;
    until("the worker runs", || node.provider.up().len() == 1).await;
    assert_took(begun, seconds(10));
}
