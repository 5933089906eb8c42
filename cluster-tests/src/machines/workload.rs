//! The test workload for managed machines: a function with a secret, an event subscriber, and clients for both.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use reqwest::Method;
use serde_json::json;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{Machine, Site, WAIT_MAX};
use crate::node::Node;
use crate::record::Record;
use crate::wait::{eventually, until};
use crate::webhook::{Reaction, Webhook};

/// The shell script of the function that [`deploy`] expects.
pub const PRINT_SECRET: &str = "printf %s \"$PASSWORD\"";

const FUNCTION: &str = "password";
const SECRET: &str = "hunter2";
const EVENT: &str = "tick";

/// The pause of a client, which leaves the processor to the members of etcd.
const PACE: Duration = Duration::from_millis(100);

/// Registers a function that runs [`PRINT_SECRET`], under an id of its own, and returns a webhook that gets the events of [`Traffic`].
///
/// # Panics
/// When a request fails.
pub async fn deploy(site: &Site, machine: &Machine, record: &Record) -> Webhook {
    let node = machine.node();
    let hook = Webhook::start_on(site.test_address(), Reaction::Answer("")).await;
    let mut function = record.json().clone();
    function["functionId"] = json!(FUNCTION);
    function["provider"]["secrets"] = json!([{"name": "password", "env": "PASSWORD"}]);
    // The function is last, so a node that knows it also has the subscription.
    for (method, path, body) in [
        (
            Method::POST,
            "functions",
            Record::http("hook", hook.url()).json().clone(),
        ),
        (
            Method::POST,
            "subscriptions",
            json!({"event": EVENT, "functionId": "hook"}),
        ),
        (Method::PUT, "secrets/password", json!({"value": SECRET})),
        (Method::POST, "functions", function),
    ] {
        let path = format!("/v1/spaces/default/{path}");
        let answer = node.config(method, &path, Some(&body)).await;
        assert!(answer.status < 300, "{path} {body}: {answer:?}");
    }
    hook
}

/// Checks that the function of [`deploy`] returns its secret through each machine.
///
/// # Panics
/// When it does not.
pub async fn assert_answers(machines: &[&Machine]) {
    for machine in machines {
        let node = machine.node();
        let what = format!("{} knows the function", node.name());
        until(&what, WAIT_MAX, || node.knows(FUNCTION)).await;
        let answer = node.invoke(FUNCTION, json!({})).await;
        assert_eq!(answer.result(), SECRET, "through {}", node.name());
    }
}

/// One client for each machine, which emits events and calls the function of [`deploy`] while the node runs.
#[derive(Debug)]
pub struct Traffic {
    report: Arc<Mutex<Report>>,
    clients: TaskTracker,
    stop: CancellationToken,
}

/// The results that the clients observed.
#[derive(Debug, Clone)]
pub struct Report {
    /// The responses to calls that did not return the secret.
    pub failed_calls: Vec<String>,
    /// The longest time in which no node accepted an event, which is a write to etcd.
    pub pause_max: Duration,
    calls: usize,
    accepted: BTreeSet<String>,
    refused: usize,
    accepted_at: Instant,
}

impl Traffic {
    /// Starts the clients. Call [`assert_answers`] first, so that each node has the subscription.
    pub fn start(machines: &[&Machine]) -> Self {
        let report = Arc::new(Mutex::new(Report {
            failed_calls: Vec::new(),
            pause_max: Duration::ZERO,
            calls: 0,
            accepted: BTreeSet::new(),
            refused: 0,
            accepted_at: Instant::now(),
        }));
        let clients = TaskTracker::new();
        let stop = CancellationToken::new();
        for machine in machines {
            let client = run_client(machine.node(), Arc::clone(&report));
            clients.spawn(stop.clone().run_until_cancelled_owned(client));
        }
        clients.close();
        Self {
            report,
            clients,
            stop,
        }
    }

    /// Waits until ten more events were accepted.
    ///
    /// # Panics
    /// When that takes too long.
    pub async fn wait_for_more(&self) {
        let accepted = || self.report.lock().accepted.len();
        let goal = accepted() + 10;
        until("more events are accepted", WAIT_MAX, || async {
            accepted() >= goal
        })
        .await;
    }

    /// Stops the clients after some more events, and waits until the webhook has every accepted event.
    ///
    /// # Panics
    /// When one is lost.
    pub async fn finish(self, hook: &Webhook) -> Report {
        self.wait_for_more().await;
        self.stop.cancel();
        self.clients.wait().await;
        let report = self.report.lock().clone();
        eventually("all accepted events arrive", WAIT_MAX, || async {
            let lost: Vec<_> = report.accepted.iter().filter(|id| !hook.has(id)).collect();
            if lost.is_empty() {
                Ok(())
            } else {
                Err(format!(
                    "{} of {} are lost: {lost:?}",
                    lost.len(),
                    report.accepted.len()
                ))
            }
        })
        .await;
        report
    }
}

/// Only [`Traffic::finish`] returns a report, and only if no event is lost.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "events: {} accepted, 0 lost, {} refused, longest pause {:.1?}; calls: {} of {} failed",
            self.accepted.len(),
            self.refused,
            self.pause_max,
            self.failed_calls.len(),
            self.calls,
        )
    }
}

impl Report {
    fn accept(&mut self, id: String) {
        self.accepted.insert(id);
        self.pause_max = self.pause_max.max(self.accepted_at.elapsed());
        self.accepted_at = Instant::now();
    }
}

async fn run_client(node: Node, report: Arc<Mutex<Report>>) {
    let payload = json!({});
    let emit = async {
        while node.is_running() {
            let answer = node.try_emit(EVENT, &payload).await.ok();
            match answer.filter(|answer| answer.status == 202) {
                // An event without an id counts as lost.
                Some(answer) => report.lock().accept(answer.invocation.unwrap_or_default()),
                None => report.lock().refused += 1,
            }
            sleep(PACE).await;
        }
    };
    let call = async {
        while node.is_running() {
            match node.try_invoke(FUNCTION, payload.clone()).await {
                Ok(answer) if answer.is_ok() && answer.result() == SECRET => {}
                other => report.lock().failed_calls.push(format!("{other:?}")),
            }
            report.lock().calls += 1;
            sleep(PACE).await;
        }
    };
    tokio::join!(emit, call);
}
