//! The instances that a pool keeps ready for a planned change, before it gets calls. See docs/adr/0042.

use std::collections::HashSet;
use std::time::Duration;

use protocol::{Failure, InstanceId, InstanceKey};
use tokio::time::Instant;

use super::Inventory;
use super::eviction::Eviction;
use super::resources::Resources;
use crate::instances::standby::{StandbyRequest, StandbyState, Urgency};
use crate::instances::stop_reason::StopReason;

pub(super) const REASON: &str = "a planned change needs it before the switch";

/// How long after the last request the pool starts missing instances.
const STARTS_FOR: Duration = Duration::from_secs(3);

/// How long after the last request the pool keeps its instances. By then the change was stored, or given up.
const KEPT_FOR: Duration = Duration::from_secs(10);

/// How long the pool tries to evict idle instances before it reports that the node is full, and how long while one is stopping.
const FULL_AFTER: Duration = Duration::from_millis(1500);
const FULL_AFTER_STOPS: Duration = Duration::from_secs(15);

/// What one change has asked of a pool.
#[derive(Debug)]
pub(super) struct Standby {
    change: u64,
    count: u32,
    replaces: Vec<InstanceKey>,
    urgency: Urgency,
    requested_at: Instant,
    kept_until: Instant,
    /// Whether the last request found all instances ready, so that the change may have been stored since.
    is_complete: bool,
    lacks_capacity_since: Option<Instant>,
    failure: Option<Failure>,
}

/// The facts that decide what a pool reports.
#[derive(Debug, Clone, Copy)]
pub(super) struct Supply {
    pub(super) ready: u32,
    /// An instance is starting, or capacity for one is free or promised.
    pub(super) is_coming: bool,
    /// An instance that is stopping will free some capacity.
    pub(super) is_freeing: bool,
}

impl Standby {
    pub(super) fn new(request: &StandbyRequest, count: u32, now: Instant) -> Self {
        Self {
            change: request.change,
            count,
            replaces: request.replaces.clone(),
            urgency: request.urgency,
            requested_at: now,
            kept_until: now + KEPT_FOR,
            is_complete: false,
            lacks_capacity_since: None,
            failure: None,
        }
    }

    /// Whether a request continues this standby. Changes that ask for the same record at the same time share one, or each would
    /// keep resetting the other's progress.
    pub(super) fn is_for(&self, request: &StandbyRequest, now: Instant) -> bool {
        self.change == request.change || self.missing(0, now) > 0
    }

    /// Handles a repeated request.
    pub(super) fn renew(&mut self, urgency: Urgency, now: Instant) {
        if urgency > self.urgency {
            self.urgency = urgency;
            self.lacks_capacity_since = None;
        }
        self.requested_at = now;
        self.is_complete = false;
        self.keep(now);
    }

    /// Keeps the instances for longer, without starting more.
    pub(super) fn keep(&mut self, now: Instant) {
        self.kept_until = now + KEPT_FOR;
    }

    pub(super) fn is_expired(&self, now: Instant) -> bool {
        now >= self.kept_until
    }

    /// The instances to keep, however idle they are.
    pub(super) fn count(&self) -> u32 {
        self.count
    }

    /// The instances that no other pool may evict. One that replaces nothing has done its job once it was reported as ready.
    pub(super) fn protected_count(&self) -> u32 {
        if self.is_complete && self.replaces.is_empty() {
            0
        } else {
            self.count
        }
    }

    /// The instances to start in addition to those that are `present`. These starts ignore `scaling.max`, so an instance
    /// that stops after the pool was complete is replaced only if the change asks again.
    pub(super) fn missing(&self, present: u32, now: Instant) -> u32 {
        if self.is_complete || self.failure.is_some() || now >= self.requested_at + STARTS_FOR {
            return 0;
        }
        self.count.saturating_sub(present)
    }

    pub(super) fn urgency(&self) -> Urgency {
        self.urgency
    }

    pub(super) fn replaces(&self, key: InstanceKey) -> bool {
        self.replaces.contains(&key)
    }

    pub(super) fn on_start_failed(&mut self, failure: &Failure) {
        self.failure.get_or_insert_with(|| failure.clone());
    }

    pub(super) fn poll_state(&mut self, supply: Supply, now: Instant) -> StandbyState {
        self.is_complete = supply.ready >= self.count;
        if self.is_complete {
            return StandbyState::Complete;
        }
        if let Some(failure) = &self.failure {
            return StandbyState::Failed(failure.clone());
        }
        if supply.is_coming {
            self.lacks_capacity_since = None;
            return StandbyState::Starting;
        }
        let patience = if supply.is_freeing {
            FULL_AFTER_STOPS
        } else {
            FULL_AFTER
        };
        if now < *self.lacks_capacity_since.get_or_insert(now) + patience {
            StandbyState::Starting
        } else {
            StandbyState::Full
        }
    }

    /// Chooses the old instances to stop for the first new one of the pool `key`. Returns `None` if that is not allowed, or would
    /// not free what is `lacking` beyond the `idle` instances.
    pub(super) fn evictions(
        &self,
        inventory: &Inventory,
        key: InstanceKey,
        mut lacking: Resources,
        idle: &HashSet<&InstanceId>,
    ) -> Option<Vec<Eviction>> {
        if self.urgency != Urgency::StopFirst || inventory.present(key) > 0 {
            return None;
        }
        let function = inventory.pools[key].function();
        let mut evictions = Vec::new();
        for (id, held) in inventory.stops.holders() {
            if held.space == function.space && held.function_id == function.function_id {
                evictions.push(Eviction::AwaitStop(id.clone()));
                lacking = lacking.minus(held.size);
            }
        }
        let mut old = Vec::new();
        for old_key in self.replaces.iter().filter(|old_key| **old_key != key) {
            let instances = inventory.pools.pool(*old_key).map(|pool| pool.instances());
            old.extend(
                instances
                    .into_iter()
                    .flatten()
                    .map(|instance| (*old_key, instance)),
            );
        }
        old.retain(|(_, instance)| !idle.contains(&instance.id));
        old.sort_by_key(|(_, instance)| (!instance.is_draining, instance.busy));
        for (old_key, instance) in old {
            if lacking != Resources::default() {
                lacking = lacking.minus(Resources::of_instance(instance.memory_mb));
                evictions.push(Eviction::Drain(
                    old_key,
                    instance.id,
                    StopReason::ReplacementDoesNotFit,
                ));
            }
        }
        (lacking == Resources::default()).then_some(evictions)
    }
}

/// The instances that a node needs in order to take over a share of the calls of `old` instances.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the cast saturates, and the number is rounded before"
)]
pub(super) fn count_for(request: &StandbyRequest, old: u32) -> u32 {
    let count = (f64::from(old) * request.share).round() as u32;
    let count_min = u32::from(request.urgency > Urgency::Normal);
    count.max(count_min).min(request.function.scaling().max)
}
