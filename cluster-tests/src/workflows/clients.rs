//! Starts workflows, completes their callbacks and reads their results, using the nodes in turn.

use std::collections::HashMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::{Findings, History, callback_result, lines};
use crate::api::{Answer, send};
use crate::wait::eventually;
use crate::{Node, Record, Sandbox};

const EXECUTIONS: &str = "/v1/spaces/default/executions";

const STEPS: usize = 10;

/// The most requests at a time.
const REQUESTS_MAX: usize = 32;

/// How long a client waits for one node, which may be paused.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The bounds of the pause between two requests about one workflow.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// How long a line may take to appear in the record, including a takeover.
const RECORDED: Duration = Duration::from_mins(1);

/// The clients of workflows with five steps, a wait, a callback and five more steps.
#[derive(Debug)]
pub struct Clients {
    /// The nodes that get requests.
    nodes: Vec<Node>,
    dir: PathBuf,
    record: File,
    callbacks: Mutex<Callbacks>,
    requests: Semaphore,
    turn: AtomicUsize,
    is_held: bool,
}

/// Follows the record for the ids of callbacks, as an approver reads the mail that a workflow sends.
#[derive(Debug)]
struct Callbacks {
    record: File,
    unread: String,
    ids: HashMap<String, String>,
}

impl Clients {
    /// The id of the durable function.
    pub const FUNCTION: &str = "workflow";

    /// The step whose body lasts until [`Clients::release`], after [`Clients::holding`].
    pub const HELD_STEP: &'static str = "step-3";

    /// Registers the function, whose `program` is that of `src/bin/workflow`.
    ///
    /// # Panics
    /// When that fails, or the record cannot be created.
    pub async fn register(sandbox: &Sandbox, program: &str) -> Self {
        let function = Record::command(Self::FUNCTION, [program])
            .lambda()
            .durable();
        let function = function.concurrency(32).timeout_ms(60_000);
        sandbox.register(&function).await;
        let dir = sandbox.dir().join("workflows");
        std::fs::create_dir(&dir).expect("make the directory of the record");
        let path = dir.join("record");
        let record = File::options().create(true).append(true).open(&path);
        Self {
            nodes: sandbox.nodes(),
            dir,
            record: record.expect("create the record"),
            callbacks: Mutex::new(Callbacks {
                record: File::open(path).expect("open the record"),
                unread: String::new(),
                ids: HashMap::new(),
            }),
            requests: Semaphore::new(REQUESTS_MAX),
            turn: AtomicUsize::new(0),
            is_held: false,
        }
    }

    /// Makes each run stay in the body of [`Clients::HELD_STEP`] until it is released.
    #[must_use]
    pub fn holding(mut self) -> Self {
        self.is_held = true;
        self
    }

    /// Lets all held runs continue, also later ones.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn release(&self) {
        std::fs::write(self.dir.join("all"), "").expect("write the file that releases all runs");
    }

    /// Lets one held run continue, and send its checkpoints to this node.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn release_to(&self, run: &str, node: &Node) {
        let draft = self.dir.join("draft");
        std::fs::write(&draft, node.functions_url("")).expect("write the node's address");
        // The file appears with its content.
        std::fs::hard_link(draft, self.dir.join(run)).expect("release the run");
    }

    /// Starts a workflow every `pace`, and follows each until it has ended, or for `bound`.
    pub async fn run(&self, count: usize, pace: Duration, bound: Duration) {
        let workflows = (0_u32..).take(count).map(|number| async move {
            sleep(pace * number).await;
            // The checker reports a workflow without an end.
            let _ = timeout(bound, Box::pin(self.follow(&format!("w{number}")))).await;
        });
        join_all(workflows).await;
    }

    /// Checks the record.
    pub fn evaluate(&self) -> Findings {
        History::parse(&self.read()).evaluate(STEPS)
    }

    /// The runs that have written this line, in the order of time. `subject` is a prefix.
    pub fn runs(&self, what: &str, subject: &str) -> Vec<String> {
        let record = self.read();
        let found =
            lines(&record).filter(|line| line.what == what && line.subject.starts_with(subject));
        found.map(|line| line.run.to_owned()).collect()
    }

    /// Waits until [`Clients::runs`] has at least `count` entries, and returns them.
    ///
    /// # Panics
    /// When that takes too long.
    pub async fn wait_runs(&self, count: usize, what: &str, subject: &str) -> Vec<String> {
        let goal = format!("the record has {count} times {what} {subject}");
        eventually(&goal, RECORDED, || async {
            let runs = self.runs(what, subject);
            if runs.len() >= count {
                Ok(runs)
            } else {
                Err(runs.len())
            }
        })
        .await
    }

    async fn follow(&self, name: &str) {
        self.note(&format!("submitted {name} - -"));
        let execution = self.start(name).await;
        let mut pause = PAUSE_MAX;
        let mut is_completed = false;
        let mut next_read = Instant::now() + pause;
        loop {
            sleep(PAUSE_MIN).await;
            if !is_completed && self.complete_callback(name).await {
                (pause, is_completed) = (PAUSE_MIN, true);
                next_read = Instant::now() + pause;
            }
            if Instant::now() >= next_read {
                if let Some(end) = self.read_end(&execution).await {
                    self.note(&format!("ended {name} {end}"));
                    return;
                }
                pause = (pause * 2).min(PAUSE_MAX);
                next_read = Instant::now() + pause;
            }
        }
    }

    /// Repeats the start with one key until a node accepts it, and returns the execution's id.
    async fn start(&self, name: &str) -> String {
        let hold = self.is_held.then(|| json!({ "step": 3, "dir": self.dir }));
        let payload = json!({
            "id": name, "steps": STEPS, "stepMs": 10, "waitAfter": STEPS / 2, "waitSeconds": 1, "callback": true,
            "record": self.dir.join("record"), "hold": hold,
        });
        let body = json!({ "function_name": Self::FUNCTION, "payload": payload });
        loop {
            let node = self.next_node();
            let request = node
                .request(Method::POST, &node.functions_url("/invoke"))
                .header("prefer", "respond-async")
                .header("idempotency-key", name);
            if let Some(answer) = self.send(request.json(&body)).await {
                assert_eq!(answer.status, 202, "start {name}: {answer:?}");
                let id = answer.json()["execution"].as_str().map(str::to_owned);
                return id.expect("a 202 names the execution");
            }
            sleep(PAUSE_MIN).await;
        }
    }

    /// Tries once, if the workflow has named its callback. Returns whether the callback has ended.
    async fn complete_callback(&self, name: &str) -> bool {
        let Some(id) = self.callbacks.lock().find(name) else {
            return false;
        };
        let node = self.next_node();
        let url = node.config_url(&format!("{EXECUTIONS}/callbacks/{id}/succeed"));
        let request = node.request(Method::POST, &url).body(callback_result(name));
        let Some(answer) = self.send(request).await else {
            return false;
        };
        // 409 follows an attempt whose answer was lost.
        assert!(matches!(answer.status, 204 | 409), "{name}: {answer:?}");
        true
    }

    /// Returns the status and the result or error, if the execution has ended.
    async fn read_end(&self, id: &str) -> Option<String> {
        let node = self.next_node();
        let url = node.config_url(&format!("{EXECUTIONS}/{id}"));
        let answer = self.send(node.request(Method::GET, &url)).await?;
        assert_eq!(answer.status, 200, "read {id}: {answer:?}");
        let execution = answer.json();
        let status = execution["status"].as_str()?;
        let outcome = match (status, &execution["result"]["value"]) {
            ("succeeded", Value::String(text)) => text.clone(),
            ("succeeded", value) => value.to_string(),
            ("failed" | "cancelled", _) => execution["error"].to_string(),
            _ => return None,
        };
        Some(format!("{status} {outcome}"))
    }

    /// Returns `None` if the request is to be repeated.
    async fn send(&self, request: RequestBuilder) -> Option<Answer> {
        let _permit = self.requests.acquire().await.ok()?;
        let answer = send(request.timeout(REQUEST_TIMEOUT)).await.ok()?;
        (answer.status < 500 && answer.status != 429).then_some(answer)
    }

    fn next_node(&self) -> &Node {
        &self.nodes[self.turn.fetch_add(1, Ordering::Relaxed) % self.nodes.len()]
    }

    pub(super) fn note(&self, line: &str) {
        let written = (&self.record).write_all(format!("{line}\n").as_bytes());
        written.expect("append to the record");
    }

    fn read(&self) -> String {
        std::fs::read_to_string(self.dir.join("record")).expect("read the record")
    }
}

impl Callbacks {
    fn find(&mut self, workflow: &str) -> Option<String> {
        let read = self.record.read_to_string(&mut self.unread);
        read.expect("read the record");
        for line in lines(&self.unread).filter(|line| line.what == "awaits") {
            let workflow = line.workflow.to_owned();
            let id = line.subject.to_owned();
            self.ids.insert(workflow, id);
        }
        let complete = self.unread.rfind('\n').map_or(0, |end| end + 1);
        self.unread.replace_range(..complete, "");
        self.ids.get(workflow).cloned()
    }
}
