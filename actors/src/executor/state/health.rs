//! Decides when instances are checked, and how long a lost one waits for its replacement.

use std::sync::Arc;
use std::time::Duration;

use protocol::InstanceKey;
use support::Backoff;
use tokio::time::Instant;

use super::scale::START_BACKOFF_MAX;
use super::{Action, InstancePlacement, PoolEntry, State};

/// A loss this long after the last one is a first one again.
const LOSSES_FORGOTTEN_AFTER: Duration = Duration::from_secs(120);

impl State {
    /// Frees the place of a start among `executor.starts_max`, so that servers whose database is away keep no other from starting.
    pub(in crate::executor) fn on_listening(&mut self, key: protocol::InstanceKey) {
        if let Some(index) = self.starting.iter().position(|(it, _)| *it == key) {
            self.starting.swap_remove(index);
            self.warming.push(key);
        }
    }

    pub(super) fn on_start_ended(&mut self, key: protocol::InstanceKey) {
        if let Some(entry) = self.entries.get_mut(&key)
            && !entry.starts.is_empty()
        {
            let ended = entry.starts.iter().position(|(_, it)| it.is_cancelled());
            entry.starts.remove(ended.unwrap_or(0));
        }
        if let Some(index) = self.warming.iter().position(|it| *it == key) {
            self.warming.swap_remove(index);
        } else if let Some(index) = self.starting.iter().position(|(it, _)| *it == key) {
            self.starting.swap_remove(index);
        }
    }

    pub(super) fn begin_health_checks(&self, key: InstanceKey, now: Instant) -> Option<Action> {
        let entry = self.entries.get(&key)?;
        let pool = entry.pool.pool()?;
        if entry.registered.function.health.is_none() {
            pool.clear_health();
            return None;
        }
        let checks = pool.begin_health_checks(now);
        (!checks.is_empty()).then(|| Action::CheckHealth(Arc::clone(&entry.registered), checks))
    }

    /// Takes unhealthy instances out of service, or back in.
    pub(super) fn apply_health(
        &mut self,
        key: InstanceKey,
        now: Instant,
        placement: &dyn InstancePlacement,
    ) {
        if let Some(entry) = self.entries.get_mut(&key)
            && let Some(pool) = entry.pool.pool()
            && pool.apply_health(now, || placement.has_healthy_peer(key))
        {
            entry.note_loss(now, true);
        }
    }
}

impl PoolEntry {
    pub(super) fn note_loss(&mut self, now: Instant, backs_off: bool) {
        let is_repeated = self
            .lost_at
            .is_some_and(|last| now < last + LOSSES_FORGOTTEN_AFTER);
        self.losses = if backs_off && is_repeated {
            self.losses.saturating_add(1)
        } else {
            0
        };
        self.lost_at = Some(now);
    }

    /// Whether the replacement of a lost instance must still wait; `first` is the pause after a first loss.
    pub(super) fn is_backing_off(&self, now: Instant, first: Duration) -> bool {
        let pause = Backoff::new(first, START_BACKOFF_MAX.max(first)).exact_pause_at(self.losses);
        self.lost_at.is_some_and(|lost_at| now < lost_at + pause)
    }
}
