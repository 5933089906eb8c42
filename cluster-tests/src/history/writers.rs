//! Clients that emit events with unique ids, submit jobs, and record the results.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::json;
use tokio::time::{Instant, timeout};

use super::subscriber::Behaviour;
use super::{EmitResult, Ledger, Line, Size, now_ms};
use crate::api::{Answer, NoResponse, send};
use crate::node::Node;
use crate::wait::until;

/// How long a writer waits for a response before it tries another node.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long until all events must be accepted in spite of the faults, besides four times their pace.
const WRITTEN: Duration = Duration::from_mins(4);

/// The pause of a writer after a result other than 202, or while it must wait.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// About as many jobs per second as the slots of their function can run, so that some wait, and no backlog outlasts the events.
const JOBS_PER_SECOND: usize = 70;

/// The writers, and their progress.
#[derive(Debug)]
pub(super) struct Writers {
    pub(super) nodes: Vec<Node>,
    pub(super) ledger: Arc<Ledger>,
    /// The number of events to accept.
    pub(super) events: usize,
    /// The number of concurrent writers.
    pub(super) count: usize,
    /// How long emitting should take.
    pub(super) pace: Duration,
    /// One of this many events is followed by a job, if there are jobs.
    events_per_job: Option<usize>,
    /// Whether the next event gets a type without subscribers.
    drops_next: AtomicBool,
    /// How many events may be accepted so far.
    allowed: AtomicUsize,
    accepted: AtomicUsize,
    emitted: AtomicUsize,
}

impl Writers {
    pub(super) fn new(nodes: Vec<Node>, ledger: Arc<Ledger>, size: Size) -> Self {
        let seconds = usize::try_from(size.pace.as_secs()).expect("usize has 64 bits");
        let least = size.events / seconds.max(1) / JOBS_PER_SECOND;
        // It is odd and no multiple of the number of nodes, so that each node gets both kinds of jobs.
        let events_per_job = least.saturating_sub(1).max(1).next_multiple_of(6) + 1;
        Self {
            nodes,
            ledger,
            events: size.events,
            count: size.writers,
            pace: size.pace,
            events_per_job: size.has_jobs.then_some(events_per_job),
            drops_next: AtomicBool::new(size.drops_event),
            allowed: AtomicUsize::new(0),
            accepted: AtomicUsize::new(0),
            emitted: AtomicUsize::new(0),
        }
    }

    /// Emits events until enough are accepted. One that was not accepted is not repeated: the next has a new id.
    ///
    /// # Panics
    /// When they are not accepted in time, or one is refused as invalid.
    pub(super) async fn write(&self) {
        let writers = (0..self.count).map(|_| self.write_some());
        let bound = self.bound();
        timeout(bound, join_all(writers)).await.unwrap_or_else(|_| {
            let accepted = self.accepted.load(Ordering::Relaxed);
            panic!(
                "{accepted} of {} events are accepted after {bound:?}",
                self.events
            )
        });
    }

    /// Releases one of several parts of the events, and waits until half of it was accepted.
    pub(super) async fn begin(&self, part: usize, parts: usize) {
        let end = self.events * (part + 1) / parts;
        self.allowed.store(end, Ordering::Relaxed);
        self.wait_for_share(2 * part + 1, 2 * parts).await;
    }

    /// Waits until this fraction of the events was accepted.
    pub(super) async fn wait_for_share(&self, numerator: usize, denominator: usize) {
        let count = self.events * numerator / denominator;
        let what = format!("{count} events are accepted");
        until(&what, self.bound(), || async {
            self.accepted.load(Ordering::Relaxed) >= count
        })
        .await;
    }

    fn bound(&self) -> Duration {
        WRITTEN + self.pace * 4
    }

    fn are_done(&self) -> bool {
        self.accepted.load(Ordering::Relaxed) >= self.events
    }

    async fn write_some(&self) {
        let share = u32::try_from(self.events / self.count).unwrap_or(u32::MAX);
        let pause = self.pace / share.max(1);
        let mut due = Instant::now();
        while !self.are_done() {
            let accepted = self.accepted.load(Ordering::Relaxed);
            if accepted >= self.allowed.load(Ordering::Relaxed) {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            let number = self.emitted.fetch_add(1, Ordering::Relaxed);
            let id = format!("e-{number}");
            let node = &self.nodes[number % self.nodes.len()];
            let is_dropped = self.drops_next.swap(false, Ordering::Relaxed);
            let event_type = if is_dropped { "unsubscribed" } else { "tick" };
            let result = match timeout(RESPONSE_TIMEOUT, emit(node, event_type, &id)).await {
                Ok(answer) => emit_result(&answer),
                Err(_) => EmitResult::Unknown,
            };
            if is_dropped && result != EmitResult::Accepted {
                self.drops_next.store(true, Ordering::Relaxed);
            }
            self.ledger.note(&Line::Emit {
                id,
                told: result,
                at_ms: Some(now_ms()),
            });
            if self
                .events_per_job
                .is_some_and(|events| number.is_multiple_of(events))
            {
                let job = timeout(RESPONSE_TIMEOUT, Box::pin(submit_job(node, number))).await;
                if let Ok(Some(id)) = job {
                    self.ledger.note(&Line::Job(id));
                }
            }
            if result == EmitResult::Accepted {
                self.accepted.fetch_add(1, Ordering::Relaxed);
                due = (due + pause).max(Instant::now());
                tokio::time::sleep_until(due).await;
            } else {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Submits a job, as an event or as an asynchronous invocation in turn. Returns its id if it was accepted.
async fn submit_job(node: &Node, number: usize) -> Option<String> {
    if number.is_multiple_of(2) {
        let id = format!("j-{number}");
        let answer = emit(node, "job", &id).await;
        return (emit_result(&answer) == EmitResult::Accepted).then_some(id);
    }
    let body = json!({ "function_name": Behaviour::Once.name(), "payload": {}, "async": true });
    let request = node.request(Method::POST, &node.functions_url("/invoke"));
    let answer = send(request.json(&body)).await.ok()?;
    match answer.status {
        202 => answer.json()["execution"].as_str().map(str::to_owned),
        429 | 500..=599 => None,
        _ => panic!("an asynchronous invocation was answered with {answer:?}"),
    }
}

/// Emits a CloudEvent.
pub(super) async fn emit(node: &Node, event_type: &str, id: &str) -> Result<Answer, NoResponse> {
    let request = node.request(Method::POST, &node.events_url("/"));
    let attributes = [
        ("ce-specversion", "1.0"),
        ("ce-type", event_type),
        ("ce-source", "history"),
        ("ce-id", id),
        ("content-type", "application/json"),
    ];
    let request = attributes
        .into_iter()
        .fold(request, |request, (name, value)| {
            request.header(name, value)
        });
    send(request.body(format!("{{\"of\":\"{id}\"}}"))).await
}

/// Classifies the response to a writer.
fn emit_result(answer: &Result<Answer, NoResponse>) -> EmitResult {
    let answer = match answer {
        Ok(answer) => answer,
        Err(lost) if lost.is_refused => return EmitResult::Refused,
        Err(_) => return EmitResult::Unknown,
    };
    match answer.status {
        202 => EmitResult::Accepted,
        503 if answer.body.contains("may have accepted it") => EmitResult::Unknown,
        503 | 429 => EmitResult::Refused,
        _ => panic!("an event was answered with {answer:?}"),
    }
}
