//! Deploys and drains that wait for other instances or other nodes.

use std::sync::Arc;

use boxed_async::boxed_async;
use catalog::replacement::{Replacement, ReplacementError};
use protocol::application::ReleaseId;
use protocol::invocation::StartKind;
use protocol::{Function, Space, Version};
use releases::{
    Candidate, Rejection, ReleaseMode, ReleaseRequest, ReleaseSource, Releases, Verifier,
};

use super::*;
use crate::instances::standby::{StandbyReport, StandbyState};
use crate::invoker::{Request, StartGate};

/// A new record with these fields for the function whose instances have the key `old`.
fn replacement(id: &str, old: InstanceKey, mut fields: Value) -> Replacement {
    fields["provider"] = json!({"command": ["run", "new"]});
    Replacement::new(Arc::new(function(id, &fields)), [old])
}

async fn start(node: &TestNode, all: Vec<Replacement>) -> Result<Vec<String>, ReplacementError> {
    let started = Box::pin(node.running.control.replacements.start(all)).await;
    started.map(|standby| standby.notes)
}

async fn delete(node: &TestNode, id: &str) {
    let catalog = &node.running.control.catalog;
    let deleted = catalog.delete::<Function>("default", id, None);
    Box::pin(deleted).await.unwrap();
}

/// Adds a peer that always reports this state, and knows of no ready instance.
async fn add_reporting_peer(node: &TestNode, state: StandbyState) {
    add_peer(node).await;
    let reports = [StandbyReport {
        old: 0,
        ready: 0,
        has_route: false,
        state,
    }];
    node.peers
        .answer_queries(serde_json::to_vec(&reports).unwrap());
}

#[tokio::test(start_paused = true)]
async fn change_of_twenty_functions_starts_all_their_replacements() {
    let node = TestNode::start().await;
    let mut all = Vec::new();
    for number in 0..20 {
        let id = format!("f{number}");
        let fields = json!({"limits": {"memoryMb": 64}});
        let old = warm(&node, &id, fields.clone()).await;
        all.push(replacement(&id, old, fields));
    }
    // Four start at once, so the first ones wait longer than a standby instance is kept without a request.
    node.provider.delay_starts(seconds(5));

    assert!(start(&node, all).await.unwrap().is_empty());
    let counts = node.provider.counts();
    assert_eq!((node.provider.up().len(), counts.stops), (40, 0));
}

#[tokio::test(start_paused = true)]
async fn change_does_not_take_effect_while_calls_wait_for_the_old_version_to_start() {
    let node = TestNode::start().await;
    node.provider.delay_starts(seconds(20));
    let old = node.register("echo", json!({})).await;
    let begun = Instant::now();
    let change = async {
        sleep(seconds(15)).await;
        let all = vec![replacement("echo", old, json!({}))];
        start(&node, all).await.unwrap();
        begun.elapsed()
    };

    let (outcome, ready_after) = tokio::join!(call(&node, "echo"), change);

    outcome.unwrap();
    assert!(ready_after >= seconds(35), "{ready_after:?}");
}

#[tokio::test(start_paused = true)]
async fn change_proceeds_without_a_peer_that_does_not_respond() {
    let node = TestNode::start().await;
    let old = warm(&node, "echo", json!({})).await;
    add_peer(&node).await;
    node.peers.hang_queries();

    let begun = Instant::now();
    let all = vec![replacement("echo", old, json!({}))];
    start(&node, all).await.unwrap();
    // One round of queries begins the start, and the next finds the instance ready.
    assert_took(begun, 2 * seconds(2));
    assert_eq!(node.provider.up().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn change_starts_here_if_the_peer_with_the_old_instance_stays_unheard() {
    let node = TestNode::start().await;
    let old = node.register("echo", json!({})).await;
    // The peer's last gossip is from before its instance became ready.
    let mut peer = member("n2", &[(old, 0, 0)]);
    peer.state.hints[0].starting = 1;
    node.peers.script(&peer.id, []);
    node.set_members([peer]).await;
    node.peers.hang_queries();

    let begun = Instant::now();
    let notes = start(&node, vec![replacement("echo", old, json!({}))]).await;

    assert!(begun.elapsed() >= seconds(2 + 5), "{:?}", begun.elapsed());
    assert!(notes.unwrap()[0].starts_with("node n2 could not be asked"));
    assert_eq!(node.provider.up().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn instance_of_a_dead_peer_counts_only_while_the_peer_may_be_paused() {
    for (dead_for, expected_starts) in [(1, 1), (10, 0)] {
        let node = TestNode::start().await;
        let old = node.register("echo", json!({})).await;
        let mut peer = member("n2", &[(old, 1, 1)]);
        node.peers.script(&peer.id, []);
        node.set_members([peer.clone()]).await;
        peer.is_alive = false;
        node.set_members([peer]).await;
        sleep(seconds(dead_for)).await;

        let all = vec![replacement("echo", old, json!({}))];
        start(&node, all).await.unwrap();

        assert_eq!(node.provider.up().len(), expected_starts, "{dead_for} s");
    }
}

#[tokio::test(start_paused = true)]
async fn change_proceeds_if_a_peer_does_not_learn_of_the_new_instance() {
    let node = TestNode::start().await;
    let old = warm(&node, "echo", json!({})).await;
    add_reporting_peer(&node, StandbyState::Complete).await;

    let begun = Instant::now();
    let all = vec![replacement("echo", old, json!({}))];
    start(&node, all).await.unwrap();
    assert_took(begun, seconds(5));
    assert_eq!(node.provider.up().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn change_fails_and_keeps_the_old_instance_if_a_start_waits_for_ten_minutes() {
    let node = TestNode::start().await;
    let old = warm(&node, "echo", json!({})).await;
    let old_instances = node.provider.up();
    add_reporting_peer(&node, StandbyState::Starting).await;

    let begun = Instant::now();
    let all = vec![replacement("echo", old, json!({}))];
    let failure = start(&node, all).await.unwrap_err().failure;
    assert_took(begun, seconds(30 + 10 * 60));
    assert_eq!(failure.code, ErrorCode::Overloaded);
    assert!(failure.message.contains("waited too long"), "{failure}");
    until("only the old instance runs", || {
        node.provider.up() == old_instances
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn change_waits_for_the_memory_of_a_stopping_instance() {
    let node = TestNode::start().await;
    let fields = json!({"limits": {"memoryMb": 4000}});
    let old = warm(&node, "echo", fields.clone()).await;
    let slow = json!({"limits": {"memoryMb": 4000}, "stopTimeoutSeconds": 15});
    warm(&node, "slow", slow).await;
    node.provider.delay_stops(seconds(4));
    let begun = Instant::now();
    delete(&node, "slow").await;

    let notes = start(&node, vec![replacement("echo", old, fields)]).await;
    assert!(notes.unwrap().is_empty(), "the old instance stopped first");
    assert_took(begun, seconds(4));
}

#[tokio::test(start_paused = true)]
async fn change_that_does_not_fit_fails_although_instances_keep_stopping() {
    let node = TestNode::start().await;
    let fields = json!({"limits": {"memoryMb": 6000}});
    let old = warm(&node, "echo", fields.clone()).await;
    let small: Vec<_> = (0..15).map(|number| format!("f{number}")).collect();
    for id in &small {
        warm(&node, id, json!({"limits": {"memoryMb": 64}})).await;
    }
    node.provider.delay_stops(seconds(4));
    let deletions = async {
        for id in &small {
            delete(&node, id).await;
            sleep(seconds(3)).await;
        }
    };
    let change = async {
        let all = vec![Replacement {
            may_stop_first: false,
            ..replacement("echo", old, fields)
        }];
        let begun = Instant::now();
        let failure = start(&node, all).await.unwrap_err().failure;
        // The node reports that it is full, and does so again after it was asked more urgently.
        assert_took(begun, 2 * seconds(15));
        assert!(failure.message.contains("executor.memory_max"), "{failure}");
    };
    tokio::join!(Box::pin(deletions), change);
}

/// Lets every release pass.
struct NoChecks;

impl Verifier for NoChecks {
    async fn run_command(&self, _: ReleaseId, _: &Function) -> Result<Option<String>, Rejection> {
        Ok(None)
    }

    async fn check(&self, _: &Candidate) -> Result<(), Rejection> {
        Ok(())
    }
}

/// Releases an application with the function `web`, and returns its version.
async fn release(node: &TestNode, argument: &str) -> Option<Version> {
    let web = json!({"type": "process", "provider": {"command": ["run", argument]}});
    release_record(node, web).await
}

async fn release_record(node: &TestNode, web: Value) -> Option<Version> {
    let control = &node.running.control;
    let live_version = || {
        let registry = control.registry.get();
        let live = registry.in_service(&Space::default_space(), &"web".parse().unwrap());
        live?.function.version
    };
    let before = live_version();
    let spec = json!({"functions": {"web": {"function": web}}});
    let request = ReleaseRequest {
        space: Space::default_space(),
        name: "shop".parse().unwrap(),
        author: "ada@example.com".to_owned(),
        source: ReleaseSource::Spec(serde_json::from_value(spec).unwrap()),
        mode: ReleaseMode::Apply,
        is_confirmed: false,
    };
    let releases = Releases::new(control.catalog.clone());
    let (_, deploy) = Box::pin(releases.begin(&request)).await.unwrap();
    Box::pin(deploy.unwrap().run(&NoChecks)).await.unwrap();
    until("the release is live", || live_version() != before).await;
    live_version()
}

#[tokio::test(start_paused = true)]
async fn superseded_instance_serves_late_calls_for_two_seconds() {
    let node = TestNode::start().await;
    let version = release(&node, "old").await;
    let call_old = async || {
        let request = Request {
            version,
            ..node.request("web", "")
        };
        let outcome = node.running.control.invoker.invoke(request).await;
        outcome.unwrap().start
    };
    call_old().await;
    let old = node.provider.up().remove(0);

    release(&node, "new").await;
    let begun = Instant::now();
    sleep(Duration::from_millis(1500)).await;
    assert_eq!(call_old().await, StartKind::Warm);
    until("the old instance stops", || {
        !node.provider.up().contains(&old)
    })
    .await;
    assert!(begun.elapsed() <= seconds(4), "{:?}", begun.elapsed());
    assert_eq!(call_old().await, StartKind::Cold);
}

/// Lets a job run as an invocation of a workflow.
struct WorkflowGate;

#[boxed_async]
impl StartGate for WorkflowGate {
    async fn start(&self) -> Result<(), Failure> {
        Ok(())
    }

    fn is_stored(&self) -> bool {
        false
    }

    fn is_of_workflow(&self) -> bool {
        true
    }
}

/// Releases `web` as a durable function with `scaling.max = 1`, and returns its version.
async fn release_durable(node: &TestNode, argument: &str) -> Option<Version> {
    let provider = json!({"command": ["run", argument], "contract": "lambda"});
    let web =
        json!({"type": "process", "provider": provider, "durable": true, "scaling": {"max": 1}});
    release_record(node, web).await
}

async fn run_step(node: &TestNode, version: Option<Version>) {
    let request = Request {
        version,
        ..node.request("web", "")
    };
    let invoker = &node.running.control.invoker;
    let step = invoker.invoke_job(request, &WorkflowGate);
    Box::pin(step).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn workflows_of_two_releases_share_scaling_max_right_after_the_switch() {
    let node = TestNode::start().await;
    let old = release_durable(&node, "old").await;
    run_step(&node, old).await;
    let new = release_durable(&node, "new").await;

    node.provider.delay_runs(seconds(6));
    let begun = Instant::now();
    tokio::join!(run_step(&node, old), run_step(&node, new));
    assert!(begun.elapsed() >= seconds(12), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn standby_instance_is_not_restarted_after_it_was_evicted_for_an_older_release() {
    let node = TestNode::start().await;
    let old = release_durable(&node, "old").await;
    let new = release_durable(&node, "new").await;
    let registry = node.running.control.registry.get();
    let id = "web".parse().unwrap();
    let record = |version| registry.at(&Space::default_space(), &id, version).unwrap();
    let standby = Replacement {
        is_required: true,
        ..Replacement::new(Arc::clone(&record(new).function), [record(old).key])
    };
    start(&node, vec![standby]).await.unwrap();
    assert_eq!(node.provider.up().len(), 1);

    node.provider.delay_runs(seconds(2));
    run_step(&node, old).await;
    assert_eq!(node.provider.up().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn leaving_node_stops_waiting_for_a_start_that_does_not_begin_or_finish() {
    for (starting, waits) in [(0, 10), (1, 30 + 10)] {
        let node = TestNode::start().await;
        let key = warm(&node, "echo", json!({})).await;
        let mut peer = member("n2", &[(key, 0, 0)]);
        peer.state.hints[0].starting = starting;
        node.peers.script(&peer.id, []);
        node.set_members([peer]).await;

        let begun = Instant::now();
        node.running.handoff.run(begun + seconds(15 * 60)).await;
        assert_took(begun, seconds(waits));
        assert_eq!(node.provider.up().len(), 1);
    }
}
