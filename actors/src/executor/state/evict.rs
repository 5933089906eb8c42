//! Makes room for an instance: frozen instances give memory back, then the least valuable idle ones stop, then those of
//! spaces that have more than their share.

use std::sync::Arc;

use catalog::registry::Role;
use protocol::InstanceKey;
use tokio::time::Instant;

use super::share::Room;
use super::{Action, FreezerTask, State};
use crate::instances::Kind;
use crate::instances::pool::{FreezeState, InstanceStatus, Pool};

/// A function that has the memory or the instances of this node divided by this number takes no room from others.
const OWN_SHARE: u64 = 2;

const EVICTED: &str = "the node is short of room, and this idle instance was the least valuable";

/// An idle instance above its function's `min`.
struct Candidate {
    key: InstanceKey,
    kind: Kind,
    pool: Arc<Pool>,
    instance: InstanceStatus,
    /// Expected invocations a second, for each MiB that it holds.
    value: f64,
}

impl State {
    /// Makes room for a pool to thaw an instance that gave its memory back or, without one, to start an instance.
    pub(super) fn make_room(&mut self, for_key: InstanceKey, now: Instant) -> Vec<Action> {
        self.blocked.insert(for_key);
        self.short_of_room.insert(for_key);
        if self.is_room_coming(now) {
            return Vec::new();
        }
        let Some(shortage) = self.shortage(for_key) else {
            return Vec::new();
        };
        let mut candidates = self.candidates(for_key);
        if let Some(space) = self.space_over_share_without_calls(for_key, now) {
            candidates.retain(|it| self.entries[&it.key].registered.function.space == *space);
        }
        let in_state =
            |state| (candidates.iter()).find(move |candidate| candidate.instance.freeze == state);
        if in_state(FreezeState::Reclaiming).is_some() {
            return Vec::new();
        }
        if shortage.instances == 0
            && shortage.memory_mb > 0
            && let Some(frozen) = in_state(FreezeState::Frozen)
            && let Some(transition) = frozen.pool.begin_reclaim(&frozen.instance.id)
        {
            let kind = frozen.kind;
            let task = FreezerTask::Reclaim(transition);
            return vec![Action::Freezer { kind, task }];
        }
        let idle = candidates
            .iter()
            .map(|it| Room::of_instance(it.instance.memory_mb));
        let lacking = idle.fold(shortage, Room::minus);
        if lacking != Room::default() {
            let idle = candidates.iter().map(|it| &it.instance.id).collect();
            return self.take_share(for_key, lacking, &idle, now);
        }
        self.evict(victims(candidates, shortage), now)
    }

    /// Stops idle instances for a command or a check of secrets that waits, if that makes enough room.
    pub(super) fn make_room_for_one_off(&mut self, now: Instant) -> Vec<Action> {
        let budget = &self.dependencies.budget;
        let Some((key, needed)) = budget.waiting_one_off() else {
            return Vec::new();
        };
        let shortage = Room {
            memory_mb: needed.memory_mb.saturating_sub(budget.memory_max_mb()),
            instances: needed
                .instances
                .saturating_sub(budget.instances_max())
                .into(),
        };
        let candidates = self.candidates(key);
        let idle = (candidates.iter()).map(|it| Room::of_instance(it.instance.memory_mb));
        if self.is_room_coming(now) || idle.fold(shortage, Room::minus) != Room::default() {
            return Vec::new();
        }
        self.evict(victims(candidates, shortage), now)
    }

    fn evict(&mut self, victims: Vec<Candidate>, now: Instant) -> Vec<Action> {
        let mut actions = Vec::new();
        for victim in victims {
            victim.pool.drain_if_idle(&victim.instance.id, EVICTED);
            actions.extend(self.stop_drained(victim.key, now));
            self.shorten_stop(&victim.instance.id, now);
        }
        actions
    }

    /// What a pool lacks for one more running instance; `None` if it has so much that it may take nothing from others.
    fn shortage(&self, key: InstanceKey) -> Option<Room> {
        let entry = self.entries.get(&key)?;
        let budget = &self.dependencies.budget;
        let memory_mb = u64::from(entry.registered.function.limits().memory_mb);
        let mut reclaimed = entry
            .pool
            .pool()
            .map(|pool| pool.instances())
            .unwrap_or_default();
        reclaimed.retain(|instance| instance.is_open && instance.is_reclaimed);
        let own = u64::from(entry.pool.instances() + self.coming(&key))
            .saturating_sub(reclaimed.len() as u64);
        if own * memory_mb * OWN_SHARE >= budget.memory_max_mb()
            || own * OWN_SHARE >= u64::from(budget.instances_max())
        {
            return None;
        }
        let held_mb = reclaimed.iter().map(|instance| instance.memory_mb).max();
        let used = budget.unavailable_to(key);
        let instances = used.instances + u32::from(held_mb.is_none());
        Some(Room {
            memory_mb: (used.memory_mb + memory_mb - held_mb.unwrap_or(0))
                .saturating_sub(budget.memory_max_mb()),
            instances: instances.saturating_sub(budget.instances_max()).into(),
        })
    }

    /// The instances that may give way, in that order: frozen before running ones, then by value.
    fn candidates(&self, for_key: InstanceKey) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        for (key, entry) in self.active_entries() {
            let Some(pool) = entry
                .pool
                .pool()
                .filter(|_| !entry.registered.function.worker)
                // The instance that a release has started has no `min` yet.
                .filter(|_| {
                    !(entry.registered.function.has_volumes() && self.role(key) == Role::Candidate)
                })
            else {
                continue;
            };
            let function = &entry.registered.function;
            let mut idle = pool.instances();
            idle.retain(|instance| instance.is_open);
            let open = u32::try_from(idle.len()).unwrap_or(u32::MAX);
            idle.retain(|instance| instance.busy == 0);
            idle.sort_by_key(|instance| {
                (
                    !instance.freeze.is_frozen(),
                    instance.memory_mb,
                    instance.idle_since,
                )
            });
            if key == for_key {
                // The last one is the instance that the room is for.
                idle.retain(|instance| instance.is_reclaimed);
                idle.pop();
            }
            let above_min = (function.scaling().min + 1..=open).rev();
            candidates.extend(above_min.zip(idle).map(|(up, instance)| {
                let memory_mb = u32::try_from(instance.memory_mb).unwrap_or(u32::MAX);
                let value = entry.demand.call_rate(up, &self.memory_use) / f64::from(memory_mb);
                Candidate {
                    key,
                    kind: Kind::of(function),
                    pool: Arc::clone(pool),
                    instance,
                    value,
                }
            }));
        }
        candidates.sort_by(|left, right| {
            let runs = |candidate: &Candidate| !candidate.instance.freeze.is_frozen();
            runs(left)
                .cmp(&runs(right))
                .then(left.value.total_cmp(&right.value))
                .then(left.instance.idle_since.cmp(&right.instance.idle_since))
        });
        candidates
    }
}

/// The candidates to stop: beginning with the last, each is spared if the remaining ones cover the shortage.
fn victims(mut candidates: Vec<Candidate>, shortage: Room) -> Vec<Candidate> {
    let covers = |memory_mb, count: usize| {
        memory_mb >= shortage.memory_mb && count as u64 >= shortage.instances
    };
    let mut total_mb: u64 = candidates
        .iter()
        .map(|candidate| candidate.instance.memory_mb)
        .sum();
    for index in (0..candidates.len()).rev() {
        let without_mb = total_mb - candidates[index].instance.memory_mb;
        if covers(without_mb, candidates.len() - 1) {
            candidates.remove(index);
            total_mb = without_mb;
        }
    }
    candidates
}
