//! Progress, cancellation, timeouts and logs of jobs that use the Python library. Their instance is not on the node that holds
//! their deliveries.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::path::Path;
use std::time::Duration;

use cluster_tests::api::send;
use cluster_tests::{Node, Record, Sandbox, eventually, program};
use reqwest::Method;
use serde_json::{Value, json};

const WAIT_MAX: Duration = Duration::from_secs(30);

struct Scene {
    sandbox: Sandbox,
    /// The node that accepts the jobs.
    entry: Node,
    /// The process ID of the only instance.
    process: Value,
}

impl Scene {
    async fn start(timeout_ms: u32) -> Self {
        let sandbox = Sandbox::processes(2).await;
        let program = program::path("sdk/running_jobs.py");
        let library = Path::new(env!("CARGO_MANIFEST_DIR")).join("../sdk/python");
        let record = Record::command("work", ["python3", "-B", program.to_str().unwrap()])
            .env("PYTHONPATH", library.to_str().unwrap())
            .env("STATE", sandbox.dir().to_str().unwrap())
            .env("HOST", "127.0.0.1")
            .concurrency(4)
            .max(1)
            .timeout_ms(timeout_ms);
        let (answer, home) = sandbox.register_warm(&record, json!("")).await;
        Self {
            entry: sandbox.others(home.name()).remove(0),
            process: answer.result()["process"].clone(),
            sandbox,
        }
    }

    /// Queues a job, waits for its first progress, and returns its path.
    async fn run(&self, name: &str) -> String {
        let body = json!({ "function_name": "work", "payload": name, "async": true });
        let request = self
            .entry
            .request(Method::POST, &self.entry.functions_url("/invoke"));
        let accepted = send(request.json(&body)).await.unwrap().json();
        let id = accepted["execution"].as_str().unwrap();
        let path = format!("/v1/spaces/default/executions/{id}");
        self.wait_for(&path, |job| job["progress"].is_string())
            .await;
        path
    }

    async fn wait_for(&self, path: &str, is_reached: impl Fn(&Value) -> bool) -> Value {
        eventually("the job changes", WAIT_MAX, || async {
            let answer = self.entry.config(Method::GET, path, None).await;
            let job = answer.json();
            is_reached(&job).then_some(job).ok_or(answer.body)
        })
        .await
    }

    /// Waits for a job's marked line. Returns the texts of its lines, and whether they may include other calls.
    async fn logs(&self, job: &Value) -> (Vec<Value>, bool) {
        let url = self.entry.config_url(job["logs"].as_str().unwrap());
        eventually("the logs are stored", WAIT_MAX, || async {
            let response = self.entry.request(Method::GET, &url).send().await.unwrap();
            let is_overlapping = response.headers().contains_key("x-hearth-overlapping");
            let body = response.text().await.unwrap();
            let lines = body
                .lines()
                .map(|line| serde_json::from_str::<Value>(line).unwrap());
            let texts = Vec::from_iter(lines.map(|line| line["text"].clone()));
            let has_own_line = body.contains(r#""marked "#);
            has_own_line.then_some((texts, is_overlapping)).ok_or(body)
        })
        .await
    }

    /// What the handlers have done, in order.
    fn events(&self) -> String {
        std::fs::read_to_string(self.sandbox.dir().join("events")).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cancel_stops_one_handler_and_each_job_has_its_own_logs() {
    let scene = Scene::start(60_000).await;
    let neighbour = scene.run("neighbour").await;
    let is_cancelled = |job: &Value| job["status"] == "cancelled";

    let path = scene.run("slow").await;
    let forged = format!("{path}/progress?attempt=1");
    let forged = scene
        .entry
        .config(Method::PUT, &forged, Some(&json!(1)))
        .await;
    assert_eq!(forged.status, 403, "{forged:?}");
    let answer = scene.entry.config(Method::DELETE, &path, None).await;
    assert!(answer.json()["cancelRequestedAtMs"].is_u64(), "{answer:?}");
    let job = scene.wait_for(&path, is_cancelled).await;
    assert!(scene.events().contains("slow ends"));
    assert_eq!(job["progress"], "stopped", "{job}");
    assert_eq!(scene.logs(&job).await, (vec![json!("marked slow")], false));

    let path = scene.run("raw").await;
    scene.entry.config(Method::DELETE, &path, None).await;
    scene.wait_for(&path, is_cancelled).await;
    assert!(!scene.events().contains("neighbour ends"));

    std::fs::write(scene.sandbox.dir().join("finish"), "").unwrap();
    let job = scene
        .wait_for(&neighbour, |job| job["status"] == "succeeded")
        .await;
    assert_eq!(job["attemptsMade"], 1, "{job}");
    let texts = vec![json!("unmarked raw"), json!("marked neighbour")];
    assert_eq!(scene.logs(&job).await, (texts, true));
    let next = scene.entry.invoke("work", json!("")).await;
    assert_eq!(next.result()["process"], scene.process);
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_after_a_timeout_waits_for_the_handler_and_gets_its_last_progress() {
    let scene = Scene::start(2_000).await;
    let path = scene.run("slow").await;
    let job = scene
        .wait_for(&path, |job| job["status"] == "succeeded")
        .await;
    assert_eq!(
        job["attempts"][0]["error"]["code"], "deadline_exceeded",
        "{job}"
    );
    let expected = json!({ "process": scene.process, "resumed": "stopped" });
    assert_eq!(job["result"]["value"], expected, "{job}");
    let events = scene.events();
    assert!(
        events.ends_with("slow starts\nslow ends\nslow resumes\n"),
        "{events}"
    );
}
