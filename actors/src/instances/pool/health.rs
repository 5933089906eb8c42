//! Schedules health checks, and decides whether unhealthy instances receive calls. See docs/adr/0075.

use std::sync::Arc;
use std::time::Duration;

use protocol::InstanceId;
use providers::{Invoke, Secrets};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::{Pool, PooledInstanceState};
use crate::health::REQUEST_INTERVAL;
use crate::instances::stop_reason::StopReason;

/// The pause after a check that failed, until the instance counts as unhealthy.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// An instance is unhealthy after this many consecutive failed checks.
const FAILURES_MAX: u32 = 3;

/// How long an unhealthy instance is suspended before it drains. If all instances fail for a common cause, every node
/// knows by then and returns them to service.
const SUSPENDED_FOR: Duration = Duration::from_secs(15);

/// The health check state of one instance.
#[derive(Debug)]
pub(super) struct Health {
    /// `None` while a check runs.
    due: Option<Instant>,
    failures: u32,
    /// Whether a request has timed out since the last check that passed.
    has_timed_out: bool,
    secrets: Arc<OnceCell<Arc<Secrets>>>,
}

/// A check that is due. It takes no slot, and does not count as a call.
#[derive(Debug)]
pub(crate) struct HealthCheck {
    pool: Arc<Pool>,
    pub(crate) id: InstanceId,
    pub(crate) invoke: Arc<dyn Invoke>,
    /// The secrets of the instance's first check. Its command keeps getting these values after a secret has changed.
    pub(crate) secrets: Arc<OnceCell<Arc<Secrets>>>,
    /// The pause before the next check, unless this one raises a doubt.
    pub(crate) interval: Duration,
}

impl Health {
    /// An adopted instance is checked at once.
    pub(super) fn new(has_passed: bool) -> Self {
        let pause = if has_passed {
            REQUEST_INTERVAL
        } else {
            Duration::ZERO
        };
        Self {
            due: Some(Instant::now() + pause),
            failures: 0,
            has_timed_out: false,
            secrets: Arc::default(),
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures >= FAILURES_MAX
    }
}

impl Pool {
    /// Begins the checks that are due, skipping frozen instances. An instance without a free slot may be unable to
    /// respond, so it is checked only after a request has timed out. Without that exception, waiting clients would keep
    /// a hung server full forever.
    pub(crate) fn begin_health_checks(self: &Arc<Self>, now: Instant) -> Vec<HealthCheck> {
        let mut slots = self.slots.lock();
        let able = slots.instances.iter_mut().filter(|instance| {
            instance.state != PooledInstanceState::Draining
                && instance.frozen.is_none()
                && (instance.busy < self.concurrency || instance.health.has_timed_out)
        });
        let due = able.filter_map(|instance| {
            instance.health.due.take_if(|due| *due <= now)?;
            Some(HealthCheck {
                pool: Arc::clone(self),
                id: instance.id.clone(),
                invoke: Arc::clone(&instance.invoke),
                secrets: Arc::clone(&instance.health.secrets),
                interval: REQUEST_INTERVAL,
            })
        });
        due.collect()
    }

    /// Records that a request to an instance timed out.
    pub(super) fn note_timeout(&self, id: &InstanceId) {
        if let Some(instance) = self.slots.lock().find(id) {
            instance.health.has_timed_out = true;
        }
    }

    /// Resets all failure counts, for a function that no longer has a health check.
    pub(crate) fn clear_health(&self) {
        for instance in &mut self.slots.lock().instances {
            instance.health.failures = 0;
        }
    }

    /// Suspends unhealthy instances while a healthy one exists on any node, and resumes them otherwise. Returns whether
    /// it suspended one.
    pub(crate) fn apply_health(
        self: &Arc<Self>,
        now: Instant,
        peer_passes: impl FnOnce() -> bool,
    ) -> bool {
        let mut slots = self.slots.lock();
        let staying = || {
            slots
                .instances
                .iter()
                .filter(|instance| instance.state != PooledInstanceState::Draining)
        };
        if staying().all(|instance| {
            instance.state == PooledInstanceState::Open && !instance.health.is_failing()
        }) {
            return false;
        }
        let other_passes = staying().any(|instance| !instance.health.is_failing()) || peer_passes();
        let mut has_suspended = false;
        for instance in &mut slots.instances {
            match (instance.state, other_passes && instance.health.is_failing()) {
                (PooledInstanceState::Open, true) => {
                    (instance.state, has_suspended) = (PooledInstanceState::Suspended(now), true);
                }
                (PooledInstanceState::Suspended(since), true) if now >= since + SUSPENDED_FOR => {
                    instance.drain(StopReason::Unhealthy);
                }
                (PooledInstanceState::Suspended(_), false) => {
                    instance.state = PooledInstanceState::Open;
                }
                _ => {}
            }
        }
        self.grant(&mut slots, None);
        has_suspended
    }
}

impl HealthCheck {
    /// Schedules the next check without recording a result.
    pub(crate) fn skip(self) {
        if let Some(instance) = self.pool.slots.lock().find(&self.id) {
            instance.health.due = Some(Instant::now() + self.interval);
        }
    }

    /// Records the result, and returns whether the instance became healthy or unhealthy.
    pub(crate) fn finish(self, has_passed: bool) -> bool {
        let mut slots = self.pool.slots.lock();
        let Some(instance) = slots.find(&self.id) else {
            return false;
        };
        let health = &mut instance.health;
        let is_frozen = instance.frozen.is_some();
        health.has_timed_out &= !has_passed;
        let was_failing = health.is_failing();
        health.failures = if has_passed {
            0
        } else {
            health.failures.saturating_add((!is_frozen).into())
        };
        let is_in_doubt = !has_passed && !health.is_failing();
        health.due = Some(
            Instant::now()
                + if is_in_doubt {
                    RETRY_INTERVAL
                } else {
                    self.interval
                },
        );
        let has_changed = health.is_failing() != was_failing;
        drop(slots);
        if has_changed {
            self.pool.request_check();
        }
        has_changed
    }
}
