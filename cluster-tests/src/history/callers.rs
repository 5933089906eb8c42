//! Clients behind a load balancer that call functions at a fixed rate during a scenario, and record the results.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use tokio::time::{Instant, interval, sleep, timeout, timeout_at};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::availability::HUNG;
use super::client_thread::ClientThread;
use super::{Invocation, Ledger, Line, now_ms};
use crate::api::client;
use crate::node::Node;

/// The functions that are called in turn. They are several, so that most nodes run one.
pub(super) const FUNCTIONS: [&str; 6] = ["f1", "f2", "f3", "f4", "f5", "f6"];

/// Calls begin at this rate whether earlier ones have ended or not, so that a call that hangs hides no others.
pub(super) const CALLS_PER_SECOND: u32 = 50;

/// Twice the time after which a node breaks off calls to a peer that does not answer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The load balancer's checks of `/v1/ready`.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// The cluster has recovered when this many calls in a row succeeded without a delay.
const RECOVERED_CALLS: usize = 25;

/// How long a scenario waits for that. The checker reports the calls that still fail.
const RECOVERY_MAX: Duration = Duration::from_secs(20);

/// The error of a call while no node was ready.
const NO_NODE: &str = "no_node";

/// Clients that call until they are stopped or dropped.
#[derive(Debug)]
pub(super) struct Callers {
    shared: Arc<Shared>,
    tasks: TaskTracker,
    loops: Vec<AbortOnDropHandle<()>>,
    thread: ClientThread,
}

#[derive(Debug)]
struct Shared {
    /// The nodes, and whether their last check succeeded.
    nodes: Vec<(Node, AtomicBool)>,
    ledger: Arc<Ledger>,
    /// The calls in the order in which they began; `None` while one is in flight.
    calls: Mutex<Vec<Option<Invocation>>>,
}

impl Callers {
    pub(super) fn start(nodes: Vec<Node>, ledger: Arc<Ledger>) -> Self {
        // The pool of the sandbox's client has connections that run on other threads.
        let client = client();
        let thread = ClientThread::start();
        let nodes = nodes
            .into_iter()
            .map(|node| (node.with_client(client.clone()), AtomicBool::new(true)));
        let shared = Arc::new(Shared {
            nodes: nodes.collect(),
            ledger,
            calls: Mutex::default(),
        });
        let tasks = TaskTracker::new();
        let calls = Arc::clone(&shared).begin_calls(tasks.clone());
        let mut loops = vec![tasks.spawn_on(calls, thread.handle())];
        for place in 0..shared.nodes.len() {
            let checks = Arc::clone(&shared).check_readiness(place);
            loops.push(tasks.spawn_on(checks, thread.handle()));
        }
        Self {
            shared,
            tasks,
            loops: loops.into_iter().map(AbortOnDropHandle::new).collect(),
            thread,
        }
    }

    /// Makes one further call, through the node at `place` if that is ready.
    pub(super) async fn call(&self, place: usize, function: &str) {
        let shared = Arc::clone(&self.shared);
        let function = function.to_owned();
        let call = async move { shared.call(place, &function).await };
        let call = self.tasks.spawn_on(call, self.thread.handle());
        call.await.expect("a call records its result");
    }

    /// The place of the node to which its peers forwarded most of the latest calls.
    pub(super) fn busiest(&self) -> usize {
        let calls = self.shared.calls.lock();
        let nodes = &self.shared.nodes;
        let busiest = (0..nodes.len()).max_by_key(|place| {
            let latest = calls.iter().rev().flatten().take(RECOVERED_CALLS);
            let name = nodes[*place].0.name();
            latest.filter(|call| call.is_forwarded_to(name)).count()
        });
        busiest.expect("a scenario has nodes")
    }

    /// Waits until all calls so far have ended and later ones succeed without a delay, or for [`RECOVERY_MAX`].
    pub(super) async fn wait_recovered(&self) {
        let begun = self.shared.calls.lock().len();
        let give_up = Instant::now() + RECOVERY_MAX;
        while !self.has_recovered(begun) && Instant::now() < give_up {
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Begins no more calls, and waits for those in flight.
    pub(super) async fn stop(mut self) {
        self.loops.clear();
        self.tasks.close();
        self.tasks.wait().await;
    }

    fn has_recovered(&self, begun: usize) -> bool {
        let calls = self.shared.calls.lock();
        let ended = calls.iter().take_while(|call| call.is_some()).count();
        if ended < begun + RECOVERED_CALLS {
            return false;
        }
        let mut latest = calls[ended - RECOVERED_CALLS..].iter().flatten();
        latest.all(Invocation::is_prompt)
    }
}

impl Shared {
    async fn begin_calls(self: Arc<Self>, tasks: TaskTracker) {
        let mut ticks = interval(Duration::from_secs(1) / CALLS_PER_SECOND);
        loop {
            ticks.tick().await;
            let number = {
                let mut calls = self.calls.lock();
                calls.push(None);
                calls.len() - 1
            };
            let shared = Arc::clone(&self);
            tasks.spawn(async move {
                let function = FUNCTIONS[number / shared.nodes.len() % FUNCTIONS.len()];
                let call = shared.call(number, function).await;
                shared.calls.lock()[number] = Some(call);
            });
        }
    }

    async fn check_readiness(self: Arc<Self>, place: usize) {
        let (node, is_ready) = &self.nodes[place];
        loop {
            let check = timeout(CHECK_TIMEOUT, node.is_ready()).await;
            is_ready.store(check.unwrap_or(false), Ordering::Relaxed);
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Calls the first node that accepts a connection, and records the result.
    async fn call(&self, first: usize, function: &str) -> Invocation {
        let begun_ms = now_ms();
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut entry = "-";
        let mut result = Err(NO_NODE.to_owned());
        for (node, is_ready) in self.rotation(first) {
            let call = node.try_invoke(function, json!({ "ms": 5 }));
            result = match timeout_at(deadline, call).await {
                Ok(Ok(answer)) if answer.is_ok() => {
                    Ok(answer.node.expect("a response names the node that ran it"))
                }
                Ok(Ok(answer)) => Err(answer.error.unwrap_or_else(|| answer.status.to_string())),
                Ok(Err(lost)) if lost.is_refused => continue,
                Ok(Err(_)) => Err("connection_lost".to_owned()),
                Err(_) if is_ready => Err(HUNG.to_owned()),
                Err(_) => Err(NO_NODE.to_owned()),
            };
            entry = node.name();
            break;
        }
        let call = Invocation {
            begun_ms,
            ended_ms: now_ms(),
            entry: entry.to_owned(),
            result,
        };
        self.ledger.note(&Line::Invoke(call.clone()));
        call
    }

    /// The nodes from `first` on, with their readiness. Those that are not ready come last.
    fn rotation(&self, first: usize) -> Vec<(&Node, bool)> {
        let count = self.nodes.len();
        let nodes = (0..count).map(|step| {
            let (node, is_ready) = &self.nodes[(first + step) % count];
            (node, is_ready.load(Ordering::Relaxed))
        });
        let mut nodes: Vec<_> = nodes.collect();
        nodes.sort_by_key(|(_, is_ready)| !*is_ready);
        nodes
    }
}
