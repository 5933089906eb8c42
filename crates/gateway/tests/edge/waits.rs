//! Requests that wait for executions, and reads of many results.

use std::net::SocketAddr;
use std::time::SystemTime;

use config::Settings;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use protocol::ExecutionId;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::executions::register_functions;
use crate::support::{Call, PATIENCE, Sandbox, replied};

const PATH: &str = "/v1/spaces/default/executions";

/// The requests of a space that may wait, with the connection limit of [`start`].
const WAITS_MAX: usize = 6;

/// An edge whose jobs return their payloads. Those with the payload `"held"` run until the token is cancelled.
fn start(change: impl FnOnce(&mut Settings)) -> (Sandbox, CancellationToken) {
    let sandbox = Sandbox::with(|settings| {
        settings.limits.connections_max = 2 * WAITS_MAX;
        change(settings);
    });
    register_functions(&sandbox);
    let release = CancellationToken::new();
    let released = release.clone();
    sandbox.node.on_invoke(move |request| {
        let released = released.clone();
        async move {
            if request.payload.starts_with(br#""held""#) {
                released.cancelled().await;
            }
            Ok(replied(Some("application/json"), request.payload))
        }
    });
    (sandbox, release)
}

async fn queue(sandbox: &Sandbox, payload: &str) -> Value {
    let body = json!({ "function_name": "f", "payload": payload, "async": true });
    sandbox.invoke(body.to_string()).await.json()["execution"].take()
}

/// Sends a request that may wait for a minute, and fails unless the response comes much sooner.
async fn send(call: Call, address: SocketAddr) -> Value {
    let answer = timeout(PATIENCE, call.send(address)).await.unwrap();
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

fn wait_for(id: &Value, wait: &str) -> Call {
    Call::get(&format!("{PATH}/{}?wait={wait}", id.as_str().unwrap()))
}

fn read_many(body: &Value) -> Call {
    Call::post(&format!("{PATH}/results"), body.to_string())
}

/// Returns requests that are waiting for a held job on all listeners. One more exceeds the limit, and returns at once.
async fn fill_waits(sandbox: &Sandbox) -> FuturesUnordered<impl Future<Output = Value> + use<>> {
    let id = queue(sandbox, "held").await;
    let addresses = [
        sandbox.addresses.functions,
        sandbox.addresses.config,
        sandbox.inner,
    ];
    let requests = (0..=WAITS_MAX).map(|number| {
        let address = addresses[number % addresses.len()];
        let mut call = wait_for(&id, "60s");
        if address == sandbox.inner {
            call = call.header("authorization", "Bearer mine");
        }
        send(call, address)
    });
    let mut requests = FuturesUnordered::from_iter(requests);
    let excess = requests.next().await.unwrap();
    assert!(excess["endedAtMs"].is_null(), "{excess}");
    requests
}

#[tokio::test]
async fn waits_are_limited_and_return_when_the_job_has_finished() {
    let (sandbox, release) = start(|_| {});
    let requests = fill_waits(&sandbox).await;
    release.cancel();
    let executions: Vec<Value> = requests.collect().await;
    assert_eq!(executions.len(), WAITS_MAX);
    for execution in executions {
        assert_eq!(execution["result"]["value"], "held", "{execution}");
    }
}

#[tokio::test]
async fn waits_return_when_the_node_stops() {
    for is_alone in [false, true] {
        let (sandbox, _release) = start(|_| {});
        let requests = fill_waits(&sandbox).await;
        if is_alone {
            let edge = sandbox.serving.as_ref().unwrap();
            let deadline = Instant::now() + PATIENCE;
            edge.finish_running_requests(deadline).await;
        } else {
            sandbox.shutdown.cancel();
        }
        let executions: Vec<Value> = requests.collect().await;
        let is_unfinished = |execution: &Value| execution["endedAtMs"].is_null();
        assert!(executions.iter().all(is_unfinished), "{executions:?}");
    }
}

#[tokio::test]
async fn wait_returns_the_current_status_after_its_time() {
    let (sandbox, _release) = start(|_| {});
    let id = queue(&sandbox, "held").await;
    let began = Instant::now();
    let execution = send(wait_for(&id, "100ms"), sandbox.addresses.config).await;
    assert!(began.elapsed().as_millis() >= 100);
    assert!(execution["endedAtMs"].is_null(), "{execution}");
    let unknown = json!(ExecutionId::at(SystemTime::now()));
    for (call, status, expected) in [
        (wait_for(&unknown, "60s"), 404, "is not known"),
        (wait_for(&id, "61s"), 400, "at most 60s"),
        (
            read_many(&json!({"ids": [id], "wait": "soon"})),
            400,
            "at most 60s",
        ),
        (read_many(&json!({"ids": []})), 400, "ids has 0 entries"),
        (
            read_many(&json!({"ids": vec![&id; 1_001]})),
            400,
            "ids has 1001 entries",
        ),
        (read_many(&json!({"ids": ["7"]})), 400, "is a UUID"),
        (
            read_many(&json!({"ids": [id], "limit": 1})),
            400,
            "unknown field",
        ),
    ] {
        let answer = timeout(PATIENCE, sandbox.admin(call)).await.unwrap();
        assert_eq!(answer.status, status, "{answer:?}");
        assert!(answer.text().contains(expected), "{answer:?}");
    }
}

#[tokio::test]
async fn bulk_read_reports_each_execution_once() {
    let (sandbox, release) = start(|_| {});
    let address = sandbox.addresses.functions;
    let held = queue(&sandbox, "held").await;
    let quick = queue(&sandbox, "quick").await;
    let body = json!({"ids": [held, quick, quick], "wait": "60s"});
    let results = send(read_many(&body), address).await;
    assert_eq!(results["finished"].as_array().unwrap().len(), 1);
    assert_eq!(results["finished"][0]["result"]["value"], "quick");
    assert_eq!(results["pending"], json!([held]));

    // The node remembers that the job is unfinished, but must not reveal that to another space.
    let body = json!({"ids": [held], "wait": "60s"});
    let elsewhere = Call::post("/v1/spaces/other/executions/results", body.to_string());
    let expected = json!({"finished": [], "pending": [], "missing": [held]});
    assert_eq!(send(elsewhere, address).await, expected);

    release.cancel();
    let results = send(read_many(&body), address).await;
    assert_eq!(results["finished"][0]["id"], held);
}

#[tokio::test]
async fn results_beyond_the_size_limit_stay_pending() {
    let (sandbox, _release) = start(|settings| settings.executions.result_max.0 = 1 << 20);
    let address = sandbox.addresses.functions;
    sandbox
        .node
        .on_invoke(|_| async { Ok(replied(None, "x".repeat(900_000))) });
    let mut ids = Vec::new();
    for _ in 0..6 {
        let id = queue(&sandbox, "").await;
        send(wait_for(&id, "60s"), address).await;
        ids.push(id);
    }
    let results = send(read_many(&json!({"ids": ids})), address).await;
    assert_eq!(results["finished"].as_array().unwrap().len(), 4);
    assert_eq!(results["pending"], json!(ids[4..]));
}
