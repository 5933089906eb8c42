//! The scheduler fires the slots of schedules, each once in the cluster, coordinated by the store.
//!
//! It runs on every node, has no state that it cannot read again from the store, and sleeps until the next slot. A rendezvous
//! hash ranks the nodes for each schedule: the first claims a slot when it is due, each further one half a second later, if the
//! slot is unclaimed. A claim is a conditional write on the schedule's progress (`progress`), so only one of two concurrent
//! claims succeeds, and while the store cannot be written nothing fires. The time is the median of the clocks of all nodes
//! (`clock`). See docs/adr/0024.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use catalog::progress::{PROGRESS_PREFIX, Progress};
use catalog::{Reader, Registry};
use cluster::Members;
use config::Store;
use config::settings::SchedulesSettings;
use config::store::{Change, Entry, Follower, Listing, WatchEvent};
use protocol::{Failure, Generation, NodeId, ScheduleRecord};
use serde::{Deserialize, Serialize};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

mod clock;
mod fire;
pub(crate) mod overlap;
mod state;

use clock::Clocks;
use fire::{AttemptRunner, Meters};
use state::{AttemptResult, Key, Known, State};

/// The prefix of the scheduler's records in the store.
const PREFIX: &str = "scheduler/";

/// The prefix of the clocks of nodes; a record's key is `scheduler/clocks/<node>`.
const CLOCKS_PREFIX: &str = "scheduler/clocks/";

/// The longest sleep: a change of the wall clock is noticed after that.
const SLEEP_MAX: Duration = Duration::from_secs(5);

/// The pause before a panicked scheduler is restarted, and the time limit for deleting this node's clock.
const PAUSE: Duration = Duration::from_secs(1);

/// One slot of a schedule.
#[derive(Debug, Clone)]
pub struct Slot {
    /// The schedule.
    pub schedule: Arc<ScheduleRecord>,
    /// The time, in milliseconds since 1970.
    pub slot_ms: u64,
}

/// What became of a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotOutcome {
    /// Its deliveries are queued.
    Queued,
    /// Nothing is queued, because the last run of its schedule has not ended.
    Skipped,
}

/// Emits the events of schedules.
#[async_trait]
pub trait Fire: Send + Sync + fmt::Debug + 'static {
    /// Queues the deliveries of a slot. A repeated call for the same slot gives them the same ids.
    ///
    /// # Errors
    /// When it was not queued; the effect says whether it may have been.
    async fn fire(&self, slot: &Slot) -> Result<SlotOutcome, Failure>;
}

/// Arguments of [`Scheduler::start`].
#[derive(Debug, Clone)]
pub struct Args {
    /// The limits and times.
    pub settings: SchedulesSettings,
    /// This node.
    pub node_id: NodeId,
    /// Its `--name`.
    pub node_name: Arc<str>,
    /// Its generation.
    pub generation: Generation,
    /// The store of schedules and their progress.
    pub store: Arc<dyn Store>,
    /// The schedules that this node has loaded.
    pub registry: Reader<Registry>,
    /// The other nodes.
    pub members: watch::Receiver<Arc<Members>>,
    /// While it is true, this node claims no slots.
    pub paused: watch::Receiver<bool>,
    /// Emits the events of schedules.
    pub fire: Arc<dyn Fire>,
    /// The clock of this node, in milliseconds since 1970: [`support::clock::now_ms`] except in tests.
    pub clock: fn() -> u64,
}

/// A running scheduler. Dropping this does not stop it: use [`Scheduler::stop`].
#[derive(Debug)]
pub struct Scheduler {
    tasks: TaskTracker,
    stop: CancellationToken,
}

/// The stored clock of a node.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ClockRecord {
    clock_ms: u64,
}

impl Scheduler {
    /// Starts the scheduler. The metrics recorder must be installed before.
    ///
    /// # Panics
    /// Outside of a tokio runtime.
    pub fn start(args: Args) -> Self {
        let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
        let (spawner, token) = (tasks.clone(), stop.clone());
        tasks.spawn(async move {
            while !token.is_cancelled() {
                let run = Run::run_until_stopped(args.clone(), spawner.clone(), token.clone());
                if let Err(error) = spawner.spawn(run).await {
                    tracing::error!(%error, "scheduler panicked, restarting it");
                    tokio::time::sleep(PAUSE).await;
                }
            }
        });
        tasks.close();
        Self { tasks, stop }
    }

    /// Stops claiming slots, and waits until the claimed ones are queued, at most until the deadline.
    pub async fn stop(self, deadline: Instant) {
        self.stop.cancel();
        let ended = tokio::time::timeout_at(deadline, self.tasks.wait()).await;
        if ended.is_err() {
            tracing::warn!("stopped with claimed slots, other nodes take them over");
        }
    }
}

/// The state of a scheduler after it has read the store.
struct Run {
    args: Args,
    firing: Arc<AttemptRunner>,
    state: State,
    clocks: Clocks,
    members: watch::Receiver<Arc<Members>>,
    ended: mpsc::Sender<(Key, AttemptResult)>,
    ends: mpsc::Receiver<(Key, AttemptResult)>,
    published: mpsc::Sender<()>,
    publications: mpsc::Receiver<()>,
    is_publishing: bool,
    has_published: bool,
    /// When this node's clock is published next.
    publish_at: Instant,
    /// Whether the cluster time was known at the last check.
    knows_time: bool,
    skewed: FailureLog,
    tasks: TaskTracker,
}

impl Run {
    async fn run_until_stopped(args: Args, tasks: TaskTracker, stop: CancellationToken) {
        let start = Follower::start_counting(&args.store, PREFIX, Meters::new().store);
        if let Some((listing, follower)) = stop.run_until_cancelled(start).await {
            let mut run = Self::new(args, tasks, &listing);
            run.run_loop(listing, follower, &stop).await;
        }
    }

    fn new(args: Args, tasks: TaskTracker, listing: &Listing) -> Self {
        let now = Instant::now();
        let others = listing
            .entries
            .iter()
            .filter_map(|entry| clock_of(&entry.key));
        let others: BTreeSet<NodeId> = others.filter(|node| *node != args.node_id).collect();
        let settings = args.settings.clone();
        let firing = AttemptRunner {
            store: Arc::clone(&args.store),
            fire: Arc::clone(&args.fire),
            node: args.node_id.clone(),
            node_name: Arc::clone(&args.node_name),
            generation: args.generation,
            queue_timeout: settings.takeover_after,
            counted_max: settings.counted_max,
            meters: Meters::new(),
            trouble: parking_lot::Mutex::default(),
        };
        let (ended, ends) = mpsc::channel(settings.firing_max);
        let (published, publications) = mpsc::channel(1);
        Self {
            firing: Arc::new(firing),
            clocks: Clocks::new(settings.clock_interval, others, now),
            state: State::new(settings, args.node_id.clone(), args.generation),
            members: args.members.clone(),
            args,
            ended,
            ends,
            published,
            publications,
            is_publishing: false,
            has_published: false,
            publish_at: now,
            knows_time: false,
            skewed: FailureLog::default(),
            tasks,
        }
    }

    async fn run_loop(
        &mut self,
        listing: Listing,
        mut follower: Follower,
        stop: &CancellationToken,
    ) {
        let mut registry = self.args.registry.changes();
        self.on_listing(&listing);
        self.on_members();
        self.on_registry();
        loop {
            let wake = self.act();
            tokio::select! {
                () = stop.cancelled() => break,
                events = follower.next() => events.into_iter().for_each(|event| self.on_event(event)),
                _ = registry.changed() => self.on_registry(),
                Ok(()) = self.members.changed() => self.on_members(),
                Ok(()) = self.args.paused.changed() => {}
                Some((key, outcome)) = self.ends.recv() => {
                    let now = Instant::now();
                    self.state.on_ended(&key, outcome, now, self.now_ms(now));
                }
                Some(()) = self.publications.recv() => self.is_publishing = false,
                () = tokio::time::sleep_until(wake) => {}
            }
        }
        self.delete_own_clock().await;
    }

    /// The cluster time.
    fn now_ms(&self, now: Instant) -> u64 {
        self.clocks.now_ms((self.args.clock)(), now)
    }

    /// Starts the attempts that are due, and returns when to check again.
    fn act(&mut self) -> Instant {
        let now = Instant::now();
        let mut wake = now + SLEEP_MAX;
        let unknown_until = self.clocks.unknown_until(now);
        let has_others = unknown_until.is_some() || !self.members.borrow().is_empty();
        if !self.state.is_idle() && has_others {
            self.publish_clock(now);
            if !self.is_publishing {
                wake = wake.min(self.publish_at);
            }
        }
        if let Some(until) = unknown_until {
            self.knows_time = false;
            return wake.min(until);
        }
        let now_ms = self.now_ms(now);
        if !self.knows_time {
            self.knows_time = true;
            self.state.on_clock(now_ms);
            self.delete_silent_clocks();
        }
        if *self.args.paused.borrow() {
            return wake;
        }
        for attempt in self.state.take(self.args.settings.firing_max, now, now_ms) {
            let (firing, ended) = (Arc::clone(&self.firing), self.ended.clone());
            self.tasks.spawn(async move {
                let outcome = firing.attempt(&attempt).await;
                // Sending fails only when the scheduler stops, and then the result is not needed.
                let _ = ended.send((attempt.key, outcome)).await;
            });
        }
        self.state.wake(now, now_ms).map_or(wake, |at| wake.min(at))
    }

    /// Publishes this node's clock to the other nodes, if it is time.
    fn publish_clock(&mut self, now: Instant) {
        if self.is_publishing || now < self.publish_at {
            return;
        }
        self.publish_at = now + self.args.settings.clock_interval;
        (self.is_publishing, self.has_published) = (true, true);
        self.check_skew(now);
        let key = format!("{CLOCKS_PREFIX}{}", self.args.node_id);
        let (firing, published, clock) = (
            Arc::clone(&self.firing),
            self.published.clone(),
            self.args.clock,
        );
        self.tasks.spawn(async move {
            let record = ClockRecord { clock_ms: clock() };
            let value = serde_json::to_vec(&record).expect("a number can be serialized");
            if let Err(error) = firing.store.put(&key, value.into(), None).await {
                firing.warn_store(&error);
            }
            let _ = published.send(()).await;
        });
    }

    /// Removes the clocks of nodes that no longer publish them, so that no node waits for them again.
    fn delete_silent_clocks(&mut self) {
        let silent = self.clocks.take_silent();
        if silent.is_empty() {
            return;
        }
        let store = Arc::clone(&self.args.store);
        self.tasks.spawn(async move {
            for node in silent {
                if let Err(error) = store.delete(&format!("{CLOCKS_PREFIX}{node}"), None).await {
                    tracing::debug!(%node, %error, "deleting the clock of a silent node failed");
                }
            }
        });
    }

    fn check_skew(&mut self, now: Instant) {
        let (own_ms, cluster_ms) = ((self.args.clock)(), self.now_ms(now));
        let skew = Duration::from_millis(own_ms.abs_diff(cluster_ms));
        let sign = if own_ms < cluster_ms { -1.0 } else { 1.0 };
        metrics::gauge!("hearth_clock_skew_seconds").set(sign * skew.as_secs_f64());
        if skew <= self.args.settings.clock_skew_max {
            self.skewed.reset(now);
        } else if let Some(FailureSummary { seconds, .. }) = self.skewed.record(now) {
            let how = if own_ms < cluster_ms {
                "behind"
            } else {
                "ahead of"
            };
            tracing::error!(
                skew_seconds = skew.as_secs_f64(),
                seconds,
                "this node's clock is {how} the clocks of the other nodes, which schedules use: correct it"
            );
        }
    }

    fn on_listing(&mut self, listing: &Listing) {
        let known = listing.entries.iter().filter_map(known);
        let known: HashMap<Key, Known> = known.collect();
        let now = Instant::now();
        self.state.on_all_progress(known, self.now_ms(now));
    }

    fn on_event(&mut self, event: WatchEvent) {
        match event {
            WatchEvent::Reset(listing) => self.on_listing(&listing),
            WatchEvent::Changes { changes, .. } => {
                for change in changes {
                    self.on_change(&change);
                }
            }
        }
    }

    fn on_change(&mut self, change: &Change) {
        let now = Instant::now();
        if let Some(node) = clock_of(change.key()) {
            if node == self.args.node_id {
                return;
            }
            match change {
                Change::Deleted(_) => self.clocks.forget(&node),
                Change::Put(entry) => {
                    let record: Option<ClockRecord> = serde_json::from_slice(&entry.value).ok();
                    let record = record.map(|record| record.clock_ms);
                    if record.is_some_and(|clock_ms| self.clocks.record_clock(node, clock_ms, now))
                    {
                        // A node that has just started waits for this node's clock.
                        self.publish_at = now;
                    }
                }
            }
        } else if let Some(key) = change.key().strip_prefix(PROGRESS_PREFIX) {
            let now_ms = self.now_ms(now);
            let progress = match change {
                Change::Put(entry) => known(entry).map(|(_, known)| known),
                Change::Deleted(_) => None,
            };
            self.state.on_progress(&key.into(), progress, now_ms);
        }
    }

    fn on_registry(&mut self) {
        let registry = self.args.registry.get();
        if !registry.is_loaded {
            return;
        }
        let now = Instant::now();
        let now_ms = self.now_ms(now);
        let was_idle = self.state.is_idle();
        self.state.on_registry(&registry, now_ms);
        if was_idle && !self.state.is_idle() {
            // No node publishes its clock while there is no schedule.
            let others = self.state.others().iter().cloned();
            self.clocks.wait_for(others, now);
            self.publish_at = now;
        }
    }

    fn on_members(&mut self) {
        let members = Arc::clone(&self.members.borrow_and_update());
        let now_ms = self.now_ms(Instant::now());
        self.state.on_members(&members, now_ms);
    }

    /// Removes this node's clock, so that no other node waits for it.
    async fn delete_own_clock(&self) {
        let key = format!("{CLOCKS_PREFIX}{}", self.args.node_id);
        if !self.has_published {
            return;
        }
        let deleted = tokio::time::timeout(PAUSE, self.args.store.delete(&key, None)).await;
        if !matches!(deleted, Ok(Ok(_))) {
            tracing::debug!("deleting this node's clock failed");
        }
    }
}

/// The node of a clock record's key.
fn clock_of(key: &str) -> Option<NodeId> {
    key.strip_prefix(CLOCKS_PREFIX)?.parse().ok()
}

/// Parses a progress record, with the key of its schedule.
fn known(entry: &Entry) -> Option<(Key, Known)> {
    let key = entry.key.strip_prefix(PROGRESS_PREFIX)?;
    let known = Known {
        progress: Progress::read(&entry.value)?,
        stored: entry.value.clone(),
        revision: entry.revision,
    };
    Some((key.into(), known))
}

#[cfg(test)]
mod tests;
