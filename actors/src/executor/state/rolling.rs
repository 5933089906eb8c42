//! Replaces a pool's instances after a stuck call, a secret change or a restart request. See docs/adr/0003.
//!
//! Each one serves until its replacement is ready. It stops first only if the two cannot run together, or do not fit.

use std::collections::HashMap;
use std::time::Duration;

use catalog::registry::RegisteredFunction;
use protocol::{Failure, InstanceId, Workload};
use tokio::time::Instant;

use super::scale::ScaleUp;
use super::starts::StartId;
use super::turn::Turn;
use crate::instances::Pool;
use crate::instances::pool::Outdated;
use crate::instances::restart::{Phase, RestartReport, RestartRequest};

/// How long a restart continues after its last request.
const REQUEST_LASTS: Duration = Duration::from_secs(10);

/// How long nothing can be evicted for a replacement before the node counts as full.
const FULL_AFTER: Duration = Duration::from_secs(2);

/// How long a pool tries to begin the replacement of an instance that stopped first. The stop can take most of this time.
const OWED_FOR: Duration = Duration::from_mins(15);

/// The replacements of one pool.
#[derive(Debug, Default)]
pub(super) struct Rolling {
    restart: Option<Restart>,
    /// Set while an instance has stopped ahead of its replacement. No second one does so meanwhile.
    owed_until: Option<Instant>,
    lacks_capacity_since: Option<Instant>,
}

#[derive(Debug, Default)]
struct Restart {
    /// When each request was last repeated, by its ID. Overlapping restarts share the progress of the latest.
    requests: HashMap<u64, Instant>,
    instances: u32,
    started: u32,
    /// The starts that began before the restart, whose instances must be replaced too.
    earlier_starts: Vec<StartId>,
    /// Whether those starts are replacements themselves, so that they add no instances.
    are_earlier_replacements: bool,
    may_stop_first: bool,
    has_stopped_first: bool,
    failure: Option<Failure>,
}

impl Rolling {
    /// Begins or continues a restart. `starts` are the pool's starts in progress. Returns whether the request is new.
    pub(super) fn on_request(
        &mut self,
        request: &RestartRequest,
        pool: &Pool,
        starts: Vec<StartId>,
        now: Instant,
    ) -> bool {
        let restart = self.restart.get_or_insert_default();
        let is_new = restart.requests.insert(request.id, now).is_none();
        if is_new {
            let are_earlier_replacements = pool.outdated() > 0;
            pool.set_restart_marks(true);
            let added = if are_earlier_replacements {
                0
            } else {
                starts.len()
            };
            let added = u32::try_from(added).unwrap_or(u32::MAX);
            *restart = Restart {
                requests: std::mem::take(&mut restart.requests),
                instances: pool.awaiting_restart().saturating_add(added),
                earlier_starts: starts,
                are_earlier_replacements,
                ..Restart::default()
            };
        }
        restart.may_stop_first |= request.may_stop_first;
        is_new
    }

    /// Reports how far the restart is. `coming` counts the pool's starts in progress.
    pub(super) fn report(&self, pool: &Pool, coming: u32, now: Instant) -> RestartReport {
        let Some(restart) = &self.restart else {
            return RestartReport::default();
        };
        let has_old = pool.awaiting_restart() > 0 || !restart.earlier_starts.is_empty();
        // An old instance that has crashed or become idle needs no replacement, unless one is starting already.
        let phase = if coming > 0 && (has_old || restart.started < restart.instances) {
            Phase::Starting
        } else if !has_old && !self.is_owed() {
            Phase::Done
        } else if self.is_full(now) {
            Phase::Full
        } else {
            Phase::Waiting
        };
        RestartReport {
            instances: restart.instances,
            phase,
            has_stopped_first: restart.has_stopped_first,
            failure: restart.failure.clone(),
        }
    }

    /// Whether an instance has stopped, and its replacement is not ready yet.
    pub(super) fn is_owed(&self) -> bool {
        self.owed_until.is_some()
    }

    /// Whether sweeps must continue even if the pool is empty.
    pub(super) fn is_active(&self) -> bool {
        self.is_owed() || self.restart.is_some()
    }

    /// The replacements to start in addition to those that are `coming`. They may exceed `scaling.max`, because the old instances
    /// stop as soon as they are ready.
    pub(super) fn wanted_starts(&self, pool: &Pool, coming: u32) -> Option<ScaleUp> {
        let count = (pool.outdated() + u32::from(self.is_owed())).saturating_sub(coming);
        (count > 0).then(|| {
            let reason = match pool.next_outdated() {
                Some(Outdated::StuckCall) => {
                    "it replaces an instance with a call that timed out or was cancelled"
                }
                Some(Outdated::OldSecret) => "a secret has a new value",
                Some(Outdated::Restart) => "the function was restarted",
                None => "it replaces an instance that had to stop first",
            };
            ScaleUp {
                count,
                reason: reason.into(),
            }
        })
    }

    /// Applies the deadlines, and drains an outdated instance that cannot run beside its replacement. `start_timeout` is the node's.
    pub(super) fn advance(
        &mut self,
        registered: &RegisteredFunction,
        pool: &Pool,
        start_timeout: Duration,
        turn: &Turn<'_>,
    ) {
        let now = turn.now;
        let workload = Workload::of(&registered.function);
        if let Some(restart) = &mut self.restart {
            restart.requests.retain(|_, at| now < *at + REQUEST_LASTS);
        }
        self.restart.take_if(|restart| restart.requests.is_empty());
        // Any node may start the next replica of a single worker.
        let has_moved =
            || workload.is_exclusive_worker() && turn.placement.has_healthy_peer(registered.key);
        self.owed_until
            .take_if(|until| now >= *until || has_moved());
        if pool.outdated() == 0 {
            self.lacks_capacity_since = None;
            return;
        }
        if self.restart.is_none() {
            pool.set_restart_marks(false);
        }
        pool.drain_overdue(registered.function.start_timeout(start_timeout), now);
        if workload.stops_first() {
            self.stop_first(pool, now);
        }
    }

    /// Handles a start that does not fit. `is_relief_coming` says whether a start, a stop or an eviction will free capacity.
    /// Returns whether an outdated instance was drained to make space.
    pub(super) fn on_shortage(
        &mut self,
        pool: &Pool,
        is_relief_coming: bool,
        now: Instant,
    ) -> bool {
        let may_stop_first = match pool.next_outdated() {
            Some(Outdated::StuckCall) => true,
            Some(Outdated::Restart) => {
                (self.restart.as_ref()).is_some_and(|restart| restart.may_stop_first)
            }
            // The old value works until its deadline, and capacity may become free before that.
            Some(Outdated::OldSecret) => false,
            None => return false,
        };
        let is_draining = pool.instances().iter().any(|instance| instance.is_draining);
        if is_relief_coming || is_draining || self.is_owed() {
            self.lacks_capacity_since = None;
            return false;
        }
        self.lacks_capacity_since.get_or_insert(now);
        may_stop_first && self.is_full(now) && self.stop_first(pool, now)
    }

    pub(super) fn on_start_begun(&mut self) {
        self.lacks_capacity_since = None;
    }

    /// Lets a new `instance` take the place of an outdated one.
    pub(super) fn on_started(&mut self, pool: &Pool, start: StartId, instance: &InstanceId) {
        let was_owed = self.owed_until.take().is_some();
        if let Some(restart) = &mut self.restart {
            if restart.forget_earlier(start) {
                if restart.are_earlier_replacements && !was_owed {
                    pool.drain_outdated();
                }
                return pool.mark_for_restart(instance);
            }
            restart.started = restart.started.saturating_add(1);
        }
        if !was_owed {
            pool.drain_outdated();
        }
    }

    /// Ends a restart, so that a program that no longer starts keeps its remaining instances.
    pub(super) fn on_start_failed(&mut self, pool: &Pool, start: StartId, failure: &Failure) {
        if let Some(restart) = &mut self.restart {
            // What made an earlier start fail may have been fixed before the restart.
            if restart.discard_earlier(start) {
                return;
            }
            if restart.started < restart.instances {
                restart.failure.get_or_insert_with(|| failure.clone());
                restart.earlier_starts.clear();
                pool.set_restart_marks(false);
            }
        }
        self.owed_until = None;
    }

    /// Handles a start that found a replica of the worker on a peer.
    pub(super) fn on_start_withdrawn(&mut self, start: StartId) {
        if let Some(restart) = &mut self.restart {
            restart.discard_earlier(start);
        }
    }

    fn is_full(&self, now: Instant) -> bool {
        self.lacks_capacity_since
            .is_some_and(|since| now >= since + FULL_AFTER)
    }

    /// Drains an outdated instance ahead of its replacement, and returns whether there was one.
    fn stop_first(&mut self, pool: &Pool, now: Instant) -> bool {
        if !pool.drain_outdated() {
            return false;
        }
        self.owed_until = Some(now + OWED_FOR);
        self.lacks_capacity_since = None;
        if let Some(restart) = &mut self.restart {
            restart.has_stopped_first = true;
        }
        true
    }
}

impl Restart {
    /// Returns whether a start that has ended began before the restart.
    fn forget_earlier(&mut self, start: StartId) -> bool {
        let before = self.earlier_starts.len();
        self.earlier_starts.retain(|earlier| *earlier != start);
        self.earlier_starts.len() < before
    }

    /// Like [`Restart::forget_earlier`], for a start that produced no instance.
    fn discard_earlier(&mut self, start: StartId) -> bool {
        let was_earlier = self.forget_earlier(start);
        self.instances -= u32::from(was_earlier && !self.are_earlier_replacements);
        was_earlier
    }
}
