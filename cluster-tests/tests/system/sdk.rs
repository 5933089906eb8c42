//! The libraries in `sdk/`: their own tests, and the programs of `clients/sdk` on two nodes with authentication.

#![expect(clippy::unwrap_used, reason = "a helper that panics fails its test")]

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use cluster_tests::account::{Person, SPACE};
use cluster_tests::program::{self, library, stdout_of};
use cluster_tests::workflows::scenario::with_quick_takeover;
use cluster_tests::{Node, Record, Sandbox, until};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::process::Command;

const WAIT_MAX: Duration = Duration::from_mins(1);
const TRACE_ID: &str = "0af7651916cd43dd8448eb211c80319c";

/// A cluster with the functions of one language's program, in a space other than `default`.
struct Application {
    sandbox: Sandbox,
    command: [String; 2],
    env: [(&'static str, String); 4],
    api_key: String,
}

#[tokio::test]
async fn heavy_python_library_passes_its_own_tests() {
    let mut command = Command::new("python3");
    command.args(["-B", "-m", "unittest"]);
    command.current_dir(source("python"));
    stdout_of("the Python tests", command).await;
}

#[tokio::test]
async fn heavy_typescript_library_passes_its_own_tests() {
    let mut command = Command::new("node");
    command.arg("--test").current_dir(source("typescript"));
    stdout_of("the TypeScript tests", command).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heavy_python_library_survives_a_full_queue_and_a_killed_node() {
    Box::pin(check_library("python3", "sdk/app.py")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeat_heavy_typescript_library_survives_a_full_queue_and_a_killed_node() {
    Box::pin(check_library("node", "sdk/app.mjs")).await;
}

async fn check_library(interpreter: &str, file: &str) {
    let application = Application::start(interpreter, file).await;
    application.check_calls_from_a_function().await;

    let mut outcomes = application.produce("fill").await;
    assert!(outcomes.values().any(|outcome| outcome != "rejected"));
    application.post("functions/paused/resume", None).await;
    application.wait_for_jobs().await;

    let kill = async {
        until("jobs are running", WAIT_MAX, || async {
            application.runs("stream").len() >= 20
        })
        .await;
        application.sandbox.node(0).kill9();
    };
    outcomes.extend(tokio::join!(application.produce("stream"), kill).0);
    application.wait_for_jobs().await;
    application.check_outcomes(&outcomes);
}

impl Application {
    async fn start(interpreter: &str, file: &str) -> Self {
        let builder = with_quick_takeover().env("HEARTH_QUEUE__CLUSTER_BYTES_MAX", "128KiB");
        let sandbox = builder.nodes(2).auth_required().start().await;
        let person = Person::sign_up(&sandbox).await;
        let text = |path: PathBuf| path.display().to_string();
        let python_path = [source("python"), program::path("sdk")].map(text);
        let application = Self {
            command: [interpreter.to_owned(), text(program::path(file))],
            env: [
                ("PYTHONPATH", python_path.join(":")),
                ("PYTHONDONTWRITEBYTECODE", "1".to_owned()),
                ("HOST", "127.0.0.1".to_owned()),
                ("RUNS", text(sandbox.dir().join("runs"))),
            ],
            api_key: person.api_key(&["invoke", "read"]).await,
            sandbox,
        };
        let command = application.command.each_ref().map(String::as_str);
        let handler = |id| Record::command(id, command).concurrency(8);
        for id in ["work", "sink", "paused", "echo"] {
            application.register(handler(id)).await;
        }
        application.post("functions/paused/pause", None).await;
        let python = text(library("venv/bin/python"));
        let runtime = [&*python, "-m", "awslambdaric", "workflow.handler"];
        let flow = Record::command("flow", runtime).lambda().durable();
        let flow = flow.env("AWS_EC2_METADATA_DISABLED", "true");
        application.register(flow.memory_mb(256)).await;
        let subscription = json!({ "event": "noted", "functionId": "sink" });
        application.post("subscriptions", Some(&subscription)).await;
        // This comes last, so that a node that can run it knows the other records too.
        application.register(handler("caller")).await;
        application
    }

    async fn register(&self, record: Record) {
        let record = record.max(1).timeout_ms(60_000);
        let env = self.env.iter();
        let record = env.fold(record, |record, (name, value)| record.env(name, value));
        let body = self.sandbox.record(&record);
        self.post("functions", Some(&body)).await;
    }

    /// Changes the configuration through the node that the test calls, which therefore knows of the change at once.
    async fn post(&self, path: &str, body: Option<&Value>) {
        let path = format!("/v1/spaces/{SPACE}/{path}");
        let answer = self.sandbox.node(0).config(Method::POST, &path, body).await;
        assert!(answer.status < 300, "{path}: {answer:?}");
    }

    async fn check_calls_from_a_function(&self) {
        let node = self.sandbox.node(0);
        let request = self.sandbox.client().post(node.functions_url("/invoke"));
        let request = request
            .bearer_auth(&self.api_key)
            .header("traceparent", format!("00-{TRACE_ID}-b7ad6b7169203331-01"))
            .json(&json!({ "function_name": "caller", "space": SPACE }));
        let reply: Value = request.send().await.unwrap().json().await.unwrap();
        let report = &reply["result"];
        let errors = json!(["conflict", "function_failed", "not_found", "forbidden"]);
        assert_eq!(report["errors"], errors, "{reply}");
        let approval: Value = report["workflow"][0].as_str().unwrap().parse().unwrap();
        assert_eq!(approval, json!({ "by": "Åsa" }));
        assert_eq!(report["workflow"][1], "lost");
        assert_eq!(report["invoked"]["attempt"], Value::Null);
        assert_eq!(report["delayed"]["attempt"], 2);
        assert_eq!(report["mapped"], json!([true, true, true]));
        assert_eq!(report["delayed"]["group"], "é 1");

        let listed = read(&node, "executions?function=work").await;
        let [permanent, delayed] = [0, 1].map(|index| &listed["executions"][index]);
        assert_eq!(permanent["id"], report["permanent"]);
        assert_eq!(permanent["attemptsMade"], 1);
        let time =
            |attempt: usize, name: &str| delayed["attempts"][attempt][name].as_u64().unwrap();
        assert!(
            time(1, "startedAtMs") >= time(0, "startedAtMs") + 3_000,
            "{delayed}"
        );
        let deadline = report["delayed"]["deadline"].as_u64().unwrap();
        assert!(
            deadline.abs_diff(time(1, "endedAtMs") + 60_000) < 20_000,
            "{reply}"
        );

        until("the event is delivered", WAIT_MAX, || async {
            !self.runs("event").is_empty()
        })
        .await;
        assert_eq!(self.runs("event")[0]["group"], "é 1");
        let runs = self.runs("");
        assert_eq!(runs.len(), 3, "one event and two nested calls: {runs:?}");
        for run in runs {
            assert!(run["trace"].to_string().contains(TRACE_ID), "{run}");
        }
    }

    /// Runs the program outside the cluster, and returns the outcome for each payload.
    async fn produce(&self, step: &str) -> BTreeMap<String, String> {
        let mut command = Command::new(&self.command[0]);
        command
            .args([&self.command[1], step])
            .envs(self.env.clone())
            .env_remove("HEARTH_URL")
            .env(
                "HEARTH_FUNCTIONS_API",
                self.sandbox.node(0).functions_url(""),
            )
            .env("OTHER_NODE", self.sandbox.node(1).functions_url(""))
            .env("HEARTH_TOKEN", &self.api_key)
            .env("HEARTH_SPACE", SPACE);
        serde_json::from_str(&stdout_of(step, command).await).unwrap()
    }

    async fn wait_for_jobs(&self) {
        let node = self.sandbox.node(1);
        until("all jobs have finished", WAIT_MAX, || async {
            let listed = read(&node, "executions?limit=1000").await;
            let mut executions = listed["executions"].as_array().unwrap().iter();
            executions.all(|execution| execution["endedAtMs"].is_u64())
        })
        .await;
    }

    /// An accepted job ran under its own ID only, a rejected one never ran, and no call created two jobs.
    fn check_outcomes(&self, outcomes: &BTreeMap<String, String>) {
        let runs = self.runs("");
        for (tag, outcome) in outcomes {
            let of_tag = runs.iter().filter(|run| run["tag"] == *tag);
            let ids: BTreeSet<_> = of_tag.map(|run| run["id"].as_str().unwrap()).collect();
            match outcome.as_str() {
                "rejected" => assert!(ids.is_empty(), "{tag}: {ids:?}"),
                "unknown" => assert!(ids.len() <= 1, "{tag}: {ids:?}"),
                id => assert_eq!(ids, BTreeSet::from([id]), "{tag}"),
            }
        }
    }

    /// The runs of `sink` whose tag has this prefix.
    fn runs(&self, prefix: &str) -> Vec<Value> {
        let text = std::fs::read_to_string(self.sandbox.dir().join("runs")).unwrap_or_default();
        let lines = text
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'));
        let runs = lines.map(|line| line.parse::<Value>().unwrap());
        runs.filter(|run| run["tag"].as_str().unwrap().starts_with(prefix))
            .collect()
    }
}

async fn read(node: &Node, path: &str) -> Value {
    let path = format!("/v1/spaces/{SPACE}/{path}");
    node.config(Method::GET, &path, None).await.json()
}

fn source(language: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../sdk")
        .join(language)
}
