//! Frozen instances of a pool.
//!
//! An instance is marked under the pool's lock before the provider freezes it, and stays marked until a thaw succeeds.
//! Whoever takes a slot of a marked instance must thaw it. No payload can thus reach a frozen instance, even if a
//! future is dropped.
//!
//! A sleeping instance is a frozen one that would otherwise have been stopped. It reserves only the memory that it uses.

use std::sync::Arc;
use std::time::Duration;

use protocol::InstanceId;
use providers::{Invoke, Launch};
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::{Checkout, Pool, PooledInstance, PooledInstanceState, Slots};
use crate::instances::history::Step;
use crate::instances::stop_reason::StopReason;

/// The timeout for a thaw, including the wait for a pending transition. The instance is replaced if it expires.
pub(crate) const THAW_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a freeze or a reclaim may take before the instance is stopped.
const TRANSITION_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause after a failed freeze of an instance.
const FREEZE_BACKOFF: Duration = Duration::from_mins(1);

const MIB: u64 = 1024 * 1024;

/// How far an instance is from running. Calls prefer the earlier states.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FreezeState {
    Running,
    /// A slot was taken, and no thaw has succeeded yet.
    Thawing,
    Frozen,
    Freezing,
    /// Being frozen if necessary, and checked for sleep.
    FallingAsleep,
    /// Frozen, and the kernel has reclaimed as much memory as it could, possibly none.
    Reclaimed,
    Reclaiming,
}

/// The mark of an instance that may not be running.
#[derive(Debug)]
pub(super) struct Frozen {
    state: FreezeState,
    /// Whether a slot was taken since the instance was marked.
    is_claimed: bool,
    sleep: Sleep,
    thaw: Arc<Thaw>,
}

#[derive(Debug, Default, PartialEq, Eq)]
enum Sleep {
    #[default]
    NotTried,
    /// Set when the instance begins to fall asleep.
    Asleep,
    /// Includes the cause, as a clause about the instance.
    Prevented(String),
}

/// One thaw, shared by all calls that take a slot before it ends.
#[derive(Debug, Default)]
pub(super) struct Thaw {
    /// Cancelled when the freeze or reclaim has finished, so that a thaw cannot overtake it.
    may_begin: CancellationToken,
    result: OnceCell<Result<(), String>>,
}

/// A pending freeze, sleep or reclaim. Dropping it early leaves the instance in an unknown state, so the instance is stopped.
#[derive(Debug)]
pub(crate) struct Transition {
    pool: Arc<Pool>,
    id: InstanceId,
    thaw: Arc<Thaw>,
    /// The instance's state before the transition.
    from: FreezeState,
    has_ended: bool,
}

impl FreezeState {
    pub(crate) fn is_frozen(self) -> bool {
        matches!(
            self,
            Self::Frozen | Self::FallingAsleep | Self::Reclaimed | Self::Reclaiming
        )
    }

    pub(crate) fn is_in_transition(self) -> bool {
        matches!(
            self,
            Self::Freezing | Self::FallingAsleep | Self::Reclaiming
        )
    }
}

impl Pool {
    /// Marks up to `count_max` instances that have been idle for `idle_min`.
    pub(crate) fn begin_freezes(
        self: &Arc<Self>,
        idle_min: Duration,
        count_max: usize,
        now: Instant,
    ) -> Vec<Transition> {
        let is_due = |instance: &&mut PooledInstance| {
            instance.is_idle()
                && instance.frozen.is_none()
                && now.duration_since(instance.idle_since) >= idle_min
                && !instance.invoke.is_working()
                && instance
                    .freeze_failed_at
                    .is_none_or(|at| now.duration_since(at) >= FREEZE_BACKOFF)
        };
        let mut slots = self.slots.lock();
        let due = slots.instances.iter_mut().filter(is_due).take(count_max);
        due.map(|instance| self.begin(instance, FreezeState::Freezing))
            .collect()
    }

    /// Marks a frozen instance for memory reclaim; `None` if a call has claimed it.
    pub(crate) fn begin_reclaim(self: &Arc<Self>, id: &InstanceId) -> Option<Transition> {
        let mut slots = self.slots.lock();
        let instance = slots.find(id)?;
        (instance.freeze_state() == FreezeState::Frozen)
            .then(|| self.begin(instance, FreezeState::Reclaiming))
    }

    /// Marks an instance for sleep; `None` if it has received a call, or is in another transition.
    pub(crate) fn begin_sleep(self: &Arc<Self>, id: &InstanceId) -> Option<Transition> {
        let mut slots = self.slots.lock();
        let instance = slots.find(id)?;
        (instance.can_sleep() && !instance.freeze_state().is_in_transition())
            .then(|| self.begin(instance, FreezeState::FallingAsleep))
    }

    /// Takes a slot of an idle instance that the executor should thaw: one whose caller left during the thaw, or any frozen one
    /// that does not sleep, unless they `may_stay_frozen`. Also returns the reason for the scaling history.
    pub(crate) fn take_to_thaw(
        self: &Arc<Self>,
        may_stay_frozen: bool,
    ) -> Option<(Checkout, &'static str)> {
        let mut slots = self.slots.lock();
        let (index, reason) =
            (slots.instances.iter_mut().enumerate()).find_map(|(index, instance)| {
                let reason = match instance.freeze_state() {
                    FreezeState::Thawing => "a call was cancelled during the thaw",
                    FreezeState::FallingAsleep => return None,
                    _ if may_stay_frozen || instance.is_asleep() => return None,
                    _ => "scaling.freeze was turned off",
                };
                (instance.is_idle() && instance.claim()).then_some((index, reason))
            })?;
        Some((self.take_at(&mut slots, index), reason))
    }

    fn begin(self: &Arc<Self>, instance: &mut PooledInstance, state: FreezeState) -> Transition {
        let thaw = Arc::<Thaw>::default();
        let from = instance.freeze_state();
        let sleep = match (state, instance.frozen.take()) {
            (FreezeState::FallingAsleep, _) => Sleep::Asleep,
            (_, earlier) => earlier.map(|earlier| earlier.sleep).unwrap_or_default(),
        };
        instance.frozen = Some(Frozen {
            state,
            is_claimed: false,
            sleep,
            thaw: Arc::clone(&thaw),
        });
        Transition {
            pool: Arc::clone(self),
            id: instance.id.clone(),
            thaw,
            from,
            has_ended: false,
        }
    }

    fn record_failure(&self, id: &InstanceId, operation: &'static str, why: &str) {
        tracing::warn!(instance = %id, error = why, "{operation} failed");
        metrics::counter!("hearth_freezer_failures_total", "operation" => operation).increment(1);
        self.history
            .record(Step::Fail, Some(id), format!("{operation} failed: {why}"));
    }
}

impl Transition {
    pub(crate) async fn freeze(mut self, launch: &dyn Launch) {
        let pool = &self.pool;
        let id = &self.id;
        if let Some(invoke) = self.invoke() {
            invoke.close_idle_connections();
        }
        match timeout(TRANSITION_TIMEOUT, launch.freeze(id)).await {
            Ok(Ok(())) => {
                metrics::counter!("hearth_freezer_operations_total", "operation" => "freeze")
                    .increment(1);
                pool.history
                    .record(Step::Freeze, Some(id), "idle for executor.freeze_after");
            }
            Ok(Err(error)) => {
                pool.record_failure(id, "freeze", &error.to_string());
                if let Some(instance) = pool.slots.lock().find(id) {
                    instance.frozen = None;
                    instance.freeze_failed_at = Some(Instant::now());
                }
                // The instance is still running. No thaw has begun, so the result is not set yet.
                let _ = self.thaw.result.set(Ok(()));
            }
            Err(_) => return pool.record_failure(id, "freeze", "timed out"),
        }
        self.has_ended = true;
    }

    /// Freezes an instance that would be stopped for `reason`, and returns the memory that it does not use to the budget. If it
    /// cannot sleep, it is stopped after all, unless it was frozen before. The executor then reclaims its memory or stops it.
    pub(crate) async fn sleep(mut self, launch: &dyn Launch, reason: StopReason) {
        let Some(invoke) = self.invoke() else {
            return;
        };
        let pool = &self.pool;
        let id = &self.id;
        let was_running = self.from == FreezeState::Running;
        let freeze_and_check = async {
            if was_running && let Err(error) = launch.freeze(id).await {
                pool.record_failure(id, "sleep", &error.to_string());
                return Err("it could not be frozen".to_owned());
            }
            // Only now can the instance neither open a connection, nor return one by finishing a health check.
            invoke.close_idle_connections();
            launch.check_sleep(id, invoke.runtime_api()).await
        };
        let Ok(checked) = timeout(TRANSITION_TIMEOUT, freeze_and_check).await else {
            return pool.record_failure(id, "sleep", "timed out");
        };
        self.has_ended = true;
        let mut slots = pool.slots.lock();
        let Some(instance) = slots.find(id) else {
            return;
        };
        let Some(frozen) = instance.frozen.as_mut().filter(|frozen| !frozen.is_claimed) else {
            return;
        };
        match checked {
            Ok(bytes) => {
                instance.reservation.shrink_to(bytes.div_ceil(MIB).max(1));
                metrics::counter!("hearth_freezer_operations_total", "operation" => "sleep")
                    .increment(1);
                pool.history.record(Step::Sleep, Some(id), reason.as_str());
            }
            Err(why) => {
                frozen.sleep = Sleep::Prevented(why);
                if was_running {
                    instance.drain(reason);
                }
            }
        }
    }

    fn invoke(&self) -> Option<Arc<dyn Invoke>> {
        let mut slots = self.pool.slots.lock();
        slots.find(&self.id).map(|found| Arc::clone(&found.invoke))
    }

    /// Reclaims the instance's memory and returns it to the budget.
    pub(crate) async fn reclaim(mut self, launch: &dyn Launch) {
        let pool = &self.pool;
        let id = &self.id;
        let Ok(resident) = timeout(TRANSITION_TIMEOUT, launch.reclaim_memory(id)).await else {
            return pool.record_failure(id, "reclaim", "timed out");
        };
        self.has_ended = true;
        if let Some(bytes) = resident
            && let Some(instance) = pool.slots.lock().find(id)
            && instance
                .frozen
                .as_ref()
                .is_some_and(|frozen| !frozen.is_claimed)
        {
            let kept_mb = bytes.div_ceil(MIB).max(1);
            instance.reservation.shrink_to(kept_mb);
            metrics::counter!("hearth_freezer_operations_total", "operation" => "reclaim")
                .increment(1);
            let reason = format!("the node is short of memory; the instance keeps {kept_mb} MiB");
            pool.history.record(Step::Reclaim, Some(id), reason);
        }
    }
}

impl Drop for Transition {
    fn drop(&mut self) {
        const UNKNOWN: StopReason = StopReason::FreezeUnfinished;
        if let Some(instance) = self.pool.slots.lock().find(&self.id) {
            if let Some(frozen) = &mut instance.frozen {
                frozen.state = match (self.from, frozen.state) {
                    (FreezeState::Reclaimed, _) | (_, FreezeState::Reclaiming) => {
                        FreezeState::Reclaimed
                    }
                    _ => FreezeState::Frozen,
                };
            }
            if !self.has_ended {
                instance.drain(UNKNOWN);
            }
        }
        if !self.has_ended {
            // No thaw has begun, so the result is not set yet.
            let _ = self.thaw.result.set(Err(UNKNOWN.as_str().into()));
        }
        self.thaw.may_begin.cancel();
        // The executor may have postponed a stop because of this transition.
        self.pool.request_check();
    }
}

impl Checkout {
    /// Whether [`Self::thaw`] must succeed before the instance gets a payload.
    pub(crate) fn is_frozen(&self) -> bool {
        self.thaw.is_some()
    }

    /// Thaws the instance, or drains it if that fails.
    ///
    /// # Cancel safety
    /// Safe: the instance stays marked, so the next call or the executor's sweep thaws it.
    pub(crate) async fn thaw(
        &mut self,
        launch: &dyn Launch,
        limit: Duration,
        reason: &'static str,
    ) -> Result<(), String> {
        let Some(thaw) = &self.thaw else {
            return Ok(());
        };
        let pool = &self.pool;
        let id = &self.id;
        let once = || async {
            launch.thaw(id).await.map_err(|error| error.to_string())?;
            metrics::counter!("hearth_freezer_operations_total", "operation" => "thaw")
                .increment(1);
            pool.history.record(Step::Thaw, Some(id), reason);
            Ok(())
        };
        let thawed = async {
            thaw.may_begin.cancelled().await;
            thaw.result.get_or_init(once).await.clone()
        };
        let result = timeout(limit, thawed)
            .await
            .unwrap_or_else(|_| Err("timed out".into()));
        if let Some(instance) = pool.slots.lock().find(id) {
            match result {
                Ok(()) => instance.frozen = None,
                Err(_) => instance.drain(StopReason::ThawFailed),
            }
        }
        if let Err(why) = result {
            pool.record_failure(id, "thaw", &why);
            return Err(format!("instance {id} could not be thawed: {why}"));
        }
        self.thaw = None;
        Ok(())
    }
}

impl Frozen {
    pub(super) fn thaw(&self) -> Arc<Thaw> {
        Arc::clone(&self.thaw)
    }
}

impl Slots {
    /// Claims the marked instance with a free slot that can run soonest, and returns its index.
    pub(super) fn claim_frozen(&mut self, concurrency: u32) -> Option<usize> {
        let usable = self
            .instances
            .iter_mut()
            .enumerate()
            .filter(|(_, instance)| {
                instance.frozen.is_some()
                    && instance.state == PooledInstanceState::Open
                    && instance.busy < concurrency
                    && instance.tenancy == super::Tenancy::Shared
                    && instance.reservation.can_restore()
            });
        let (index, instance) = usable.min_by_key(|(_, instance)| instance.freeze_state())?;
        instance.claim().then_some(index)
    }

    pub(super) fn find(&mut self, id: &InstanceId) -> Option<&mut PooledInstance> {
        self.instances
            .iter_mut()
            .find(|instance| instance.id == *id)
    }
}

impl PooledInstance {
    pub(super) fn freeze_state(&self) -> FreezeState {
        match &self.frozen {
            None => FreezeState::Running,
            Some(frozen) if frozen.is_claimed && !frozen.state.is_in_transition() => {
                FreezeState::Thawing
            }
            Some(frozen) => frozen.state,
        }
    }

    /// Whether the instance sleeps or is falling asleep, and no call has claimed it.
    pub(super) fn is_asleep(&self) -> bool {
        (self.frozen.as_ref())
            .is_some_and(|frozen| frozen.sleep == Sleep::Asleep && !frozen.is_claimed)
    }

    /// Whether the instance is idle and worth keeping, and has not tried to sleep since its last call.
    pub(super) fn can_sleep(&self) -> bool {
        let is_untried = |frozen: &Frozen| frozen.sleep == Sleep::NotTried && !frozen.is_claimed;
        self.is_idle()
            && self.frozen.as_ref().is_none_or(is_untried)
            && self.outdated().is_none()
            && !self.health.is_failing()
            && !self.probation.is_failing()
            && !self.invoke.is_working()
    }

    /// Why the instance could not sleep, as a clause.
    pub(super) fn sleep_obstacle(&self) -> Option<&str> {
        match &self.frozen.as_ref()?.sleep {
            Sleep::Prevented(why) => Some(why),
            Sleep::NotTried | Sleep::Asleep => None,
        }
    }

    /// Reserves the full memory limit of a marked instance so that it may run. Returns false if that does not fit.
    pub(super) fn claim(&mut self) -> bool {
        let Some(frozen) = &mut self.frozen else {
            return false;
        };
        frozen.is_claimed = self.reservation.restore();
        frozen.is_claimed
    }

    /// Whether the instance is open, and has no private connection and no call, including abandoned calls and
    /// calls of an earlier generation.
    fn is_idle(&self) -> bool {
        self.state == PooledInstanceState::Open
            && self.users() == 0
            && self.invoke.abandoned_calls() == 0
            && self.inherited.is_none()
    }
}
