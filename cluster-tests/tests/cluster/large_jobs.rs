//! Jobs whose payloads and results are in the blob store.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::{Answer, Node, Record, Sandbox, eventually, until};
use futures_util::stream::{self, StreamExt};
use reqwest::Method;
use serde_json::{Value, json};

use crate::executions::{WAIT_MAX, path, reaches, submit};

/// Just above the size at which a payload leaves the queue.
const LARGE: usize = 66_000;

/// More than an etcd request can hold.
const HUGE: usize = 2_000_000;

/// How long a job may take while nodes are killed.
const RECOVERY_MAX: Duration = Duration::from_secs(100);

/// Echoes its request, and fails every eleventh one.
const FLAKY_SERVER: &str = r#"
import http.server, itertools, os
numbers = itertools.count(1)
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        self.send_response(200 if next(numbers) % 11 else 500)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *arguments):
        pass
class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 64
Server(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"#;

fn payload(number: usize, bytes: usize) -> Value {
    json!({"number": number, "text": "x".repeat(bytes)})
}

fn script(id: &str, script: &str) -> Record {
    Record::command(id, ["sh", "-c", script]).stdio()
}

/// The number of job blobs on a node's disk.
fn files(node: &Node) -> usize {
    let entries = std::fs::read_dir(node.data_dir().join("packages/jobs"));
    entries.map_or(0, Iterator::count)
}

/// The records of job blobs in etcd, as keys and values.
async fn records(sandbox: &Sandbox) -> Vec<(String, String)> {
    let prefix = format!("hearth/{}/job-blobs/", sandbox.id());
    sandbox.etcd().get_all(&prefix).await
}

async fn assert_result(node: &Node, id: &str, expected: &Value) {
    let execution = reaches(node, id, "succeeded").await;
    let url = execution["result"]["url"].as_str().unwrap();
    let answer = node.config(Method::GET, url, None).await;
    assert_eq!(answer.status, 200, "{}", answer.body);
    assert!(answer.json() == *expected, "the result of {id} differs");
}

/// Submits a large job in each way that the backend has, and reads the results on the last node.
async fn check_ways_to_accept(sandbox: &Sandbox) {
    sandbox.register(&script("echo", "cat")).await;
    for (id, limit) in [("serial", 1), ("pairs", 2)] {
        let record = script(id, "cat").delivery("concurrentPerGroup", json!(limit));
        sandbox.register(&record).await;
    }
    let first = sandbox.node(0);
    let mut jobs = Vec::new();
    for (function, bytes, mut body) in [
        ("echo", HUGE, json!({})),
        ("echo", LARGE, json!({"idempotency_key": "k"})),
        ("echo", LARGE, json!({"delay_seconds": 1})),
        ("serial", LARGE, json!({"group": "g"})),
        ("pairs", LARGE, json!({"group": "g"})),
    ] {
        body["function_name"] = json!(function);
        body["payload"] = payload(jobs.len(), bytes);
        jobs.push((submit(&first, None, &body).await, body["payload"].take()));
    }
    let items = [10, 11].map(|number| json!({"group": "g", "payload": payload(number, LARGE)}));
    let batch = json!({"function_name": "serial", "items": items});
    let request = first.request(Method::POST, &first.functions_url("/invoke/batch"));
    let accepted = send(request.json(&batch)).await.unwrap().json();
    for (index, item) in items.iter().enumerate() {
        let id = accepted["results"][index]["execution"].as_str().unwrap();
        jobs.push((id.to_owned(), item["payload"].clone()));
    }
    let last = sandbox.nodes().pop().unwrap();
    for (id, expected) in &jobs {
        assert_result(&last, id, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn large_jobs_run_with_etcd_and_survive_the_node_that_accepted_them() {
    let builder = Sandbox::builder().env("HEARTH_PACKAGES__SWEEP_INTERVAL", "1s");
    let sandbox = builder.nodes(3).start().await;
    let [first, second, third] = [0, 1, 2].map(|place| sandbox.node(place));
    sandbox.register(&script("later", "cat")).await;
    let expected = payload(0, LARGE);
    let body = json!({"function_name": "later", "payload": expected, "delay_seconds": 86_400});
    let waiting = submit(&first, None, &body).await;
    assert_eq!((files(&first), files(&second) + files(&third)), (1, 1));
    let unfinished = format!("{}/result", path(&waiting));
    assert_eq!(
        third.config(Method::GET, &unfinished, None).await.status,
        409
    );

    check_ways_to_accept(&sandbox).await;
    let body = json!({"function_name": "later", "payload": expected, "delay_seconds": 2});
    let id = submit(&first, None, &body).await;
    first.kill9();
    assert_result(&third, &id, &expected).await;
    let records = records(&sandbox).await;
    let in_use = records
        .iter()
        .filter(|(_, value)| !value.contains("released"));
    let in_use = Vec::from_iter(in_use.map(|(key, _)| key.rsplit('/').next().unwrap()));
    // The waiting job's payload, and eight results.
    assert_eq!(in_use.len(), 9);
    until("both nodes have every blob", WAIT_MAX, || async {
        let has =
            |node: &Node, name: &str| node.data_dir().join("packages/jobs").join(name).exists();
        in_use
            .iter()
            .all(|name| has(&second, name) && has(&third, name))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_large_jobs_run_with_nats() {
    Box::pin(check_ways_to_accept(
        &Sandbox::builder().nats().nodes(2).start().await,
    ))
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_jobs_run_on_one_node_and_dead_letters_keep_whole_results() {
    let builder = Sandbox::builder().env("HEARTH_EXECUTIONS__SWEEP_INTERVAL", "200ms");
    let sandbox = builder.embedded().nodes(1).start().await;
    check_ways_to_accept(&sandbox).await;

    let node = sandbox.node(0);
    let received = sandbox.dir().join("received");
    let to_file = format!(
        "cat > {0}/part && mv {0}/part {0}/notification",
        received.display()
    );
    let sink = script("sink", &to_file).delivery("attempts", json!(1));
    sandbox.register(&sink).await;
    let source = script("source", "cat").delivery("onSuccess", json!({"function": "sink"}));
    sandbox.register(&source).await;
    let expected = payload(0, LARGE);
    for _ in 0..2 {
        submit(
            &node,
            None,
            &json!({"function_name": "source", "payload": expected}),
        )
        .await;
    }
    until("both notifications have failed", WAIT_MAX, || async {
        node.dead_letters().await.len() == 2
    })
    .await;
    let stored = || node.metric("hearth_job_blob_bytes", "kind=\"notification\"");
    until("both are counted", WAIT_MAX, || async {
        stored().await > 4.0 * LARGE as f64
    })
    .await;

    std::fs::create_dir(&received).unwrap();
    let letters = node.dead_letters().await;
    let [deleted, redriven] = [0, 1].map(|index| letters[index]["id"].as_str().unwrap());
    for (method, path) in [
        (Method::DELETE, format!("/v1/dead-letters/{deleted}")),
        (Method::POST, format!("/v1/dead-letters/{redriven}/redrive")),
    ] {
        let answer = node.config(method, &path, None).await;
        assert!(answer.status < 300, "{answer:?}");
    }
    until("both are released", WAIT_MAX, || async {
        stored().await == 0.0
    })
    .await;
    let notification = std::fs::read(received.join("notification")).unwrap();
    let notification: Value = serde_json::from_slice(&notification).unwrap();
    let output = notification["result"]["value"].as_str().unwrap();
    assert!(serde_json::from_str::<Value>(output).unwrap() == expected);
}

/// Sends a request until a node gives a definite response.
async fn ask(nodes: &[Node], method: &Method, path: &str, body: Option<&Value>) -> Answer {
    eventually(path, RECOVERY_MAX, || async {
        let mut last = String::new();
        for node in nodes {
            let request = node.request(method.clone(), &node.functions_url(path));
            let request = match body {
                Some(body) => request.json(body),
                None => request,
            };
            match send(request).await {
                Ok(answer) if answer.status < 500 && answer.status != 429 => return Ok(answer),
                Ok(answer) => last = answer.body,
                Err(lost) => last = lost.what,
            }
        }
        Err(last)
    })
    .await
}

/// What happened to a job of the long test.
struct Finished {
    number: usize,
    /// `None` if it was cancelled.
    succeeded: Option<String>,
    failed_attempts: u64,
    retries: u64,
}

/// Runs a job until it succeeds or, for every twentieth, is cancelled.
async fn run_job(mut nodes: Vec<Node>, number: usize) -> Finished {
    nodes.rotate_left(number % 3);
    let key = number.to_string();
    let payload = payload(number, LARGE);
    let body = json!({"function_name": "flaky", "async": true, "idempotency_key": key, "payload": payload});
    let accepted = ask(&nodes, &Method::POST, "/invoke", Some(&body)).await;
    assert_eq!(accepted.status, 202, "{}", accepted.body);
    let mut id = accepted.json()["execution"].as_str().unwrap().to_owned();
    if number.is_multiple_of(20) {
        ask(&nodes, &Method::DELETE, &path(&id), None).await;
    }
    let mut finished = Finished {
        number,
        succeeded: None,
        failed_attempts: 0,
        retries: 0,
    };
    loop {
        let waiting = format!("{}?wait=5s", path(&id));
        let execution = eventually(&waiting, RECOVERY_MAX, || async {
            let execution = ask(&nodes, &Method::GET, &waiting, None).await.json();
            if execution["endedAtMs"].is_null() {
                return Err(execution.to_string());
            }
            Ok(execution)
        })
        .await;
        let attempts = execution["attemptsMade"].as_u64().unwrap();
        finished.failed_attempts += attempts.saturating_sub(1);
        match execution["status"].as_str().unwrap() {
            "cancelled" => return finished,
            "succeeded" => break,
            _ => {}
        }
        let retry = format!("{}/retry", path(&id));
        let retried = ask(&nodes, &Method::POST, &retry, None).await;
        assert_eq!(retried.status, 202, "{}", retried.body);
        id = retried.json()["execution"].as_str().unwrap().to_owned();
        finished.retries += 1;
    }
    nodes.rotate_left(1);
    assert!(is_result_stored(&nodes, &id, number).await, "{id} is gone");
    finished.succeeded = Some(id);
    finished
}

/// Returns `false` if the job's retention is over. Otherwise its result must be whole.
async fn is_result_stored(nodes: &[Node], id: &str, number: usize) -> bool {
    let answer = ask(nodes, &Method::GET, &format!("{}/result", path(id)), None).await;
    if answer.status == 404 && ask(nodes, &Method::GET, &path(id), None).await.status == 404 {
        return false;
    }
    assert_eq!(answer.status, 200, "{id}: {}", answer.body);
    assert!(answer.json() == payload(number, LARGE), "{id} differs");
    true
}

/// `HEARTH_TEST_JOBS` sets the number of jobs.
#[tokio::test(flavor = "multi_thread")]
async fn long_large_jobs_with_kills_retries_and_cancels_lose_and_leave_no_blob() {
    const ROUNDS: usize = 10;
    let jobs: usize =
        std::env::var("HEARTH_TEST_JOBS").map_or(10_000, |jobs| jobs.parse().unwrap());
    let sandbox = Sandbox::builder()
        .env("HEARTH_EXECUTIONS__KEEP_AGE_MAX", "60s")
        .env("HEARTH_EXECUTIONS__SWEEP_INTERVAL", "5s")
        .env("HEARTH_PACKAGES__SWEEP_INTERVAL", "3s")
        .env("HEARTH_PACKAGES__TRANSFER_TIMEOUT", "20s")
        .nodes(3)
        .start()
        .await;
    let flaky = Record::command("flaky", ["python3", "-c", FLAKY_SERVER]).concurrency(16);
    sandbox
        .register(&flaky.max(3).delivery("attempts", json!(2)))
        .await;
    let nodes = sandbox.nodes();
    let started = tokio::time::Instant::now();
    let mut all = Vec::<Finished>::new();
    let mut reread = 0;
    for round in 0..ROUNDS {
        let numbers = jobs * round / ROUNDS..jobs * (round + 1) / ROUNDS;
        let kill_at = numbers.start + numbers.len() / 2;
        let running = stream::iter(numbers).map(|number| run_job(nodes.clone(), number));
        let mut running = std::pin::pin!(running.buffer_unordered(32));
        let victim = &nodes[round % 3];
        while let Some(finished) = running.next().await {
            all.push(finished);
            if all.len() == kill_at {
                victim.kill9();
                if round == ROUNDS / 2 {
                    // It has lost its disk.
                    std::fs::remove_dir_all(victim.data_dir().join("packages/jobs")).unwrap();
                }
                victim.restart();
            }
        }
        victim.wait_ready(RECOVERY_MAX).await;
        // The results from before the kill must still be there.
        for finished in all[..kill_at].iter().rev().take(100) {
            if let Some(id) = &finished.succeeded {
                reread += usize::from(is_result_stored(&nodes, id, finished.number).await);
            }
        }
    }
    let ran_for = started.elapsed();
    let cancelled = all.iter().filter(|job| job.succeeded.is_none()).count();
    let attempts: u64 = all.iter().map(|job| job.failed_attempts).sum();
    let retries: u64 = all.iter().map(|job| job.retries).sum();
    assert!(cancelled > 0 && attempts > 0 && reread > 0);

    eventually("no blob is left", Duration::from_mins(5), || async {
        let on_disk: usize = nodes.iter().map(files).sum();
        if on_disk > 0 {
            return Err(format!("{on_disk} files"));
        }
        let records = records(&sandbox).await;
        match records.first() {
            Some((_, record)) => Err(record.clone()),
            None => Ok(()),
        }
    })
    .await;
    println!(
        "{jobs} jobs in {ran_for:.0?} with {ROUNDS} kills: {cancelled} cancelled, {attempts} repeated attempts, \
         {retries} retried by hand, {reread} results read again after a kill; no blob was left after {:.0?}",
        started.elapsed()
    );
}
