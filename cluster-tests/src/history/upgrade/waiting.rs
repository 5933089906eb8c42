//! Jobs and workflows that are accepted before the upgrade, wait during it, and must finish afterwards.

use std::fmt;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::{DETAILS_MAX, WAIT_MAX};
use crate::api::{Answer, send};
use crate::history::now_ms;
use crate::node::Node;
use crate::record::Record;
use crate::sandbox::Sandbox;
use crate::wait::{eventually, outage};
use crate::webhook::{Reaction, Webhook};
use crate::workflows::lines;

const EXECUTIONS: &str = "/v1/spaces/default/executions";

const JOB_FUNCTION: &str = "reminder";
const WORKFLOW_FUNCTION: &str = "workflow";

/// The delay of a job and the wait of a workflow. The last node should be upgraded before they end.
const DELAY_SECONDS: u32 = 300;

/// The result of a job and of a callback.
const RESULT: &str = "done";

/// The kinds with their names in the output, and how many of each are started.
const KINDS: [(Kind, &str, usize); 4] = [
    (Kind::Job, "delayed jobs", 36),
    (Kind::Timer, "timer workflows", 6),
    (Kind::Callback, "callback workflows", 6),
    (Kind::Failed, "resumed workflows", 1),
];

/// The executions that wait, and what their functions have done.
#[derive(Debug)]
pub(super) struct Waiting {
    nodes: Vec<Node>,
    executions: Vec<Execution>,
    /// Runs the jobs.
    webhook: Webhook,
    /// The file to which the workflows append the lines of [`crate::workflows`].
    record: PathBuf,
    _service: AbortOnDropHandle<()>,
}

/// How the executions ended.
#[derive(Debug, Default)]
pub(super) struct ExecutionResults {
    /// The kind of each execution that passed all checks.
    correct: Vec<Kind>,
    /// One line for each other execution.
    pub(super) wrong: Vec<String>,
    /// What the run could not test.
    notes: Vec<&'static str>,
}

/// What an execution waits for. A workflow has one step before that, and one after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Job,
    Timer,
    Callback,
    /// A workflow whose second step has failed.
    Failed,
}

#[derive(Debug)]
struct Execution {
    kind: Kind,
    /// Its idempotency key, which is also the name of a workflow.
    key: String,
    /// The body of its `POST /invoke`.
    body: Value,
    id: String,
    /// The earliest time at which it may continue.
    due_ms: u64,
}

impl Waiting {
    /// Starts the executions through the nodes in turn, and returns when all wait. `program` is that of `src/bin/workflow`.
    pub(super) async fn start(sandbox: &Sandbox, program: &Path) -> anyhow::Result<Self> {
        let webhook = Webhook::start(Reaction::Answer(RESULT)).await;
        let function = Record::http(JOB_FUNCTION, webhook.url());
        sandbox.register(&function).await;
        let program = program.to_str().context("the path is not UTF-8")?;
        let function = Record::command(WORKFLOW_FUNCTION, [program]).lambda();
        sandbox.register(&function.durable().concurrency(8)).await;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let service = listener.local_addr()?.to_string();
        let mut waiting = Self {
            nodes: sandbox.nodes(),
            executions: Vec::new(),
            webhook,
            record: sandbox.dir().join("workflows"),
            _service: AbortOnDropHandle::new(TaskTracker::new().spawn(fail_second_call(listener))),
        };
        std::fs::write(&waiting.record, "")?;
        for (kind, _, count) in KINDS {
            for _ in 0..count {
                Box::pin(waiting.add(kind, &service)).await?;
            }
        }
        Ok(waiting)
    }

    /// Completes the callbacks, resumes the failed workflow, and checks the end of each execution. Call it after the upgrade.
    ///
    /// `upgraded_ms` is when the last node got ready.
    pub(super) async fn finish(&self, upgraded_ms: u64) -> ExecutionResults {
        let mut ends = ExecutionResults::default();
        let has_delay = |execution: &&Execution| matches!(execution.kind, Kind::Job | Kind::Timer);
        let mut delayed = self.executions.iter().filter(has_delay);
        if delayed.any(|execution| execution.due_ms < upgraded_ms) {
            ends.notes
                .push("the upgrade was slow: some delays ended before it did");
        }

        let mut continued = Vec::new();
        for (place, execution) in self.executions.iter().enumerate() {
            // Not the node that accepted it.
            let node = self.node(place + 1);
            match Box::pin(self.trigger(node, execution)).await {
                Ok(()) => continued.push((node, execution)),
                Err(error) => ends.note_wrong(execution, &error),
            }
        }
        let last_due_ms = self
            .executions
            .iter()
            .map(|execution| execution.due_ms)
            .max();
        let give_up = Duration::from_millis(last_due_ms.unwrap_or(0).max(now_ms())) + WAIT_MAX;
        for (node, execution) in continued {
            match Box::pin(self.check_end(node, execution, give_up)).await {
                Ok(()) => ends.correct.push(execution.kind),
                Err(error) => ends.note_wrong(execution, &error),
            }
        }
        ends
    }

    /// Starts an execution, and waits until it waits or has failed.
    async fn add(&mut self, kind: Kind, service: &str) -> anyhow::Result<()> {
        let place = self.executions.len();
        let key = format!("{kind:?}-{place}").to_lowercase();
        let (body, delay_seconds) = if kind == Kind::Job {
            let body = json!({ "function_name": JOB_FUNCTION, "payload": { "id": key }, "delay_seconds": DELAY_SECONDS });
            (body, DELAY_SECONDS)
        } else {
            let wait_seconds = DELAY_SECONDS * u32::from(kind == Kind::Timer);
            let payload = json!({
                "id": key, "steps": 2, "waitAfter": 1, "waitSeconds": wait_seconds, "callback": kind == Kind::Callback,
                "service": (kind == Kind::Failed).then_some(service), "record": self.record,
            });
            let body = json!({ "function_name": WORKFLOW_FUNCTION, "payload": payload });
            (body, wait_seconds)
        };
        let due_ms = now_ms() + u64::from(delay_seconds) * 1_000;
        let node = self.node(place);
        let id = submit(node, &key, &body).await?;
        eventually(&format!("{key} waits"), WAIT_MAX, || async {
            let state = read(node, &id).await?;
            // A workflow also waits before its first invocation.
            let has_begun = !self.recorded(&key, "started")?.is_empty();
            let waits = match kind {
                Kind::Job => state["status"] == "queued",
                Kind::Timer | Kind::Callback => has_begun && state["workflow"]["isWaiting"] == true,
                Kind::Failed => state["status"] == "failed",
            };
            waits.then_some(()).with_context(|| state.to_string())
        })
        .await;
        self.executions.push(Execution {
            kind,
            key,
            body,
            id,
            due_ms,
        });
        Ok(())
    }

    /// Does what an execution waits for, unless that is a time.
    async fn trigger(&self, node: &Node, execution: &Execution) -> anyhow::Result<()> {
        check_key(node, execution).await?;
        let post = |path: &str| {
            let url = node.config_url(&format!("{EXECUTIONS}/{path}"));
            node.request(Method::POST, &url)
        };
        match execution.kind {
            Kind::Job | Kind::Timer => {}
            Kind::Callback => {
                let awaited = self.recorded(&execution.key, "awaits")?;
                let (_, id) = awaited.first().context("it has named no callback")?;
                let request = post(&format!("callbacks/{id}/succeed")).body(RESULT);
                expect(request, 204).await?;
            }
            Kind::Failed => {
                let request = post(&format!("{}/resume", execution.id)).json(&json!({}));
                expect(request, 200).await?;
            }
        }
        Ok(())
    }

    /// Waits for the end until `give_up`, which counts from 1970, and checks its time, its result and the runs.
    async fn check_end(
        &self,
        node: &Node,
        execution: &Execution,
        give_up: Duration,
    ) -> anyhow::Result<()> {
        let mut state = read(node, &execution.id).await?;
        while state["endedAtMs"].is_null() && Duration::from_millis(now_ms()) < give_up {
            outage(Duration::from_millis(200)).await;
            state = read(node, &execution.id).await?;
        }
        ensure!(state["status"] == "succeeded", "no success: {state}");
        let due_ms = execution.due_ms;
        let is_early = state["endedAtMs"].as_u64() < Some(due_ms);
        ensure!(!is_early, "it ended before {due_ms}: {state}");

        let value = &state["result"]["value"];
        let parsed = value.as_str().map(serde_json::from_str::<Value>);
        let result = parsed.and_then(Result::ok).unwrap_or_else(|| value.clone());
        let expected = self.check_runs(execution)?;
        ensure!(result == expected, "got {result}, expected {expected}");
        check_key(node, execution).await
    }

    /// Checks that nothing ran twice, except a step that failed. Returns the result that follows from the runs.
    fn check_runs(&self, execution: &Execution) -> anyhow::Result<Value> {
        let Execution { kind, key, .. } = execution;
        let expected: &[&str] = match kind {
            Kind::Job => {
                let runs = self.webhook.ids().get(key).copied().unwrap_or(0);
                ensure!(runs == 1, "it ran {runs} times, expected once");
                return Ok(json!(RESULT));
            }
            Kind::Timer | Kind::Callback => &["step-0", "step-1"],
            Kind::Failed => &["step-0", "step-1", "step-1"],
        };
        let (runs, steps): (Vec<_>, Vec<_>) = self.recorded(key, "started")?.into_iter().unzip();
        ensure!(steps == expected, "it ran {steps:?}, expected {expected:?}");
        let callback = (*kind == Kind::Callback).then_some(RESULT);
        Ok(json!({ "id": key, "steps": [runs.first(), runs.last()], "callback": callback }))
    }

    /// The run and the subject of each such line of a workflow.
    fn recorded(&self, workflow: &str, what: &str) -> anyhow::Result<Vec<(String, String)>> {
        let record = std::fs::read_to_string(&self.record)?;
        let found = lines(&record).filter(|line| line.workflow == workflow && line.what == what);
        let found = found.map(|line| (line.run.to_owned(), line.subject.to_owned()));
        Ok(found.collect())
    }

    fn node(&self, turn: usize) -> &Node {
        &self.nodes[turn % self.nodes.len()]
    }
}

impl ExecutionResults {
    fn note_wrong(&mut self, execution: &Execution, error: &anyhow::Error) {
        let Execution { key, id, .. } = execution;
        self.wrong.push(format!("{key} ({id}): {error:#}"));
    }
}

impl fmt::Display for ExecutionResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (kind, name, _) in KINDS {
            let count = self
                .correct
                .iter()
                .filter(|correct| **correct == kind)
                .count();
            writeln!(f, "{name:<18}{count:>7}")?;
        }
        writeln!(f, "{:<18}{:>7}", "wrong executions", self.wrong.len())?;
        for note in &self.notes {
            writeln!(f, "{note}")?;
        }
        for execution in self.wrong.iter().take(DETAILS_MAX) {
            writeln!(f, "wrong execution: {execution}")?;
        }
        Ok(())
    }
}

/// The service that both steps of the failing workflow call. It responds to the second call with an error.
async fn fail_second_call(listener: TcpListener) {
    let mut calls = 0_usize;
    while let Ok((mut stream, _)) = listener.accept().await {
        calls += 1;
        let mut line = String::new();
        // A broken connection fails the step, which the checks report.
        let _ = BufReader::new(&mut stream).read_line(&mut line).await;
        if calls == 2 {
            let _ = stream.write_all(b"the carrier is down").await;
        }
    }
}

/// Checks that a repeated key, and the name of a workflow, give the same execution.
async fn check_key(node: &Node, execution: &Execution) -> anyhow::Result<()> {
    let Execution { key, body, id, .. } = execution;
    let repeated = submit(node, key, body).await?;
    ensure!(repeated == *id, "its key now gives {repeated}");
    if execution.kind != Kind::Job {
        let path = format!("{EXECUTIONS}?function={WORKFLOW_FUNCTION}&name={key}");
        let request = node.request(Method::GET, &node.config_url(&path));
        let page = expect(request, 200).await?.json();
        ensure!(page["executions"][0]["id"] == *id, "its name gives {page}");
    }
    Ok(())
}

/// Sends an asynchronous invocation, and returns the id of its execution.
pub(super) async fn submit(node: &Node, key: &str, body: &Value) -> anyhow::Result<String> {
    let request = node
        .request(Method::POST, &node.functions_url("/invoke"))
        .header("prefer", "respond-async")
        .header("idempotency-key", key);
    let accepted = expect(request.json(body), 202).await?.json();
    let id = accepted["execution"].as_str().map(str::to_owned);
    id.with_context(|| format!("{accepted} names no execution"))
}

pub(super) async fn read(node: &Node, id: &str) -> anyhow::Result<Value> {
    let url = node.config_url(&format!("{EXECUTIONS}/{id}"));
    Ok(expect(node.request(Method::GET, &url), 200).await?.json())
}

/// Sends a request once, and fails at any other status.
pub(super) async fn expect(request: RequestBuilder, status: u16) -> anyhow::Result<Answer> {
    let answer = Box::pin(send(request)).await;
    let answer = answer.map_err(|lost| anyhow!("no response: {}", lost.what))?;
    ensure!(answer.status == status, "expected {status}: {answer:?}");
    Ok(answer)
}
