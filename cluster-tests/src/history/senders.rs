//! Clients that send the jobs and events of groups, each through all nodes in turn. `crate::order` has the rules.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, RequestBuilder};

use super::Line;
use super::subscriber::Behaviour;
use super::writers::{RESPONSE_TIMEOUT, Writers};
use crate::api::send;
use crate::node::Node;
use crate::order::Job;
use crate::wait::eventually;

/// The groups of a scenario. Each has one sender.
const GROUPS: usize = 16;

/// The items that a sender sends without a pause. The order matters only if they wait behind each other.
const BURST_LEN: usize = 10;

/// One of this many items is an event.
const ITEMS_PER_EVENT: usize = 10;

/// How long one job may take to be accepted in spite of the faults.
const ACCEPTED: Duration = Duration::from_mins(2);

/// Sends at least this many jobs, with events between them. They keep pace with the writers, so that each fault meets some.
///
/// # Panics
/// When a job is not accepted in time, or an item is rejected as invalid.
pub(super) async fn send_jobs(writers: &Writers, jobs: usize) {
    let len = jobs.div_ceil(GROUPS * (ITEMS_PER_EVENT - 1)) * ITEMS_PER_EVENT;
    let senders = (0..GROUPS).map(|group| async move {
        for number in 0..len {
            if (group + number).is_multiple_of(BURST_LEN) {
                writers.wait_for_share(number, len).await;
            }
            let item = Job { group, number };
            if number.is_multiple_of(ITEMS_PER_EVENT) {
                let node = &writers.nodes[(group + number) % writers.nodes.len()];
                if send_once(node, event_request, item).await.is_ok() {
                    writers.ledger.note(&Line::GroupedEvent(item));
                }
            } else {
                send_until_accepted(&writers.nodes, item).await;
                writers.ledger.note(&Line::Grouped(item));
            }
        }
    });
    join_all(senders).await;
}

/// Builds the asynchronous invocation of a job.
pub(super) fn job_request(node: &Node, function: &str, job: Job) -> RequestBuilder {
    node.request(Method::POST, &node.functions_url("/invoke"))
        .header("idempotency-key", job.name())
        .json(&job.request(function))
}

/// Builds an event whose type is the name of its subscriber.
pub(super) fn event_request(node: &Node, function: &str, event: Job) -> RequestBuilder {
    node.request(Method::POST, &node.events_url("/"))
        .header("ce-specversion", "1.0")
        .header("ce-type", function)
        .header("ce-source", "history")
        .header("ce-id", event.name())
        .header("ce-partitionkey", event.group_name())
        .json(&event.payload())
}

async fn send_until_accepted(nodes: &[Node], job: Job) {
    let what = format!("{} is accepted", job.name());
    let mut turn = job.group + job.number;
    eventually(&what, ACCEPTED, || {
        turn += 1;
        send_once(&nodes[turn % nodes.len()], job_request, job)
    })
    .await;
}

async fn send_once(
    node: &Node,
    build: fn(&Node, &str, Job) -> RequestBuilder,
    item: Job,
) -> Result<(), String> {
    // A lost machine would cost every third job a timeout.
    if !node.is_running() {
        return Err(format!("{} does not run", node.name()));
    }
    let request = build(node, Behaviour::Ordered.name(), item).timeout(RESPONSE_TIMEOUT);
    let answer = send(request).await.map_err(|lost| format!("{lost:?}"))?;
    match answer.status {
        202 => Ok(()),
        429 | 500..=599 => Err(format!("{answer:?}")),
        _ => panic!("{} got the response {answer:?}", item.name()),
    }
}
