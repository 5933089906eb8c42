//! The instance starts in progress, and the limit on how many run at once.

use std::collections::BTreeMap;

use protocol::{InstanceKey, Space};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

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
    since: Instant,
    cancel: CancellationToken,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    /// The start holds one of the `executor.starts_max` permits.
    Launching,
    /// The instance listens and waits for its first health check. This needs no permit, so that servers whose database
    /// is down cannot block other starts.
    AwaitingHealth,
}

impl StartId {
    /// The pool that the instance is for.
    pub(crate) fn key(self) -> InstanceKey {
        self.key
    }
}

impl Starts {
    /// Whether a space may begin a start. Its first one may exceed the limit, so that hung starts delay only their own space.
    pub(super) fn has_permit_for(&self, space: &Space, starts_max: usize) -> bool {
        let mut launching = self
            .pending
            .values()
            .filter(|start| start.phase == Phase::Launching);
        let count = launching.clone().count();
        count < starts_max
            || (count < starts_max.saturating_mul(2)
                && launching.all(|start| start.space != *space))
    }

    pub(super) fn begin(
        &mut self,
        key: InstanceKey,
        space: Space,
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
            phase: Phase::Launching,
            since: now,
            cancel: cancel.clone(),
        };
        self.pending.insert(id, start);
        (id, cancel)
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
