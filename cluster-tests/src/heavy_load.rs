//! The load that functions with instant starts and responses lack: long calls, a slow start and bursts.
//!
//! The fault scenarios, `life` and the upgrade test all run it. It calls two functions. `model` starts slowly, and gets long and
//! quick calls. `burst` has a single instance, and gets many calls at once through a node that must forward them.

mod checks;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use protocol::time::duration_ms;
use reqwest::Certificate;
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::api::{Answer, NoResponse, client_builder};
use crate::history::now_ms;
use crate::node::Node;
use crate::record::Record;
use crate::sandbox::Sandbox;
use crate::wait::eventually;
use checks::{Call, CallResult, Kind};
pub use checks::{Counts, Findings, Violation};
pub(crate) use checks::{Fault, History};

pub(crate) const MODEL: &str = "model";
pub(crate) const BURST: &str = "burst";

/// The slots of an instance. With more than 128, a burst could overflow the function's own listen backlog.
pub(crate) const CONCURRENCY: u32 = 100;

/// A node that cannot reach the instance of [`BURST`] starts another. That one must stop before the next burst, or the node
/// would no longer forward.
pub(crate) const BURST_IDLE_SECONDS: u32 = 3;

/// How long a graceful stop may take: the start of a replacement, the last long call, and a margin for a busy machine.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(80);

/// The time between two quick calls. A long call starts with every second one.
const CALL_INTERVAL: Duration = Duration::from_millis(500);

/// Long enough for the calls of a burst to overlap.
const BURST_CALL: Duration = Duration::from_millis(200);

const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// The handshakes of a burst take seconds in a test build.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long [`MODEL`] may take to become warm, including its start.
const WARM_TIMEOUT: Duration = Duration::from_mins(1);

/// [`MODEL`] is warm when this many quick calls in a row were prompt. They enter through all nodes in turn.
const WARM_CALLS: usize = 3;

/// The durations and the size of the load.
#[derive(Debug, Clone, Copy)]
pub struct Scale {
    /// The duration of a long call, which is also the time between two bursts.
    pub long_call: Duration,
    /// How long an instance of the slow function takes to start.
    pub start: Duration,
    /// The number of calls in a burst.
    pub burst_len: usize,
}

/// Clients that call until they are stopped or dropped.
#[derive(Debug)]
pub(crate) struct HeavyLoad {
    clients: Arc<Clients>,
    tasks: TaskTracker,
    schedule: AbortOnDropHandle<()>,
}

struct Clients {
    scale: Scale,
    /// Appended to the names of the functions.
    qualifier: &'static str,
    /// Returns the current handles, because a machine gets a new one at each start.
    nodes: Box<dyn Fn() -> Vec<Node> + Send + Sync>,
    /// In the order in which they finished.
    calls: Mutex<Vec<Call>>,
}

impl Scale {
    /// The scale of `make chaos` and `make test-upgrade`. A burst needs more connections than a peer's idle ones and a default
    /// listen backlog together. The handshakes of a larger one would starve the nodes of a test build on two cores.
    pub const FULL: Self = Self {
        long_call: Duration::from_secs(20),
        start: Duration::from_secs(20),
        burst_len: 250,
    };

    /// The scale of the test suite. A long call still outlasts the time after which a node gives up on a silent peer.
    /// Bursts are small, because on a busy machine their handshakes would delay the probes between the nodes.
    pub const SHORT: Self = Self {
        long_call: Duration::from_secs(14),
        start: Duration::from_secs(3),
        burst_len: 30,
    };
}

impl HeavyLoad {
    /// Registers the functions as processes, and then starts like [`HeavyLoad::start`].
    pub(crate) async fn register_and_start(sandbox: &Sandbox, scale: Scale) -> Self {
        let start_ms = scale.start.as_millis().to_string();
        let model = Record::process(MODEL, "sleep").env("SLEEP_START_MS", &start_ms);
        let burst = Record::process(BURST, "sleep").idle_seconds(BURST_IDLE_SECONDS);
        for record in [model, burst.max(1)] {
            let record = record.min(1).concurrency(CONCURRENCY);
            sandbox.register(&record).await;
        }
        let nodes = sandbox.nodes();
        Box::pin(Self::start(scale, "", move || nodes.clone())).await
    }

    /// Waits until both functions are warm through every node, and starts the clients.
    ///
    /// # Panics
    /// When a function does not become warm.
    pub(crate) async fn start(
        scale: Scale,
        qualifier: &'static str,
        nodes: impl Fn() -> Vec<Node> + Send + Sync + 'static,
    ) -> Self {
        let clients = Arc::new(Clients {
            scale,
            qualifier,
            nodes: Box::new(nodes),
            calls: Mutex::default(),
        });
        for node in (clients.nodes)() {
            for kind in [Kind::Quick, Kind::Burst] {
                eventually("the function is warm", WARM_TIMEOUT, || async {
                    let call = clients.call(kind, std::slice::from_ref(&node)).await;
                    let is_warm = call.result == CallResult::Served { is_cold: false };
                    is_warm.ok_or(call)
                })
                .await;
            }
        }
        let tasks = TaskTracker::new();
        let schedule = tasks.spawn(Arc::clone(&clients).run(tasks.clone()));
        Self {
            clients,
            tasks,
            schedule: AbortOnDropHandle::new(schedule),
        }
    }

    /// Waits until new calls of [`MODEL`] are prompt, and returns a node that runs it, preferably for its peers.
    /// Returns `None` after [`WARM_TIMEOUT`], because the checks report the calls that still fail or wait.
    pub(crate) async fn wait_warm(&self) -> Option<String> {
        let since_ms = now_ms();
        let deadline = Instant::now() + WARM_TIMEOUT;
        loop {
            let node = self.clients.warm_node(since_ms);
            if node.is_some() || Instant::now() >= deadline {
                return node;
            }
            sleep(CALL_INTERVAL / 5).await;
        }
    }

    /// Starts no more calls, waits for those in flight, and returns all of them with the faults that may explain them.
    pub(crate) async fn stop(self, faults: Vec<Fault>) -> History {
        drop(self.schedule);
        self.tasks.close();
        self.tasks.wait().await;
        History {
            start_ms: duration_ms(self.clients.scale.start),
            calls: std::mem::take(&mut *self.clients.calls.lock()),
            faults,
        }
    }
}

impl Clients {
    /// Starts calls at a fixed rate, so that a call that waits hides no others.
    async fn run(self: Arc<Self>, tasks: TaskTracker) {
        let mut ticks = interval(CALL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut next_burst = Instant::now();
        for turn in 0..usize::MAX {
            ticks.tick().await;
            tasks.spawn(Arc::clone(&self).send(Kind::Quick, turn));
            if turn.is_multiple_of(2) {
                tasks.spawn(Arc::clone(&self).send(Kind::Long, turn / 2));
            }
            if Instant::now() >= next_burst {
                next_burst = Instant::now() + self.scale.long_call;
                tasks.spawn(Arc::clone(&self).send(Kind::Burst, turn));
            }
        }
    }

    /// Sends one call or one burst through a ready node, as a load balancer would. Sends nothing if no node is ready.
    async fn send(self: Arc<Self>, kind: Kind, turn: usize) {
        let mut nodes = (self.nodes)();
        let first = turn % nodes.len();
        nodes.rotate_left(first);
        let mut len = 1;
        if kind == Kind::Burst {
            len = self.scale.burst_len;
            let host = self.burst_node();
            nodes.sort_by_key(|node| host.as_deref() == Some(node.name()));
        }
        let Some(ready) = position_of_ready(&nodes).await else {
            return;
        };
        nodes.rotate_left(ready);
        nodes[0] = with_new_client(&nodes[0]);
        let calls = (0..len).map(|_| async {
            let call = self.call(kind, &nodes).await;
            self.calls.lock().push(call);
        });
        join_all(calls).await;
    }

    /// Calls the first node that accepts a connection.
    async fn call(&self, kind: Kind, nodes: &[Node]) -> Call {
        let (function, work) = match kind {
            Kind::Quick => (MODEL, Duration::ZERO),
            Kind::Long => (MODEL, self.scale.long_call),
            Kind::Burst => (BURST, BURST_CALL),
        };
        let function = format!("{function}{}", self.qualifier);
        let work_ms = duration_ms(work);
        let begun_ms = now_ms();
        let mut entry = 0;
        let response = loop {
            let payload = json!({ "ms": work_ms });
            match nodes[entry].try_invoke(&function, payload).await {
                Err(lost) if lost.is_refused && entry + 1 < nodes.len() => entry += 1,
                response => break response,
            }
        };
        let answer = response.as_ref().ok();
        Call {
            kind,
            span: begun_ms..now_ms(),
            work_ms,
            entry: nodes[entry].name().to_owned(),
            node: answer.and_then(|answer| answer.node.clone()),
            result: classify(kind, response),
        }
    }

    fn warm_node(&self, since_ms: u64) -> Option<String> {
        let calls = self.calls.lock();
        let quick = calls.iter().rev().filter(|call| call.kind == Kind::Quick);
        let prompt = quick.take_while(|call| call.span.start >= since_ms && call.is_prompt());
        let latest: Vec<_> = prompt.take(WARM_CALLS).collect();
        let oldest = latest.get(WARM_CALLS - 1)?;
        let forwarded = latest
            .iter()
            .find(|call| call.node.as_ref() != Some(&call.entry));
        forwarded.unwrap_or(oldest).node.clone()
    }

    /// The node that last ran [`BURST`].
    fn burst_node(&self) -> Option<String> {
        let calls = self.calls.lock();
        let latest = calls
            .iter()
            .rfind(|call| call.kind == Kind::Burst && call.is_served());
        latest?.node.clone()
    }
}

impl fmt::Debug for Clients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clients")
            .field("scale", &self.scale)
            .finish_non_exhaustive()
    }
}

async fn position_of_ready(nodes: &[Node]) -> Option<usize> {
    for (place, node) in nodes.iter().enumerate() {
        if timeout(READY_TIMEOUT, node.is_ready()).await == Ok(true) {
            return Some(place);
        }
    }
    None
}

/// A handle with its own connections, so that a burst leaves no idle ones in the pool of the other clients.
fn with_new_client(node: &Node) -> Node {
    // The file is missing while a machine joins again. The call then goes to the next node.
    let pem = node.ca_file().and_then(|file| std::fs::read(file).ok());
    let authority = pem.and_then(|pem| Certificate::from_pem(&pem).ok());
    let builder = client_builder(authority).connect_timeout(CONNECT_TIMEOUT);
    node.with_client(builder.build().expect("build an HTTP client"))
}

fn classify(kind: Kind, response: Result<Answer, NoResponse>) -> CallResult {
    match response {
        Ok(answer) if answer.is_ok() => CallResult::Served {
            is_cold: answer.start.as_deref() == Some("cold"),
        },
        Ok(answer) => match answer.error.as_deref() {
            Some("function_busy" | "overloaded") if kind == Kind::Burst => CallResult::Rejected,
            _ => CallResult::Failed {
                code: answer.summary(),
                detail: answer.body,
            },
        },
        Err(lost) => CallResult::Failed {
            code: "no response".to_owned(),
            detail: lost.what,
        },
    }
}
