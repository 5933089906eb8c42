//! Two nodes on one store. This file applies the operations of an operator and the faults, and checks the final state.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use catalog::testing::TestCatalog;
use protocol::{Function, Subscription};
use queue::Location;
use serde_json::json;
use store::{MemoryStore, Store};
use tokio::time::{Instant, advance, sleep};

use crate::client::{Client, Jobs};
use crate::durable_queue::Disk;
use crate::history::History;
use crate::model::{NEVER, Time, UNLIMITED};
use crate::node::{Node, function_name};
use crate::operations::{Operation, Step};
use crate::store::{Connection, Outage};

/// The cluster time at the start of a test, as the time since 1970.
pub(crate) const START: Duration = Duration::from_secs(1_800_000_000);

/// How long the work may take after the last operation. A group that needs the check for lost deliveries takes longer.
const FINISH_TIME_MAX: Duration = Duration::from_mins(4);

/// The prefixes of the keys that must be gone once all work has finished.
const WORK_PREFIXES: [&str; 2] = ["groups/", "parked/"];

/// Failed jobs keep these keys until their retention period is over.
const FAILED_JOBS_PREFIX: &str = "parked/failed/";

pub(crate) struct Cluster {
    seed: u64,
    store: Arc<MemoryStore>,
    records: TestCatalog,
    history: Arc<History>,
    machines: [Machine; 2],
    jobs: Jobs,
}

struct Machine {
    node: Option<Node>,
    disk: Disk,
    /// The index of the model's fault that lasts until the node restarts.
    downtime: Option<usize>,
}

impl Cluster {
    pub(crate) async fn start(seed: u64) -> Self {
        support::clock::simulate(UNIX_EPOCH + START);
        let store = Arc::new(MemoryStore::new());
        let location = if seed.is_multiple_of(2) {
            Location::Disk
        } else {
            Location::Store
        };
        let machine = || Machine {
            node: None,
            disk: Disk::new(location),
            downtime: None,
        };
        let mut cluster = Self {
            seed,
            records: TestCatalog::start(Arc::clone(&store) as _),
            store,
            history: Arc::new(History::new()),
            machines: [machine(), machine()],
            jobs: Jobs::new(),
        };
        for is_durable in [false, true] {
            let name = function_name(is_durable);
            let body = json!({"event": name, "functionId": name}).to_string();
            let subscription = Subscription::parse("default", body.as_bytes()).unwrap();
            let catalog = &cluster.records.catalog;
            Box::pin(catalog.create(function(is_durable, 1)))
                .await
                .unwrap();
            Box::pin(catalog.create(subscription)).await.unwrap();
        }
        cluster.history.model().limits.push((1, Time::ZERO..NEVER));
        cluster.start_nodes();
        cluster
    }

    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// Applies the operations, and checks that all work finishes and leaves nothing behind.
    pub(crate) async fn run(&mut self, steps: &[Step]) -> Result<(), String> {
        for step in steps {
            self.history
                .note(format_args!("n{}: {:?}", step.node, step.operation));
            self.start_node(step.node);
            Box::pin(self.apply(step)).await;
            // The model tells operations apart by their times.
            sleep(Duration::from_millis(1)).await;
        }
        self.history.note("end of the operations");
        self.start_nodes();
        Box::pin(self.set_paused(false)).await;
        self.wait_until_finished().await?;
        self.check_timers_expire().await
    }

    async fn apply(&mut self, step: &Step) {
        let history = &*self.history;
        let node = self.machines[step.node].node.as_ref().unwrap();
        let mut client = Client::new(&node.emitter, history, &mut self.jobs);
        match step.operation {
            Operation::Job(work, persistence) => {
                Box::pin(client.submit(work, None, persistence)).await;
            }
            Operation::DelayedJob(work, persistence) => {
                let due = Duration::from_secs((history.now().as_secs() + 1).next_multiple_of(10));
                Box::pin(client.submit(work, Some(due), persistence)).await;
            }
            Operation::Batch(ref works) => Box::pin(client.submit_batch(works)).await,
            Operation::Events(ref works) => Box::pin(client.emit(works)).await,
            Operation::RetryFailedJobs => Box::pin(client.retry_failed_jobs()).await,
            Operation::RetryJobInBackoff(choice) => Box::pin(client.retry_in_backoff(choice)).await,
            Operation::RedriveDeadLetters => Box::pin(client.redrive()).await,
            Operation::ResumeWorkflows => Box::pin(client.resume_workflows()).await,
            Operation::Cancel(choice) => Box::pin(client.cancel(choice)).await,
            Operation::CancelGroup(group) => Box::pin(client.cancel_group(group)).await,
            Operation::Count => Box::pin(client.count()).await,
            Operation::SetPaused(is_paused) => Box::pin(self.set_paused(is_paused)).await,
            Operation::Release(limit) => Box::pin(self.release(limit)).await,
            Operation::Inject {
                fault,
                percent,
                ms,
                on_both,
            } => {
                let duration = Duration::from_millis(ms);
                let until = Instant::now() + duration;
                let other = self.machines[1 - step.node].node.iter().filter(|_| on_both);
                for node in other.chain([node]) {
                    node.connection.inject(Outage {
                        fault,
                        percent,
                        until,
                    });
                }
                history
                    .model()
                    .faults
                    .push(history.now()..history.now() + duration);
            }
            Operation::Crash | Operation::Drain => Box::pin(self.stop_node(step)).await,
            Operation::Wait { ms } => sleep(Duration::from_millis(ms)).await,
        }
    }

    fn start_nodes(&mut self) {
        self.start_node(0);
        self.start_node(1);
    }

    fn start_node(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        if let Some(fault) = machine.downtime.take() {
            self.history.model().faults[fault].end = self.history.now();
        }
        machine.node.get_or_insert_with(|| {
            let connection = Connection::new(Arc::clone(&self.store), self.seed * 2 + index as u64);
            let history = Arc::clone(&self.history);
            Node::start(
                &format!("n{index}"),
                &self.records,
                connection,
                machine.disk.clone(),
                history,
            )
        });
    }

    async fn stop_node(&mut self, step: &Step) {
        let machine = &mut self.machines[step.node];
        machine.downtime = Some(self.history.model().faults.len());
        self.history.model().faults.push(self.history.now()..NEVER);
        let node = machine.node.take().unwrap();
        machine.disk = match step.operation {
            Operation::Crash => node.crash().await,
            _ => node.drain().await,
        };
    }

    async fn set_paused(&self, is_paused: bool) {
        for name in [false, true].map(function_name) {
            self.records
                .catalog
                .set_paused("default", name, is_paused)
                .await
                .unwrap();
        }
        let now = self.history.now();
        let pauses = &mut self.history.model().pauses;
        match pauses.last_mut().filter(|pause| pause.end == NEVER) {
            Some(pause) if !is_paused => pause.end = now,
            None if is_paused => pauses.push(now..NEVER),
            _ => {}
        }
    }

    async fn release(&self, limit: usize) {
        for is_durable in [false, true] {
            self.records
                .catalog
                .update(function(is_durable, limit), None)
                .await
                .unwrap();
        }
        let now = self.history.now();
        let limits = &mut self.history.model().limits;
        if let Some((_, period)) = limits.last_mut().filter(|(current, _)| *current != limit) {
            period.end = now;
            limits.push((limit, now..NEVER));
        }
    }

    async fn wait_until_finished(&self) -> Result<(), String> {
        let deadline = Instant::now() + FINISH_TIME_MAX;
        loop {
            sleep(Duration::from_secs(1)).await;
            let unfinished = self.history.model().unfinished();
            let mut keys = self.keys(&WORK_PREFIXES).await;
            keys.retain(|key| !key.starts_with(FAILED_JOBS_PREFIX));
            if unfinished.is_empty() && keys.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "items {unfinished:?} never finished, and these keys remain: {keys:#?}"
                ));
            }
        }
    }

    /// Skips ahead a few times, because one timer can store another.
    async fn check_timers_expire(&self) -> Result<(), String> {
        let mut keys = Vec::new();
        for days in [0, 0, 31, 31] {
            let jump = Duration::from_secs(days * 86_400 + 660);
            sleep(Duration::from_secs(2)).await;
            advance(jump).await;
            sleep(Duration::from_secs(2)).await;
            keys = self.keys(&["group", "parked/"]).await;
            // These exist once per cluster or function.
            keys.retain(|key| !key.starts_with("group-epoch/") && !key.starts_with("group-lifts/"));
            if keys.is_empty() {
                return Ok(());
            }
        }
        Err(format!("these keys never expire: {keys:#?}"))
    }

    async fn keys(&self, prefixes: &[&str]) -> Vec<String> {
        let mut keys = Vec::new();
        for prefix in prefixes {
            let entries = self.store.list(prefix).await.unwrap().entries;
            keys.extend(entries.into_iter().map(|entry| entry.key));
        }
        keys
    }
}

fn function(is_durable: bool, limit: usize) -> Function {
    let body = json!({
        "type": "process",
        "provider": {"command": ["function"], "contract": "lambda"},
        "durable": is_durable,
        "delivery": {"concurrentPerGroup": (limit != UNLIMITED).then_some(limit), "attempts": 1_000},
    });
    let name = function_name(is_durable);
    Function::parse("default", Some(name), body.to_string().as_bytes()).unwrap()
}
