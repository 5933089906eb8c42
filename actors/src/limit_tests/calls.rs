//! Calls that wait for a pool, a slot or a record.

use std::sync::Arc;

use cluster::peer::scripted::Step;
use futures_util::future::join_all;
use protocol::invocation::{Call, Headers};
use protocol::{FunctionId, Space};

use super::*;
use crate::instances::nested_calls::NestedCalls;
use crate::invoker::Request;

#[tokio::test(start_paused = true)]
async fn call_is_rejected_after_three_attempts_if_its_pool_never_opens() {
    let node = TestNode::start().await;
    let actor_table = &node.running.control.replacements.actor_table;
    let executor = actor_table.executor().unwrap().get_cell();
    // Without a supervisor the executor is not restarted, so to callers it looks stuck.
    executor.unlink(executor.try_get_supervisor().unwrap());
    executor.kill_and_wait(None).await.unwrap();
    node.register("echo", json!({})).await;

    let begun = Instant::now();
    let failure = call(&node, "echo").await.unwrap_err();
    assert_took(begun, seconds(3));
    assert_eq!(failure.effect, Effect::Refused);
    assert!(
        failure.message.contains("no instances on this node yet"),
        "{failure}"
    );
}

/// Requests a page of `web` through a domain, and returns the cookie that the response sets.
async fn visit(node: &TestNode, cookie: &str) -> Option<String> {
    let mut headers = Headers::default();
    headers.push("cookie", cookie);
    let call = Call {
        headers,
        is_visit: true,
        ..Call::default()
    };
    let request = Request {
        call: Some(Arc::new(call)),
        ..node.request("web", "")
    };
    let completed = node.running.control.invoker.invoke(request).await.unwrap();
    let line = std::str::from_utf8(completed.reply.headers.get("set-cookie")?).unwrap();
    line.split(';').next().map(str::to_owned)
}

#[tokio::test(start_paused = true)]
async fn sticky_client_moves_only_if_its_instance_is_busy_for_ten_seconds() {
    for (busy_for, waits, moves) in [(9, 9, false), (25, 10, true)] {
        let node = TestNode::start().await;
        node.register("web", json!({"affinity": "cookie"})).await;
        let cookie = visit(&node, "").await.unwrap();
        node.provider.delay_runs(seconds(busy_for));
        let second = async {
            until("the slot is taken", || {
                node.provider.counts().in_flight == 1
            })
            .await;
            node.provider.delay_runs(Duration::ZERO);
            let begun = Instant::now();
            let new_cookie = Box::pin(visit(&node, &cookie)).await;
            // The slot was taken a moment before.
            assert_took(begun, seconds(waits) - Duration::from_millis(100));
            new_cookie
        };
        let (first, second) = tokio::join!(Box::pin(visit(&node, &cookie)), second);
        assert_eq!(first, None);
        assert_eq!(second.is_some(), moves, "busy for {busy_for} s");
    }
}

#[tokio::test(start_paused = true)]
async fn call_runs_here_if_the_change_that_a_peer_has_seen_does_not_arrive() {
    let node = TestNode::start().await;
    let key = node.register("echo", json!({})).await;
    let conflict = Failure::new(
        ErrorCode::Conflict,
        Component::Peer,
        Effect::Refused,
        "the function has another record here",
    );
    node.peers.script(&node_id("n2"), [Step::fail(conflict)]);
    node.set_members([member("n2", &[(key, 1, 1)])]).await;

    let begun = Instant::now();
    assert!(!call(&node, "echo").await.unwrap().is_forwarded);
    assert_took(begun, Duration::from_millis(250));
}

#[tokio::test(start_paused = true)]
async fn call_moves_to_a_free_peer_if_its_start_does_not_begin_within_a_second() {
    let node = TestNode::start().await;
    node.provider.delay_starts(seconds(20));
    // These take all of `executor.starts_max`.
    let slow = ["a", "b", "c", "d"].map(|id| node.register(id, json!({"scaling": {"min": 1}})));
    join_all(slow).await;
    until("four instances start", || {
        node.provider.counts().starting == 4
    })
    .await;
    let key = node.register("echo", json!({})).await;
    let full_peer = |free_slots| {
        let mut peer = member("n2", &[(key, free_slots, 1)]);
        peer.state.load.instances = peer.state.load.instances_max;
        peer
    };
    node.peers.script(&node_id("n2"), [Step::reply("peer")]);
    node.set_members([full_peer(0)]).await;

    let begun = Instant::now();
    let gossip = async {
        sleep(Duration::from_millis(400)).await;
        node.set_members([full_peer(1)]).await;
    };
    let (outcome, ()) = tokio::join!(
        async {
            let outcome = call(&node, "echo").await;
            assert_took(begun, seconds(1));
            outcome
        },
        gossip
    );
    assert!(outcome.unwrap().is_forwarded);
}

#[tokio::test(start_paused = true)]
async fn call_leaves_a_slow_start_up_to_eight_times_for_a_peer_that_was_full() {
    for (rejections, is_forwarded) in [(6, true), (100, false)] {
        let node = TestNode::start().await;
        node.provider.delay_starts(seconds(20));
        let key = node.register("echo", json!({})).await;
        let busy = protocol::Failure::new(
            protocol::ErrorCode::FunctionBusy,
            protocol::Component::Function,
            Effect::Refused,
            "the queue is full",
        );
        let steps = (0..rejections).map(|_| Step::fail(busy.clone()));
        node.peers
            .script(&node_id("n2"), steps.chain([Step::reply("peer")]));
        node.set_members([member("n2", &[(key, 1, 1)])]).await;

        let gossip = async {
            for free_slots in 2..=u16::MAX.into() {
                sleep(Duration::from_millis(400)).await;
                node.set_members([member("n2", &[(key, free_slots, 1)])])
                    .await;
            }
        };
        let completed = tokio::select! {
            outcome = call(&node, "echo") => outcome.unwrap(),
            () = gossip => unreachable!(),
        };

        assert_eq!(completed.is_forwarded, is_forwarded, "{rejections}");
        // Each round tries the peer's free slot, and then its queue.
        assert!(node.peers.calls().len() <= 18, "{rejections}");
    }
}

#[tokio::test(start_paused = true)]
async fn parent_is_remembered_with_32_children_for_eight_days() {
    let space = Space::default_space();
    let parent: FunctionId = "parent".parse().unwrap();
    let children: Vec<FunctionId> = (0..40)
        .map(|number| format!("child-{number:02}").parse().unwrap())
        .collect();
    let calls = NestedCalls::default();
    for child in &children {
        calls.record(&space, &parent, child);
    }
    sleep(seconds(7 * 86_400)).await;
    assert_eq!(calls.children(&space, &parent), children[..32]);

    calls.record(&space, &parent, &children[0]);
    sleep(seconds(2 * 86_400)).await;
    assert_eq!(calls.children(&space, &parent), children[..1]);
}

#[tokio::test(start_paused = true)]
async fn call_whose_start_fails_waits_six_seconds_for_a_paused_peer_with_an_instance() {
    for (pause, is_served) in [(3_u64, true), (8, false)] {
        let node = TestNode::start().await;
        let key = node.register("echo", json!({})).await;
        let peer = member("n2", &[(key, 1, 1)]);
        node.peers.script(&peer.id, [Step::reply("peer")]);
        node.set_members([peer.clone()]).await;
        let mut paused = peer.clone();
        paused.is_alive = false;
        node.set_members([paused]).await;
        node.provider.fail_next_start(providers::Error::NotReady {
            why: "exit code 1".into(),
            cause: "exit code 1".into(),
        });

        let begun = Instant::now();
        let timed_call = async {
            let outcome = call(&node, "echo").await;
            assert_took(begun, seconds(pause.min(6)));
            outcome.map(drop).map_err(|failure| failure.code)
        };
        let comeback = async {
            sleep(seconds(pause)).await;
            node.set_members([peer]).await;
        };
        let (outcome, ()) = tokio::join!(timed_call, comeback);

        let expected = is_served.then_some(()).ok_or(ErrorCode::StartFailed);
        assert_eq!(outcome, expected, "{pause} s");
    }
}

#[tokio::test(start_paused = true)]
async fn call_that_was_handed_back_waits_for_a_paused_peer_instead_of_queueing_again() {
    let node = TestNode::start().await;
    node.provider.delay_starts(seconds(20));
    let key = node.register("echo", json!({})).await;
    let warm_peer = member("n2", &[(key, 1, 1)]);
    let mut starting = member("n3", &[(key, 0, 0)]);
    starting.state.hints[0].starting = 1;
    let code = ErrorCode::FunctionBusy;
    let returned = Failure::new(code, Component::Function, Effect::Refused, "moved")
        .with_reason(protocol::Reason::SlotFreeElsewhere);
    node.peers.script(&warm_peer.id, [Step::reply("peer")]);
    node.peers.script(&starting.id, [Step::fail(returned)]);
    node.set_members([warm_peer.clone(), starting.clone()])
        .await;
    let mut paused = warm_peer.clone();
    paused.is_alive = false;
    node.set_members([paused, starting.clone()]).await;

    let begun = Instant::now();
    let comeback = async {
        sleep(seconds(3)).await;
        node.set_members([warm_peer, starting]).await;
    };
    let (outcome, ()) = tokio::join!(call(&node, "echo"), comeback);

    assert_eq!(&*outcome.unwrap().node, "n2");
    assert_took(begun, seconds(3));
    assert_eq!(node.provider.counts().starts, 0);
}
