//! The slots of one instance key. Taking a slot involves no actor, and `pool/waiting.rs` queues the invocations that find none.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use protocol::api::ScalingForecast;
use protocol::{Failure, InstanceId, InstanceKey, Phases};
use providers::{FINISH_GRACE, Invoke};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::budget::Reservation;
use super::history::History;
use super::journal::{Entry, Journal};
use super::pool_checks::PoolChecks;
use super::stop_reason::StopReason;
use super::wait_queue::WaitLimit;
use crate::outlier::CallStats;

mod affinity;
mod checkout;
mod connections;
mod drain;
mod exec;
mod freeze;
mod health;
mod isolation;
mod probation;
mod rolling;
mod status;
mod waiting;

pub use checkout::Checkout;
use checkout::OnDrop;
pub(crate) use connections::ConnectionHold;
use drain::DrainRequest;
use freeze::Frozen;
pub(crate) use freeze::{FreezeState, THAW_TIMEOUT, Transition};
use health::Health;
pub(crate) use health::HealthCheck;
use isolation::{Isolation, Tenancy};
use probation::Probation;
use rolling::Marks;
pub(crate) use rolling::Outdated;
pub(crate) use status::InstanceStatus;
pub use status::PoolStatus;
use waiting::Queue;
pub(crate) use waiting::SlotsElsewhere;
pub use waiting::WaitError;

/// The slots of one instance key. Only the executor adds and removes instances; any invocation takes slots.
#[derive(Debug)]
pub struct Pool {
    key: Mutex<InstanceKey>,
    concurrency: u32,
    pool_checks: PoolChecks,
    journal: Journal,
    history: History,
    /// Whether a check by the executor is requested already, so that at most one request is pending.
    is_check_requested: AtomicBool,
    /// Whether peers had instances too at the last sweep.
    is_spread: AtomicBool,
    /// Whether a peer had an instance at the last check that was not failing all its calls.
    has_working_peer: AtomicBool,
    stats: CallStats,
    /// Counts replicas: the reservation of each worker or instance with volumes holds a clone.
    copies: Arc<()>,
    slots: Mutex<Slots>,
}

#[derive(Debug)]
struct Slots {
    instances: Vec<PooledInstance>,
    waiters: Queue,
    /// Sticky sessions that wait for a slot on their instance. Returning any slot wakes them.
    sticky_waiters: Vec<oneshot::Sender<()>>,
    isolation: Isolation,
    drain_request: Option<DrainRequest>,
    is_closed: bool,
    /// Why the last start failed; `None` after one that succeeded.
    start_failure: Option<Failure>,
    /// Instances that the executor is starting.
    starting: u32,
    /// Since when the executor has been starting instances without a break.
    starting_since: Option<Instant>,
    /// Slots in use.
    busy: u32,
    /// The peak number of running and waiting invocations since [`Pool::take_need`].
    needed: u32,
    /// The most instances that calls have needed in the last ten minutes, as of the last sweep.
    recent_peak: u32,
    /// Whether a slot was taken since [`Pool::take_new_calls`].
    has_new_calls: bool,
    /// The executor's latest forecast.
    forecast: Option<ScalingForecast>,
}

/// One instance, as the pool sees it.
#[derive(Debug)]
struct PooledInstance {
    id: InstanceId,
    invoke: Arc<dyn Invoke>,
    entry: Entry,
    busy: u32,
    /// Open private connections, which take no slots.
    connections: u32,
    state: PooledInstanceState,
    idle_since: Instant,
    /// Slots that calls of an earlier generation may still hold, and until when.
    inherited: Option<(u32, Instant)>,
    reservation: Reservation,
    /// Set from the decision to freeze the instance until a thaw succeeds.
    frozen: Option<Frozen>,
    freeze_failed_at: Option<Instant>,
    health: Health,
    probation: Probation,
    tenancy: Tenancy,
    /// When a call last received a response.
    responded_at: Option<Instant>,
    marks: Marks,
    /// Why the instance is draining; `None` if a call failed on it or its pool was closed.
    stop_reason: Option<StopReason>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PooledInstanceState {
    /// Accepts calls.
    Open,
    /// Out of service since this time, because it is unhealthy while another instance is healthy.
    Suspended(Instant),
    /// Accepts no more calls, because its state is unknown or the executor is stopping it.
    Draining,
}

/// How many instances the running and waiting invocations need.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct InstanceDemand {
    pub(crate) now: u32,
    /// The maximum since the last [`Pool::take_need`].
    pub(crate) peak: u32,
}

impl Pool {
    pub(crate) fn new(
        key: InstanceKey,
        concurrency: u32,
        wait_limit: WaitLimit,
        pool_checks: PoolChecks,
        journal: Journal,
        history: History,
    ) -> Arc<Self> {
        Arc::new(Self {
            key: Mutex::new(key),
            concurrency,
            pool_checks,
            journal,
            history,
            is_check_requested: AtomicBool::new(false),
            is_spread: AtomicBool::new(false),
            has_working_peer: AtomicBool::new(false),
            stats: CallStats::default(),
            copies: Arc::default(),
            slots: Mutex::new(Slots::new(wait_limit)),
        })
    }

    pub fn key(&self) -> InstanceKey {
        *self.key.lock()
    }

    /// Slots per instance.
    pub fn concurrency(&self) -> u32 {
        self.concurrency
    }

    /// Takes a free slot of the instance that has been up longest, so that younger ones fall idle and stop. A frozen instance
    /// is taken only when no running one has a free slot.
    pub fn try_checkout(self: &Arc<Self>) -> Option<Checkout> {
        let mut slots = self.slots.lock();
        if slots.is_closed || !self.is_queue_empty(&mut slots) {
            return None;
        }
        let checkout = self.take(&mut slots);
        slots.note_need();
        checkout
    }

    /// Why the last start failed; `None` while an instance is open.
    pub fn start_failure(&self) -> Option<Failure> {
        self.slots.lock().start_failure()
    }

    /// Records a start failure as the error for invocations that time out waiting. Ignored while an instance is open,
    /// because the failure would be stale by the time that instance stops.
    pub(crate) fn note_start_failure(&self, failure: Failure) {
        let mut slots = self.slots.lock();
        if !slots.has_open() {
            slots.start_failure = Some(failure);
        }
    }

    /// Returns the current and peak demand, and resets the peak.
    pub(crate) fn take_need(&self) -> InstanceDemand {
        let mut slots = self.slots.lock();
        let now = slots.need();
        let peak = std::mem::replace(&mut slots.needed, now).max(now);
        InstanceDemand {
            now: now.div_ceil(self.concurrency),
            peak: peak.div_ceil(self.concurrency),
        }
    }

    /// Returns whether a call has begun since the last time.
    pub(crate) fn take_new_calls(&self) -> bool {
        std::mem::take(&mut self.slots.lock().has_new_calls)
    }

    /// Raises the peak demand to account for invocations that this pool did not see.
    pub(crate) fn note_need(&self, instances: u32) {
        let mut slots = self.slots.lock();
        let needed = instances.saturating_mul(self.concurrency);
        slots.needed = slots.needed.max(needed);
    }

    /// Estimates how long the waiting invocations will hold their slots; `None` if nothing is known.
    pub(crate) fn expected_call_time(&self, now: Instant) -> Option<Duration> {
        let slots = self.slots.lock();
        let open =
            (slots.instances.iter()).filter(|instance| instance.state == PooledInstanceState::Open);
        // Running calls can be far longer than the earlier ones.
        let last_release = open.map(|instance| instance.idle_since).max();
        let running_for = last_release.map(|time| now.saturating_duration_since(time));
        self.history.call_time().max(running_for)
    }

    /// The ids of the instances that are up.
    pub fn instance_ids(&self) -> Vec<InstanceId> {
        self.slots
            .lock()
            .instances
            .iter()
            .map(|instance| instance.id.clone())
            .collect()
    }

    /// Adds an instance that is ready and gives its slots to waiting invocations.
    pub(crate) fn add(
        self: &Arc<Self>,
        id: InstanceId,
        invoke: Arc<dyn Invoke>,
        start_phases: Option<Phases>,
        inherited: Option<(u32, Instant)>,
        reservation: Reservation,
    ) {
        let pool = Arc::downgrade(self);
        invoke.on_slot_freed(Box::new(move || {
            if let Some(pool) = pool.upgrade() {
                pool.grant_waiters();
            }
        }));
        let mut slots = self.slots.lock();
        slots.start_failure = None;
        let entry = self.journal.open(&id);
        if inherited.is_none() {
            // All calls of earlier generations have ended by now.
            entry.settle();
        }
        slots.instances.push(PooledInstance {
            id,
            invoke,
            entry,
            busy: 0,
            connections: 0,
            state: PooledInstanceState::Open,
            idle_since: Instant::now(),
            inherited,
            reservation,
            frozen: None,
            freeze_failed_at: None,
            health: Health::new(start_phases.is_some()),
            probation: Probation::default(),
            tenancy: Tenancy::default(),
            responded_at: None,
            marks: Marks::default(),
            stop_reason: None,
        });
        self.grant(&mut slots, start_phases.as_ref());
    }

    /// Grants free slots to waiting invocations. Timers call this, because slots that are kept for an earlier generation
    /// or for newer calls become available without an event.
    pub(crate) fn grant_waiters(self: &Arc<Self>) {
        let mut slots = self.slots.lock();
        let now = Instant::now();
        for instance in &mut slots.instances {
            if instance
                .inherited
                .take_if(|(_, until)| now >= *until)
                .is_some()
            {
                instance.entry.settle();
            }
        }
        self.grant(&mut slots, None);
    }

    /// Marks that the executor checks the pool now, so that later changes request another check.
    pub(crate) fn clear_check_request(&self) {
        self.is_check_requested.store(false, Ordering::Release);
    }

    fn request_check(&self) {
        if !self.is_check_requested.swap(true, Ordering::AcqRel) {
            self.pool_checks.request(self.key());
        }
    }

    /// Whether no invocation waits. Free slots are granted first: those held for an earlier generation expire without an event.
    fn is_queue_empty(self: &Arc<Self>, slots: &mut Slots) -> bool {
        if !slots.waiters.is_empty() {
            self.grant(slots, None);
        }
        slots.waiters.is_empty()
    }

    fn take(self: &Arc<Self>, slots: &mut Slots) -> Option<Checkout> {
        // The clock is read only where it can restrict an instance's slots.
        let is_restricted = slots.instances.iter().any(PooledInstance::is_restricted);
        let now = is_restricted.then(Instant::now);
        let has_slot = |instance: &PooledInstance| {
            let free = match now {
                Some(now) => instance.free(self.concurrency, now),
                None if instance.busy >= self.concurrency => 0,
                None => self.concurrency.saturating_sub(instance.taken()),
            };
            instance.state == PooledInstanceState::Open && free > 0 && instance.frozen.is_none()
        };
        // An instance with a stuck call may hang as a whole, so it is the last choice.
        let is_sound =
            |instance: &PooledInstance| instance.marks.stuck_calls == 0 && has_slot(instance);
        let running = (slots.instances.iter().position(is_sound))
            .or_else(|| slots.instances.iter().position(has_slot));
        let index = running.or_else(|| slots.claim_frozen(self.concurrency))?;
        Some(self.take_at(slots, index))
    }

    fn take_at(self: &Arc<Self>, slots: &mut Slots, index: usize) -> Checkout {
        let instance = &mut slots.instances[index];
        instance.busy += 1;
        let checkout = Checkout {
            pool: Arc::clone(self),
            id: instance.id.clone(),
            invoke: Arc::clone(&instance.invoke),
            entry: instance.entry.clone(),
            thaw: instance.frozen.as_ref().map(Frozen::thaw),
            start_phases: None,
            sent_at: None,
            is_server_error: None,
            slot_use: None,
            has_caller_left: false,
            is_stuck: false,
            is_returned: false,
            on_drop: OnDrop::Recycle,
        };
        slots.busy += 1;
        slots.has_new_calls = true;
        checkout
    }

    /// Gives free slots to waiting invocations; `start_phases` are the phases of the start that they waited for.
    fn grant(self: &Arc<Self>, slots: &mut Slots, start_phases: Option<&Phases>) {
        self.grant_shared(slots, start_phases);
        if slots.has_isolated_jobs() {
            self.grant_isolated(slots);
        }
    }

    fn release(self: &Arc<Self>, checkout: &Checkout, is_healthy: bool) {
        let id = &checkout.id;
        let now = Instant::now();
        if let Some(sent_at) = checkout.sent_at {
            self.history.add_call_time(now - sent_at);
        }
        let needs_executor = {
            let mut slots = self.slots.lock();
            if let Some(is_server_error) = checkout.is_server_error {
                let has_working_peer = self.has_working_peer.load(Ordering::Relaxed);
                slots.note_response(id, is_server_error, has_working_peer, now);
            }
            if let Some(slot_use) = checkout.slot_use {
                let instances = u32::try_from(slots.instances.len()).unwrap_or(u32::MAX);
                let count = instances.saturating_mul(self.concurrency);
                (slots.waiters).finish(slot_use, checkout.has_caller_left, count, now);
            }
            let is_draining = give_back(&mut slots, id, is_healthy, now);
            if !slots.waiters.is_empty() || !slots.isolation.waiters.is_empty() {
                self.grant(&mut slots, None);
            }
            slots.sticky_waiters.clear();
            is_draining
        };
        if needs_executor {
            self.request_check();
        }
    }
}

/// Returns a slot; true when its instance drains, so that the executor must check the pool.
fn give_back(slots: &mut Slots, id: &InstanceId, is_healthy: bool, now: Instant) -> bool {
    let Some(instance) = slots
        .instances
        .iter_mut()
        .find(|instance| instance.id == *id)
    else {
        return false;
    };
    instance.busy = instance.busy.saturating_sub(1);
    instance.idle_since = now;
    if instance.tenancy == Tenancy::Exclusive {
        instance.tenancy = Tenancy::Shared;
        slots.isolation.finished_at = Some(now);
    }
    if !is_healthy {
        instance.state = PooledInstanceState::Draining;
    }
    if let Some(request) = &mut slots.drain_request {
        request.apply(instance, now);
    }
    let is_draining = instance.state == PooledInstanceState::Draining;
    if is_draining {
        instance.invoke.close_abandoned_calls();
    }
    slots.busy = slots.busy.saturating_sub(1);
    is_draining
}

impl Slots {
    fn new(wait_limit: WaitLimit) -> Self {
        Self {
            instances: Vec::new(),
            waiters: Queue::new(wait_limit),
            sticky_waiters: Vec::new(),
            isolation: Isolation::new(wait_limit),
            drain_request: None,
            is_closed: false,
            start_failure: None,
            starting: 0,
            starting_since: None,
            busy: 0,
            needed: 0,
            recent_peak: 0,
            has_new_calls: false,
            forecast: None,
        }
    }

    fn note_need(&mut self) {
        self.needed = self.needed.max(self.need());
    }

    /// Slots that are in use or waited for.
    fn need(&self) -> u32 {
        let waiters = self.waiters.len() + self.isolation.waiters.len();
        let waiters = u32::try_from(waiters).unwrap_or(u32::MAX);
        self.busy.saturating_add(waiters)
    }

    fn note_response(
        &mut self,
        id: &InstanceId,
        is_server_error: bool,
        has_working_peer: bool,
        now: Instant,
    ) {
        let Some(index) = self
            .instances
            .iter()
            .position(|instance| instance.id == *id)
        else {
            return;
        };
        let has_alternative = || {
            has_working_peer
                || self.instances.iter().any(|other| {
                    other.state == PooledInstanceState::Open && other.probation == Probation::Proven
                })
        };
        let mut probation = self.instances[index].probation;
        probation.on_response(is_server_error, has_alternative, now);
        self.instances[index].probation = probation;
        self.instances[index].responded_at = Some(now);
    }

    /// Whether a job waits for an instance of its own, or an instance is still reserved for one.
    fn has_isolated_jobs(&self) -> bool {
        let is_reserved = |instance: &PooledInstance| instance.tenancy == Tenancy::Reserved;
        !self.isolation.waiters.is_empty() || self.instances.iter().any(is_reserved)
    }

    fn has_open(&self) -> bool {
        self.instances
            .iter()
            .any(|instance| instance.state == PooledInstanceState::Open)
    }

    fn start_failure(&self) -> Option<Failure> {
        let failure = self.start_failure.as_ref();
        failure.filter(|_| !self.has_open()).cloned()
    }
}

impl PooledInstance {
    fn drain(&mut self, reason: StopReason) {
        self.state = PooledInstanceState::Draining;
        self.stop_reason.get_or_insert(reason);
    }

    /// Counts the slots in use, including calls that responded at least `age_min` ago but are still running.
    fn used(&self, age_min: Duration) -> u32 {
        self.busy + self.invoke.unfinished_calls(age_min)
    }

    /// Counts the slots that no further call can take. This includes calls that the instance may still run for callers that
    /// have left.
    fn taken(&self) -> u32 {
        self.used(FINISH_GRACE) + self.invoke.abandoned_calls()
    }

    /// Counts the calls and private connections that keep the instance from being idle.
    fn users(&self) -> u32 {
        self.used(Duration::ZERO).saturating_add(self.connections)
    }

    /// Whether [`Self::free`] may be lower than the number of unused slots.
    fn is_restricted(&self) -> bool {
        self.inherited.is_some()
            || self.marks.stuck_calls > 0
            || self.probation.paused_until().is_some()
            || self.tenancy != Tenancy::Shared
    }

    fn free(&self, concurrency: u32, now: Instant) -> u32 {
        let concurrency = match self.probation.paused_until() {
            _ if self.tenancy != Tenancy::Shared => 0,
            Some(until) => u32::from(now >= until),
            None => concurrency.saturating_sub(self.marks.stuck_calls),
        };
        let inherited = self
            .inherited
            .filter(|(_, until)| now < *until)
            .map_or(0, |(slots, _)| slots);
        concurrency
            .saturating_sub(self.taken())
            .saturating_sub(inherited)
    }
}

#[cfg(test)]
mod tests;
