//! Clients that call a function continuously and record every result.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::api::{Answer, NoResponse};
use crate::node::Node;
use crate::wait::eventually;

/// The pause before each call of a client of [`Load::paced`].
const PAUSE: Duration = Duration::from_millis(25);

/// The nodes that the clients call.
#[derive(Debug, Clone)]
pub enum Targets {
    /// Client n always calls node n, modulo the number of nodes.
    Each(Vec<Node>),
    /// Every client calls the ready nodes in turn, like a load balancer: it checks `/v1/ready`, and tries the next node after a
    /// refused connection.
    Balanced(Vec<Node>),
}

/// One call and its outcome.
#[derive(Debug, Clone)]
pub struct Call {
    /// The node that was called.
    pub target: String,
    /// When the call started.
    pub begun: Instant,
    /// When the call finished.
    pub ended: Instant,
    /// The response, or the error of the client.
    pub outcome: Result<Answer, NoResponse>,
}

impl Call {
    /// Whether the function ran and succeeded.
    pub fn is_ok(&self) -> bool {
        self.outcome.as_ref().is_ok_and(Answer::is_ok)
    }

    /// Whether the call was in flight at a time.
    pub fn spans(&self, moment: Instant) -> bool {
        self.begun <= moment && moment <= self.ended
    }

    /// The error code of the response, if any.
    pub fn error(&self) -> Option<&str> {
        self.outcome.as_ref().ok()?.error.as_deref()
    }

    /// Formats the outcome as `status code;component`, or notes that there was no response.
    pub fn summary(&self) -> String {
        match &self.outcome {
            Ok(answer) => answer.summary(),
            Err(lost) if lost.is_refused => "connection refused".to_owned(),
            Err(_) => "no answer".to_owned(),
        }
    }
}

/// Clients that call continuously until [`Load::stop`].
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    tracker: TaskTracker,
    cancel: CancellationToken,
}

struct Shared {
    nodes: Vec<(Node, AtomicBool)>,
    is_balanced: bool,
    is_paced: AtomicBool,
    function: String,
    payload: Box<dyn Fn(u64) -> Value + Send + Sync>,
    next: AtomicU64,
    ended: AtomicUsize,
    calls: Mutex<Vec<Call>>,
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared")
            .field("function", &self.function)
            .finish_non_exhaustive()
    }
}

impl Load {
    /// Starts `clients` that call `function`, with `payload(n)` for call number n of all clients.
    pub fn start(
        targets: Targets,
        clients: usize,
        function: &str,
        payload: impl Fn(u64) -> Value + Send + Sync + 'static,
    ) -> Self {
        let (nodes, is_balanced) = match targets {
            Targets::Each(nodes) => (nodes, false),
            Targets::Balanced(nodes) => (nodes, true),
        };
        let shared = Arc::new(Shared {
            nodes: nodes
                .into_iter()
                .map(|node| (node, AtomicBool::new(true)))
                .collect(),
            is_balanced,
            is_paced: AtomicBool::new(false),
            function: function.to_owned(),
            payload: Box::new(payload),
            next: AtomicU64::new(0),
            ended: AtomicUsize::new(0),
            calls: Mutex::default(),
        });
        let tracker = TaskTracker::new();
        let cancel = CancellationToken::new();
        for client in 0..clients {
            tracker.spawn(Arc::clone(&shared).call_on(client, cancel.clone()));
        }
        if is_balanced {
            for place in 0..shared.nodes.len() {
                tracker.spawn(Arc::clone(&shared).watch_readiness(place, cancel.clone()));
            }
        }
        tracker.close();
        Self {
            shared,
            tracker,
            cancel,
        }
    }

    /// Makes the clients pause between their calls, which would otherwise take a whole core. This suits a test that waits through
    /// an outage, but not one that looks for a race.
    #[must_use]
    pub fn paced(self) -> Self {
        self.shared.is_paced.store(true, Ordering::Relaxed);
        self
    }

    /// The number of finished calls.
    pub fn ended(&self) -> usize {
        self.shared.ended.load(Ordering::Relaxed)
    }

    /// Removes and returns the calls that have ended, for runs with too many calls to keep.
    pub fn take(&self) -> Vec<Call> {
        std::mem::take(&mut *self.shared.calls.lock())
    }

    /// Returns the calls that have ended and were not removed by [`Load::take`].
    pub fn calls(&self) -> Vec<Call> {
        self.shared.calls.lock().clone()
    }

    /// Waits until `count` more calls have finished, with any outcome.
    ///
    /// # Panics
    /// If that takes longer than `bound`.
    pub async fn more(&self, count: usize, bound: Duration) {
        let goal = self.ended() + count;
        eventually(&format!("{count} more calls end"), bound, || async {
            let ended = self.ended();
            if ended >= goal {
                Ok(())
            } else {
                Err(format!("{ended} of {goal}"))
            }
        })
        .await;
    }

    /// Waits until `count` calls started from now on have succeeded.
    ///
    /// # Panics
    /// If that takes longer than `bound`.
    pub async fn more_successes(&self, count: usize, bound: Duration) {
        let from = Instant::now();
        eventually(&format!("{count} more calls succeed"), bound, || async {
            let calls = self.shared.calls.lock();
            // Calls are appended as they end, so only the last ones can have begun since then.
            let recent = &calls[calls.partition_point(|call| call.ended < from)..];
            let good = recent
                .iter()
                .filter(|call| call.begun >= from && call.is_ok())
                .count();
            if good >= count {
                Ok(())
            } else {
                Err(format!("{good} of {count}: {}", counts(recent)))
            }
        })
        .await;
    }

    /// Waits until each client has finished its call, and returns all calls in the order they ended.
    pub async fn stop(self) -> Vec<Call> {
        self.cancel.cancel();
        self.tracker.wait().await;
        self.calls()
    }
}

impl Shared {
    async fn call_on(self: Arc<Self>, client: usize, cancel: CancellationToken) {
        while !cancel.is_cancelled() {
            if self.is_paced.load(Ordering::Relaxed) {
                tokio::time::sleep(PAUSE).await;
            }
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            let begun = Instant::now();
            let (target, outcome) = self.call(client, number).await;
            let was_refused = outcome.as_ref().is_err_and(|lost| lost.is_refused);
            let call = Call {
                target,
                begun,
                ended: Instant::now(),
                outcome,
            };
            self.calls.lock().push(call);
            self.ended.fetch_add(1, Ordering::Relaxed);
            if was_refused {
                // A dead node refuses thousands of connections per second, which would outnumber the other calls.
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    async fn call(&self, client: usize, number: u64) -> (String, Result<Answer, NoResponse>) {
        let count = self.nodes.len();
        let payload = (self.payload)(number);
        if !self.is_balanced {
            let node = &self.nodes[client % count].0;
            return (
                node.name().to_owned(),
                node.try_invoke(&self.function, payload).await,
            );
        }
        let first = usize::try_from(number).expect("usize has 64 bits") % count;
        let turn = (0..count).map(|step| &self.nodes[(first + step) % count]);
        // Nodes that are not ready are the last resort.
        let (ready, rest): (Vec<_>, Vec<_>) =
            turn.partition(|(_, is_ready)| is_ready.load(Ordering::Relaxed));
        let mut outcome = None;
        for (node, _) in ready.into_iter().chain(rest) {
            let answer = node.try_invoke(&self.function, payload.clone()).await;
            let is_refused = answer.as_ref().is_err_and(|lost| lost.is_refused);
            outcome = Some((node.name().to_owned(), answer));
            if !is_refused {
                break;
            }
        }
        outcome.expect("a load has at least one target")
    }

    async fn watch_readiness(self: Arc<Self>, place: usize, cancel: CancellationToken) {
        let (node, is_ready) = &self.nodes[place];
        while !cancel.is_cancelled() {
            is_ready.store(node.is_ready().await, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// The calls that did not succeed.
pub fn failures(calls: &[Call]) -> Vec<&Call> {
    calls.iter().filter(|call| !call.is_ok()).collect()
}

/// The number of calls by outcome, for messages.
pub fn counts(calls: &[Call]) -> String {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for call in calls {
        *counts.entry(call.summary()).or_default() += 1;
    }
    counts
        .iter()
        .fold(String::new(), |mut text, (summary, count)| {
            let _ = write!(text, "{count} x [{summary}] ");
            text
        })
}

/// Checks that all calls succeeded, and reports the first failures otherwise.
///
/// # Panics
/// If a call failed, or if `calls` is empty, which would prove nothing.
#[track_caller]
pub fn assert_all_ok(calls: &[Call]) {
    assert!(!calls.is_empty(), "expected at least one call");
    let failures = failures(calls);
    let first: Vec<_> = failures.iter().take(5).collect();
    assert!(
        failures.is_empty(),
        "{} calls failed, of {}; the first: {first:#?}",
        failures.len(),
        counts(calls)
    );
}
