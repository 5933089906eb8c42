//! One invocation: it replays the execution's state, runs what is left, and sends checkpoints as AWS's SDKs do.

use std::collections::HashMap;
use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::connection::{Connection, encode};

/// The pause before each attempt of a request. The second has none, since the node may have closed an idle connection.
const PAUSES_MS: [u64; 5] = [0, 0, 100, 400, 1_000];

/// How often a held step looks for its file.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// The payload of an execution. Every field is optional.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Shape {
    /// The workflow's name in the record and the result; one word.
    id: String,
    /// The number of steps. Each is one checkpoint, and its result names the invocation that ran it.
    steps: usize,
    /// How long the body of a step takes.
    step_ms: u64,
    /// The length of the wait; 0 for none.
    wait_seconds: u32,
    /// Whether a callback follows the wait.
    callback: bool,
    /// The number of steps before the wait and the callback; all if absent.
    wait_after: Option<usize>,
    /// Whether the result has the [`Timings`].
    timings: bool,
    /// The file to which it appends the lines that `cluster_tests::workflows::History` reads.
    record: Option<PathBuf>,
    /// A step whose body lasts until the test ends it.
    hold: Option<Hold>,
    /// The address to which each step sends `TIME step ID/STEP`. Any response is an error, with which the step fails for good.
    service: Option<String>,
}

/// The body of `step`, from 0, ends when `dir` has a file with the name of the run, or the file `all`. If the former has a
/// URL, further checkpoints go there.
#[derive(Deserialize)]
struct Hold {
    step: usize,
    dir: PathBuf,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Timings {
    /// How long the checkpoint of each step took.
    checkpoint_us: Vec<u64>,
    /// From the scheduled end of the wait to the invocation that saw it.
    wake_late_ms: Option<f64>,
}

/// Why the workflow does not reach its end in this invocation.
enum Exit {
    Pending,
    /// A step has failed with this error.
    StepFailed(Value),
    /// The node rejected a request with a permanent error.
    Failed(String),
    Thrown(anyhow::Error),
}

impl<E: Into<anyhow::Error>> From<E> for Exit {
    fn from(error: E) -> Self {
        Self::Thrown(error.into())
    }
}

struct Run<'a> {
    service: &'a mut Connection,
    /// Names this invocation in the record and in the results of its steps.
    name: String,
    path: String,
    token: String,
    began: SystemTime,
    operations: HashMap<String, Value>,
    shape: Shape,
    record: Option<File>,
    timings: Timings,
}

/// Runs an invocation, and returns its answer. An error is what an SDK throws.
pub(crate) fn invoke(service: &mut Connection, id: &str, event: &[u8]) -> anyhow::Result<Value> {
    let began = SystemTime::now();
    let mut event: Value = serde_json::from_slice(event)?;
    let arn = text(&event["DurableExecutionArn"])?;
    let mut run = Run {
        service,
        name: format!("{id}.{}", std::process::id()),
        path: format!("/2025-12-01/durable-executions/{}", encode(arn)),
        token: text(&event["CheckpointToken"])?.to_owned(),
        began,
        operations: HashMap::new(),
        shape: Shape::default(),
        record: None,
        timings: Timings::default(),
    };
    match run.replay(event["InitialExecutionState"].take()) {
        Ok(result) => Ok(json!({ "Status": "SUCCEEDED", "Result": result.to_string() })),
        Err(Exit::Pending) => Ok(json!({ "Status": "PENDING" })),
        Err(Exit::StepFailed(error)) => Ok(json!({ "Status": "FAILED", "Error": error })),
        Err(Exit::Failed(message)) => Ok(json!({
            "Status": "FAILED",
            "Error": { "ErrorType": "CheckpointError", "ErrorMessage": message },
        })),
        Err(Exit::Thrown(error)) => Err(error),
    }
}

impl Run<'_> {
    fn replay(&mut self, state: Value) -> Result<Value, Exit> {
        self.load(state)?;
        let execution = self
            .operations
            .values()
            .find(|operation| operation["Type"] == "EXECUTION");
        let execution = execution.context("the state has no execution")?;
        self.shape = serde_json::from_str(text(&execution["ExecutionDetails"]["InputPayload"])?)?;
        if let Some(path) = &self.shape.record {
            self.record = Some(File::options().create(true).append(true).open(path)?);
        }
        self.record("invoked", "-")?;

        let count = self.shape.steps;
        let before = self.shape.wait_after.unwrap_or(count).min(count);
        let mut steps = Vec::new();
        for number in 0..before {
            steps.push(self.step(number)?);
        }
        if self.shape.wait_seconds > 0 {
            self.wait()?;
        }
        let callback = self.shape.callback.then(|| self.callback()).transpose()?;
        for number in before..count {
            steps.push(self.step(number)?);
        }
        let mut result = json!({ "id": self.shape.id, "steps": steps, "callback": callback });
        if self.shape.timings {
            result["checkpointUs"] = json!(self.timings.checkpoint_us);
            result["wakeLateMs"] = json!(self.timings.wake_late_ms);
        }
        Ok(result)
    }

    /// Returns the name of the run that produced the step's result.
    fn step(&mut self, number: usize) -> Result<String, Exit> {
        let id = format!("step-{number}");
        if let Some(step) = self.operations.get(&id) {
            let details = &step["StepDetails"];
            match text(&step["Status"])? {
                "SUCCEEDED" => return Ok(serde_json::from_str(text(&details["Result"])?)?),
                "FAILED" => return Err(Exit::StepFailed(details["Error"].clone())),
                _ => {}
            }
        }
        self.record("started", &id)?;
        if let Some(error) = self.call_service(&id)? {
            let mut updates = [step_update(&id, "START"), step_update(&id, "FAIL")];
            updates[1]["Error"] = error.clone();
            self.checkpoint(&id, &updates)?;
            return Err(Exit::StepFailed(error));
        }
        thread::sleep(Duration::from_millis(self.shape.step_ms));
        let hold = self.shape.hold.as_ref().filter(|hold| hold.step == number);
        if let Some(dir) = hold.map(|hold| hold.dir.clone()) {
            // The empty checkpoint shows in the record that this invocation is the current one.
            self.checkpoint("poll", &[])?;
            while !dir.join(&self.name).exists() && !dir.join("all").exists() {
                thread::sleep(LOOK_INTERVAL);
            }
            let url = std::fs::read_to_string(dir.join(&self.name)).unwrap_or_default();
            if !url.is_empty() {
                *self.service = Connection::new(&url);
            }
        }
        let updates = step_updates(&id, &json!(self.name));
        let begun = Instant::now();
        self.checkpoint(&id, &updates)?;
        let took_us = u64::try_from(begun.elapsed().as_micros())?;
        self.timings.checkpoint_us.push(took_us);
        Ok(self.name.clone())
    }

    /// Calls [`Shape::service`] for a step, and returns its error.
    fn call_service(&self, step: &str) -> anyhow::Result<Option<Value>> {
        let Some(address) = &self.shape.service else {
            return Ok(None);
        };
        let now_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis();
        let mut stream = TcpStream::connect(address.as_str())?;
        stream.write_all(format!("{now_ms} step {}/{step}\n", self.shape.id).as_bytes())?;
        let mut message = String::new();
        stream.read_to_string(&mut message)?;
        let error = json!({ "ErrorType": "ServiceError", "ErrorMessage": message });
        Ok((!message.is_empty()).then_some(error))
    }

    fn wait(&mut self) -> Result<(), Exit> {
        let wait = self.start(json!({
            "Id": "wait", "Name": "wait", "Type": "WAIT", "SubType": "Wait", "Action": "START",
            "WaitOptions": { "WaitSeconds": self.shape.wait_seconds },
        }))?;
        if wait["Status"] == "STARTED" {
            return Err(Exit::Pending);
        }
        let due = wait["WaitDetails"]["ScheduledEndTimestamp"].as_f64();
        // The event has milliseconds, and later pages of the state have seconds.
        let due_ms = due.map(|due| if due < 1e11 { due * 1e3 } else { due });
        let began_ms = self.began.duration_since(UNIX_EPOCH)?.as_secs_f64() * 1e3;
        self.timings.wake_late_ms = due_ms.map(|due_ms| began_ms - due_ms);
        Ok(())
    }

    /// Returns the callback's result, as text.
    fn callback(&mut self) -> Result<String, Exit> {
        let callback = self.start(json!({
            "Id": "callback", "Name": "callback", "Type": "CALLBACK", "SubType": "Callback", "Action": "START",
            "CallbackOptions": { "TimeoutSeconds": 0, "HeartbeatTimeoutSeconds": 0 },
        }))?;
        let details = &callback["CallbackDetails"];
        match text(&callback["Status"])? {
            "STARTED" => {
                self.record("awaits", text(&details["CallbackId"])?)?;
                Err(Exit::Pending)
            }
            "SUCCEEDED" => Ok(details["Result"].as_str().unwrap_or("").to_owned()),
            status => Err(Exit::Failed(format!("the callback is {status}"))),
        }
    }

    /// Starts a wait or callback unless the state has it, and returns it. The timings reach the next invocation as an extra
    /// step in the same checkpoint.
    fn start(&mut self, update: Value) -> Result<Value, Exit> {
        let id = text(&update["Id"])?.to_owned();
        let timings_id = format!("timings-{id}");
        if let Some(step) = self.operations.get(&timings_id) {
            self.timings = serde_json::from_str(text(&step["StepDetails"]["Result"])?)?;
        }
        if !self.operations.contains_key(&id) {
            let mut updates = Vec::new();
            if self.shape.timings {
                updates.extend(step_updates(&timings_id, &json!(self.timings)));
            }
            updates.push(update);
            self.checkpoint(&id, &updates)?;
        }
        let operation = self.operations.get(&id).cloned();
        Ok(operation.with_context(|| format!("the checkpoint's answer lacks {id}"))?)
    }

    fn checkpoint(&mut self, id: &str, updates: &[Value]) -> Result<(), Exit> {
        let client_token = format!("{}-{id}", self.name);
        let body = json!({ "CheckpointToken": self.token, "ClientToken": client_token, "Updates": updates });
        self.record("sent", id)?;
        let answer = self.request("POST", "checkpoint", &body.to_string());
        if answer.is_err() {
            self.record("refused", id)?;
        }
        let mut answer = answer?;
        let Some(token) = answer["CheckpointToken"].as_str() else {
            self.record("refused", id)?;
            return Err(Exit::Pending);
        };
        self.token = token.to_owned();
        self.record("acknowledged", id)?;
        self.load(answer["NewExecutionState"].take())
    }

    /// Adds the operations of a page of the state, and of the pages after it.
    fn load(&mut self, mut page: Value) -> Result<(), Exit> {
        loop {
            if let Value::Array(operations) = page["Operations"].take() {
                for operation in operations {
                    let id = text(&operation["Id"])?.to_owned();
                    self.operations.insert(id, operation);
                }
            }
            let marker = encode(page["NextMarker"].as_str().unwrap_or(""));
            if marker.is_empty() {
                return Ok(());
            }
            let token = encode(&self.token);
            let route = format!("state?CheckpointToken={token}&Marker={marker}&MaxItems=1000");
            page = self.request("GET", &route, "")?;
        }
    }

    /// Sends a request about the execution, and repeats it after a 5xx, a 429 or a lost connection.
    fn request(&mut self, method: &str, route: &str, body: &str) -> Result<Value, Exit> {
        let path = format!("{}/{route}", self.path);
        let mut failure = String::new();
        for pause_ms in PAUSES_MS {
            thread::sleep(Duration::from_millis(pause_ms));
            let response = match self.service.send(method, &path, body) {
                Ok(response) => response,
                Err(error) => {
                    failure = format!("{error:#}");
                    continue;
                }
            };
            let status = response.status;
            if status == 200 {
                return Ok(serde_json::from_slice(&response.body)?);
            }
            self.record("status", &status.to_string())?;
            failure = format!("{status} {}", String::from_utf8_lossy(&response.body));
            if failure.contains("Invalid checkpoint token") {
                break;
            }
            if status < 500 && status != 429 {
                return Err(Exit::Failed(failure));
            }
        }
        Err(Exit::Thrown(anyhow!("{route}: {failure}")))
    }

    /// Appends a line with one write, so that the file has the lines of all instances in the order of time.
    fn record(&self, what: &str, subject: &str) -> std::io::Result<()> {
        let Some(mut file) = self.record.as_ref() else {
            return Ok(());
        };
        let line = format!("{what} {} {} {subject}\n", self.shape.id, self.name);
        file.write_all(line.as_bytes())
    }
}

/// The updates of a short step, which the SDKs send in one checkpoint.
fn step_updates(id: &str, result: &Value) -> [Value; 2] {
    let mut succeed = step_update(id, "SUCCEED");
    succeed["Payload"] = json!(result.to_string());
    [step_update(id, "START"), succeed]
}

fn step_update(id: &str, action: &str) -> Value {
    json!({ "Id": id, "Name": id, "Type": "STEP", "SubType": "Step", "Action": action })
}

fn text(value: &Value) -> anyhow::Result<&str> {
    let text = value.as_str();
    text.with_context(|| format!("found {value}, expected a string"))
}
