//! Decides what this node has to do for which schedule, and when. Does no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use actors::router::site::rank;
use bytes::Bytes;
use catalog::Registry;
use catalog::progress::{Progress, SET_BACK_MIN_MS, SlotClaim};
use catalog::registry::{RegisteredSchedule, Table};
use cluster::Members;
use config::settings::SchedulesSettings;
use protocol::schedule::{Missed, Plan};
use protocol::time::duration_ms;
use protocol::{Generation, InstanceKey, NodeId, ScheduleRecord};
use store::Revision;
use support::Backoff;
use tokio::time::Instant;

/// The delay between one node and the next in rank before they try to claim a slot.
const RANK_DELAY: Duration = Duration::from_millis(500);

/// New schedules begin together at this interval, in milliseconds, so that their progress records share syncs of the store.
/// If all nodes stop before a new schedule has begun, it may ignore the slots that pass until they restart.
const BEGIN_INTERVAL_MS: u64 = 1000;

/// New schedules begin this long before a whole second, between the claims of the first- and second-ranked nodes.
const BEGIN_OFFSET_MS: u64 = 750;

/// A schedule begins immediately if its first slot is at most this long after the shared start time.
const BEGIN_LEAD_MS: u64 = 10_000;

/// How long a claim stays valid if gossip reports its node as dead. This tolerates a 4 s pause, after which that node
/// would continue to queue its slot.
const DEAD_GRACE: Duration = Duration::from_secs(6);

/// A missed slot is logged at once if the next one is further away than this.
const MISSED_LOG_DELAY_MAX_MS: u64 = 5 * 60_000;
/// How long to wait for the watch after losing a race to another node.
const LOST_PAUSE: Duration = Duration::from_millis(250);

/// The backoff after the queue rejects a slot.
const REFUSED_BACKOFF: Backoff = Backoff::capped(Duration::from_secs(1), Duration::from_secs(30));

/// The backoff while the store is unavailable.
const STORE_BACKOFF: Backoff = Backoff::capped(Duration::from_millis(250), Duration::from_secs(2));

/// `<space>/<id>`, the end of a record's key.
pub(super) type Key = Arc<str>;

/// The schedules of the cluster as this node sees them.
#[derive(Debug)]
pub(super) struct State {
    settings: SchedulesSettings,
    node: NodeId,
    generation: Generation,
    /// The schedules of the last registry.
    schedules: Table<ScheduleRecord>,
    /// The enabled schedules.
    entries: BTreeMap<Key, Entry>,
    progress: HashMap<Key, VersionedProgress>,
    /// When to check which schedule again, in cluster time.
    due: BTreeSet<(u64, Key)>,
    busy: HashSet<Key>,
    /// The other nodes that may fire.
    others: Vec<NodeId>,
    members: Arc<Members>,
    /// No attempt starts before this, as the store did not respond.
    store_retry_at: Option<Instant>,
    store_failures: u32,
}

/// A progress record and its revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct VersionedProgress {
    pub(super) progress: Progress,
    /// The record's stored bytes.
    pub(super) stored: Bytes,
    pub(super) revision: Revision,
}

#[derive(Debug)]
struct Entry {
    registered: Arc<RegisteredSchedule>,
    hash: InstanceKey,
    /// When this node first saw the schedule.
    noted_ms: u64,
    /// Slots up to this time were missed, and are skipped.
    passed_ms: u64,
    /// The time of the next check, which matches the schedule's entry in `due`.
    at_ms: Option<u64>,
    /// The earliest time of the next attempt.
    not_before: Option<Instant>,
    refused_times: u32,
    /// The slot that this node has queued, but not yet recorded in the store.
    queued: Option<u64>,
}

/// Something to do for a schedule.
#[derive(Debug, Clone)]
pub(super) struct Attempt {
    pub(super) key: Key,
    pub(super) registered: Arc<RegisteredSchedule>,
    /// The progress that the store must still have.
    pub(super) before: Option<VersionedProgress>,
    pub(super) what: AttemptKind,
    /// The cluster time.
    pub(super) now_ms: u64,
}

/// The kinds of attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AttemptKind {
    /// Start the schedule at this time.
    Begin(u64),
    /// Fire a slot.
    Fire { slot_ms: u64 },
    /// Record that a slot is queued.
    Settle { slot_ms: u64 },
}

/// The result of an attempt.
#[derive(Debug)]
pub(super) enum AttemptResult {
    /// The store has this progress now.
    Stored(VersionedProgress),
    /// The slot is queued, but that could not be recorded; the store has this progress.
    Queued {
        known: VersionedProgress,
        slot_ms: u64,
    },
    /// Another node was first, or the schedule has changed.
    Lost,
    /// The store did not respond.
    StoreUnavailable,
    /// The queue refused the slot; the store has this progress, if known.
    Refused(Option<VersionedProgress>),
}

impl State {
    pub(super) fn new(settings: SchedulesSettings, node: NodeId, generation: Generation) -> Self {
        Self {
            settings,
            node,
            generation,
            schedules: Table::default(),
            entries: BTreeMap::new(),
            progress: HashMap::new(),
            due: BTreeSet::new(),
            busy: HashSet::new(),
            others: Vec::new(),
            members: Arc::default(),
            store_retry_at: None,
            store_failures: 0,
        }
    }

    /// Updates the schedules that have changed.
    pub(super) fn on_registry(&mut self, registry: &Registry, now_ms: u64) {
        let schedules = registry.table::<ScheduleRecord>();
        let earlier = std::mem::replace(&mut self.schedules, schedules.clone());
        for (space, id) in schedules.changes_since(&earlier) {
            let key: Key = format!("{space}/{id}").into();
            match schedules.get(space.as_str(), id) {
                Some(registered) if registered.schedule.enabled => {
                    self.set_schedule(&key, registered, now_ms);
                }
                _ => {
                    self.set_due_time(&key, None);
                    self.entries.remove(&key);
                }
            }
        }
    }

    fn set_schedule(&mut self, key: &Key, registered: &Arc<RegisteredSchedule>, now_ms: u64) {
        let before = self.entries.get(key);
        let entry = Entry {
            registered: Arc::clone(registered),
            hash: InstanceKey::hash([key.as_bytes()]),
            noted_ms: now_ms,
            passed_ms: 0,
            at_ms: before.and_then(|entry| entry.at_ms),
            not_before: None,
            refused_times: 0,
            queued: before.and_then(|entry| entry.queued),
        };
        self.entries.insert(Arc::clone(key), entry);
        self.reschedule(key, now_ms);
    }

    /// Updates the stored progress of one schedule; `None` if it has none.
    pub(super) fn on_progress(&mut self, key: &Key, known: Option<VersionedProgress>, now_ms: u64) {
        match known {
            // The watch can lag behind the result of this node's own attempt.
            Some(known) if self.revision_of(key) >= Some(known.revision) => return,
            Some(known) => {
                self.progress.insert(Arc::clone(key), known);
            }
            None => {
                self.progress.remove(key);
            }
        }
        self.restart_without_progress(key, now_ms);
        self.reschedule(key, now_ms);
    }

    /// Replaces all stored progress.
    pub(super) fn on_all_progress(&mut self, all: HashMap<Key, VersionedProgress>, now_ms: u64) {
        self.progress = all;
        self.reschedule_all(now_ms);
    }

    /// Forgets the slots that only seemed to be missed.
    pub(super) fn on_clock_set_back(&mut self, now_ms: u64) {
        for entry in self.entries.values_mut() {
            entry.passed_ms = entry.passed_ms.min(now_ms);
        }
        self.reschedule_all(now_ms);
    }

    /// Schedules that have not started start now.
    fn reschedule_all(&mut self, now_ms: u64) {
        let keys: Vec<Key> = self.entries.keys().cloned().collect();
        for key in keys {
            self.restart_without_progress(&key, now_ms);
            self.reschedule(&key, now_ms);
        }
    }

    /// Updates the members.
    pub(super) fn on_members(&mut self, members: &Arc<Members>, now_ms: u64) {
        let may_fire = members.values().filter(|member| {
            member.is_alive && !member.state.is_draining && member.state.drain.is_none()
        });
        let others: Vec<NodeId> = may_fire.map(|member| member.id.clone()).collect();
        let is_changed = others != self.others || claims_of(&self.members) != claims_of(members);
        self.members = Arc::clone(members);
        if !is_changed {
            return;
        }
        self.others = others;
        let keys: Vec<Key> = self.entries.keys().cloned().collect();
        for key in keys {
            self.reschedule(&key, now_ms);
        }
    }

    /// Handles the result of an attempt.
    pub(super) fn on_ended(&mut self, key: &Key, ended: AttemptResult, now: Instant, now_ms: u64) {
        self.busy.remove(key);
        match ended {
            AttemptResult::StoreUnavailable | AttemptResult::Queued { .. } => {
                self.store_retry_at = Some(now + STORE_BACKOFF.pause_at(self.store_failures));
                self.store_failures += 1;
            }
            _ => (self.store_retry_at, self.store_failures) = (None, 0),
        }
        let mut pause = None;
        let mut queued = None;
        let mut stored = None;
        match ended {
            AttemptResult::Stored(known) => stored = Some(known),
            AttemptResult::Queued { known, slot_ms } => {
                (stored, queued) = (Some(known), Some(slot_ms));
            }
            AttemptResult::Lost => pause = Some(LOST_PAUSE),
            AttemptResult::StoreUnavailable => {}
            AttemptResult::Refused(known) => {
                stored = known;
                let times = self.entries.get_mut(key).map_or(0, |entry| {
                    entry.refused_times += 1;
                    entry.refused_times - 1
                });
                pause = Some(REFUSED_BACKOFF.pause_at(times));
            }
        }
        if let Some(entry) = self.entries.get_mut(key) {
            entry.not_before = pause.map(|pause| now + pause);
            if pause.is_none() && stored.is_some() {
                entry.refused_times = 0;
                entry.queued = queued;
            }
        }
        match stored {
            Some(known) if self.revision_of(key) < Some(known.revision) => {
                self.on_progress(key, Some(known), now_ms);
            }
            _ => self.reschedule(key, now_ms),
        }
    }

    /// Takes the attempts that are due, at most `limit` including those that run. They run until [`State::on_ended`].
    pub(super) fn take(&mut self, limit: usize, now: Instant, now_ms: u64) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        if self.store_retry_at.is_some_and(|until| now < until) {
            return attempts;
        }
        // While the store does not respond, only one attempt at a time probes it.
        let limit = match (self.store_failures, self.busy.len()) {
            (0, busy) => limit.saturating_sub(busy),
            (_, busy) => 1_usize.saturating_sub(busy),
        };
        let mut later = Vec::new();
        while attempts.len() < limit
            && let Some((at_ms, key)) = self.due.first().cloned()
            && at_ms <= now_ms
        {
            self.due.pop_first();
            let Some(entry) = self.entries.get_mut(&key) else {
                continue;
            };
            entry.at_ms = None;
            if entry.not_before.is_some_and(|until| now < until) {
                later.push(key);
                continue;
            }
            self.pass_missed(&key, now_ms);
            match self.next(&key, now_ms) {
                Some((at_ms, what)) if at_ms <= now_ms => {
                    attempts.extend(self.attempt(&key, what, now_ms));
                }
                _ => self.reschedule(&key, now_ms),
            }
        }
        for key in later {
            self.postpone(&key, now, now_ms);
        }
        attempts
    }

    /// When to call [`State::take`] again; `None` if that depends only on the end of an attempt.
    pub(super) fn wake(&self, now: Instant, now_ms: u64) -> Option<Instant> {
        let (at_ms, _) = self.due.first()?;
        let store_retry_at = self.store_retry_at.filter(|until| now < *until);
        match at_ms.checked_sub(now_ms) {
            Some(wait) if wait > 0 => {
                let at = now + Duration::from_millis(wait);
                Some(store_retry_at.map_or(at, |until| at.max(until)))
            }
            _ => store_retry_at,
        }
    }

    fn attempt(&mut self, key: &Key, what: AttemptKind, now_ms: u64) -> Option<Attempt> {
        let entry = self.entries.get(key)?;
        self.busy.insert(Arc::clone(key));
        Some(Attempt {
            key: Arc::clone(key),
            registered: Arc::clone(&entry.registered),
            before: self.progress.get(key).cloned(),
            what,
            now_ms,
        })
    }

    /// The next attempt for a schedule, and its time.
    fn next(&self, key: &Key, now_ms: u64) -> Option<(u64, AttemptKind)> {
        let entry = self.entries.get(key)?;
        if self.busy.contains(key) {
            return None;
        }
        let behind = self.rank_of(entry) * duration_ms(RANK_DELAY);
        let Some(VersionedProgress { progress, .. }) = self.progress.get(key) else {
            let at_ms = entry.begins_at_ms() + behind;
            return Some((at_ms, AttemptKind::Begin(entry.noted_ms)));
        };
        if progress.is_from_the_future(&entry.registered.plan, now_ms) {
            return Some((now_ms, AttemptKind::Begin(now_ms)));
        }
        if let Some(claim) = &progress.claim {
            let slot_ms = progress.until_ms;
            if entry.queued == Some(slot_ms) && self.is_own(claim) {
                return Some((now_ms, AttemptKind::Settle { slot_ms }));
            }
            if claim.at_ms > now_ms + SET_BACK_MIN_MS {
                return Some((now_ms, AttemptKind::Fire { slot_ms }));
            }
            let at_ms = claim.at_ms + duration_ms(self.lifetime_of(claim)) + behind;
            return Some((at_ms, AttemptKind::Fire { slot_ms }));
        }
        let plan = &entry.registered.plan;
        let first = plan.next_after(progress.until_ms.max(entry.passed_ms))?;
        if self.is_missed(first, now_ms) && entry.registered.schedule.missed == Missed::Once {
            Some((
                now_ms,
                AttemptKind::Fire {
                    slot_ms: plan.last_until(now_ms)?,
                },
            ))
        } else {
            Some((first + behind, AttemptKind::Fire { slot_ms: first }))
        }
    }

    /// Skips missed slots, if the schedule says so.
    fn pass_missed(&mut self, key: &Key, now_ms: u64) {
        let (Some(entry), Some(known)) = (self.entries.get(key), self.progress.get(key)) else {
            return;
        };
        if known.progress.claim.is_some() || entry.registered.schedule.missed != Missed::Skip {
            return;
        }
        let until_ms = known.progress.until_ms.max(entry.passed_ms);
        let first = entry.registered.plan.next_after(until_ms);
        if first.is_some_and(|first| self.is_missed(first, now_ms))
            && let Some(entry) = self.entries.get_mut(key)
        {
            entry.passed_ms = now_ms;
            // The next slot that fires logs this too, which is soon enough for a frequent schedule.
            let next = entry.registered.plan.next_after(now_ms);
            if next.is_none_or(|next_ms| next_ms > now_ms + MISSED_LOG_DELAY_MAX_MS) {
                tracing::warn!(schedule = %key, slot_ms = first, "slot missed: no node could fire it in time");
            }
        }
    }

    fn is_missed(&self, slot_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(slot_ms) > duration_ms(self.settings.late_max)
    }

    /// The rank of this node for a schedule: how many nodes that may fire precede it.
    fn rank_of(&self, entry: &Entry) -> u64 {
        let own = rank(entry.hash, &self.node);
        let before = self
            .others
            .iter()
            .filter(|other| rank(entry.hash, other) > own);
        before.count() as u64
    }

    fn is_own(&self, claim: &SlotClaim) -> bool {
        claim.node == self.node && claim.generation == self.generation
    }

    /// How long before a claim may be taken over. A node that gossip does not know yet counts as alive.
    fn lifetime_of(&self, claim: &SlotClaim) -> Duration {
        match self.members.get(&claim.node) {
            // This node's attempt has ended, or the claim is from an earlier incarnation.
            _ if claim.node == self.node => Duration::ZERO,
            Some(member) if member.generation > claim.generation => Duration::ZERO,
            Some(member) if !member.is_alive => DEAD_GRACE.min(self.settings.takeover_after),
            _ => self.settings.takeover_after,
        }
    }

    fn revision_of(&self, key: &Key) -> Option<Revision> {
        self.progress.get(key).map(|known| known.revision)
    }

    /// Starts a schedule without progress at this time.
    fn restart_without_progress(&mut self, key: &Key, now_ms: u64) {
        if !self.progress.contains_key(key)
            && let Some(entry) = self.entries.get_mut(key)
        {
            (entry.noted_ms, entry.passed_ms) = (now_ms, 0);
        }
    }

    /// Updates when a schedule is checked next.
    fn reschedule(&mut self, key: &Key, now_ms: u64) {
        let next = self.next(key, now_ms).map(|(at_ms, _)| at_ms);
        self.set_due_time(key, next);
    }

    fn postpone(&mut self, key: &Key, now: Instant, now_ms: u64) {
        let until = self.entries.get(key).and_then(|entry| entry.not_before);
        let pause = until.map_or(Duration::ZERO, |until| until.saturating_duration_since(now));
        // For a time that is due already, `wake` would set no timer.
        self.set_due_time(key, Some(now_ms + duration_ms(pause).max(1)));
    }

    fn set_due_time(&mut self, key: &Key, at_ms: Option<u64>) {
        let Some(entry) = self.entries.get_mut(key) else {
            return;
        };
        if let Some(before) = std::mem::replace(&mut entry.at_ms, at_ms) {
            self.due.remove(&(before, Arc::clone(key)));
        }
        if let Some(at_ms) = at_ms {
            self.due.insert((at_ms, Arc::clone(key)));
        }
    }
}

impl Entry {
    /// When the first progress record is written. Slots still count from `noted_ms`.
    fn begins_at_ms(&self) -> u64 {
        let second_ms = (self.noted_ms + BEGIN_OFFSET_MS).next_multiple_of(BEGIN_INTERVAL_MS);
        let together_ms = second_ms - BEGIN_OFFSET_MS;
        match self.registered.plan.next_after(self.noted_ms) {
            Some(first_ms) if first_ms <= together_ms + BEGIN_LEAD_MS => self.noted_ms,
            _ => together_ms,
        }
    }
}

/// Counts the slots between two times, both excluded, up to `max`.
pub(super) fn slots_between(plan: &Plan, after_ms: u64, before_ms: u64, max: usize) -> usize {
    let mut at_ms = after_ms;
    for count in 0..max {
        match plan.next_after(at_ms) {
            Some(next) if next < before_ms => at_ms = next,
            _ => return count,
        }
    }
    max
}

/// The properties of the members that decide whether a claim is abandoned.
fn claims_of(members: &Members) -> Vec<(&NodeId, Generation, bool)> {
    let claims = members.values();
    claims
        .map(|member| (&member.id, member.generation, member.is_alive))
        .collect()
}

#[cfg(test)]
mod tests;
