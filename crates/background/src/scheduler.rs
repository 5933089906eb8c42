//! Fires each slot (due time) of a schedule once across the cluster.
//!
//! The scheduler runs on every node, can rebuild all its state from the store, and sleeps until the next slot.
//! Rendezvous hashing ranks the nodes for each schedule. The first node claims a slot when it is due, and each
//! following node tries half a second later. A claim is a conditional write to the schedule's progress record, so only
//! one concurrent claim succeeds, and nothing fires while the store rejects writes. See ADR 0023.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use boxed_async::boxed_async;
use catalog::progress::PROGRESS_PREFIX;
use catalog::{Reader, Registry};
use cluster::Members;
use config::settings::SchedulesSettings;
use protocol::{Failure, Generation, NodeId, ScheduleRecord};
use store::{Change, Entry, Follower, Listing, Store, WatchEvent};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

mod fire;
pub(crate) mod overlap;
mod state;

use fire::{AttemptRunner, Meters};
pub use overlap::{LastRun, last_run};
use state::{AttemptResult, Key, State, VersionedProgress};

/// The maximum sleep, which bounds how late a jump in the cluster time is noticed.
const SLEEP_MAX: Duration = Duration::from_secs(5);

/// The pause before a panicked scheduler is restarted.
const PAUSE: Duration = Duration::from_secs(1);

/// One due time of a schedule.
#[derive(Debug, Clone)]
pub struct Slot {
    pub schedule: Arc<ScheduleRecord>,
    /// The time, in milliseconds since 1970.
    pub slot_ms: u64,
}

/// The result of firing a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotOutcome {
    /// The slot's deliveries were queued.
    Queued,
    /// Nothing was queued, because the schedule's previous run has not finished.
    Skipped,
}

/// Emits the events of schedules.
#[boxed_async]
pub trait Fire: Send + Sync + fmt::Debug + 'static {
    /// Queues the deliveries of a slot. Retries for the same slot use the same delivery IDs.
    ///
    /// # Errors
    /// Fails if queueing was not confirmed. The failure's effect says whether the slot may have been queued anyway.
    async fn fire(&self, slot: &Slot) -> Result<SlotOutcome, Failure>;
}

/// Arguments of [`Scheduler::start`].
#[derive(Debug, Clone)]
pub struct Args {
    pub settings: SchedulesSettings,
    /// This node.
    pub node_id: NodeId,
    /// The node's `--name`.
    pub node_name: Arc<str>,
    pub generation: Generation,
    /// The store of schedules and their progress.
    pub store: Arc<dyn Store>,
    /// The schedules that this node has loaded.
    pub registry: Reader<Registry>,
    /// The other nodes.
    pub members: watch::Receiver<Arc<Members>>,
    /// While `true`, this node claims no slots.
    pub paused: watch::Receiver<bool>,
    /// Emits the events of schedules.
    pub fire: Arc<dyn Fire>,
    /// The cluster time, in milliseconds since 1970: [`support::clock::now_ms`] except in tests.
    pub clock: fn() -> u64,
}

/// A running scheduler. Dropping this does not stop it: use [`Scheduler::stop`].
#[derive(Debug)]
pub struct Scheduler {
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Scheduler {
    /// Starts the scheduler. Install the metrics recorder first.
    ///
    /// # Panics
    /// Panics outside a tokio runtime.
    pub fn start(args: Args) -> Self {
        let tasks = TaskTracker::new();
        let stop = CancellationToken::new();
        let spawner = tasks.clone();
        let token = stop.clone();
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
    pub async fn stop(&self, deadline: Instant) {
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
    members: watch::Receiver<Arc<Members>>,
    ended: mpsc::Sender<(Key, AttemptResult)>,
    ends: mpsc::Receiver<(Key, AttemptResult)>,
    /// The cluster time at the last check.
    checked_ms: u64,
    tasks: TaskTracker,
}

impl Run {
    async fn run_until_stopped(args: Args, tasks: TaskTracker, stop: CancellationToken) {
        let start = async {
            let failures = Meters::new().store;
            let started = Follower::start_counting(&args.store, PROGRESS_PREFIX, failures).await;
            support::clock::wait_until_known().await;
            started
        };
        if let Some((listing, follower)) = stop.run_until_cancelled(start).await {
            let mut run = Self::new(args, tasks);
            run.run_loop(listing, follower, &stop).await;
        }
    }

    fn new(args: Args, tasks: TaskTracker) -> Self {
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
            failure_logs: parking_lot::Mutex::default(),
        };
        let (ended, ends) = mpsc::channel(settings.firing_max);
        Self {
            firing: Arc::new(firing),
            state: State::new(settings, args.node_id.clone(), args.generation),
            members: args.members.clone(),
            args,
            ended,
            ends,
            checked_ms: 0,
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
                    self.state.on_ended(&key, outcome, Instant::now(), self.now_ms());
                }
                () = tokio::time::sleep_until(wake) => {}
            }
        }
    }

    fn now_ms(&self) -> u64 {
        (self.args.clock)()
    }

    /// Starts the attempts that are due, and returns when to check again.
    fn act(&mut self) -> Instant {
        let now = Instant::now();
        let now_ms = self.now_ms();
        let wake = now + SLEEP_MAX;
        if now_ms < std::mem::replace(&mut self.checked_ms, now_ms) {
            self.state.on_clock_set_back(now_ms);
        }
        if *self.args.paused.borrow() {
            return wake;
        }
        for attempt in self.state.take(self.args.settings.firing_max, now, now_ms) {
            let firing = Arc::clone(&self.firing);
            let ended = self.ended.clone();
            self.tasks.spawn(async move {
                let outcome = firing.attempt(&attempt).await;
                // Sending fails only when the scheduler stops, and then the result is not needed.
                let _ = ended.send((attempt.key, outcome)).await;
            });
        }
        self.state.wake(now, now_ms).map_or(wake, |at| wake.min(at))
    }

    fn on_listing(&mut self, listing: &Listing) {
        let known = listing.entries.iter().filter_map(known);
        let known: HashMap<Key, VersionedProgress> = known.collect();
        self.state.on_all_progress(known, self.now_ms());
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
        if let Some(key) = change.key().strip_prefix(PROGRESS_PREFIX) {
            let now_ms = self.now_ms();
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
        self.state.on_registry(&registry, self.now_ms());
    }

    fn on_members(&mut self) {
        let members = Arc::clone(&self.members.borrow_and_update());
        self.state.on_members(&members, self.now_ms());
    }
}

/// Parses a progress record, with the key of its schedule.
fn known(entry: &Entry) -> Option<(Key, VersionedProgress)> {
    let key = entry.key.strip_prefix(PROGRESS_PREFIX)?;
    let known = VersionedProgress {
        progress: entry.decode().ok()?,
        stored: entry.value.clone(),
        revision: entry.revision,
    };
    Some((key.into(), known))
}

#[cfg(test)]
mod tests;
