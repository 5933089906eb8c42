//! Attempts to fire a slot: claims it in the store, queues its event, and records that in the store.
//!
//! If a node dies in between, another one takes over its claim and repeats the attempt, with the same delivery ids. So no slot is
//! lost, and a slot is queued twice only if its node died after queueing it.

use std::sync::Arc;
use std::time::Duration;

use catalog::progress::{FiredSlot, PROGRESS_PREFIX, Progress, SlotClaim};
use metrics::{Counter, Histogram};
use protocol::time::duration_ms;
use protocol::{Effect, Generation, NodeId, Record};
use store::{Error as StoreError, Precondition, Store, Transaction, Write};
use support::failure_log::{FailureLog, FailureSummary};
use tokio::time::Instant;

use super::state::{Attempt, AttemptKind, AttemptResult, VersionedProgress, slots_between};
use super::{Fire, Slot, SlotOutcome};

/// A claim that took longer than this to write is renewed before the event is queued, because peers may consider this
/// node dead by then. It is renewed only once, so that slots still fire with a slow store.
const CLAIM_FRESH: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct AttemptRunner {
    pub(super) store: Arc<dyn Store>,
    pub(super) fire: Arc<dyn Fire>,
    pub(super) node: NodeId,
    pub(super) node_name: Arc<str>,
    pub(super) generation: Generation,
    /// How long the queue may take.
    pub(super) queue_timeout: Duration,
    pub(super) counted_max: usize,
    pub(super) meters: Meters,
    pub(super) failure_logs: parking_lot::Mutex<FailureLogs>,
}

/// Throttled logs of repeated failures.
#[derive(Debug, Default)]
pub(super) struct FailureLogs {
    store: FailureLog,
    queue: FailureLog,
}

/// The scheduler's metrics.
#[derive(Debug)]
pub(super) struct Meters {
    fired: Counter,
    missed: Counter,
    skipped: Counter,
    pub(super) store: Counter,
    queue: Counter,
    late: Histogram,
}

impl Meters {
    /// Registers the metrics. Install the metrics recorder first.
    pub(super) fn new() -> Self {
        let slots = |outcome: &'static str| metrics::counter!("hearth_schedule_slots_total", "outcome" => outcome);
        let failures = |reason: &'static str| metrics::counter!("hearth_schedule_failures_total", "reason" => reason);
        Self {
            fired: slots("fired"),
            missed: slots("missed"),
            skipped: slots("skipped"),
            store: failures("store"),
            queue: failures("queue"),
            late: metrics::histogram!("hearth_schedule_late_seconds"),
        }
    }
}

impl AttemptRunner {
    pub(super) async fn attempt(&self, attempt: &Attempt) -> AttemptResult {
        let ended = match attempt.what {
            AttemptKind::Begin(until_ms) => self.begin(attempt, until_ms).await,
            AttemptKind::Fire { slot_ms } => self.fire(attempt, slot_ms).await,
            AttemptKind::Settle { slot_ms } => match &attempt.before {
                Some(claimed) => {
                    self.settle(attempt, claimed.clone(), slot_ms, Duration::ZERO)
                        .await
                }
                None => AttemptResult::Lost,
            },
        };
        if !matches!(
            ended,
            AttemptResult::StoreUnavailable | AttemptResult::Queued { .. }
        ) {
            self.log_store_recovery();
        }
        ended
    }

    async fn begin(&self, attempt: &Attempt, until_ms: u64) -> AttemptResult {
        let progress = Progress {
            until_ms,
            claim: None,
            fired: None,
        };
        match self
            .commit(attempt, attempt.before.as_ref(), progress)
            .await
        {
            Ok(known) => AttemptResult::Stored(known),
            Err(ended) => ended,
        }
    }

    async fn fire(&self, attempt: &Attempt, slot_ms: u64) -> AttemptResult {
        let Some(before) = &attempt.before else {
            return AttemptResult::Lost;
        };
        let begun = Instant::now();
        let claimed = Progress {
            until_ms: slot_ms,
            claim: Some(SlotClaim {
                node: self.node.clone(),
                generation: self.generation,
                at_ms: attempt.now_ms,
            }),
            fired: before.progress.fired.clone(),
        };
        let claimed = match self.commit(attempt, Some(before), claimed).await {
            Ok(claimed) => claimed,
            Err(ended) => return ended,
        };
        let is_first =
            !before.progress.claim.as_ref().is_some_and(|claim| {
                claim.node == self.node && claim.generation == self.generation
            });
        if is_first && begun.elapsed() > CLAIM_FRESH {
            return AttemptResult::Stored(claimed);
        }
        if before.progress.claim.is_none() {
            self.count_missed(attempt, before.progress.until_ms, slot_ms);
        }
        let slot = Slot {
            schedule: Arc::clone(&attempt.registered.schedule),
            slot_ms,
        };
        match tokio::time::timeout(self.queue_timeout, self.fire.fire(&slot)).await {
            Ok(Ok(SlotOutcome::Queued)) => {
                self.settle(attempt, claimed, slot_ms, begun.elapsed())
                    .await
            }
            Ok(Ok(SlotOutcome::Skipped)) => self.skip(attempt, claimed).await,
            // The slot may have been queued, so keep the claim and retry.
            Ok(Err(failure)) if failure.effect != Effect::Refused => {
                self.warn_queue(attempt, &failure.message);
                AttemptResult::Refused(Some(claimed))
            }
            Ok(Err(failure)) => {
                self.warn_queue(attempt, &failure.message);
                // Restores the progress, so that another node can claim the slot.
                let before = before.progress.clone();
                let undone = self.end_claim(attempt, &claimed, before).await;
                AttemptResult::Refused(Some(undone.unwrap_or(claimed)))
            }
            Err(_) => {
                self.warn_queue(attempt, "the queue timed out");
                AttemptResult::Refused(Some(claimed))
            }
        }
    }

    async fn settle(
        &self,
        attempt: &Attempt,
        claimed: VersionedProgress,
        slot_ms: u64,
        took: Duration,
    ) -> AttemptResult {
        let took_ms = duration_ms(took);
        let at_ms = attempt.now_ms.saturating_add(took_ms);
        let settled = Progress {
            until_ms: slot_ms,
            claim: None,
            fired: Some(FiredSlot {
                slot_ms,
                at_ms,
                node: self.node_name.to_string(),
            }),
        };
        if attempt.what != (AttemptKind::Settle { slot_ms }) {
            self.meters.fired.increment(1);
            let late = Duration::from_millis(at_ms.saturating_sub(slot_ms));
            self.meters.late.record(late);
        }
        match self.end_claim(attempt, &claimed, settled).await {
            Ok(known) => AttemptResult::Stored(known),
            Err(AttemptResult::StoreUnavailable) => AttemptResult::Queued {
                known: claimed,
                slot_ms,
            },
            Err(ended) => ended,
        }
    }

    /// Ends the claim of a slot that was skipped. The slot that fired last stays the same.
    async fn skip(&self, attempt: &Attempt, claimed: VersionedProgress) -> AttemptResult {
        let skipped = Progress {
            claim: None,
            ..claimed.progress.clone()
        };
        match self.end_claim(attempt, &claimed, skipped).await {
            Ok(known) => {
                self.meters.skipped.increment(1);
                tracing::debug!(schedule = %attempt.key, "slot skipped: the last run has not ended");
                AttemptResult::Stored(known)
            }
            // This node keeps the claim, and decides again.
            Err(AttemptResult::StoreUnavailable) => AttemptResult::Refused(Some(claimed)),
            Err(ended) => ended,
        }
    }

    /// Replaces the progress `before`, if the schedule has not changed.
    async fn commit(
        &self,
        attempt: &Attempt,
        before: Option<&VersionedProgress>,
        progress: Progress,
    ) -> Result<VersionedProgress, AttemptResult> {
        let Attempt {
            key, registered, ..
        } = attempt;
        let unchanged = before.map_or(Precondition::Absent, |before| {
            Precondition::At(before.revision)
        });
        let preconditions = vec![
            (
                registered.schedule.key(),
                Precondition::At(registered.revision),
            ),
            (format!("{PROGRESS_PREFIX}{key}"), unchanged),
        ];
        self.write(attempt, preconditions, before, progress).await
    }

    /// Ends a claim of this node, even if the schedule was edited meanwhile. If it was restarted or deleted, the claim is gone,
    /// and this fails.
    async fn end_claim(
        &self,
        attempt: &Attempt,
        claimed: &VersionedProgress,
        progress: Progress,
    ) -> Result<VersionedProgress, AttemptResult> {
        let key = format!("{PROGRESS_PREFIX}{}", attempt.key);
        let preconditions = vec![(key, Precondition::At(claimed.revision))];
        self.write(attempt, preconditions, Some(claimed), progress)
            .await
    }

    async fn write(
        &self,
        attempt: &Attempt,
        preconditions: Vec<(String, Precondition)>,
        before: Option<&VersionedProgress>,
        progress: Progress,
    ) -> Result<VersionedProgress, AttemptResult> {
        let key = format!("{PROGRESS_PREFIX}{}", attempt.key);
        let stored = progress.write(before.map_or(&[][..], |before| &before.stored));
        let transaction = Transaction {
            preconditions,
            writes: vec![Write::Put(key, stored.clone())],
        };
        match self.store.commit(transaction).await {
            Ok(revision) => Ok(VersionedProgress {
                progress,
                stored,
                revision,
            }),
            Err(StoreError::Precondition { .. }) => Err(AttemptResult::Lost),
            Err(error) => {
                self.warn_store(&error);
                Err(AttemptResult::StoreUnavailable)
            }
        }
    }

    fn count_missed(&self, attempt: &Attempt, until_ms: u64, slot_ms: u64) {
        let plan = &attempt.registered.plan;
        let missed = slots_between(plan, until_ms, slot_ms, self.counted_max);
        if missed > 0 {
            self.meters.missed.increment(missed as u64);
            let at_most = if missed == self.counted_max {
                " or more"
            } else {
                ""
            };
            tracing::warn!(
                schedule = %attempt.key,
                "{missed}{at_most} slots were missed: no node could fire them in time"
            );
        }
    }

    /// Counts and logs a failure of the store.
    pub(super) fn warn_store(&self, error: &StoreError) {
        self.meters.store.increment(1);
        let due = self.failure_logs.lock().store.record(Instant::now());
        if let Some(FailureSummary { times, seconds }) = due {
            tracing::warn!(%error, times, seconds, "schedules do not fire on this node: the config store cannot be written");
        }
    }

    fn log_store_recovery(&self) {
        let ended = self.failure_logs.lock().store.reset(Instant::now());
        if let Some(seconds) = ended {
            tracing::info!(
                seconds,
                "schedules fire again: the config store can be written"
            );
        }
    }

    fn warn_queue(&self, attempt: &Attempt, why: &str) {
        self.meters.queue.increment(1);
        let due = self.failure_logs.lock().queue.record(Instant::now());
        if let Some(FailureSummary { times, seconds }) = due {
            tracing::warn!(schedule = %attempt.key, why, times, seconds, "cannot queue the event of a schedule slot; this node and others retry");
        }
    }
}
