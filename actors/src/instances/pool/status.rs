//! Status snapshots of a pool and its instances.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol::InstanceId;
use protocol::api::ScalingForecast;
use providers::FINISH_GRACE;
use tokio::time::{Duration, Instant};

use super::{FreezeState, Pool, PooledInstance, PooledInstanceState};
use crate::instances::budget::Reservation;
use crate::instances::history::History;
use crate::instances::stop_reason::StopReason;
use crate::outlier::CallStats;

/// A snapshot of a pool's counters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PoolStatus {
    /// Slots that are free now, or as soon as idle instances have made space to wake their instance.
    pub free_slots: u32,
    /// Slots in use.
    pub busy: u32,
    /// Instances that accept calls.
    pub open: u32,
    /// Open instances that are frozen.
    pub frozen: u32,
    /// The frozen instances that sleep.
    pub sleeping: u32,
    /// The frozen instances that must reserve memory again before they run.
    pub shrunk: u32,
    /// Open instances that fail their health check.
    pub failing: u32,
    /// Open instances that have only responded with 5xx.
    pub unproven: u32,
    /// The unproven instances whose calls are limited, because another instance works.
    pub throttled: u32,
    /// All instances, including suspended and draining ones.
    pub up: u32,
    /// Instances that are running a call.
    pub working: u32,
    /// Instances that are starting.
    pub starting: u32,
    /// Since when instances have been starting without a break.
    pub starting_since: Option<Instant>,
    /// Waiting invocations.
    pub waiters: usize,
    /// The `waiters` that are not jobs.
    pub waiting_calls: usize,
    /// Jobs that wait for an instance of their own. They are not among the `waiters`.
    pub isolated_waiters: usize,
    /// Whether the function was replaced or deleted.
    pub is_closed: bool,
}

/// A snapshot of one instance, for the executor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InstanceStatus {
    pub(crate) id: InstanceId,
    /// The number of calls and private connections that the instance is serving.
    pub(crate) busy: u32,
    pub(crate) is_open: bool,
    pub(crate) is_draining: bool,
    pub(crate) is_failing: bool,
    /// Whether the instance waits for a replacement.
    pub(crate) is_outdated: bool,
    pub(crate) idle_since: Instant,
    pub(crate) freeze: FreezeState,
    /// The reserved memory, which is below the instance's limit if `is_shrunk`.
    pub(crate) memory_mb: u64,
    pub(crate) is_shrunk: bool,
    pub(crate) is_asleep: bool,
    /// Whether the instance could sleep, if its function allows that.
    pub(crate) can_sleep: bool,
    /// Why its last attempt to sleep failed.
    pub(crate) sleep_obstacle: Option<String>,
    pub(crate) stop_reason: Option<StopReason>,
}

impl PoolStatus {
    /// Open instances that do not sleep.
    pub fn awake(&self) -> u32 {
        self.open - self.sleeping
    }

    /// Calls that run or wait.
    pub fn calls(&self) -> u32 {
        let waiters = u32::try_from(self.waiters).unwrap_or(u32::MAX);
        self.busy.saturating_add(waiters)
    }
}

impl Pool {
    /// Takes a snapshot of the pool's counters.
    pub fn status(&self) -> PoolStatus {
        let slots = self.slots.lock();
        let now = Instant::now();
        let mut status = PoolStatus {
            waiters: slots.waiters.len(),
            waiting_calls: slots.waiters.calls_len(),
            isolated_waiters: slots.isolation.waiters.len(),
            is_closed: slots.is_closed,
            starting: slots.starting,
            starting_since: slots.starting_since,
            ..PoolStatus::default()
        };
        for instance in &slots.instances {
            status.up += 1;
            status.busy += instance.taken();
            status.working += u32::from(instance.used(FINISH_GRACE) > 0);
            if instance.state == PooledInstanceState::Open {
                status.open += 1;
                status.failing += u32::from(instance.health.is_failing());
                status.unproven += u32::from(instance.probation.is_failing());
                status.throttled += u32::from(instance.probation.paused_until().is_some());
                status.frozen += u32::from(instance.freeze_state().is_frozen());
                status.sleeping += u32::from(instance.is_asleep());
                status.shrunk += u32::from(instance.reservation.is_shrunk());
                if instance.reservation.can_restore_after_evictions() {
                    status.free_slots += instance.free(self.concurrency, now);
                }
            }
        }
        if status.waiters > 0 || status.is_closed {
            status.free_slots = 0;
        }
        status
    }

    /// Takes a snapshot of each instance.
    pub(crate) fn instances(&self) -> Vec<InstanceStatus> {
        let instance_status = |instance: &PooledInstance| InstanceStatus {
            id: instance.id.clone(),
            busy: instance.users(),
            is_open: instance.state == PooledInstanceState::Open,
            is_draining: instance.state == PooledInstanceState::Draining,
            is_failing: instance.health.is_failing(),
            is_outdated: instance.outdated().is_some(),
            idle_since: instance.idle_since,
            freeze: instance.freeze_state(),
            memory_mb: instance.reservation.memory_mb(),
            is_shrunk: instance.reservation.is_shrunk(),
            is_asleep: instance.is_asleep(),
            can_sleep: instance.can_sleep(),
            sleep_obstacle: instance.sleep_obstacle().map(str::to_owned),
            stop_reason: instance.stop_reason,
        };
        self.slots
            .lock()
            .instances
            .iter()
            .map(instance_status)
            .collect()
    }

    /// Whether an instance is still running a call after sending its response.
    pub(crate) fn has_unfinished_calls(&self) -> bool {
        let is_working = |instance: &PooledInstance| instance.used(Duration::ZERO) > instance.busy;
        self.slots.lock().instances.iter().any(is_working)
    }

    /// Counts the instance of a reservation among [`Pool::copies`].
    pub(crate) fn count_copy(&self, reservation: &mut Reservation) {
        reservation.copy = Some(Arc::clone(&self.copies));
    }

    /// Counts the starting, running and stopping instances of a worker or a function with volumes.
    pub(crate) fn copies(&self) -> u32 {
        u32::try_from(Arc::strong_count(&self.copies) - 1).unwrap_or(u32::MAX)
    }

    /// Statistics about the pool's recent calls.
    pub(crate) fn stats(&self) -> &CallStats {
        &self.stats
    }

    /// Whether a call should consider peers even if a local slot is free. Lock-free.
    pub(crate) fn shares_calls(&self, is_saturated: bool) -> bool {
        (is_saturated && self.is_spread.load(Ordering::Relaxed)) || self.stats.is_marked()
    }

    pub(crate) fn set_spread(&self, is_spread: bool) {
        self.is_spread.store(is_spread, Ordering::Relaxed);
    }

    pub(crate) fn set_has_working_peer(&self, has_working_peer: bool) {
        self.has_working_peer
            .store(has_working_peer, Ordering::Relaxed);
    }

    pub(crate) fn set_starting(&self, starting: u32) {
        let mut slots = self.slots.lock();
        slots.starting = starting;
        slots.starting_since =
            (starting > 0).then(|| slots.starting_since.unwrap_or_else(Instant::now));
    }

    /// The last decisions for the pool's function.
    pub(crate) fn history(&self) -> &History {
        &self.history
    }

    /// Counts the awake instances that calls have needed at the same time in the last ten minutes.
    pub(crate) fn recently_needed(&self) -> u32 {
        let awake = self.status().awake();
        let slots = self.slots.lock();
        let since_sweep = slots.needed.div_ceil(self.concurrency);
        slots.recent_peak.max(since_sweep).min(awake)
    }

    pub(crate) fn set_recent_peak(&self, instances: u32) {
        self.slots.lock().recent_peak = instances;
    }

    /// The executor's latest forecast.
    pub(crate) fn forecast(&self) -> Option<ScalingForecast> {
        self.slots.lock().forecast.clone()
    }

    pub(crate) fn set_forecast(&self, forecast: ScalingForecast) {
        self.slots.lock().forecast = Some(forecast);
    }
}
