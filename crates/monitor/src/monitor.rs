//! The monitor of one node: its state, and the task that samples it.

use std::sync::Arc;
use std::time::Duration;

use actors::Control;
use actors::calls::{FunctionKey, Sample};
use background::Emitter;
use background::backlog::GroupBacklog;
use cluster::Members;
use parking_lot::Mutex;
use protocol::{FunctionId, NodeId, Space};
use queue::backend::Backlog;
use serde::{Deserialize, Serialize};
use support::clock::now_ms;
use tokio::sync::{Semaphore, watch};
use tokio::time::MissedTickBehavior;

use crate::export::Exporter;
use crate::history::{Counts, Gaps, History, SavedCounts};
use crate::live::Live;
use crate::usage::UsageTable;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Computing backlogs locks the queue, so it is delayed by one sample interval for every this many waiting deliveries.
const DELIVERIES_PER_SAMPLE: usize = 5_000;
/// Expired history is removed, instances are exported and outages are timed once in this many samples.
const SAMPLES_PER_SWEEP: usize = 5;
/// The maximum number of concurrent dead letter searches per node.
const SEARCHES_MAX: usize = 2;

/// Reports what the cluster is doing.
#[derive(Debug)]
pub struct Monitor {
    pub(crate) control: Control,
    pub(crate) emitter: Arc<Emitter>,
    /// Whether every node's queue has the dead letters of the whole cluster.
    pub(crate) shares_dead_letters: bool,
    pub(crate) searches: Semaphore,
    pub(crate) live: Live,
    pub(crate) node_id: NodeId,
    /// The other nodes.
    pub(crate) members: watch::Receiver<Arc<Members>>,
    pub(crate) sampled: Mutex<SamplerState>,
    pub(crate) usage: Mutex<UsageTable>,
}

/// The data collected by the sampler.
#[derive(Debug, Default)]
pub(crate) struct SamplerState {
    pub(crate) history: History,
    pub(crate) saved: SavedCounts,
    pub(crate) gaps: Gaps,
    pub(crate) backlogs: Vec<Backlog>,
    /// The work that waits in the groups of the whole cluster. Empty on all nodes but one.
    pub(crate) groups: Vec<GroupBacklog>,
}

/// Saves the last counts when the sampler ends.
struct SaveOnDrop<'a>(&'a Monitor);

/// The part of the cluster that a report covers.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Scope {
    /// Everything.
    Cluster,
    /// The functions of a space.
    Space(Space),
    /// One function.
    Function(Space, FunctionId),
}

impl Monitor {
    /// Creates the monitor and starts handling peer queries.
    pub fn new(
        control: Control,
        emitter: Arc<Emitter>,
        shares_dead_letters: bool,
        node_id: NodeId,
        members: watch::Receiver<Arc<Members>>,
    ) -> Arc<Self> {
        let monitor = Arc::new(Self {
            control,
            emitter,
            shares_dead_letters,
            searches: Semaphore::new(SEARCHES_MAX),
            live: Live::new(),
            node_id,
            members,
            sampled: Mutex::default(),
            usage: Mutex::default(),
        });
        monitor.add_handlers();
        monitor
    }

    /// The number of the current tick. Readers of the same tick share their results in a [`TickCache`](crate::TickCache).
    pub fn tick(&self) -> u32 {
        self.live.tick()
    }

    /// The latest backlogs of this node's queue.
    pub fn backlogs(&self) -> Vec<Backlog> {
        self.sampled.lock().backlogs.clone()
    }

    /// The work that waits in the groups of the whole cluster. Empty on all nodes but one.
    pub fn group_backlogs(&self) -> Vec<GroupBacklog> {
        self.sampled.lock().groups.clone()
    }

    /// Moves the node's counts into the history and the metrics, and measures its instances, until the future is dropped.
    pub async fn run_sampler(self: Arc<Self>) {
        tokio::join!(
            Box::pin(self.restore_history()),
            self.sample_calls(),
            self.sample_usage(),
            self.sample_groups()
        );
    }

    async fn sample_calls(&self) {
        let _save = SaveOnDrop(self);
        let mut exporter = Exporter::default();
        let mut interval = tokio::time::interval(SAMPLE_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_sum = 0;
        for round in 0..usize::MAX {
            interval.tick().await;
            let samples = self.control.calls.take();
            exporter.count_calls(&samples);
            self.add_samples(samples);
            let queue = self.emitter.queue();
            if round - last_sum > queue.stats().waiting / DELIVERIES_PER_SAMPLE {
                last_sum = round;
                let backlogs = queue.backlogs();
                self.sampled.lock().backlogs = backlogs;
            }
            if round.is_multiple_of(SAMPLES_PER_SWEEP) {
                self.control.availability.sample();
                let placements = self.placements();
                let members = self.members.borrow().clone();
                let mut sampled = self.sampled.lock();
                sampled.gaps.observe(&members, now_ms());
                exporter.set_gauges(&placements, &sampled.backlogs, &sampled.groups);
                let registry = self.control.registry.get();
                let is_registered = |key: &FunctionKey| {
                    !registry.is_loaded || registry.function(&key.0, &key.1).is_some()
                };
                sampled.saved.retain(is_registered);
                self.control.calls.results().sweep(is_registered);
                if let Ok(workflows) = self.emitter.workflows() {
                    workflows.results().sweep(is_registered);
                }
                let history = &mut sampled.history;
                history.sweep(is_registered);
                self.control.calls.retain(|key| history.has(key));
            }
        }
    }

    fn add_samples(&self, samples: Vec<(Option<FunctionKey>, Sample)>) {
        let at_ms = now_ms();
        let disk = self.control.output.disk();
        let calls = samples.iter();
        let calls = calls.map(|(key, sample)| (key.clone(), Counts::of(sample)));
        let mut counts: Vec<_> = calls.collect();
        if let Ok(workflows) = self.emitter.workflows() {
            for (key, failed) in workflows.take_failures() {
                counts.push((Some(key), Counts::of_failed_workflows(failed)));
            }
        }
        let mut sampled = self.sampled.lock();
        sampled.saved.add(disk, at_ms, &counts);
        sampled.history.add(at_ms, counts);
        sampled.history.add_failures(&samples);
    }
}

impl Drop for SaveOnDrop<'_> {
    fn drop(&mut self) {
        let Monitor {
            control, sampled, ..
        } = self.0;
        self.0.add_samples(control.calls.take());
        sampled
            .lock()
            .saved
            .save_heartbeat(control.output.disk(), true);
    }
}

impl Scope {
    pub(crate) fn contains(&self, key: &FunctionKey) -> bool {
        match self {
            Self::Cluster => true,
            Self::Space(space) => *space == key.0,
            Self::Function(space, id) => *space == key.0 && *id == key.1,
        }
    }
}
