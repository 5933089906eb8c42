//! Functions that get more calls than they can serve. `actors/src/instances/wait_queue/simulation.rs` has longer runs of one queue.

use std::time::Duration;

use actors::invoker::Request;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::invocation::TraceContext;
use protocol::{Failure, InvocationId, Space};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::cluster::Cluster;
use super::runtime::START_MS;

/// How long a record or a new instance takes to be known everywhere.
const SPREAD: Duration = Duration::from_secs(3);

#[tokio::test(start_paused = true)]
async fn overloaded_function_serves_nearly_its_capacity_to_impatient_clients() {
    let mut cluster = three_nodes().await;
    for case @ (concurrency, work_ms, load, share_min) in
        [(1, 200, 2, 0.9), (1, 500, 10, 0.8), (16, 2_000, 2, 0.9)]
    {
        let name = format!("slots-{concurrency}-load-{load}");
        register_on_each_node(&cluster, &name, concurrency).await;
        let capacity = 3 * concurrency * 1_000 / work_ms;
        let begun = Instant::now();
        let answered_in = async |number: u32| {
            sleep_until(begun + Duration::from_secs(1) * number / (capacity * load)).await;
            let call = call(&cluster, number as usize % 3, &name, work_ms);
            timeout(Duration::from_secs(3), call).await.ok()?.unwrap();
            usize::try_from(begun.elapsed().as_secs()).ok()
        };
        let calls = FuturesUnordered::from_iter((0..13 * capacity * load).map(&answered_in));
        let seconds: Vec<_> = calls.collect().await;
        let mut per_second = [0; 17];
        for second in seconds.into_iter().flatten() {
            per_second[second] += 1;
        }
        let useful: u32 = per_second[7..13].iter().sum();
        let share = f64::from(useful) / f64::from(6 * capacity);
        assert!(share >= share_min, "{case:?}: {share}, from {per_second:?}");
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn cold_burst_of_two_thousand_calls_is_served_whole() {
    let mut cluster = three_nodes().await;
    register(
        &cluster,
        "cold",
        20_000,
        json!({"limits": {"concurrency": 64}}),
    )
    .await;
    let calls = (0..2_000).map(|number| call(&cluster, number % 3, "cold", 100));
    let outcomes: Vec<_> = FuturesUnordered::from_iter(calls).collect().await;
    assert_eq!(outcomes.into_iter().find_map(Result::err), None);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn waiting_calls_take_slots_that_become_free_on_other_nodes() {
    let mut cluster = three_nodes().await;
    register_on_each_node(&cluster, "mixed", 1).await;
    // The short calls enter through n0. They wait behind the long call there, or on a peer.
    for slow_node in [0, 1] {
        let work_ms = |node| if node == slow_node { 8_000 } else { 1_000 };
        let running = join_all((0..3).map(|node| call(&cluster, node, "mixed", work_ms(node))));
        let short = async {
            sleep(Duration::from_millis(500)).await;
            let calls = join_all((0..9).map(|_| call(&cluster, 0, "mixed", 10)));
            timeout(Duration::from_secs(5), calls).await
        };
        let (_, outcomes) = tokio::join!(running, short);
        assert_eq!(outcomes, Ok(vec![Ok(()); 9]), "slow node {slow_node}");
        sleep(SPREAD).await;
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn call_that_waits_on_a_peer_ends_with_its_client_or_its_deadline() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client(1);
    // The entry node continues a call that holds a concurrency permit.
    for (name, concurrent) in [("unlimited", None), ("limited", Some(100))] {
        let limits = json!({"startTimeoutSeconds": 4, "concurrent": concurrent});
        register_on_first_node(&cluster, name, limits).await;
        let ids = ["a", "b", "c", "d"].map(|letter| format!("{name}-{letter}"));
        let send = async |id: &str, delay_ms: u64| {
            sleep(Duration::from_millis(delay_ms)).await;
            let payload = json!({"id": id, "ms": 1});
            client.invoke_with("default", name, &payload).await.unwrap()
        };
        // The first call travels over HTTP, and those that overlap with it share the link.
        let impatient = (ids.iter().zip([200, 400, 600, 800]))
            .map(|(id, delay_ms)| timeout(Duration::from_secs(2), send(id, delay_ms)));
        let (running, _) = tokio::join!(call(&cluster, 0, name, 3_000), join_all(impatient));
        running.unwrap();
        sleep(Duration::from_secs(1)).await;
        let has_run = |id: &&String| cluster.instances.has_finished_job(id);
        assert_eq!(ids.iter().find(has_run), None);

        let (_, rejected) = tokio::join!(call(&cluster, 0, name, 5_000), send("late", 200));
        assert_eq!(rejected.status(), 429);
        assert_eq!(rejected.headers()["retry-after"], "1");
        let message = rejected.text().await.unwrap();
        assert!(message.contains("scaling.max is 1"), "{message}");
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn caller_passes_the_jobs_that_a_peer_forwarded() {
    let mut cluster = Cluster::start().await;
    // Most jobs outwait their deadline, and have no attempt to spare.
    register_on_first_node(&cluster, "convert", json!({"startTimeoutSeconds": 4})).await;
    let ids = Vec::from_iter((0..8).map(|number| format!("job-{number}")));
    let jobs = Vec::from_iter(ids.iter().map(|id| json!({"id": id, "ms": 2_000})));
    let submitted = cluster.client(1).submit("convert", &jobs).await.unwrap();
    assert_eq!(submitted.status(), 202);
    sleep(Duration::from_secs(1)).await;

    for node in [0, 1] {
        let outcome = timeout(
            Duration::from_millis(2_500),
            call(&cluster, node, "convert", 10),
        );
        assert_eq!(outcome.await, Ok(Ok(())));
    }
    let have_finished = || ids.iter().all(|id| cluster.instances.has_finished_job(id));
    support::testing::until_within("the jobs finish", Duration::from_mins(1), have_finished).await;
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn batch_fills_the_slots_of_all_nodes_and_yields_to_a_caller() {
    let mut cluster = three_nodes().await;
    register_on_each_node(&cluster, "embed", 60).await;
    let caller = async {
        sleep(Duration::from_secs(5)).await;
        timeout(Duration::from_secs(7), call(&cluster, 2, "embed", 10)).await
    };
    let (took, outcome) = tokio::join!(run_batch(&cluster, "embed", 3 * 180), caller);
    assert_eq!(outcome, Ok(Ok(())));
    assert!(took < Duration::from_secs(35), "three rounds took {took:?}");
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn batch_starts_all_instances_that_its_function_may_have() {
    let mut cluster = three_nodes().await;
    let function = json!({"scaling": {"max": 6}, "limits": {"concurrency": 30}});
    register(&cluster, "embed", 300, function).await;
    let took = run_batch(&cluster, "embed", 180).await;
    assert!(took < Duration::from_secs(18), "one round took {took:?}");
    cluster.stop().await;
}

/// Submits jobs of ten seconds to one node, and returns the time until all have finished.
async fn run_batch(cluster: &Cluster, function: &str, len: usize) -> Duration {
    let ids = Vec::from_iter((0..len).map(|number| format!("job-{number}")));
    let jobs = Vec::from_iter(ids.iter().map(|id| json!({"id": id, "ms": 10_000})));
    let begun = Instant::now();
    let submitted = cluster.client(1).submit(function, &jobs).await.unwrap();
    assert_eq!(submitted.status(), 202);
    let has_finished = |id: &String| cluster.instances.has_finished_job(id);
    let have_finished = || ids.iter().rev().all(has_finished);
    support::testing::until_within("the jobs finish", Duration::from_mins(2), have_finished).await;
    begun.elapsed()
}

#[tokio::test(start_paused = true)]
async fn lasting_overload_is_reported_by_another_node_although_no_call_fails() {
    let mut cluster = Cluster::start().await;
    register_on_first_node(&cluster, "slow", json!({})).await;
    let client = cluster.client(1);
    let read = async |path: &str| {
        let path = format!("spaces/default/{path}");
        client.admin(Method::GET, &path, None).await.unwrap()
    };
    let end = Instant::now() + Duration::from_secs(150);
    let patient_client = async || {
        while Instant::now() < end {
            call(&cluster, 0, "slow", 2_000).await.unwrap();
        }
    };
    let operator = async {
        sleep(Duration::from_secs(61)).await;
        assert_eq!(read("findings").await["findings"], json!([]));
        let activity = read("activity").await;
        assert_eq!(activity["functions"][0]["limits"]["instancesMax"], 1);
        let scaling = read("functions/slow/scaling").await;
        for waiting in [
            &activity["functions"][0]["waitingCalls"],
            &scaling["nodes"][0]["waiting"],
        ] {
            assert!(
                matches!(waiting.as_u64(), Some(2..=3)),
                "{activity} {scaling}"
            );
        }
        sleep(Duration::from_secs(75)).await;
        let report = read("findings").await;
        assert_eq!(report["findings"][0]["check"], "resources", "{report}");
        assert!(report.to_string().contains("scaling.max is 1"), "{report}");
    };
    tokio::join!(
        join_all((0..4).map(|_| patient_client())),
        Box::pin(operator)
    );

    sleep(Duration::from_secs(130)).await;
    assert_eq!(read("findings").await["findings"], json!([]));
    cluster.stop().await;
}

async fn three_nodes() -> Box<Cluster> {
    let mut cluster = Cluster::start().await;
    cluster.start_node(2).await;
    cluster
}

async fn register(cluster: &Cluster, name: &str, start_ms: u32, mut function: Value) {
    function["functionId"] = json!(name);
    function["type"] = json!("container");
    function["provider"] = json!({"image": "app", "env": {START_MS: start_ms.to_string()}});
    let client = cluster.client(0);
    let created = client.admin(Method::POST, "spaces/default/functions", Some(function));
    created.await.unwrap();
    sleep(SPREAD).await;
}

async fn register_on_each_node(cluster: &Cluster, name: &str, concurrency: u32) {
    let function = json!({"scaling": {"min": 3, "max": 3}, "limits": {"concurrency": concurrency}});
    cluster.instances.track(name);
    register(cluster, name, 300, function).await;
    let mut nodes = Vec::from_iter(
        cluster
            .instances
            .running()
            .iter()
            .map(|instance| instance.node),
    );
    nodes.sort_unstable();
    assert_eq!(nodes, [0, 1, 2]);
}

async fn register_on_first_node(cluster: &Cluster, name: &str, limits: Value) {
    let function = json!({
        "scaling": {"min": 1, "max": 1},
        "placement": {"name": "n0"},
        "delivery": {"attempts": 1},
        "limits": limits,
    });
    register(cluster, name, 300, function).await;
}

/// Calls a node's invoker directly, because thousands of HTTP clients would exceed a test's limit of open files.
async fn call(cluster: &Cluster, node: usize, function: &str, work_ms: u32) -> Result<(), Failure> {
    let request = Request {
        id: InvocationId::random(),
        space: Space::default_space(),
        function_id: function.parse().unwrap(),
        version: None,
        payload: json!({"id": "call", "ms": work_ms}).to_string().into(),
        content_type: String::new(),
        call: None,
        trace: TraceContext::default(),
        begun: None,
        is_from_release: false,
        is_rate_counted: false,
        is_latest_named: false,
    };
    let invoker = cluster.invoker(node);
    let outcome = Box::pin(invoker.invoke(request)).await;
    outcome.map(drop).map_err(|failed| failed.failure)
}
