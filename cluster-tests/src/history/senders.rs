//! Clients that send the jobs of groups, each through all nodes in turn. `crate::order` has the rules.

use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;

use super::Line;
use super::subscriber::Behaviour;
use super::writers::{RESPONSE_TIMEOUT, Writers};
use crate::api::send;
use crate::node::Node;
use crate::order::Job;
use crate::wait::eventually;

/// The groups of a scenario. Each has one sender.
const GROUPS: usize = 16;

/// The jobs that a sender sends without a pause. The order matters only if jobs wait behind each other.
const BURST_LEN: usize = 10;

/// How long one job may take to be accepted in spite of the faults.
const ACCEPTED: Duration = Duration::from_secs(120);

/// Sends at least this many jobs. They keep pace with the events, so that each fault meets some.
///
/// # Panics
/// When a job is not accepted in time, or is refused as invalid.
pub(super) async fn send_jobs(writers: &Writers, jobs: usize) {
    let len = jobs.div_ceil(GROUPS);
    let senders = (0..GROUPS).map(|group| async move {
        for number in 0..len {
            if (group + number).is_multiple_of(BURST_LEN) {
                writers.wait_for_share(number, len).await;
            }
            let job = Job { group, number };
            send_until_accepted(&writers.nodes, job).await;
            writers.ledger.note(&Line::Grouped(job));
        }
    });
    join_all(senders).await;
}

async fn send_until_accepted(nodes: &[Node], job: Job) {
    let what = format!("{} is accepted", job.name());
    let mut turn = job.group + job.number;
    eventually(&what, ACCEPTED, || {
        turn += 1;
        send_once(&nodes[turn % nodes.len()], job)
    })
    .await;
}

async fn send_once(node: &Node, job: Job) -> Result<(), String> {
    // A lost machine would cost every third job a timeout.
    if !node.is_running() {
        return Err(format!("{} does not run", node.name()));
    }
    let request = node
        .request(Method::POST, &node.functions_url("/invoke"))
        .header("idempotency-key", job.name())
        .timeout(RESPONSE_TIMEOUT)
        .json(&job.request(Behaviour::Ordered.name()));
    let answer = send(request).await.map_err(|lost| format!("{lost:?}"))?;
    match answer.status {
        202 => Ok(()),
        429 | 500..=599 => Err(format!("{answer:?}")),
        _ => panic!("a job of a group was answered with {answer:?}"),
    }
}
