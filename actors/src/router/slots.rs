//! The slots of one instance key on one peer: as gossiped, and corrected by each call and reply.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use cluster::CapacityHint;
use protocol::time::duration_ms;
use tokio::time::Instant;

use crate::outlier::CallStats;

/// How long a peer's reply overrides what gossip says of its free slots.
pub(super) const REPLY_OVERRIDES_GOSSIP_FOR: Duration = Duration::from_secs(1);

/// A peer's counters for one instance key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub free: u32,
    /// Instances that accept calls.
    pub instances: u32,
    /// Calls that run or wait, where that is known.
    pub busy: u32,
}

/// The slots of one instance key on one peer; cheap to clone.
#[derive(Debug, Clone)]
pub struct Slots {
    gossiped: Counts,
    starting: u32,
    handoff_target: u32,
    is_frozen: bool,
    has_working_instance: bool,
    /// Since when gossip has reported starting instances without a break.
    starting_since: Option<Instant>,
    /// Shared between successive route tables.
    learned: Arc<ObservedCounts>,
}

/// The counts that this node observed through its own calls.
#[derive(Debug)]
struct ObservedCounts {
    epoch: Instant,
    free: AtomicU32,
    instances: AtomicU32,
    busy: AtomicU32,
    /// This node's calls to which the peer has not responded yet.
    unanswered: AtomicU32,
    /// Milliseconds after `epoch`; 0 if the counts were never corrected.
    corrected_at_ms: AtomicU64,
    stats: CallStats,
}

/// Counts a call as unanswered until it is dropped.
#[derive(Debug)]
pub(crate) struct PendingCallGuard(Arc<ObservedCounts>);

impl Drop for PendingCallGuard {
    fn drop(&mut self) {
        self.0.unanswered.fetch_sub(1, Ordering::AcqRel);
    }
}

impl Slots {
    /// Combines a hint, if there is one, with what was known before.
    pub(super) fn new(known: Option<Self>, hint: Option<&CapacityHint>) -> Self {
        let known_since = known.as_ref().and_then(|known| known.starting_since);
        let starting = hint.map_or(0, |hint| hint.starting);
        let learned = known.map(|known| known.learned).unwrap_or_else(|| {
            Arc::new(ObservedCounts {
                epoch: Instant::now(),
                free: AtomicU32::new(0),
                instances: AtomicU32::new(0),
                busy: AtomicU32::new(0),
                unanswered: AtomicU32::new(0),
                corrected_at_ms: AtomicU64::new(0),
                stats: CallStats::default(),
            })
        });
        Self {
            gossiped: hint.map_or_else(Counts::default, |hint| Counts {
                free: hint.free_slots,
                instances: hint.instances,
                busy: hint.busy,
            }),
            starting,
            handoff_target: hint.map_or(0, |hint| hint.handoff_target),
            starting_since: (starting > 0).then(|| known_since.unwrap_or_else(Instant::now)),
            is_frozen: hint.is_some_and(|hint| hint.instances > 0 && hint.frozen >= hint.instances),
            has_working_instance: hint.is_some_and(|hint| hint.instances > hint.unproven),
            learned,
        }
    }

    /// Estimates the counts from recent calls and replies, or else from gossip, which lags.
    pub fn counts(&self) -> Counts {
        if !self.is_corrected_lately() {
            return self.gossiped;
        }
        Counts {
            free: self.learned.free.load(Ordering::Acquire),
            instances: self.learned.instances.load(Ordering::Acquire),
            busy: self.learned.busy.load(Ordering::Acquire),
        }
    }

    /// Counts this node's pending calls to the peer. The counts in a reply miss calls that were still in transit.
    pub(super) fn unanswered(&self) -> u32 {
        self.learned.unanswered.load(Ordering::Acquire)
    }

    /// Estimates how many instances are still starting, given that `instances` are now open.
    pub(super) fn starting(&self, instances: u32) -> u32 {
        let started = instances.saturating_sub(self.gossiped.instances);
        self.starting.saturating_sub(started)
    }

    pub(super) fn handoff_target(&self) -> u32 {
        self.handoff_target
    }

    pub(super) fn starting_since(&self) -> Option<Instant> {
        self.starting_since
    }

    /// Whether all instances are frozen. A recent call has thawed one, though gossip may not say so yet.
    pub(super) fn is_frozen(&self) -> bool {
        self.is_frozen && !self.is_corrected_lately()
    }

    /// Whether gossip reports an instance that has not failed all its calls.
    pub(crate) fn has_working_instance(&self) -> bool {
        self.has_working_instance
    }

    pub(crate) fn stats(&self) -> &CallStats {
        &self.learned.stats
    }

    /// Notes that a call was sent.
    pub(crate) fn note_sent(&self) -> PendingCallGuard {
        let learned = &self.learned;
        let now_ms = self.now_ms();
        if !self.is_corrected_at(now_ms) {
            self.correct(self.gossiped, now_ms);
        }
        learned.corrected_at_ms.store(now_ms, Ordering::Release);
        let update = |count: &AtomicU32, change: fn(u32) -> Option<u32>| {
            // The update fails only on overflow or underflow, so the count saturates.
            let _ = count.try_update(Ordering::AcqRel, Ordering::Acquire, change);
        };
        update(&learned.free, |free| free.checked_sub(1));
        update(&learned.busy, |busy| busy.checked_add(1));
        learned.unanswered.fetch_add(1, Ordering::AcqRel);
        PendingCallGuard(Arc::clone(learned))
    }

    /// Records the counts from a peer's reply.
    pub(crate) fn note_reply(&self, counts: Counts) {
        self.correct(counts, self.now_ms());
    }

    pub(super) fn is_corrected_lately(&self) -> bool {
        self.learned.corrected_at_ms.load(Ordering::Acquire) > 0
            && self.is_corrected_at(self.now_ms())
    }

    fn correct(&self, counts: Counts, now_ms: u64) {
        let learned = &self.learned;
        learned.free.store(counts.free, Ordering::Release);
        learned.instances.store(counts.instances, Ordering::Release);
        learned.busy.store(counts.busy, Ordering::Release);
        learned.corrected_at_ms.store(now_ms, Ordering::Release);
    }

    fn now_ms(&self) -> u64 {
        duration_ms(self.learned.epoch.elapsed()).max(1)
    }

    fn is_corrected_at(&self, now_ms: u64) -> bool {
        let at = self.learned.corrected_at_ms.load(Ordering::Acquire);
        at > 0 && now_ms < at + duration_ms(REPLY_OVERRIDES_GOSSIP_FOR)
    }
}
