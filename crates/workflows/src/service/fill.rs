//! Generates the records of many finished workflows, for benchmarks with a full store.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use config::settings::WorkflowsSettings;
use protocol::function::DurableSpec;
use protocol::invocation::TraceContext;
use protocol::time::duration_ms;
use protocol::{ExecutionId, FunctionId, InvocationId, Space};
use serde::Serialize;
use serde_json::json;
use store::Write;
use support::clock::now_ms;

use super::index::COMPLETE;
use super::storage::{LogEntry, append_entry, encode, head_transaction, record_transaction};
use super::{keys, new_secret};
use crate::event::Target;
use crate::head::Invocation;
use crate::state::{Answer, NewExecution, Rules};
use crate::summary::Summary;
use crate::{Checkpoint, CompletionOptions, ErrorObject, Head, Outcome, State};

/// The steps of a failed workflow. The last one fails.
const STEPS: usize = 10;

/// The result of a succeeded workflow.
const RESULT: &str = r#"{"status":"shipped"}"#;

const SAMPLES_MAX: u64 = 100;

/// The ended workflows of a space that has no others. The succeeded ones are summaries, and the failed ones have their history.
#[derive(Debug, Clone)]
pub struct WorkflowFixture {
    /// Their space.
    pub space: Space,
    /// Their function.
    pub function_id: FunctionId,
    /// How many there are.
    pub len: u64,
    /// How many of them have failed.
    pub failed_len: u64,
    /// They ended at equal intervals within this time before now.
    pub span: Duration,
}

/// A workflow of a [`WorkflowFixture`].
#[derive(Debug, Clone, Serialize)]
pub struct FixtureSample {
    /// The execution's ID.
    pub id: ExecutionId,
    /// The execution's name, as long as a UUID.
    pub name: String,
    /// The payload of its start.
    pub input: String,
}

impl WorkflowFixture {
    /// The writes of the workflows with their indexes and the usage of the space, and evenly spread samples.
    pub fn writes(&self) -> (Vec<Write>, Vec<FixtureSample>) {
        let span_ms = duration_ms(self.span);
        let first_ms = now_ms() - span_ms;
        let steps = checkpoints();
        let success = Answer::Succeeded(Outcome::result(Some(RESULT.into())));
        let (mut succeeded, _) = self.run(&identify(0, first_ms), first_ms, &[], success);
        let mut writes = Vec::new();
        let mut samples = Vec::new();
        let mut bytes = 0_u64;
        for number in 0..self.len {
            let at_ms = first_ms + span_ms * number / self.len;
            let workflow = identify(number, at_ms);
            if number * self.failed_len % self.len < self.failed_len {
                let failure = Answer::Failed(Outcome::error(error()));
                let (head, log) = self.run(&workflow, at_ms, &steps, failure);
                writes.extend(head_transaction(&head, None).writes);
                writes.extend(log);
                bytes += head.stored_bytes();
            } else {
                (succeeded.started_at_ms, succeeded.ended_at_ms) = (at_ms, Some(at_ms));
                succeeded.name = Some(workflow.name.clone());
                let summary = Summary::new(&succeeded, &workflow.input, Some(RESULT.into()));
                let value = summary.encode();
                let head = summary.into_head(self.space.clone(), workflow.id, value.len());
                writes.extend(record_transaction(value, &head, None).writes);
                bytes += head.stored_bytes();
            }
            if number.is_multiple_of(self.len / SAMPLES_MAX + 1) {
                samples.push(workflow);
            }
        }
        writes.push(Write::Put(keys::INDEXED.to_owned(), COMPLETE.into()));
        let usage = format!("{}{}", keys::USAGE, self.space);
        writes.push(Write::Put(usage, bytes.to_string().into()));
        (writes, samples)
    }

    /// Runs a workflow in one invocation. Returns its last head, and the writes of its log.
    fn run(
        &self,
        workflow: &FixtureSample,
        at_ms: u64,
        steps: &[Checkpoint],
        answer: Answer,
    ) -> (Head, Vec<Write>) {
        let rules = Rules::new(&WorkflowsSettings::default(), true);
        let mut state = State::new(self.new_execution(workflow), "n1", new_secret(), at_ms);
        let mut log = vec![append(&mut state, 0)];
        let invocation = Invocation {
            id: InvocationId::random(),
            delivery: String::new(),
            secret: new_secret(),
            checkpoints: 0,
            started_at_ms: at_ms,
            deadline_ms: at_ms + 1,
            last_checkpoint: None,
        };
        state.begin(invocation.clone(), (0, 1));
        for (number, step) in (0_u32..).zip(steps) {
            let stored = state.events.len();
            let mut checkpoint = step.clone();
            checkpoint.checkpoint_token = invocation.token(number);
            let resolve = |name: &str| Err::<Target, String>(name.to_owned());
            let applied = state.checkpoint(&checkpoint, &resolve, rules, at_ms);
            applied.expect("the steps are valid");
            log.push(append(&mut state, stored));
        }
        let stored = state.events.len();
        state.finish(answer, rules, at_ms);
        state.schedule(at_ms);
        log.push(append(&mut state, stored));
        (state.head, log)
    }

    fn new_execution(&self, workflow: &FixtureSample) -> NewExecution {
        NewExecution {
            space: self.space.clone(),
            target: Target {
                id: workflow.id,
                function_id: self.function_id.clone(),
                version: None,
                durable: Some(DurableSpec::default()),
                retry: None,
            },
            release: None,
            name: Some(workflow.name.clone()),
            input: Arc::from(workflow.input.as_str()),
            trace: TraceContext::default(),
            not_before_ms: 0,
            caller: None,
            depth: 0,
            notify: CompletionOptions::default(),
        }
    }
}

fn identify(number: u64, at_ms: u64) -> FixtureSample {
    let name = format!("order-{number:030}");
    FixtureSample {
        id: ExecutionId::at(UNIX_EPOCH + Duration::from_millis(at_ms)),
        input: format!(r#"{{"id":"{name}"}}"#),
        name,
    }
}

/// The write of the events after the first `stored`.
fn append(state: &mut State, stored: usize) -> Write {
    let value = encode(&LogEntry::Events(&state.events[stored..]));
    append_entry(&mut state.head, value)
}

/// A checkpoint for each step, without its token. A result has 100 bytes.
fn checkpoints() -> Vec<Checkpoint> {
    let of_step = |step: usize| {
        let start = json!({"Id": format!("{step:016x}"), "Type": "STEP", "SubType": "Step", "Name": format!("step-{step}"), "Action": "START"});
        let mut end = start.clone();
        if step < STEPS {
            end["Action"] = json!("SUCCEED");
            end["Payload"] = json!(format!("\"{step:098}\""));
        } else {
            end["Action"] = json!("FAIL");
            end["Error"] = json!(error());
        }
        let body = json!({"CheckpointToken": "", "Updates": [start, end]});
        Checkpoint::parse(body.to_string().as_bytes()).expect("the steps are valid")
    };
    (1..=STEPS).map(of_step).collect()
}

fn error() -> ErrorObject {
    ErrorObject::new("ShippingError", "the carrier has refused the address")
}
