//! Planned changes that fail, or lack memory, or meet work that does not finish.

use reqwest::Method;
use serde_json::json;

use super::deployment::{Deployment, get, host};
use super::*;
use crate::node::tests::cluster::Client;
use crate::node::tests::runtime::{BROKEN_BUILD, STOP_MS};

const FUNCTION: &str = "slow-start";

/// Starts nodes, the first of which runs a function of 1 GiB.
async fn start(nodes: usize, memory_mb: u32, workload: Workload) -> Box<Cluster> {
    let mut cluster = Cluster::new(memory_mb, false);
    cluster.start_node(0).await;
    Deployment::create(&cluster.client(0), Event::Update, &[workload])
        .await
        .unwrap();
    for node in 1..nodes {
        cluster.start_node(node).await;
    }
    cluster.instances.track(workload.function());
    cluster
}

/// Replaces the function gracefully, and returns the status with the warning or the error.
async fn update(client: &Client, build: &str) -> (u16, String) {
    let path = format!("spaces/default/functions/{FUNCTION}?graceful=true");
    let record = Workload::SlowStart.record(build);
    let response = client
        .config(Method::PUT, &path)
        .json(&record)
        .send()
        .await
        .unwrap();
    let status = response.status().as_u16();
    let text = match response.headers().get("x-hearth-warning") {
        Some(warning) => warning.to_str().unwrap().to_owned(),
        None if status == 200 => String::new(),
        None => response.text().await.unwrap(),
    };
    (status, text)
}

async fn running(client: &Client) -> String {
    get(client, FUNCTION, "/sleep/1").await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn failed_replacement_changes_nothing_and_the_old_instance_keeps_serving() {
    let cluster = start(2, NODE_MEMORY_MB, Workload::SlowStart).await;
    let client = cluster.client(1);
    cluster.instances.take_lifetimes();

    let (status, error) = update(&client, BROKEN_BUILD).await;

    assert_eq!(status, 502, "{error}");
    assert!(
        error.contains("nothing was changed") && error.contains("the program crashed"),
        "{error}"
    );
    assert_eq!(running(&client).await, "v1 old");
    assert!(!cluster.instances.take_lifetimes().had_gap);
    assert_eq!(update(&client, "v2").await, (200, String::new()));
    assert_eq!(running(&client).await, "v2 old");
}

#[tokio::test(start_paused = true)]
async fn replacement_starts_on_another_node_if_it_does_not_fit_beside_the_old_instance() {
    let cluster = start(2, 1536, Workload::SlowStart).await;
    cluster.instances.take_lifetimes();

    assert_eq!(update(&cluster.client(0), "v2").await, (200, String::new()));

    assert_eq!(running(&cluster.client(0)).await, "v2 old");
    assert!(!cluster.instances.take_lifetimes().had_gap);
}

#[tokio::test(start_paused = true)]
async fn old_instance_stops_first_if_no_node_has_memory_for_both_and_starts_again_after_a_failure()
{
    let cluster = start(1, 1536, Workload::SlowStart).await;
    let client = cluster.client(0);

    let (status, error) = update(&client, BROKEN_BUILD).await;
    assert_eq!(status, 502, "{error}");
    assert_eq!(running(&client).await, "v1 old");

    let calls = async {
        sleep(Duration::from_secs(10)).await;
        running(&client).await
    };
    let ((status, warning), waiting_call) = tokio::join!(update(&client, "v2"), calls);
    assert_eq!(status, 200, "{warning}");
    assert!(warning.contains("no node has memory for both"), "{warning}");
    assert_eq!(waiting_call, "v2 old");
    assert_eq!(cluster.instances.peak(FUNCTION), 1);
}

#[tokio::test(start_paused = true)]
async fn standby_instance_stops_if_its_change_is_abandoned() {
    let cluster = start(1, NODE_MEMORY_MB, Workload::SlowStart).await;
    let client = cluster.client(0);

    let abandoned = tokio::time::timeout(Duration::from_secs(15), update(&client, "v2")).await;

    assert!(abandoned.is_err());
    assert_eq!(cluster.instances.running().len(), 2);
    let is_gone = || cluster.instances.running().len() == 1;
    support::testing::until_within(
        "the standby instance has stopped",
        Duration::from_secs(20),
        is_gone,
    )
    .await;
    assert_eq!(running(&client).await, "v1 old");
}

#[tokio::test(start_paused = true)]
async fn immediate_update_takes_effect_at_once() {
    let cluster = start(1, NODE_MEMORY_MB, Workload::SlowStart).await;
    let client = cluster.client(0);
    let path = format!("spaces/default/functions/{FUNCTION}?graceful=false");
    let began = Instant::now();

    client
        .admin(Method::PUT, &path, Some(Workload::SlowStart.record("v2")))
        .await
        .unwrap();

    assert!(began.elapsed() < Duration::from_secs(5));
    assert_eq!(running(&client).await, "v2 old");
}

#[tokio::test(start_paused = true)]
async fn function_that_no_peer_can_run_stays_reachable_while_a_restart_waits_for_a_long_call() {
    let mut cluster = start(2, NODE_MEMORY_MB, Workload::LongCall).await;
    let client = cluster.client(1);
    let function = Workload::LongCall.function();
    let mut record = Workload::LongCall.record("v1");
    record["placement"] = json!({"name": "n0"});
    let path = format!("spaces/default/functions/{function}?graceful=true");
    client
        .admin(Method::PUT, &path, Some(record))
        .await
        .unwrap();

    let long_call = client.visit(&host(function), "/sleep/80000").send();
    let restart = async {
        sleep(Duration::from_secs(1)).await;
        Box::pin(cluster.restart(0)).await
    };
    let later_call = async {
        sleep(Duration::from_mins(1)).await;
        get(&client, function, "/sleep/1").await
    };
    let (long_call, restart, later_call) = tokio::join!(long_call, restart, later_call);

    assert_eq!(long_call.unwrap().status(), 200);
    restart.unwrap();
    assert_eq!(later_call.unwrap(), "v1 old");
}

#[tokio::test(start_paused = true)]
async fn node_exits_within_sixteen_minutes_although_a_call_runs_longer() {
    let mut cluster = start(2, NODE_MEMORY_MB, Workload::LongCall).await;
    let client = cluster.client(1);
    let function = Workload::LongCall.function();
    let mut record = Workload::LongCall.record("v1");
    record["limits"]["timeoutMs"] = json!(3_600_000);
    let path = format!("spaces/default/functions/{function}");
    client
        .admin(Method::PUT, &path, Some(record))
        .await
        .unwrap();
    sleep(LEAD_TIME).await;

    let call = client
        .visit(&host(function), "/sleep/3000000")
        .timeout(Duration::from_hours(1));
    let restart = async {
        sleep(Duration::from_secs(1)).await;
        let began = Instant::now();
        Box::pin(cluster.restart(0)).await.unwrap();
        began.elapsed()
    };
    let (response, took) = tokio::join!(call.send(), restart);

    assert!((15 * 60..16 * 60).contains(&took.as_secs()), "{took:?}");
    assert_eq!(response.unwrap().status(), 502);
}

#[tokio::test(start_paused = true)]
async fn explicit_drain_timeout_and_a_node_without_peers_keep_their_limits() {
    for (has_peer, drain_timeout, limit) in [(true, Some(18), 18), (false, None, 30)] {
        let mut cluster = Cluster::new(NODE_MEMORY_MB, false);
        cluster.set_drain_timeout(0, drain_timeout.map(Duration::from_secs));
        cluster.start_node(0).await;
        let client = cluster.client(0);
        Deployment::create(&client, Event::Update, &[Workload::LongCall])
            .await
            .unwrap();
        if has_peer {
            cluster.start_node(1).await;
        }

        // Neither the call nor the 20 s start of a replacement fits into the limit.
        let host = host(Workload::LongCall.function());
        let call = client.visit(&host, "/sleep/80000").send();
        let restart = async {
            sleep(Duration::from_secs(1)).await;
            let began = Instant::now();
            Box::pin(cluster.restart(0)).await.unwrap();
            began.elapsed()
        };
        let (response, took) = tokio::join!(call, restart);

        assert!((limit - 5..limit + 8).contains(&took.as_secs()), "{took:?}");
        assert!(!response.is_ok_and(|response| response.status() == 200));
    }
}

/// Starts a worker on the only node, which needs `stop_seconds` to exit.
async fn add_worker(
    cluster: &Cluster,
    id: &str,
    port: Option<u16>,
    stop_seconds: u64,
    timeout_seconds: u64,
) {
    let env = json!({STOP_MS: (stop_seconds * 1000).to_string()});
    let record = json!({
        "functionId": id, "type": "container", "worker": true,
        "provider": {"image": "app", "port": port, "env": env},
        "limits": {"memoryMb": 64, "stopTimeoutSeconds": timeout_seconds},
    });
    let before = cluster.instances.count_on(0);
    let client = cluster.client(0);
    let created = client.admin(Method::POST, "spaces/default/functions", Some(record));
    created.await.unwrap();
    support::testing::until("the worker runs", || cluster.instances.count_on(0) > before).await;
    sleep(LEAD_TIME).await;
}

/// Stops the first node as if it had two minutes left for its work, and returns the seconds that this took.
async fn time_stop(cluster: &mut Cluster) -> u64 {
    let began = Instant::now();
    Box::pin(cluster.stop_with_time_left(0, Duration::from_mins(2))).await;
    began.elapsed().as_secs()
}

#[tokio::test(start_paused = true)]
async fn node_without_peers_serves_while_its_workers_use_their_stop_timeout() {
    let mut cluster = start(1, NODE_MEMORY_MB, Workload::LongCall).await;
    add_worker(&cluster, "quick", None, 1, 300).await;
    add_worker(&cluster, "slow", None, 50, 300).await;
    let client = cluster.client(0);
    let instances = cluster.instances.clone();
    let started = instances.started();

    let late_call = async {
        sleep(Duration::from_secs(45)).await;
        assert_eq!(
            instances.started(),
            started,
            "a stopped worker was restarted"
        );
        get(&client, Workload::LongCall.function(), "/sleep/15000").await
    };
    let (took, late_call) = tokio::join!(time_stop(&mut cluster), late_call);

    assert_eq!(late_call.unwrap(), "v1 old");
    assert!((60..70).contains(&took), "{took} s");
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_stop_timeouts_in_turn_until_its_deadline() {
    // Each worker has its port, the time that it needs to exit, and its stop timeout.
    for (has_peer, workers, expected) in [
        (true, &[(None, 50, 300)][..], 50..80),
        (false, &[(None, 50, 300), (Some(7000), 50, 300)], 100..110),
        (false, &[(None, 3000, 3600)], 120..155),
        // The provider fails to kill this one.
        (false, &[(None, 3000, 20)], 20..60),
    ] {
        let mut cluster = Cluster::new(NODE_MEMORY_MB, false);
        cluster.start_node(0).await;
        for (index, (port, stop_seconds, timeout_seconds)) in workers.iter().enumerate() {
            let id = format!("worker-{index}");
            add_worker(&cluster, &id, *port, *stop_seconds, *timeout_seconds).await;
        }
        if has_peer {
            cluster.start_node(1).await;
        }

        let took = time_stop(&mut cluster).await;

        assert!(expected.contains(&took), "{workers:?}: {took} s");
        // The next cluster may get the same ports, and a remaining peer would join it.
        Box::pin(cluster.stop()).await;
    }
}
