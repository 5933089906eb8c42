//! Decides in which order the instances of a space stop with their node, so that none loses a private name that it uses.

use std::collections::{HashMap, HashSet};

use protocol::{Function, InstanceKey};

use super::inventory::Inventory;
use super::pools::PoolEntry;
use super::stops::StopStage;
use super::turn::Turn;
use crate::executor::{DrainProgress, DrainStep};
use crate::instances::stop_reason::StopReason;

/// Which instances stop with the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::executor) enum Shutdown {
    StopAll,
    /// Instances with volumes keep running, and the node adopts them after its restart.
    KeepPinned,
}

impl Shutdown {
    /// Begins or continues a step of the shutdown.
    pub(super) fn advance(
        self,
        step: DrainStep,
        inventory: &mut Inventory,
        turn: &mut Turn<'_>,
    ) -> DrainProgress {
        let is_for_workers = matches!(step, DrainStep::Workers);
        inventory.is_shutting_down |= !is_for_workers;
        let closing = match step {
            DrainStep::Workers => self.workers(inventory).collect(),
            DrainStep::InOrder => self.next_in_order(inventory),
            DrainStep::Rest => self.pools(inventory).map(|(key, _)| key).collect(),
        };
        for key in closing {
            if is_for_workers && let Some(pool) = inventory.pools.pool(key) {
                pool.drain_all(StopReason::Shutdown);
            }
            inventory.close(key, turn);
        }
        let remaining = if is_for_workers {
            self.remaining_workers(inventory)
        } else {
            self.remaining(inventory)
        };
        let is_in_grace = (inventory.stops.stages_in_grace(turn.now))
            .any(|stage| !is_for_workers || stage == StopStage::Worker);
        DrainProgress {
            remaining,
            is_in_grace,
        }
    }

    fn stops(self, entry: &PoolEntry) -> bool {
        !(self == Self::KeepPinned && entry.is_current() && entry.is_pinned())
    }

    /// The pools that stop with the node.
    fn pools(self, inventory: &Inventory) -> impl Iterator<Item = (InstanceKey, &PoolEntry)> {
        inventory
            .pools
            .iter()
            .filter(move |(_, entry)| self.stops(entry))
    }

    /// The pools of the workers without a port that stop with the node.
    fn workers(self, inventory: &Inventory) -> impl Iterator<Item = InstanceKey> {
        self.pools(inventory)
            .filter(|(_, entry)| StopStage::of(entry.function()) == StopStage::Worker)
            .map(|(key, _)| key)
    }

    /// The pools that may close now. One with a private name closes only once its possible clients have stopped.
    fn next_in_order(self, inventory: &Inventory) -> Vec<InstanceKey> {
        let mut closing = Vec::new();
        let mut services = HashMap::<_, Vec<_>>::new();
        let mut busy_spaces: HashSet<_> =
            inventory.stops.owners().map(|(space, _)| space).collect();
        for (key, entry) in self.pools(inventory) {
            let function = entry.function();
            if !inventory.has_instances(key) {
                closing.push(key);
            } else if entry.is_current() && StopStage::of(function) >= StopStage::Service {
                let of_space = services.entry(&function.space).or_default();
                of_space.push((key, function));
            } else {
                closing.push(key);
                busy_spaces.insert(&function.space);
            }
        }
        for (space, running) in services {
            if !busy_spaces.contains(space) {
                closing.extend(next_to_stop(&running));
            }
        }
        closing
    }

    fn remaining_workers(self, inventory: &Inventory) -> usize {
        let running = self
            .workers(inventory)
            .filter(|key| inventory.has_instances(*key));
        let stages = inventory.stops.owners().map(|(_, stage)| *stage);
        running.count() + stages.filter(|stage| *stage == StopStage::Worker).count()
    }

    /// Counts the instances, in any phase, that the shutdown still waits for.
    fn remaining(self, inventory: &Inventory) -> usize {
        let up = inventory.pools.instance_ids(|entry| self.stops(entry));
        up.count() + inventory.starts.len() + inventory.adoption.len() + inventory.stops.len()
    }
}

/// Selects the next ones to stop among the running services and databases of one space.
fn next_to_stop(running: &[(InstanceKey, &Function)]) -> Vec<InstanceKey> {
    // Stages only order the functions that no other one needs. In a cycle of `needs`, they order all.
    let rank = |function: &Function| {
        let id = &function.function_id;
        let is_needed = running.iter().any(|(_, user)| user.needs.contains(id));
        (is_needed, StopStage::of(function))
    };
    let first = running.iter().map(|(_, function)| rank(function)).min();
    let next = running
        .iter()
        .filter(|(_, function)| Some(rank(function)) == first);
    next.map(|(key, _)| *key).collect()
}
