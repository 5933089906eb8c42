//! The instance starts in progress, and the limit on how many run at once.

use std::collections::BTreeMap;

use protocol::{InstanceKey, Space};
use providers::StartActivity;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Dependencies;
use crate::instances::Kind;

/// The default of `executor.starts_max`. A container engine slows down with more starts.
const STARTS_MAX_DEFAULT: usize = 4;
/// Even with one CPU, a long start must not block all others.
const CPU_BOUND_STARTS_MIN: usize = 2;

/// How many starts of a provider may run at once.
#[derive(Debug, Clone, Copy)]
pub(super) struct StartLimit {
    max: usize,
    /// Whether `max` follows the CPUs. Such starts have permits of their own, and need one only while they use the CPU.
    is_cpu_bound: bool,
}

/// Identifies one start. IDs sort by pool, then by age.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StartId {
    key: InstanceKey,
    number: u64,
}

#[derive(Debug, Default)]
pub(super) struct Starts {
    pending: BTreeMap<StartId, Start>,
    next_number: u64,
}

#[derive(Debug)]
struct Start {
    space: Space,
    phase: Phase,
    is_cpu_bound: bool,
    since: Instant,
    cancel: CancellationToken,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    /// The instance does not listen yet. The activity decides whether the start holds a permit.
    Launching(StartActivity),
    /// The instance listens and waits for its first health check. This needs no permit, so that servers whose database
    /// is down cannot block other starts.
    AwaitingHealth,
}

impl StartLimit {
    pub(super) fn of(kind: Kind, dependencies: &Dependencies) -> Self {
        let setting = dependencies.settings.starts_max;
        let is_cpu_bound = setting.is_none() && dependencies.cpu_bound_kinds.contains(&kind);
        let max = if is_cpu_bound {
            dependencies.cpus.max(CPU_BOUND_STARTS_MIN)
        } else {
            setting.unwrap_or(STARTS_MAX_DEFAULT)
        };
        Self { max, is_cpu_bound }
    }
}

impl StartId {
    /// The pool that the instance is for.
    pub(crate) fn key(self) -> InstanceKey {
        self.key
    }
}

impl Starts {
    /// Whether a pool may begin a start. The first one of its space may exceed the limit, so that hung starts delay only
    /// their own space.
    pub(super) fn has_permit_for(
        &self,
        key: InstanceKey,
        space: &Space,
        limit: StartLimit,
    ) -> bool {
        let holds_permit = |(id, start): &(&StartId, &Start)| match start.phase {
            Phase::Launching(StartActivity::Running) => start.is_cpu_bound == limit.is_cpu_bound,
            // More starts of this pool would wait for the same image, and then all run at once.
            Phase::Launching(StartActivity::Preparing) => id.key == key,
            Phase::Launching(StartActivity::Idle) | Phase::AwaitingHealth => false,
        };
        let mut holders = self.pending.iter().filter(holds_permit);
        let count = holders.clone().count();
        count < limit.max
            || (count < limit.max.saturating_mul(2)
                && holders.all(|(_, start)| start.space != *space))
    }

    pub(super) fn begin(
        &mut self,
        key: InstanceKey,
        space: Space,
        limit: StartLimit,
        now: Instant,
    ) -> (StartId, CancellationToken) {
        let id = StartId {
            key,
            number: self.next_number,
        };
        self.next_number += 1;
        let cancel = CancellationToken::new();
        let start = Start {
            space,
            phase: Phase::Launching(StartActivity::Running),
            is_cpu_bound: limit.is_cpu_bound,
            since: now,
            cancel: cancel.clone(),
        };
        self.pending.insert(id, start);
        (id, cancel)
    }

    /// Releases the permit of a CPU-bound start that waits. One that resumes takes it back, even beyond the limit.
    pub(super) fn on_activity(&mut self, id: StartId, activity: StartActivity) {
        if let Some(start) = self.pending.get_mut(&id)
            && start.is_cpu_bound
            && start.phase != Phase::AwaitingHealth
        {
            start.phase = Phase::Launching(activity);
        }
    }

    /// Releases the permit of a start whose instance accepts connections.
    pub(super) fn on_listening(&mut self, id: StartId) {
        if let Some(start) = self.pending.get_mut(&id) {
            start.phase = Phase::AwaitingHealth;
        }
    }

    /// Asks the task of a start to give up. The start counts until the task reports back. Returns whether this is the
    /// first request.
    pub(super) fn cancel(&self, id: StartId) -> bool {
        let start = self.pending.get(&id);
        let running = start.filter(|start| !start.cancel.is_cancelled());
        running.inspect(|start| start.cancel.cancel()).is_some()
    }

    pub(super) fn finish(&mut self, id: StartId) {
        self.pending.remove(&id);
    }

    /// The starts of a pool and when they began, oldest first.
    pub(super) fn of_pool(&self, key: InstanceKey) -> impl Iterator<Item = (StartId, Instant)> {
        let from_first = self.pending.range(StartId { key, number: 0 }..);
        from_first
            .take_while(move |(id, _)| id.key == key)
            .map(|(id, start)| (*id, start.since))
    }

    pub(super) fn count(&self, key: InstanceKey) -> u32 {
        u32::try_from(self.of_pool(key).count()).unwrap_or(u32::MAX)
    }

    pub(super) fn len(&self) -> usize {
        self.pending.len()
    }
}
